//! Rules for the manual, the design pages and the README.

use crate::fail_if_any;
use std::path::Path;
use xtask::process::root;

const LIMITATIONS_WORDS_MAX: usize = 1_500;
const README_LINES_MAX: usize = 180;
/// The page whose upgrade steps may have to name a build.
const UPGRADE_PAGE: &str = "docs/operating/upgrade.md";

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).expect("the document is readable")
}

/// Counts words as `wc -w` does.
fn words(path: &str) -> usize {
    read(path).split_whitespace().count()
}

/// Returns the Markdown files below `directory`, by their paths from the repository root.
fn pages(directory: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in root().join(directory).read_dir().expect("the directory is readable") {
        let entry = entry.expect("the directory is readable");
        let path = format!("{directory}/{}", entry.file_name().display());
        if entry.path().is_dir() {
            found.extend(pages(&path));
        } else if Path::new(&path).extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

fn pages_outside_the_manual() -> Vec<String> {
    let mut found = pages("design");
    found.extend(["README.md", "ARCHITECTURE.md", "SECURITY.md"].map(str::to_owned));
    found
}

/// Returns the path, the number and the text of each line of `pages` that `is_wrong`.
fn wrong_lines(pages: &[String], is_wrong: impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for path in pages {
        for (index, line) in read(path).lines().enumerate().filter(|(_, line)| is_wrong(line)) {
            found.push(format!("{path}:{}: {line}", index + 1));
        }
    }
    found
}

/// Returns whether `line` has a word that looks like a commit hash. Parts of a UUID or a vector clock do not count.
fn cites_commit(line: &str) -> bool {
    line.split(|c: char| !c.is_alphanumeric() && !"-@".contains(c)).any(|word| {
        matches!(word.len(), 7..=12 | 40)
            && word.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
            && word.contains(char::is_numeric)
            && word.contains(char::is_alphabetic)
    })
}

/// Returns whether the target of a link on `page` exists, and has the heading that the link names.
fn target_exists(page: &str, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let page = root().join(page);
    let target = if file.is_empty() { page } else { page.with_file_name(file) };
    if anchor.is_empty() {
        return target.exists();
    }

    let text = std::fs::read_to_string(target).unwrap_or_default();
    let mut headings = text.lines().filter_map(|line| line.strip_prefix('#')?.split_once(' '));
    headings.any(|(_, heading)| {
        let kept = heading.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        kept.to_lowercase().replace(' ', "-") == anchor
    })
}

/// `tests/book` checks the links of the manual, some of which lead to generated headings.
#[test]
fn links_outside_the_manual_have_targets() {
    let mut found = Vec::new();
    for page in pages_outside_the_manual() {
        let text = read(&page);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let broken = links.filter(|link| !link.contains("://") && !target_exists(&page, link));
        found.extend(broken.map(|link| format!("{page}: {link}")));
    }

    fail_if_any("these links are broken", found);
}

#[test]
fn limitations_are_not_too_long() {
    let total = words("docs/reference/limitations.md");
    assert!(
        total <= LIMITATIONS_WORDS_MAX,
        "limitations.md has {total} words, and may have {LIMITATIONS_WORDS_MAX}: move corner cases to design/"
    );
}

#[test]
fn readme_is_not_too_long() {
    let total = read("README.md").lines().count();
    assert!(total <= README_LINES_MAX, "README.md has {total} lines, and may have {README_LINES_MAX}");
}

#[test]
fn manual_does_not_link_to_design_pages() {
    let found = wrong_lines(&pages("docs"), |line| line.contains("../design/"));
    fail_if_any("the book and the packages lack design/: explain the matter in the manual", found);
}

#[test]
fn documents_cite_no_commit() {
    assert!(cites_commit("Measured with `0123abc`."));
    assert!(!cites_commit("4194304 defaced 0xcafe123 5f3a09c2@1 6f1c2a9e-3b7d-4c58-9a10-5e2f8d4b7c31"));

    let mut documents = [pages("docs"), pages_outside_the_manual()].concat();
    documents.retain(|path| path != UPGRADE_PAGE);

    let found = wrong_lines(&documents, cites_commit);
    fail_if_any("documents state the present: only an upgrade step may cite a commit", found);
}
