//! Rules for dependencies: crate layers, confined and unused crates, and versions. `deny.toml` has the others.

use crate::fail_if_any;
use crate::repository::{METADATA, SOURCES};
use cargo_metadata::DependencyKind;
use cargo_metadata::camino::Utf8Path;

/// Crate layers, lowest first. A crate may depend only on lower layers; crates of layer 1 never depend on
/// each other.
const LAYERS: &[&[&str]] = &[
    &["dunlin-types", "dunlin-terminal", "xtask"],
    &[
        "dunlin-ring",
        "dunlin-gossip",
        "dunlin-paxos",
        "dunlin-cql",
        "dunlin-native",
        "dunlin-storage",
        "dunlin-transport",
    ],
    &["dunlin-ranges", "dunlin-planner", "dunlin-client"],
    &["dunlin-replication"],
    &["dunlin-cas", "dunlin-watch", "dunlin-local-replica"],
    &["dunlin-repair"],
    &["dunlin-cluster", "dunlin-query", "dunlin-testkit"],
    &["dunlin-frontend", "dunlin-admin", "dunlin-testcluster"],
    &["dunlin-node", "dunlin-admin-client"],
    &["dunlin-server"],
    &["dunlin-check", "dunlin-backup", "dunlin-migrate"],
    &["dunlin-nodetool"],
    &["dunlin-cli", "dunlin-sim", "dunlin-features"],
    &["dunlin-tests", "xtask-bench"],
];

/// The directories of `crates/`, lowest first.
const GROUPS: &[&str] = &["core", "query", "node", "tools", "testing"];

/// Crates that exist only for testing and are never part of a product binary.
const TEST_ONLY: &[&str] = &["dunlin-testkit", "dunlin-testcluster", "dunlin-sim", "dunlin-tests"];

/// Third-party crates, each with the only workspace crates that may depend on it. Unlisted crates are
/// unrestricted.
const CONFINED: &[(&str, &[&str])] = &[
    ("bincode", &["dunlin-transport"]),
    ("postcard", &["dunlin-types"]),
    ("quinn", &["dunlin-transport"]),
    ("quinn-proto", &["dunlin-transport"]),
    ("rustls", &["dunlin-transport", "dunlin-features"]),
    ("rcgen", &["dunlin-transport"]),
    ("axum", &["dunlin-server"]),
    ("object_store", &["dunlin-backup"]),
    ("scylla", &["dunlin-migrate"]),
    ("rustyline", &["dunlin-cli"]),
];

/// Crates that perform no I/O: no async runtime, sockets or files. dunlin-admin performs I/O only with its
/// features.
const PURE: &[&str] = &[
    "dunlin-types",
    "dunlin-admin",
    "dunlin-ring",
    "dunlin-gossip",
    "dunlin-paxos",
    "dunlin-cql",
    "dunlin-planner",
    "dunlin-native",
];

fn layer(name: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&name))
}

#[test]
fn listed_crates_exist() {
    let confined = CONFINED.iter().flat_map(|(_, users)| *users);
    let listed = LAYERS.iter().copied().flatten().chain(TEST_ONLY).chain(PURE).chain(confined);
    let missing = listed.filter(|name| !METADATA.packages.iter().any(|package| package.name == **name));
    fail_if_any("these rules name crates that do not exist", missing.map(ToString::to_string).collect());
}

#[test]
fn crates_depend_on_lower_layers_only() {
    let mut found = Vec::new();
    for package in METADATA.workspace_packages() {
        let Some(mine) = layer(&package.name) else {
            found.push(format!("{} is not assigned to a layer", package.name));
            continue;
        };
        for dependency in &package.dependencies {
            if let Some(theirs) = layer(&dependency.name)
                && theirs >= mine
                && dependency.kind == DependencyKind::Normal
            {
                found.push(format!("{} -> {}", package.name, dependency.name));
            }
        }
    }
    fail_if_any("a crate may depend only on lower layers", found);
}

