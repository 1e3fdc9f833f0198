//! Suggestions for misspelt names.

/// Returns the closest known name by edit distance, for "did you mean" suggestions.
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let near = known.map(|k| (strsim::damerau_levenshtein(name, k), k)).min()?;
    (near.0 <= name.len().max(3) / 2).then_some(near.1)
}
