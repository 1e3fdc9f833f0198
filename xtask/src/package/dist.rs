//! The files of a release, with profile-guided optimisation.

use super::static_binary::{self, Profile};
use super::{chart, deb, licences};
use crate::bench;
use crate::build::{host_target, target_dir};
use crate::process::{RunCommand, absolute, command, require};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// Options of `cargo xtask dist`.
#[derive(clap::Args)]
pub struct DistArgs {
    /// Directory for the files, and for the binaries in bin/ [default: target/dist]
    #[arg(value_name = "DIR", value_parser = absolute)]
    output: Option<PathBuf>,
    /// The llvm-profdata of the compiler's LLVM version [default: from `rustup component add llvm-tools`]
    #[arg(long, env = "LLVM_PROFDATA", value_name = "FILE", value_parser = absolute)]
    llvm_profdata: Option<PathBuf>,
    /// Name of the image that the Helm chart runs by default, without a tag
    #[arg(long, value_name = "REPOSITORY", default_value = "dunlin")]
    image: String,
}

/// Builds the binaries, the archive, the Debian package, the Helm chart, the list of licences and their checksums, and
/// returns their directory.
pub(crate) fn build(args: &DistArgs) -> Result<PathBuf> {
    ensure!(cfg!(target_os = "linux"), "a release is built on Linux; use `cargo build --release` here");
    // Checked first, because the builds take up to an hour on two cores.
    require(&[("dpkg-deb", "Debian package dpkg"), ("strip", "Debian package binutils")])?;
    ensure!(
        Path::new(licences::LGPL).is_file(),
        "not installed: {} (Debian package base-files)",
        licences::LGPL
    );
    let llvm_profdata = args.llvm_profdata.clone().map_or_else(default_llvm_profdata, Ok)?;
    ensure!(llvm_profdata.is_file(), "not installed: llvm-profdata (rustup component add llvm-tools)");
    let output = args.output.clone().unwrap_or_else(|| target_dir().join("dist"));
    let bin = output.join("bin");
    fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;
    licences::write(&bin)?;

    let built = profile_guided_build(&llvm_profdata)?;
    command("strip", "-o").arg(bin.join("dunlin")).arg(built.join("dunlin")).run()?;
    command("ln", "-f dunlin nodetool").current_dir(&bin).run()?;
    let version = deb::version(&bin)?;
    let name = format!("dunlin-v{version}-{}-linux", std::env::consts::ARCH);
    let list = output.join(format!("{name}-licenses.txt"));
    fs::copy(bin.join(licences::FILE), &list)?;
    let chart = chart::build(&version, &args.image, &output)?;
    write_checksums(&output, &[archive(&name, &bin, &output)?, deb::build(&bin, &output)?, chart, list])?;
    Ok(output)
}

/// Writes `SHA256SUMS` for `files`, which are in `directory`, in the format of `sha256sum --check`.
fn write_checksums(directory: &Path, files: &[PathBuf]) -> Result<()> {
    let names = files.iter().filter_map(|file| file.file_name());
    let sums = command("sha256sum", "").args(names).current_dir(directory).read()?;
    Ok(fs::write(directory.join("SHA256SUMS"), sums + "\n")?)
}

/// Builds with instrumentation, trains, builds with the profile, and returns the binaries' directory.
fn profile_guided_build(llvm_profdata: &Path) -> Result<PathBuf> {
    // The path is a compiler flag, so a fixed one lets the next run reuse the instrumented dependencies.
    let directory = target_dir().join("training");
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    let (counters, profile) = (directory.join("counters"), directory.join("profile"));
    eprintln!("step 1 of 3: building with instrumentation");
    let instrumented = static_binary::build(Profile::Generate(&counters))?;
    eprintln!("step 2 of 3: training");
    bench::command("train").arg(instrumented).stdout(std::io::stderr()).run()?;
    command(llvm_profdata, "merge -o").args([&profile, &counters]).run()?;
    eprintln!("step 3 of 3: building with the profile");
    static_binary::build(Profile::Use(&profile))
}

fn default_llvm_profdata() -> Result<PathBuf> {
    let sysroot = PathBuf::from(command("rustc", "--print sysroot").read()?);
    Ok(sysroot.join(format!("lib/rustlib/{}/bin/llvm-profdata", host_target()?)))
}

/// Writes `NAME.tar.gz` with the binary and the licences in `bin`, the example configuration and the documents, and
/// returns its path.
fn archive(name: &str, bin: &Path, output: &Path) -> Result<PathBuf> {
    let staging = tempfile::tempdir()?;
    let tree = staging.path().join(name);
    fs::create_dir(&tree)?;
    command("cp", "-r README.md CHANGELOG.md SECURITY.md LICENSE conf docs")
        .args([bin.join("dunlin"), bin.join(licences::FILE)])
        .arg(&tree)
        .run()?;
    symlink("dunlin", tree.join("nodetool"))?;
    let file = output.join(format!("{name}.tar.gz"));
    command("tar", "--owner=0 --group=0 -czf").arg(&file).arg(name).current_dir(staging.path()).run()?;
    Ok(file)
}
