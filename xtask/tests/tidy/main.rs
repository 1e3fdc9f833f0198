//! Project rules that neither the compiler nor clippy can check, enforced as tests.
//!
//! Each rule comes from ARCHITECTURE.md or CONTRIBUTING.md, and its failure message restates it.

#![allow(clippy::disallowed_methods, reason = "the rules read the repository")]

mod builds;
mod cycles;
mod dependencies;
mod documents;
mod imports;
mod modules;
mod nightly;
mod repository;
mod stored_types;
mod structure;
mod text;

fn fail_if_any(rule: &str, found: Vec<String>) {
    assert!(found.is_empty(), "{rule}\n  {}", found.join("\n  "));
}
