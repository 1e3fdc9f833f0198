//! Naming rules: standard terms, doc comments that name their subject, and distinct type names.

use crate::tokens::product_tokens;
use crate::{fail_if_any, root, sources_in};
use std::collections::BTreeMap;

/// Retired words, each group with the terms to use instead.
const RETIRED: &[(&str, &str)] = &[
    ("bell bells rouse roused rouses rousing", "notifier, notify, wake"),
    ("complaint complaints seldom", "warning, log limiter"),
    ("crowd crowded crowds", "large sibling set"),
    ("damage damaged damages damaging", "corruption, corrupt"),
    ("door doors", "readiness, I/O trait, front end, port"),
    ("doubt doubted doubtful doubts", "stale, unknown outcome"),
    ("folder folders", "directory"),
    ("founder founders founding", "bootstrap"),
    ("gathering", "debounce"),
    ("haunt haunted haunting haunts", "duplicate node"),
    ("hearing", "reachability"),
    ("heir heirs", "new owner"),
    ("judge judged judgement judges judging", "check, verify, evaluate"),
    ("lately", "recently"),
    ("leftover leftovers", "unowned data, obsolete files"),
    ("mend mended mending mends", "repair"),
    ("overtake overtaken overtakes overtaking", "stale layout, superseded"),
    ("patience patient", "timeout, speculative retry delay"),
    ("pour poured pouring pours", "load"),
    ("regret regrets", "abort"),
    ("seam seams", "I/O trait"),
    ("weather", "network conditions"),
    ("whoever", "the name of the component"),
    ("wish wished wishes", "request"),
];

/// Openings of doc comments that paraphrase their subject instead of naming it.
const QUESTIONS: &[&str] = &["What", "Whatever", "Where", "Which", "Who", "Whom", "Whose", "Why"];
/// Maximum number of doc comments that open with one of [`QUESTIONS`], per 1,000 doc comments.
const QUESTIONS_PER_MILLE_MAX: usize = 2;

/// Returns the relative path and text of every Rust file in the repository, except these rules.
fn all_sources() -> Vec<(String, String)> {
    let sources = sources_in(&["crates", "tests", "bench", "fuzz", "xtask"]).into_iter();
    sources
        .map(|(path, text)| (path.strip_prefix(root()).expect("below the root").display().to_string(), text))
        .filter(|(path, _)| !path.ends_with("tidy/names.rs"))
        .collect()
}

/// Splits prose and identifiers in snake or camel case into their lower-case parts.
fn parts(text: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    for c in text.chars() {
        if c.is_ascii_uppercase() && previous.is_ascii_lowercase() {
            spaced.push(' ');
        }
        spaced.push(if c.is_ascii_alphabetic() { c.to_ascii_lowercase() } else { ' ' });
        previous = c;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn retired_words_are_not_used() {
    assert_eq!(parts("DiskFull::on_disk(MAX)"), ["disk", "full", "on", "disk", "max"]);
    let retired: BTreeMap<&str, &str> =
        RETIRED.iter().flat_map(|(group, terms)| group.split(' ').map(move |old| (old, *terms))).collect();
    let mut found = Vec::new();
    for (path, text) in all_sources() {
        // Line 0 is the file name.
        for (number, line) in [path.as_str()].into_iter().chain(text.lines()).enumerate() {
            for part in parts(line) {
                if let Some(terms) = retired.get(part.as_str()) {
                    found.push(format!("{path}:{number}: {part} (use: {terms})"));
                }
            }
        }
    }
    fail_if_any("use the standard terms of the Dynamo paper, Cassandra and RocksDB", found);
}

#[test]
fn doc_comments_rarely_open_with_a_question() {
    let (mut docs, mut found) = (0, Vec::new());
    for (path, text) in all_sources() {
        let mut in_doc = false;
        for (index, line) in text.lines().map(str::trim_start).enumerate() {
            let doc = line.strip_prefix("///").or_else(|| line.strip_prefix("//!"));
            if let Some(doc) = doc.filter(|_| !in_doc) {
                docs += 1;
                if doc.split_whitespace().next().is_some_and(|first| QUESTIONS.contains(&first)) {
                    found.push(format!("{path}:{}: {line}", index + 1));
                }
            }
            in_doc = doc.is_some();
        }
    }
    assert!(docs > 1000, "too few doc comments were found");
    if found.len() * 1000 > docs * QUESTIONS_PER_MILLE_MAX {
        fail_if_any(
            "a doc comment starts with the standard noun for an item, or a verb for a function",
            found,
        );
    }
}

/// Returns the names of the types and traits that a file defines, without associated types and test code.
fn type_names(text: &str) -> Vec<&str> {
    let (mut depth, mut names) = (0, Vec::new());
    for pair in product_tokens(text).windows(2) {
        let is_name = pair[1].starts_with(char::is_uppercase);
        match pair[0] {
            "{" => depth += 1,
            "}" => depth -= 1,
            "struct" | "enum" | "trait" if is_name => names.push(pair[1]),
            "type" if is_name && depth == 0 => names.push(pair[1]),
            _ => {}
        }
    }
    names
}

#[test]
fn type_names_are_distinct() {
    assert_eq!(type_names("type A = u8; impl B for A { type C = A; } enum D {}"), ["A", "D"]);
    let is_product = |path: &str| {
        path.starts_with("crates/")
            && path.contains("/src/")
            && !["/tests/", "/tests.rs", "testkit"].iter().any(|test| path.contains(test))
    };
    let sources = all_sources();
    let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (path, text) in sources.iter().filter(|(path, _)| is_product(path)) {
        for name in type_names(text) {
            files.entry(name).or_default().push(path);
        }
    }
    assert!(files.len() > 500, "too few types were found");
    let duplicates = files.iter().filter(|(_, paths)| paths.len() > 1);
    fail_if_any(
        "type names must be distinct across the workspace: give the less public one a specific name",
        duplicates.map(|(name, paths)| format!("{name}: {}", paths.join(", "))).collect(),
    );
}
