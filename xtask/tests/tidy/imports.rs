//! The import graph: for each source file, the other files of its crate that it depends on.
//!
//! File A depends on file B if A names an item that is defined in B, in a `use` declaration or in a path.
//! Paths are followed through re-exports to the defining file, at any depth of nesting.
//!
//! - `mod` declarations and `pub use` re-exports are not dependencies. Using a re-exported item is one.
//! - A glob import depends on the module that it names.
//! - A method call names no item; [`super::methods`] adds those.
//! - A child module that adds an `impl` block to its parent's type depends on the parent.
//! - Comments and `#[cfg(test)]` items are ignored.

use super::tokens::{is_identifier, product_tokens};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Maps each file to the files that it depends on, each with the names of the items used.
pub type ImportGraph<'a> = BTreeMap<&'a Path, BTreeMap<&'a Path, BTreeSet<&'a str>>>;

/// The segments of a Rust path.
type Segments<'a> = Vec<&'a str>;

/// Maximum number of imports followed for one path. It ends the recursion on `use anyhow::anyhow`.
const IMPORT_DEPTH_MAX: usize = 8;

/// Returns the import graph of all libraries and binaries in `sources`, which holds each file's path and text.
pub fn import_graph(sources: &[(PathBuf, String)]) -> ImportGraph<'_> {
    let is_root = |path: &Path| {
        path.ends_with("src/lib.rs")
            || path.ends_with("src/main.rs")
            || path.parent().is_some_and(|directory| directory.ends_with("src/bin"))
    };
    let mut graph = ImportGraph::new();
    for (root, text) in sources.iter().filter(|(path, _)| is_root(path)) {
        let mut tree = ModuleTree { sources, root, modules: BTreeMap::new() };
        tree.parse(Vec::new(), root, &mut product_tokens(text).as_slice());
        for (name, module) in &tree.modules {
            let dependencies = graph.entry(module.file).or_default();
            let items = module.paths.iter().filter_map(|path| tree.resolve(name, path, IMPORT_DEPTH_MAX));
            for (file, item) in items.filter(|(file, _)| *file != module.file) {
                dependencies.entry(file).or_default().insert(item);
            }
        }
    }
    graph
}

/// The names that one module imports and uses.
struct Module<'a> {
    file: &'a Path,
    /// Paths of `use` declarations, by the name that they bind.
    imports: BTreeMap<&'a str, Segments<'a>>,
    /// Paths in the module's code and private imports.
    paths: BTreeSet<Segments<'a>>,
}

/// The modules of one crate, by their path from the crate root.
struct ModuleTree<'a> {
    sources: &'a [(PathBuf, String)],
    root: &'a Path,
    modules: BTreeMap<Segments<'a>, Module<'a>>,
}

impl<'a> ModuleTree<'a> {
    /// Adds a module and its descendants, consuming `tokens` up to the module's closing brace.
    fn parse(&mut self, name: Segments<'a>, file: &'a Path, tokens: &mut &[&'a str]) {
        let mut module = Module { file, imports: BTreeMap::new(), paths: BTreeSet::new() };
        let (mut depth, mut previous) = (0, "");
        while let Some(&token) = tokens.split_off_first() {
            match (token, *tokens) {
                ("{", _) => depth += 1,
                ("}", _) if depth == 0 => break,
                ("}", _) => depth -= 1,
                ("mod", [child, ";", ..]) => self.parse_file([&name[..], &[*child]].concat()),
                ("mod", [child, "{", body @ ..]) => {
                    *tokens = body;
                    self.parse([&name[..], &[*child]].concat(), file, tokens);
                }
                ("use", [next, ..]) if *next != "<" => {
                    // A closing parenthesis ends a visibility such as `pub(crate)`.
                    module.parse_use(Vec::new(), matches!(previous, "pub" | ")"), tokens);
                }
                _ if is_identifier(token) && !matches!(previous, "::" | "fn") => {
                    let mut path = vec![token];
                    while let ["::", segment, rest @ ..] = *tokens
                        && is_identifier(segment)
                    {
                        path.push(segment);
                        *tokens = rest;
                    }
                    // A lone lower-case name is a variable, field or method, unless it is called directly.
                    let is_call = previous != "." && matches!(*tokens, ["(" | "::", ..]);
                    if path.len() > 1 || token.starts_with(char::is_uppercase) || is_call {
                        module.paths.insert(path);
                    }
                }
                _ => {}
            }
            previous = token;
        }
        self.modules.insert(name, module);
    }

    /// Adds a module that has a file of its own.
    fn parse_file(&mut self, name: Segments<'a>) {
        let stem = self.root.with_file_name(name.join("/"));
        let candidates = [stem.with_extension("rs"), stem.join("mod.rs")];
        if let Some((file, text)) = self.sources.iter().find(|(path, _)| candidates.contains(path)) {
            self.parse(name, file, &mut product_tokens(text).as_slice());
        }
    }

    /// Returns the defining file and the name of the item that `path` names in the module `from`. Returns
    /// `None` for a module. Items of other crates resolve to `None` or to the file of `from`.
    fn resolve(&self, from: &[&'a str], path: &[&'a str], depth: usize) -> Option<(&'a Path, &'a str)> {
        let (&segment, rest) = path.split_first()?;
        let module = self.modules.get(from)?;
        let child = [from, &[segment]].concat();
        match (segment, module.imports.get(segment)) {
            ("crate", _) => self.resolve(&[], rest, depth),
            ("self", _) => self.resolve(from, rest, depth),
            ("super", _) => self.resolve(from.split_last()?.1, rest, depth),
            // A module and a re-exported function may have the same name; only the module has members.
            (_, import) if self.modules.contains_key(&child) && (import.is_none() || !rest.is_empty()) => {
                self.resolve(&child, rest, depth)
            }
            (_, Some(import)) if self.is_local(from, import[0]) => {
                self.resolve(from, &[import, rest].concat(), depth.checked_sub(1)?)
            }
            (_, Some(_)) => None,
            (_, None) => Some((module.file, segment)),
        }
    }

    /// Returns whether a path that starts with `first` in the module `from` can lead to an item of this crate.
    fn is_local(&self, from: &[&'a str], first: &'a str) -> bool {
        matches!(first, "crate" | "self" | "super")
            || self.modules.contains_key(&[from, &[first]].concat())
            || self.modules[from].imports.contains_key(first)
    }
}

impl<'a> Module<'a> {
    /// Records the imports of a use tree below the prefix `path`, consuming the tree's tokens.
    fn parse_use(&mut self, mut path: Segments<'a>, is_reexport: bool, tokens: &mut &[&'a str]) {
        let mut alias = None;
        while !matches!(*tokens, [] | ["," | "}" | ";", ..]) {
            match tokens.split_off_first().copied() {
                Some("{") => {
                    while !matches!(*tokens, [] | ["}", ..]) {
                        self.parse_use(path.clone(), is_reexport, tokens);
                        *tokens = tokens.strip_prefix(&[","]).unwrap_or(tokens);
                    }
                    tokens.split_off_first();
                    return;
                }
                Some("as") => alias = tokens.split_off_first().copied(),
                Some("self") if !path.is_empty() => {}
                Some("::") | None => {}
                Some(segment) => path.push(segment),
            }
        }
        let Some(&last) = path.last() else { return };
        // Names are not followed through a glob, so even a public one counts as a use.
        if !is_reexport || last == "*" {
            self.paths.insert(path.clone());
        }
        if last != "*" {
            self.imports.entry(alias.unwrap_or(last)).or_insert(path);
        }
    }
}
