//! Rules for the text of every Rust file, including its comments and tests.

use crate::fail_if_any;
use crate::repository::{METADATA, SOURCES, under};
use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};

const FILE_LINES_MAX: usize = 800;

#[test]
fn files_are_not_too_long() {
    let mut found = Vec::new();
    for (path, text) in &*SOURCES {
        let lines =
            text.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with("//"));
        if lines.count() > FILE_LINES_MAX {
            found.push(path.display().to_string());
        }
    }

    fail_if_any("a file may have at most 800 lines of code: split it by concept", found);
}

/// Openings of doc comments that paraphrase their subject instead of naming it.
const QUESTIONS: &[&str] = &["What", "Whatever", "Where", "Which", "Who", "Whom", "Whose", "Why"];
/// Maximum number of doc comments that open with one of [`QUESTIONS`], per 1,000 doc comments.
const QUESTIONS_PER_MILLE_MAX: usize = 2;

#[test]
fn doc_comments_rarely_open_with_a_question() {
    let (mut docs, mut found) = (0, Vec::new());
    for (path, text) in &*SOURCES {
        let mut in_doc = false;
        for (index, line) in text.lines().map(str::trim_start).enumerate() {
            let doc = line.strip_prefix("///").or_else(|| line.strip_prefix("//!"));
            if let Some(doc) = doc.filter(|_| !in_doc) {
                docs += 1;
                if doc.split_whitespace().next().is_some_and(|first| QUESTIONS.contains(&first)) {
                    found.push(format!("{}:{}: {line}", path.display(), index + 1));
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

#[test]
fn public_functions_have_a_caller() {
    let is_end = |c: char| !c.is_alphanumeric() && c != '_';
    let mut named: BTreeMap<&str, usize> = BTreeMap::new();
    // A hidden line of a documentation example is code.
    let is_code = |line: &&str| {
        !line.starts_with("//") || line.get(3..).is_some_and(|rest| rest.starts_with(" # dunlin_"))
    };
    let code = SOURCES.values().flat_map(|text| text.lines()).map(str::trim_start).filter(is_code);
    for identifier in code.flat_map(|line| line.split(is_end)) {
        *named.entry(identifier).or_default() += 1;
    }
    let mut found = Vec::new();
    // The client library's callers are outside this workspace.
    let is_client = under(&["crates/tools/client/"]);
    for (path, text) in SOURCES.iter().filter(|(path, _)| !is_client(path)) {
        let public = text.lines().filter(|line| line.trim_start().starts_with("pub "));
        let names = public.filter_map(|line| line.split_once(" fn ")?.1.split(is_end).next());
        found.extend(names.filter(|name| named[name] == 1).map(|name| format!("{}: {name}", path.display())));
    }

    fail_if_any("these public functions have no caller: remove them", found);
}

#[test]
fn simulator_lists_every_buggify_point() {
    let is_support = under(&["crates/testing/"]);
    let product = SOURCES.iter().filter(|(path, _)| path.starts_with("crates") && !is_support(path));
    let points = product.flat_map(|(_, text)| text.split(concat!(".bugg", "ify(\"")).skip(1));
    let marked: BTreeSet<&str> = points.filter_map(|rest| rest.split('"').next()).collect();
    let (_, list) = SOURCES
        .iter()
        .find_map(|(_, text)| text.split_once("pub const BUGGIFY_POINTS"))
        .expect("the simulator's list of buggify points exists");
    let known = list.split("\n];").next().unwrap_or_default().split('"').skip(1).step_by(2).collect();
    assert_eq!(marked, known, "the simulator's BUGGIFY_POINTS must list exactly the buggify points");
}

#[test]
fn every_select_is_biased() {
    let mut found = Vec::new();
    for (path, text) in &*SOURCES {
        let needle = concat!("select", "! {");
        for (at, _) in text.match_indices(needle) {
            let body = text[at + needle.len()..].trim_start();
            if !body.starts_with("biased;") {
                let line = text[..at].lines().count();
                found.push(format!("{}:{line}", path.display()));
            }
        }
    }

    fail_if_any(
        "every select! must start with `biased;`: random branch order breaks deterministic replay",
        found,
    );
}

#[test]
fn no_stubs_or_ignored_tests() {
    let marks = [
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("#[", "ignore"),
        concat!("FIX", "ME"),
        concat!("XX", "X"),
    ];
    let slow =
        ["check", "nightly"].map(|task| format!("#[{} = \"slow: run by `cargo xtask {task}`\"]", "ignore"));
    let mut found = Vec::new();
    for (path, text) in &*SOURCES {
        for (number, line) in text.lines().enumerate() {
            if marks.iter().any(|mark| line.contains(mark))
                && !slow.iter().any(|allowed| line.trim() == allowed)
            {
                found.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }

    fail_if_any("stubs and ignored tests are not allowed, except slow tests that a task runs", found);
}

/// bincode omits a skipped field and silently reads the next one in its place, and it cannot read tagged or
/// flattened types. Types deserialised through another type (`from`) are exempt, because that type omits the
/// skipped fields.
#[test]
fn internode_types_have_no_serde_attributes_that_break_bincode() {
    let is_core = under(&["crates/core/"]);
    // These types are stored as TOML or JSON.
    let is_text = under(&[
        "crates/core/cluster/src/identity.rs",
        "crates/core/ranges/src/files.rs",
        "crates/core/types/src/snapshot.rs",
    ]);

    let mut found = Vec::new();
    for (path, text) in SOURCES.iter().filter(|(path, _)| is_core(path) && !is_text(path)) {
        for item in text.split("\n\n") {
            let attributes = item.lines().filter(|line| line.trim_start().starts_with("#[serde("));
            let is_read_through_another =
                item.contains("#[serde(from = ") || item.contains("#[serde(try_from = ");
            for line in attributes {
                let tokens = line.split(|c: char| !c.is_alphanumeric() && c != '_');
                let wrong = |token: &str| {
                    ["flatten", "tag", "untagged"].contains(&token) || token.starts_with("skip")
                };
                if tokens.into_iter().any(wrong) && !is_read_through_another {
                    found.push(format!("{}: {}", path.display(), line.trim()));
                }
            }
        }
    }

    fail_if_any("types sent between nodes must have no skipped, flattened or tagged fields", found);
}

#[test]
fn every_target_has_a_crate_level_doc_comment() {
    let mut found = Vec::new();
    for package in METADATA.workspace_packages() {
        for target in &package.targets {
            let text = std::fs::read_to_string(&target.src_path).expect("targets have a source");
            if !text.starts_with("//!") {
                found.push(target.src_path.to_string());
            }
        }
        if package.rust_version.is_none() || package.license.as_deref() != Some("Apache-2.0") {
            found.push(format!("{}: rust-version and license must come from the workspace", package.name));
        }
    }

    fail_if_any("every target must start with a doc comment that states its purpose", found);
}

#[test]
fn lint_exceptions_give_a_reason() {
    let mut found = Vec::new();
    for (path, text) in &*SOURCES {
        let lines: Vec<&str> = text.lines().collect();
        for (number, line) in lines.iter().enumerate() {
            if !line.contains(concat!("allow(clippy::", "disallowed")) {
                continue;
            }
            let near = &lines[number.saturating_sub(3)..(number + 2).min(lines.len())];
            if !near.iter().any(|l| l.contains("reason") || l.trim_start().starts_with("//")) {
                found.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }

    fail_if_any("every exception to the clippy ban list must give a reason", found);
}

/// Returns the names of the fields of each log statement in `tokens`.
fn log_fields(tokens: TokenStream) -> Vec<String> {
    let tokens = Vec::from_iter(tokens);
    let is = |token: &TokenTree, sign| matches!(token, TokenTree::Punct(punct) if punct.as_char() == sign);

    let mut names = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let TokenTree::Group(group) = token else { continue };
        if let [.., TokenTree::Ident(name), mark] = &tokens[..at]
            && is(mark, '!')
            && ["trace", "debug", "info", "warn", "error"].iter().any(|level| name == level)
        {
            for field in Vec::from_iter(group.stream()).split(|token| is(token, ',')) {
                let name: String =
                    field.iter().take_while(|token| !is(token, '=')).map(ToString::to_string).collect();
                names.push(name.trim_start_matches(['%', '?']).to_owned());
            }
        } else {
            names.extend(log_fields(group.stream()));
        }
    }
    names
}

#[test]
fn log_fields_do_not_shadow_built_in_json_fields() {
    let taken = ["timestamp", "level", "target", "message", "span", "spans"];
    let fields = |text: &str| log_fields(text.parse().expect("the text is Rust"));
    assert_eq!(
        fields(r#"{ warn!(target = %f(a, b), ?level, x = "y, span"); z!(a) }"#),
        ["target", "level", "x"]
    );

    let mut all = Vec::new();
    for (path, text) in SOURCES.iter().filter(|(_, text)| text.contains("tracing")) {
        all.extend(fields(text).into_iter().map(|name| (path, name)));
    }
    assert!(all.len() > 100, "too few log statements were found");

    let shadowing = all.iter().filter(|(_, name)| taken.contains(&name.as_str()));
    fail_if_any(
        "these field names are reserved in JSON log lines",
        shadowing.map(|(path, name)| format!("{}: {name}", path.display())).collect(),
    );
}
