//! Finds the column that a name in a file stands for.

/// Returns the position of `given` among `names`. An exact match comes first, then one in another case. After that,
/// spaces, quotes and the punctuation between words are ignored, if only one name matches then.
pub fn find_name(names: &[impl AsRef<str>], given: &str) -> Option<usize> {
    let all = || names.iter().map(AsRef::as_ref);
    let bare = given.strip_prefix('"').and_then(|given| given.strip_suffix('"')).unwrap_or(given);
    let exact = all().position(|name| name == given).or_else(|| all().position(|name| name == bare));
    exact.or_else(|| all().position(|name| name.eq_ignore_ascii_case(bare))).or_else(|| {
        let mut alike = all().enumerate().filter(|(_, name)| is_alike(name, given));
        alike.next().filter(|_| alike.next().is_none()).map(|(at, _)| at)
    })
}

fn is_alike(name: &str, given: &str) -> bool {
    // Only its brackets tell `ttl(code)` from a column `ttl_code`.
    let ignored = if name.ends_with(')') { "\"_-./" } else { "\"_-./()" };
    letters(name, ignored).next().is_some() && letters(name, ignored).eq(letters(given, ignored))
}

fn letters(text: &str, ignored: &str) -> impl Iterator<Item = char> {
    text.chars().filter(|c| !c.is_whitespace() && !ignored.contains(*c)).flat_map(char::to_lowercase)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_as_people_write_them_unless_two_fit() {
        let names = ["first_name", "größe", "price_usd", "ttl(code)", "a_b", "ab", "AB"];
        for (given, at) in [
            (" First Name ", Some(0)),
            ("firstName", Some(0)),
            ("GRÖßE", Some(1)),
            ("Price (USD)", Some(2)),
            ("TTL (code)", Some(3)),
            ("ttl_code", None),
            ("a b", None),
            ("\"AB\"", Some(6)),
            ("# first_name", None),
            ("", None),
        ] {
            assert_eq!(find_name(&names, given), at, "{given}");
        }
    }
}
