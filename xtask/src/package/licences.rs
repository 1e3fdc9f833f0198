//! The list of the third-party software in the binary, with the licence texts and notices that must accompany it.

use crate::build::{cargo, host_target};
use crate::process::{RunCommand, root};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

/// Name of the list beside the binaries, and in the archive and the package.
pub(super) const FILE: &str = "THIRD-PARTY-LICENSES.txt";
/// The licence of the C library, where Debian and Ubuntu keep it.
pub(super) const LGPL: &str = "/usr/share/common-licenses/LGPL-2.1";
/// Beginnings of the names of licence and notice files, in lower case.
const PREFIXES: [&str; 6] = ["copying", "copyright", "licence", "license", "notice", "unlicense"];

/// Writes the list to [`FILE`] in `directory`. Fails if a crate's licence text is not known.
pub(super) fn write(directory: &Path) -> Result<()> {
    let mut list = include_str!("../../licences/introduction.txt").to_owned();
    let mut texts =
        vec![("the Rust standard library".to_owned(), fs::read_to_string(root().join("LICENSE"))?)];
    texts.extend(fs::read_to_string(LGPL).ok().map(|text| ("the GNU C Library".to_owned(), text)));
    for (name, package) in shipped_crates()? {
        let licence = package["license"].as_str().with_context(|| format!("{name} declares no licence"))?;
        writeln!(list, "{name}\t{licence}\t{}", package["repository"].as_str().unwrap_or("-"))?;
        let manifest = Path::new(package["manifest_path"].as_str().context("cargo names no manifest")?);
        let mut found = licence_files(manifest.parent().context("a manifest has no directory")?)?;
        if found.is_empty() {
            let source = fs::read_to_string(manifest.with_file_name("src/lib.rs")).unwrap_or_default();
            found.push(standard_text(&name, licence, &package["authors"], &source)?);
        }
        texts.extend(found.into_iter().map(|text| (name.clone(), text)));
    }
    Ok(fs::write(directory.join(FILE), list + &sections(&texts))?)
}

/// Returns the metadata of the third-party crates that are linked into `dunlin`, by name and version.
fn shipped_crates() -> Result<BTreeMap<String, Value>> {
    // `cargo metadata` resolves the features of the whole workspace, which adds the dependencies of the tests.
    let tree = cargo("tree --locked -p dunlin-cli --edges normal,no-proc-macro --prefix none").read()?;
    let linked: BTreeSet<String> =
        tree.lines().map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect();
    let metadata =
        cargo("metadata --locked --format-version 1 --filter-platform").arg(host_target()?).read_json()?;
    let mut crates = BTreeMap::new();
    for package in metadata["packages"].as_array().context("cargo lists no packages")? {
        let [name, version] = ["name", "version"].map(|field| package[field].as_str().unwrap_or_default());
        let name = format!("{name} v{version}");
        // The crates of the workspace have no source.
        if linked.contains(&name) && !package["source"].is_null() {
            crates.insert(name, package.clone());
        }
    }
    ensure!(!crates.is_empty(), "`cargo tree` and `cargo metadata` have no crate in common");
    Ok(crates)
}

/// Returns the contents of the licence and notice files anywhere in a directory, in the order of their paths.
fn licence_files(directory: &Path) -> Result<Vec<String>> {
    let mut entries = fs::read_dir(directory)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    let mut texts = Vec::new();
    for entry in entries {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().to_lowercase());
        if path.is_dir() {
            texts.extend(licence_files(&path)?);
        } else if PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            texts.push(String::from_utf8_lossy(&fs::read(path)?).into_owned());
        }
    }
    Ok(texts)
}

/// Returns the text of a licence that a crate offers, for one that was published without its licence file. The
/// copyright is that in its `source`, or else of its authors.
fn standard_text(name: &str, licence: &str, authors: &Value, source: &str) -> Result<String> {
    let choices: Vec<&str> = licence.split('/').flat_map(|part| part.split(" OR ")).collect();
    let authors: Vec<&str> = authors.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let stated = source.lines().find(|line| line.starts_with("Copyright")).map(str::to_owned);
    let copyright = stated.or((!authors.is_empty()).then(|| format!("Copyright (c) {}", authors.join(", "))));
    if choices.contains(&"Apache-2.0") {
        Ok(fs::read_to_string(root().join("LICENSE"))?)
    } else if choices.contains(&"MIT")
        && let Some(copyright) = copyright
    {
        Ok(format!("{copyright}\n\n{}", include_str!("../../licences/MIT.txt")))
    } else {
        bail!("{name} has no licence file: add its text of {licence} to xtask/licences, or replace the crate")
    }
}

/// Formats each distinct text once, after the names of the software to which it applies.
fn sections(texts: &[(String, String)]) -> String {
    let mut by_words: BTreeMap<Vec<&str>, (BTreeSet<&str>, &str)> = BTreeMap::new();
    for (name, text) in texts {
        let section =
            by_words.entry(text.split_whitespace().collect()).or_insert((BTreeSet::new(), text.as_str()));
        section.0.insert(name.as_str());
    }
    let sorted: BTreeSet<_> = by_words.into_values().collect();
    let section = |(names, text): (BTreeSet<&str>, &str)| {
        format!(
            "\n{}\nApplies to: {}\n\n{}\n",
            "=".repeat(80),
            Vec::from_iter(names).join(", "),
            text.trim_end()
        )
    };
    sorted.into_iter().map(section).collect::<Vec<_>>().concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn texts_that_differ_only_in_white_space_are_printed_once() {
        let texts = [("a", "same text"), ("b", "other"), ("c", " same\ntext\n")];
        let printed = sections(&texts.map(|(name, text)| (name.to_owned(), text.to_owned())));
        assert!(
            printed.contains("to: a, c\n\nsame text\n") && printed.ends_with("to: b\n\nother\n"),
            "{printed}"
        );
    }

    #[test]
    fn crate_without_a_licence_file_gets_a_standard_text_or_is_an_error() {
        let text = |licence| standard_text("x v1.0.0", licence, &json!(["Ann"]), "");
        assert!(text("MIT/Apache-2.0").unwrap().contains("Apache License"));
        assert!(text("Zlib OR MIT").unwrap().starts_with("Copyright (c) Ann\n\nPermission"));
        assert!(text("Apache-2.0 AND ISC").is_err());
        let of_source = standard_text("x v1.0.0", "MIT", &json!([]), "/*\nCopyright 2026 Bo\n*/");
        assert!(of_source.unwrap().starts_with("Copyright 2026 Bo\n\nPermission"));
    }
}
