//! The binaries under test, built with the same cargo, profile and target directory as the test itself.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

/// Paths of the binaries that tests run.
#[derive(Debug, Clone)]
pub struct Binaries {
    /// Path of the `dunlin` binary.
    pub dunlin: PathBuf,
    /// Path of the `nodetool` binary.
    pub nodetool: PathBuf,
    /// Path of the `xtask` binary, which builds the Debian package.
    pub xtask: PathBuf,
    /// Path of the client's `cart` example.
    pub cart: PathBuf,
    /// Path of the client's `sqlite_mirror` example, which is built only with the feature `sqlite`.
    pub sqlite_mirror: PathBuf,
}

/// Builds the binaries, once per test process (quick if they are up to date), and returns their paths.
pub fn binaries() -> &'static Binaries {
    static BUILT: OnceLock<Binaries> = OnceLock::new();
    BUILT.get_or_init(|| {
        // .../target/<profile>/deps/<test>-<hash>
        let test = std::env::current_exe().expect("the test executable's path is known");
        let profile_dir = test.ancestors().nth(2).expect("tests run from target/<profile>/deps").to_owned();
        let target_dir = profile_dir.parent().expect("the profile directory has a parent").to_owned();
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args(["build", "--quiet", "--locked", "--workspace"]);
        cargo.args(["--bin", "dunlin", "--bin", "nodetool", "--bin", "xtask"]);
        // Building an example also gives dependencies the same features as in tests, so they are not compiled
        // twice.
        cargo.args(["--example", "cart"]);
        if cfg!(feature = "sqlite") {
            cargo.args(["--example", "sqlite_mirror", "--features", "dunlin-tests/sqlite"]);
        }
        cargo.arg("--manifest-path").arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"));
        cargo.env("CARGO_TARGET_DIR", &target_dir);
        if profile_dir.file_name().is_some_and(|name| name == "release") {
            cargo.arg("--release");
        }
        let status = cargo.status().expect("cargo runs");
        assert!(status.success(), "failed to build the binaries");
        let [dunlin, nodetool, xtask] = ["dunlin", "nodetool", "xtask"].map(|name| profile_dir.join(name));
        let [cart, sqlite_mirror] =
            ["cart", "sqlite_mirror"].map(|name| profile_dir.join("examples").join(name));
        Binaries { dunlin, nodetool, xtask, cart, sqlite_mirror }
    })
}

/// Returns the directory of the binaries for packages and images: `DUNLIN_BIN_DIR` if set, otherwise the
/// tests' own build.
pub fn packaged() -> PathBuf {
    let own = || binaries().dunlin.parent().expect("the binary has a parent directory").to_owned();
    std::env::var_os("DUNLIN_BIN_DIR").map_or_else(own, PathBuf::from)
}
