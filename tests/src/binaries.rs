//! The binaries under test, built with the same cargo, profile and target directory as the test itself.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Paths of the binaries that tests run.
#[derive(Debug, Clone)]
pub struct Binaries {
    /// Path of the `dunlin` binary.
    pub dunlin: PathBuf,
    /// Path of the `nodetool` binary.
    pub nodetool: PathBuf,
    /// Path of the `xtask` binary, which builds the Debian package. It needs the feature `complete-binaries`.
    pub xtask: PathBuf,
    /// Path of the client's `cart` example.
    pub cart: PathBuf,
    /// Path of the client's `sqlite_mirror` example, which is built only with the feature `sqlite`.
    pub sqlite_mirror: PathBuf,
}

/// Builds the binaries, once per test process (quick if they are up to date), and returns their paths.
///
/// A runner that starts a process for each test builds them beforehand, and sets `DUNLIN_SKIP_BUILD`.
pub fn binaries() -> &'static Binaries {
    static BUILT: OnceLock<Binaries> = OnceLock::new();
    BUILT.get_or_init(|| {
        // .../target/<profile>/build/<package>/<hash>/out/<test>-<hash>
        let test = std::env::current_exe().expect("the test executable's path is known");
        let profile_dir = test.ancestors().nth(5).expect("tests run from target/<profile>/build").to_owned();
        if std::env::var_os("DUNLIN_SKIP_BUILD").is_none() {
            build(&profile_dir);
        }

        let [dunlin, nodetool, xtask] = ["dunlin", "nodetool", "xtask"].map(|name| profile_dir.join(name));
        let [cart, sqlite_mirror] =
            ["cart", "sqlite_mirror"].map(|name| profile_dir.join("examples").join(name));
        Binaries { dunlin, nodetool, xtask, cart, sqlite_mirror }
    })
}

/// Builds the binaries into `profile_dir`, reusing the crates that were compiled for the tests.
fn build(profile_dir: &Path) {
    let profile = if profile_dir.ends_with("release") { "release" } else { "test" };
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "--locked", "--workspace", "--profile", profile]);
    cargo.arg("--manifest-path").arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"));
    cargo.env("CARGO_TARGET_DIR", profile_dir.parent().expect("the profile directory has a parent"));

    // Building an example also gives dependencies the same features as in tests.
    cargo.args(["--bin", "dunlin", "--bin", "nodetool", "--example", "cart"]);
    if cfg!(feature = "complete-binaries") {
        cargo.args(["--bin", "xtask"]);
    } else {
        cargo.arg("--no-default-features");
    }
    if cfg!(feature = "sqlite") {
        cargo.args(["--example", "sqlite_mirror", "--features", "dunlin-tests/sqlite"]);
    }

    assert!(cargo.status().expect("cargo runs").success(), "failed to build the binaries");
}

/// Returns the directory of the binaries for packages and images: `DUNLIN_BIN_DIR` if set, otherwise the
/// tests' own build.
pub fn packaged() -> PathBuf {
    let own = || binaries().dunlin.parent().expect("the binary has a parent directory").to_owned();
    std::env::var_os("DUNLIN_BIN_DIR").map_or_else(own, PathBuf::from)
}
