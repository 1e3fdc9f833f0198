//! Builds for distribution.

mod chart;
pub mod deb;
pub mod dist;
mod licences;
mod static_binary;

use crate::build::{prebuilt_or, target_dir};
use crate::process::absolute;
use anyhow::Result;
use static_binary::Profile;
use std::path::PathBuf;

/// The kinds of build.
#[derive(clap::Subcommand)]
pub enum PackageKind {
    /// A Debian package with both commands, the service, completions, man pages, documentation, alerts and dashboard
    Deb {
        /// Directory for the package [default: target/debian]
        #[arg(value_name = "DIR", value_parser = absolute)]
        output: Option<PathBuf>,
        /// Also install the package in a container with systemd and test the service (needs root, Docker, debootstrap)
        #[arg(long)]
        test: bool,
    },
    /// Statically linked binaries with link-time optimisation but no profile, and their licences, for the image
    Static,
}

/// Builds the package or the binaries, and returns the package's path or the binaries' directory.
pub(crate) fn build(kind: &PackageKind) -> Result<PathBuf> {
    match kind {
        PackageKind::Deb { output, test } => {
            let output = output.clone().unwrap_or_else(|| target_dir().join("debian"));
            let package = deb::build(&prebuilt_or(|| static_binary::build(Profile::None))?, &output)?;
            if *test {
                deb::test_installation(&package)?;
            }
            Ok(package)
        }
        PackageKind::Static => {
            let bin = static_binary::build(Profile::None)?;
            licences::write(&bin)?;
            Ok(bin)
        }
    }
}
