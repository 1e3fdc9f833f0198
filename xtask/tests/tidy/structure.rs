//! Rules for the modules of libraries and binaries: imports, the places of methods, names of types, and file access.

use crate::cycles::{among_modules, describe_cycles};
use crate::fail_if_any;
use crate::imports::import_graph;
use crate::modules::{Crate, parse_crates};
use crate::repository::{SOURCES, under};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The rules are one test, because parsing takes seconds and each test may have a process of its own.
#[test]
fn modules_follow_the_rules() {
    let crates = parse_crates(&SOURCES);

    imports_have_no_cycles(&crates);
    modules_are_layered(&crates);
    methods_of_a_type_are_in_one_directory(&crates);
    type_names_are_distinct(&crates);
    files_are_accessed_only_through_the_fs_trait(&crates);
}

fn imports_have_no_cycles(crates: &[Crate<'_>]) {
    let graph = import_graph(crates);
    for directory in ["crates/core", "crates/testing/sim", "xtask", "bench"] {
        let has_imports = graph.iter().any(|(file, used)| file.starts_with(directory) && !used.is_empty());
        assert!(has_imports, "no imports were found in {directory}");
    }

    fail_if_any(
        "imports among files must not form a cycle: move the shared code to a module below both",
        describe_cycles(&graph, Path::new("crates")).concat(),
    );
}

fn modules_are_layered(crates: &[Crate<'_>]) {
    let is_layered = under(&["crates/core/types/", "crates/testing/sim/", "bench/"]);
    let mut graph = import_graph(crates);
    graph.retain(|file, _| is_layered(file));
    let modules = among_modules(&graph);
    assert!(modules.len() > 20, "too few modules were found");

    fail_if_any(
        "the modules of this crate, each with its directory, must not form a cycle",
        describe_cycles(&modules, Path::new("crates")).concat(),
    );
}

/// Directories that may have methods of `Coordinator`. It is the one handle through which callers read and write,
/// and each path needs most of its fields.
const COORDINATOR_DIRECTORIES: &[&str] = &["coordinator", "read", "write", "batch"];

fn methods_of_a_type_are_in_one_directory(crates: &[Crate<'_>]) {
    let is_listed = |found: &PathBuf| COORDINATOR_DIRECTORIES.iter().any(|listed| found.starts_with(listed));
    let mut spread: Vec<_> = crates.iter().flat_map(spread_types).collect();
    assert!(spread.iter().any(|(name, _)| *name == "Coordinator"), "the exception is not needed");
    spread.retain(|(name, found)| *name != "Coordinator" || !found.iter().all(is_listed));

    fail_if_any(
        "the inherent methods of a type must be in one directory: elsewhere, use a function or another type",
        spread.iter().map(|(name, found)| format!("{name} in {found:?}")).collect(),
    );
}

/// Returns the types whose inherent methods are not all in one directory and below it, each with the directories.
/// The files at the top of a crate count as a directory with nothing below it.
fn spread_types<'a>(modules: &'a Crate<'_>) -> BTreeMap<&'a str, BTreeSet<PathBuf>> {
    let mut directories = BTreeMap::<_, BTreeSet<PathBuf>>::new();
    for module in modules.values() {
        // `node.rs` belongs to `node/`, if there is such a directory.
        let mut directory = module.file.with_extension("");
        if !xtask::process::root().join(&directory).is_dir() {
            directory.pop();
        }
        let below_src: PathBuf = directory.iter().skip_while(|part| *part != "src").skip(1).collect();
        for name in &module.implemented {
            directories.entry(name.as_str()).or_default().insert(below_src.clone());
        }
    }

    directories.retain(|_, found| {
        let top = found.first().filter(|top| !top.as_os_str().is_empty());
        found.len() > 1 && !top.is_some_and(|top| found.iter().all(|other| other.starts_with(top)))
    });
    directories
}

fn type_names_are_distinct(crates: &[Crate<'_>]) {
    let is_exempt = under(&["crates/testing/testkit/", "crates/testing/testcluster/"]);
    let modules = crates.iter().flat_map(Crate::values);
    let mut files = BTreeMap::<_, Vec<_>>::new();
    for module in modules.filter(|module| module.file.starts_with("crates") && !is_exempt(module.file)) {
        for name in &module.types {
            files.entry(name).or_default().push(module.file);
        }
    }
    assert!(files.len() > 500, "too few types were found");

    let duplicates = files.iter().filter(|(_, paths)| paths.len() > 1);
    fail_if_any(
        "type names must be distinct across the workspace: give the less public one a specific name",
        duplicates.map(|(name, paths)| format!("{name}: {paths:?}")).collect(),
    );
}

/// Code at the I/O boundary, which never runs in the simulator.
const MAY_ACCESS_FILES: &[&str] = &[
    "crates/core/storage/src/fs/",
    "crates/core/transport/src/certs",
    "crates/core/transport/src/quic",
    "crates/query/query/src/auth/secret.rs",
    "crates/node/server/src/config",
    "crates/node/server/src/process",
    "crates/node/server/src/observability/log.rs",
    "crates/node/server/src/observability/process_metrics.rs",
    "crates/node/server/src/admin/http",
    "crates/tools/check/src/real/nodes.rs",
    "crates/tools/cli/",
    "crates/tools/migrate/",
    "crates/tools/nodetool/",
    "crates/tools/admin-client/",
    "crates/testing/sim/src/cli/",
    "crates/tools/terminal/",
    "crates/testing/testkit/src/golden.rs",
];

fn files_are_accessed_only_through_the_fs_trait(crates: &[Crate<'_>]) {
    let is_fs =
        |path: &[String]| matches!(path, [from, fs, ..] if (from == "std" || from == "tokio") && fs == "fs");
    let modules = crates.iter().flat_map(Crate::values).filter(|module| module.file.starts_with("crates"));
    let mut accessing: Vec<_> = modules
        .filter(|module| module.paths.iter().chain(module.imports.values()).any(|path| is_fs(path)))
        .map(|module| module.file)
        .collect();
    assert!(!accessing.is_empty(), "no file access was found");

    let is_allowed = under(MAY_ACCESS_FILES);
    accessing.retain(|file| !is_allowed(file));
    fail_if_any(
        "use std::fs only behind the Fs trait (dunlin_storage::fs)",
        accessing.iter().map(|file| file.display().to_string()).collect(),
    );
}
