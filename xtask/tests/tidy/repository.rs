//! The files and packages that the rules examine.

use cargo_metadata::{Metadata, MetadataCommand};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use xtask::build::host_target;
use xtask::process::root;

/// The texts of Rust files, by their paths from the repository root.
pub type Sources = BTreeMap<PathBuf, String>;

/// The Rust files of all workspaces.
pub static SOURCES: LazyLock<Sources> = LazyLock::new(|| {
    let mut sources = Sources::new();
    for directory in ["crates", "tests", "xtask", "bench"] {
        read_sources(Path::new(directory), &mut sources).expect("the sources are readable");
    }
    sources
});

/// The packages of the main workspace and their dependencies, for the host platform only.
pub static METADATA: LazyLock<Metadata> = LazyLock::new(|| {
    let host = host_target().expect("rustc prints its host");
    MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .other_options(["--locked", "--filter-platform", &host].map(str::to_owned))
        .exec()
        .expect("cargo metadata succeeds")
});

fn read_sources(directory: &Path, sources: &mut Sources) -> std::io::Result<()> {
    for entry in root().join(directory).read_dir()? {
        let entry = entry?;
        let path = directory.join(entry.file_name());
        if entry.file_type()?.is_dir() && !path.ends_with("target") {
            read_sources(&path, sources)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.insert(path, std::fs::read_to_string(entry.path())?);
        }
    }
    Ok(())
}

/// Returns a test of whether a path starts with one of `prefixes`, compared as text.
///
/// Panics if a prefix matches no file, so that a rule cannot silently lose its subject when that is moved.
pub fn under(prefixes: &'static [&'static str]) -> impl Fn(&Path) -> bool {
    let starts_with = |path: &Path, prefix: &str| path.to_string_lossy().starts_with(prefix);
    for prefix in prefixes {
        assert!(SOURCES.keys().any(|path| starts_with(path, prefix)), "no Rust file starts with {prefix}");
    }
    move |path| prefixes.iter().any(|prefix| starts_with(path, prefix))
}
