//! Development tasks, run as `cargo xtask TASK`.

#![allow(clippy::disallowed_methods, reason = "the tasks use real processes, files and time")]

mod bench;
mod book;
mod check;
mod differential;
mod fuzz;
mod lint;
mod nightly;
mod package;
mod release;
mod steps;

use clap::Parser;
use std::process::ExitCode;
use xtask::{build, cassandra, process};

/// Development tasks for Dunlin
///
/// Tasks that need dunlin, nodetool or dunlin-sim build them, unless DUNLIN_BIN_DIR names a directory that has them.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum XtaskCommand {
    /// Check formatting, lints, API documentation and dependencies, and run the tests and a short simulation
    Check(steps::StepFilter),
    /// Run the slow tests, such as all drivers, the book, fault injection and many simulations (--list names them)
    Nightly(nightly::NightlyArgs),
    /// Run a benchmark and print its results as Markdown
    Bench(bench::BenchArgs),
    /// Build the documentation as a searchable book in target/book (needs mdbook 0.5 and Python 3)
    Book,
    /// Build binaries or a package for distribution, and print the path
    #[command(subcommand)]
    Package(package::PackageKind),
    /// Build the files of a release with profile-guided optimisation, and print their directory
    ///
    /// Builds twice, with a training run on a local cluster in between. The result is an archive, a Debian package,
    /// the Helm chart, a list of dependencies with their licences, their checksums, and static binaries for the container image.
    Dist(package::dist::DistArgs),
    /// Run fuzz targets under libFuzzer; failing inputs are saved in tests/fuzz/artifacts
    Fuzz(fuzz::FuzzArgs),
    /// Send random statements to Dunlin and to a reference, and compare the responses
    Differential(differential::DifferentialArgs),
}

fn main() -> ExitCode {
    match run(XtaskCommand::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: XtaskCommand) -> anyhow::Result<()> {
    match command {
        XtaskCommand::Check(filter) => check::run(&filter),
        XtaskCommand::Nightly(args) => nightly::run(&args),
        XtaskCommand::Bench(args) => bench::run(&args),
        XtaskCommand::Book => book::build(),
        XtaskCommand::Package(kind) => package::build(&kind).map(|path| println!("{}", path.display())),
        XtaskCommand::Dist(args) => package::dist::build(&args).map(|path| println!("{}", path.display())),
        XtaskCommand::Differential(args) => differential::run(&args),
        XtaskCommand::Fuzz(args) => fuzz::run(&args),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn command_line_definition_is_consistent() {
        super::XtaskCommand::command().debug_assert();
    }
}
