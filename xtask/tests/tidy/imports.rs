//! The import graph: for each source file, the other files of its crate that it depends on.
//!
//! File A depends on file B if A names an item that is defined in B, in a `use` declaration or in a path.
//! Paths are followed through re-exports to the defining file, at any depth of nesting.
//!
//! - `mod` declarations and `pub use` re-exports are not dependencies. Using a re-exported item is one.
//! - A glob import depends on the module that it names.
//! - A method call names no item, and is not a dependency.
//! - A child module that adds an `impl` block to its parent's type depends on the parent.
//! - Comments and `#[cfg(test)]` items are ignored.

use crate::modules::Crate;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Maps each file to the files that it depends on, each with the names of the items used.
pub type ImportGraph<'a> = BTreeMap<&'a Path, BTreeMap<&'a Path, BTreeSet<String>>>;

/// Maximum number of imports followed for one path. It ends the recursion on `use anyhow::anyhow`.
const IMPORT_DEPTH_MAX: usize = 8;

/// Returns the import graph of the crates.
pub fn import_graph<'a>(crates: &[Crate<'a>]) -> ImportGraph<'a> {
    let mut graph = ImportGraph::new();
    for modules in crates {
        for (name, module) in modules {
            let dependencies = graph.entry(module.file).or_default();
            let items = module.paths.iter().filter_map(|path| resolve(modules, name, path, IMPORT_DEPTH_MAX));
            for (file, item) in items.filter(|(file, _)| *file != module.file) {
                dependencies.entry(file).or_default().insert(item);
            }
        }
    }
    graph
}

/// Returns the defining file and the name of the item that `path` names in the module `from`. Returns
/// `None` for a module. Items of other crates resolve to `None` or to the file of `from`.
fn resolve<'a>(
    modules: &Crate<'a>,
    from: &[String],
    path: &[String],
    depth: usize,
) -> Option<(&'a Path, String)> {
    let (segment, rest) = path.split_first()?;
    let module = modules.get(from)?;
    let child = [from, &path[..1]].concat();

    match (segment.as_str(), module.imports.get(segment)) {
        ("crate", _) => resolve(modules, &[], rest, depth),
        ("self", _) => resolve(modules, from, rest, depth),
        ("super", _) => resolve(modules, from.split_last()?.1, rest, depth),
        // A module and a re-exported function may have the same name; only the module has members.
        (_, import) if modules.contains_key(&child) && (import.is_none() || !rest.is_empty()) => {
            resolve(modules, &child, rest, depth)
        }
        (_, Some(import)) if is_local(modules, from, import) => {
            resolve(modules, from, &[import, rest].concat(), depth.checked_sub(1)?)
        }
        (_, Some(_)) => None,
        (_, None) => Some((module.file, segment.clone())),
    }
}

/// Returns whether a path in the module `from` can lead to an item of the same crate.
fn is_local(modules: &Crate<'_>, from: &[String], path: &[String]) -> bool {
    matches!(path[0].as_str(), "crate" | "self" | "super")
        || modules.contains_key(&[from, &path[..1]].concat())
        || modules[from].imports.contains_key(&path[0])
}