/// Returns the position among [`GROUPS`] of the crate at `path`; `None` if it is outside of `crates/`.
fn group(path: &Utf8Path) -> Option<usize> {
    let name = path.strip_prefix(METADATA.workspace_root.join("crates")).ok()?.iter().next()?;
    Some(GROUPS.iter().position(|group| *group == name).expect("every directory of crates/ is in GROUPS"))
}

#[test]
fn no_dependency_runs_upwards_between_groups() {
    let packages = METADATA.workspace_packages();
    let grouped =
        Vec::from_iter(packages.iter().filter_map(|package| Some((package, group(&package.manifest_path)?))));
    assert!(grouped.len() > 20, "too few crates were found");

    let mut found = Vec::new();
    for (package, mine) in grouped {
        // Another rule keeps test support out of the product.
        for dependency in package.dependencies.iter().filter(|d| !TEST_ONLY.contains(&d.name.as_str())) {
            if dependency.path.as_deref().and_then(group).is_some_and(|theirs| theirs > mine) {
                found.push(format!("{} -> {}", package.name, dependency.name));
            }
        }
    }
    fail_if_any("a crate may use only its own group and lower ones: move the shared code down", found);
}

#[test]
fn product_crates_do_not_depend_on_test_support() {
    let mut found = Vec::new();
    for package in METADATA.workspace_packages() {
        for dependency in package.dependencies.iter().filter(|d| d.kind != DependencyKind::Development) {
            if TEST_ONLY.contains(&dependency.name.as_str()) && !TEST_ONLY.contains(&package.name.as_str()) {
                found.push(format!("{} -> {}", package.name, dependency.name));
            }
        }
    }
    fail_if_any("a product crate may use dunlin-testkit and dunlin-sim only as dev-dependencies", found);
}

#[test]
fn confined_dependencies_stay_confined() {
    let mut found = Vec::new();
    for package in METADATA.workspace_packages() {
        for dependency in package.dependencies.iter().filter(|d| d.kind == DependencyKind::Normal) {
            if let Some((_, allowed)) = CONFINED.iter().find(|(name, _)| *name == dependency.name)
                && !allowed.contains(&package.name.as_str())
            {
                found.push(format!("{} depends on {}; only {allowed:?} may", package.name, dependency.name));
            }
            if PURE.contains(&package.name.as_str())
                && !(package.name == "dunlin-admin" && dependency.optional)
                && ["tokio", "quinn", "axum", "rustix", "hyper"].contains(&dependency.name.as_str())
            {
                found.push(format!("{} must not do I/O, but depends on {}", package.name, dependency.name));
            }
        }
    }
    fail_if_any("I/O libraries may be used only by the crates at the I/O boundary", found);
}

#[test]
fn dependencies_are_used() {
    let mut found = Vec::new();
    // The first also compiles the fuzz targets, and the second only selects features.
    let exempt = ["dunlin-tests", "dunlin-features"];
    for package in
        METADATA.workspace_packages().into_iter().filter(|package| !exempt.contains(&package.name.as_str()))
    {
        let directory = package.manifest_path.parent().expect("a manifest is in a directory");
        let directory = directory.strip_prefix(&METADATA.workspace_root).expect("members are below the root");
        let own: Vec<&String> =
            SOURCES.iter().filter(|(path, _)| path.starts_with(directory)).map(|(_, text)| text).collect();
        for dependency in &package.dependencies {
            let name = dependency.name.replace('-', "_");
            if !own.iter().any(|text| text.contains(&name)) {
                found.push(format!("{}: {}", package.name, dependency.name));
            }
        }
    }
    fail_if_any("these dependencies are unused: remove them", found);
}

#[test]
fn versions_are_pinned_in_the_root_manifest() {
    let mut found = Vec::new();
    for package in METADATA.workspace_packages() {
        let text = std::fs::read_to_string(&package.manifest_path).expect("manifests are readable");
        let dependencies = text.split("dependencies]").skip(1);
        for section in dependencies {
            for line in section.lines().take_while(|l| !l.starts_with('[')) {
                if line.contains('=') && !line.contains("workspace = true") {
                    found.push(format!("{}: {line}", package.manifest_path));
                }
            }
        }
    }
    fail_if_any("dependency versions belong in the root manifest", found);
}
