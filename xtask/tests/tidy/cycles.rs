//! Finds cycles in the import graph.

use crate::imports::ImportGraph;
use std::collections::BTreeSet;
use std::path::Path;

/// Describes each set of files that depend on each other (a strongly connected component): one line for each
/// dependency within the set, with the items that cause it. Paths are printed relative to `root`.
pub fn describe_cycles(graph: &ImportGraph<'_>, root: &Path) -> Vec<Vec<String>> {
    let relative = |file: &Path| file.strip_prefix(root).unwrap_or(file).display().to_string();
    let describe = |component: BTreeSet<&Path>| {
        let mut lines = Vec::new();
        for from in &component {
            for (to, items) in graph[from].iter().filter(|(to, _)| component.contains(*to)) {
                let items = Vec::from_iter(items.iter().cloned()).join(", ");
                lines.push(format!("{} -> {}: {items}", relative(from), relative(to)));
            }
        }
        lines
    };
    components(graph).into_iter().map(describe).collect()
}

/// Returns the dependencies among sibling modules, each with all the files below it.
///
/// Two directories can depend on each other although no two files do: the graph of files follows re-exports, so
/// `a/x -> b/y` and `b/z -> a/w` are no cycle in it.
pub fn among_modules<'a>(files: &ImportGraph<'a>) -> ImportGraph<'a> {
    let module = |file: &'a Path| {
        let name = file.to_str().expect("source paths are UTF-8").trim_end_matches(".rs");
        Path::new(name.trim_end_matches("/mod"))
    };
    let outermost_without = |own: &'a Path, other: &'a Path| {
        module(own).ancestors().take_while(|above| !module(other).starts_with(above)).last()
    };
    let mut modules = ImportGraph::new();
    for (from, to, items) in
        files.iter().flat_map(|(from, all)| all.iter().map(move |(to, items)| (from, to, items)))
    {
        if let (Some(from), Some(to)) = (outermost_without(from, to), outermost_without(to, from)) {
            modules.entry(to).or_default();
            modules.entry(from).or_default().entry(to).or_default().extend(items.iter().cloned());
        }
    }
    modules
}

/// Returns the strongly connected components that have more than one file.
fn components<'a>(graph: &ImportGraph<'a>) -> BTreeSet<BTreeSet<&'a Path>> {
    let component = |file: &&'a Path| {
        let mut files = reachable(graph, file);
        files.retain(|other| reachable(graph, other).contains(file));
        files
    };
    let in_cycle = graph.keys().filter(|file| reachable(graph, file).contains(*file));
    in_cycle.map(component).collect()
}

/// Returns the files that `start` depends on, directly or not.
fn reachable<'a>(graph: &ImportGraph<'a>, start: &'a Path) -> BTreeSet<&'a Path> {
    let (mut reached, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(file) = pending.pop() {
        pending.extend(graph[file].keys().copied().filter(|next| reached.insert(*next)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::imports::import_graph;
    use crate::modules::parse_crates;

    /// Returns the cycles of a small crate, after appending `extra` to the file `to`.
    fn cycles_with(to: &str, extra: &str) -> Vec<Vec<String>> {
        let files = [
            ("lib.rs", "mod store; mod wire; pub use store::{Log, Store};"),
            ("store/mod.rs", "mod log; pub use log::Log; pub struct Store; fn f(s: Store) { s.log(); }"),
            ("store/log.rs", "use super::Store; use crate::wire::{self, Frame}; impl Store { fn log() {} }"),
            ("wire.rs", "pub struct Frame;"),
        ];
        let source = |(name, text): (&str, &str)| {
            (Path::new("src").join(name), format!("{text} {}", if name == to { extra } else { "" }))
        };
        describe_cycles(&import_graph(&parse_crates(&files.map(source).into())), Path::new("src"))
    }

    #[test]
    fn cycle_is_found_through_every_form_of_path() {
        for extra in [
            "use crate::Log;",
            "use crate::{store::{Log as Journal}};",
            "use super::store; fn f() { store::Log::open(); }",
            "fn f(_: crate::store::log::Log) {}",
            "fn f() { select! { biased; log = crate::Log::open() => {} } }",
            "mod inner { use super::super::Log; }",
        ] {
            let expected = ["store/log.rs -> wire.rs: Frame", "wire.rs -> store/log.rs: Log"];
            assert_eq!(cycles_with("wire.rs", extra), [expected], "{extra}");
        }
    }

    #[test]
    fn directories_can_form_a_cycle_although_their_files_do_not() {
        let files = [
            ("src/lib.rs", "mod key; mod schema;"),
            ("src/key.rs", "use crate::schema::Id; pub struct Key;"),
            ("src/schema/mod.rs", "mod id; mod table; pub use id::Id;"),
            ("src/schema/id.rs", "pub struct Id;"),
            ("src/schema/table.rs", "use crate::key::Key;"),
        ];
        let files = files.map(|(name, text)| (name.into(), text.to_owned())).into();
        let graph = import_graph(&parse_crates(&files));
        assert!(describe_cycles(&graph, Path::new("src")).is_empty());
        let expected = ["key -> schema: Id", "schema -> key: Key"];
        assert_eq!(describe_cycles(&among_modules(&graph), Path::new("src")), [expected]);
    }

    #[test]
    fn parent_that_uses_an_item_of_its_dependent_child_is_a_cycle() {
        let expected = ["store/log.rs -> store/mod.rs: Store", "store/mod.rs -> store/log.rs: Log"];
        assert_eq!(cycles_with("store/mod.rs", "fn g(_: Log) {}"), [expected]);
    }

    #[test]
    fn reexports_method_calls_comments_and_tests_are_not_dependencies() {
        for extra in ["", "pub(crate) use crate::Log;", "// crate::Log", "#[cfg(test)] use crate::Log;"] {
            assert!(cycles_with("wire.rs", extra).is_empty(), "{extra}");
        }
    }
}
