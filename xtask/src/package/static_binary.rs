//! The statically linked build. glibc is linked in, and `name_service.c` limits it to DNS and `/etc/hosts`.

use crate::build::{cargo, host_target, rustflags, target_dir};
use crate::process::{RunCommand, command};
use anyhow::Result;
use std::path::{Path, PathBuf};

/// Crates that are optimised for size in a build without a profile, to keep the image small. The final
/// link-time pass over the whole program uses the level of `dunlin-cli`.
const OPTIMISED_FOR_SIZE: &[&str] = &["dunlin-cli", "dunlin-nodetool", "object_store"];

/// Optimisation levels for crates that the release profile optimises less, to build sooner. A package is built once,
/// and runs for long.
const OPTIMISED_MORE: &[(u8, &[&str])] = &[
    (
        3,
        &[
            "aws-lc-sys",
            "dunlin-backup",
            "dunlin-cli",
            "dunlin-cluster",
            "dunlin-migrate",
            "dunlin-server",
            "h2",
        ],
    ),
    (1, &["clap_complete", "clap_mangen", "dunlin-nodetool", "object_store", "reqwest"]),
    (1, &["ratatui-core", "ratatui-widgets", "rustyline"]),
];

/// The part that a build plays in profile-guided optimisation.
#[derive(Clone, Copy)]
pub(super) enum Profile<'a> {
    /// The build neither writes nor uses a profile.
    None,
    /// The binary writes counters into this directory.
    Generate(&'a Path),
    /// The compiler optimises by this merged profile.
    Use(&'a Path),
}

/// Builds `dunlin`, links `nodetool` to it, and returns their directory.
pub(super) fn build(profile: Profile<'_>) -> Result<PathBuf> {
    let host = host_target()?;
    // With an explicit target, build scripts are compiled without the flags below.
    let mut build = cargo(&format!("rustc --release --locked --target {host} -p dunlin-cli --bin dunlin"));
    // Only the flag may differ between the two profile-guided builds, or the profile does not match.
    let (flag, lto, optimised_for_size) = match profile {
        Profile::None => (String::new(), "lto='fat'", OPTIMISED_FOR_SIZE),
        Profile::Generate(path) => (format!("-Cprofile-generate={}", path.display()), "lto='thin'", &[][..]),
        Profile::Use(path) => (format!("-Cprofile-use={}", path.display()), "lto='thin'", &[][..]),
    };
    for setting in [lto, "package.dunlin-cli.codegen-units=1"] {
        build.arg(format!("--config=profile.release.{setting}"));
    }
    for (level, names) in OPTIMISED_MORE {
        build.args(
            names.iter().map(|name| format!("--config=profile.release.package.{name}.opt-level={level}")),
        );
    }
    for name in optimised_for_size {
        build.arg(format!("--config=profile.release.package.{name}.opt-level='s'"));
    }
    build.args(["--", "-Clink-arg=-Wl,-z,pack-relative-relocs"]);
    // The linker is the C compiler, which also compiles this file.
    build.arg(concat!("-Clink-arg=", env!("CARGO_MANIFEST_DIR"), "/src/package/name_service.c"));
    // Identical code folding needs lld, which is Rust's default linker on this target only.
    if host == "x86_64-unknown-linux-gnu" {
        build.arg("-Clink-arg=-Wl,--icf=all");
    }
    // Counters keep unused functions in the binary. Five of them, in the crate `nix`, call versioned symbols that the
    // static glibc lacks (tests/findings/libc-static-termios.sh).
    if let Profile::Generate(_) = profile {
        let version = if host.starts_with("aarch64") { "2.17" } else { "2.2.5" };
        for name in ["cfgetispeed", "cfgetospeed", "cfsetispeed", "cfsetospeed", "cfsetspeed"] {
            build.arg(format!("-Clink-arg=-Wl,--defsym=\"{name}@GLIBC_{version}\"={name}"));
        }
    }
    build.env("RUSTFLAGS", rustflags(&format!("-C target-feature=+crt-static {flag}"))).run()?;
    let output = target_dir().join(host).join("release");
    // The binary acts as nodetool when it is started under that name.
    command("ln", "-f dunlin nodetool").current_dir(&output).run()?;
    Ok(output)
}
