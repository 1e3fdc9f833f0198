//! The tests that are too slow for every commit. A step fails, and says why, if a tool that it needs is missing.

use crate::bench;
use crate::build;
use crate::cassandra::{CassandraCluster, OLDER_VERSIONS, VERSION};
use crate::lint;
use crate::process::{RunCommand, absolute, command, require, root};
use crate::release;
use crate::steps::StepFilter;
use anyhow::{Result, ensure};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

/// Options of `cargo xtask nightly`.
#[derive(clap::Args)]
pub struct NightlyArgs {
    #[command(flatten)]
    filter: StepFilter,
    /// Number of new seeds to simulate
    #[arg(long, default_value_t = 100_000)]
    seeds: u64,
    /// Maximum number of seeds for finding each planted bug
    #[arg(long, default_value_t = 2000)]
    planted_seeds: u64,
    /// Number of simulations to run in parallel [default: all cores]
    #[arg(long)]
    jobs: Option<usize>,
    /// Directory for the simulator's reports and their index, nights.txt [default: target/nightly]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    output: Option<PathBuf>,
    /// A Cassandra node for the migration step [default: download and start 5.0, 4.1 and 3.11 in turn]
    #[arg(long, value_name = "HOST[:PORT]")]
    cassandra: Option<String>,
    /// Directory with a release's dunlin and nodetool, from which the upgrade step starts [default: build 0.2.0]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    release_dir: Option<PathBuf>,
}

/// Runs the selected steps.
pub(crate) fn run(args: &NightlyArgs) -> Result<()> {
    args.filter.run(&[
        ("workflows", &workflows),
        ("advisories", &advisories),
        ("package", &package),
        ("workspaces", &workspaces),
        ("macos", &macos),
        ("clients", &clients),
        ("openapi", &openapi),
        ("sqlite", &sqlite),
        ("book", &book),
        ("migration", &|| migration(args)),
        ("differential", &differential),
        ("upgrade", &|| upgrade(args)),
        ("old-format", &old_format),
        ("helm", &helm),
        ("chaos", &chaos),
        ("chaos-large", &|| chaos_script("run --nodes 30 --far 15")),
        ("containers", &containers),
        ("chaos-containers", &chaos_containers),
        ("size", &size),
        ("hostile", &|| bench::command("hostile").run()),
        ("cost", &|| bench::command("cost --check").run()),
        ("demo", &demo),
        ("slow-tests", &|| build::optimised("test --workspace --locked --tests -- --ignored").run()),
        ("determinism", &determinism),
        ("planted", &|| simulate(args, "planted", args.planted_seeds)),
        ("simulation", &|| simulate(args, "sweep", args.seeds)),
        ("simulation-shipped", &|| simulate(args, "sweep --shipped-times", args.seeds / 5)),
        ("simulation-paxos", &|| simulate(args, "sweep --tables paxos", args.seeds / 5)),
        ("simulation-watch", &|| simulate(args, "sweep --tables watch", args.seeds / 5)),
        ("simulation-availability", &|| simulate(args, "sweep --tables availability", args.seeds)),
        ("simulation-topology", &|| simulate(args, "sweep --tables topology", args.seeds / 5)),
        ("simulation-places", &|| simulate(args, "sweep --tables places", args.seeds / 5)),
        ("simulation-merging", &|| simulate(args, "sweep --tables merging", args.seeds)),
        ("simulation-indexes", &|| simulate(args, "sweep --tables indexes", args.seeds / 5)),
    ])
}

/// Creates a command for a test script, which runs the build with debug assertions.
fn script(program: impl AsRef<OsStr>, args: &str) -> Result<Command> {
    let mut script = command(program, args);
    script.env("DUNLIN_BIN_DIR", build::with_assertions()?);
    Ok(script)
}

/// Returns the Python that has the packages of `.ci/install`.
fn installed_python() -> Result<PathBuf> {
    let python = root().join("target/tools/python/bin/python");
    ensure!(python.is_file(), "not installed: {} (run `. .ci/install nightly`)", python.display());
    Ok(python)
}

fn require_namespaces() -> Result<()> {
    require(&[
        ("python3", "Python 3.14"),
        ("unshare", "Debian package util-linux"),
        ("ip", "Debian package iproute2"),
    ])
}

fn workflows() -> Result<()> {
    require(&[("actionlint", "conda-forge package actionlint")])?;
    command("actionlint", "").run()
}

/// Checks the dependencies against the current advisories, which are fetched from GitHub.
fn advisories() -> Result<()> {
    require(&[("cargo-deny", lint::INSTALL)])?;
    build::cargo("deny --locked check advisories").run()
}

/// Packages the published crates and builds each from its package.
fn package() -> Result<()> {
    build::cargo("package -p dunlin-types -p dunlin-cql -p dunlin-client --locked --allow-dirty").run()
}

/// Checks that the separate workspaces compile, which the other checks do not build.
fn workspaces() -> Result<()> {
    require(&[("c++", "Debian package g++")])?;
    build::cargo("check --manifest-path bench/native-load/Cargo.toml --locked").run()?;
    // This workspace has no committed lock file.
    build::cargo("check --manifest-path tests/fuzz/Cargo.toml --all-targets").run()
}

/// Type-checks the workspace for macOS. The C libraries need Apple's SDK, but nothing is linked, so they are skipped.
fn macos() -> Result<()> {
    const TARGET: &str = "aarch64-apple-darwin";
    let libraries = command("rustc", &format!("--print target-libdir --target {TARGET}")).read()?;
    ensure!(Path::new(&libraries).is_dir(), "not installed: Rust for macOS (rustup target add {TARGET})");
    let skip_c = ["CC", "CXX", "AR"].map(|tool| (format!("{tool}_{}", TARGET.replace('-', "_")), "true"));
    build::cargo(&format!("check --workspace --locked --all-targets --target {TARGET}")).envs(skip_c).run()
}

fn clients() -> Result<()> {
    require(&[("go", "Go 1.27 or newer"), ("pkg-config", "Debian packages pkg-config and libssl-dev")])?;
    let has_venv = command("python3", "-c").arg("import ensurepip").succeeds();
    ensure!(has_venv, "not installed: Python's venv module");
    println!("the drivers are downloaded into a temporary directory and into target/");
    script("python3", "-m tests.clients.run")?.env("DUNLIN_REQUIRE_TOOLS", "1").run()
}

/// Checks a node against its OpenAPI description, with generated clients and with schemathesis.
fn openapi() -> Result<()> {
    script("python3", "-m tests.openapi.generated")?.run()?;
    script(installed_python()?, "-m tests.openapi.run")?.run()
}

/// Tests the client's example `sqlite_mirror`, which other builds leave out because it compiles SQLite.
fn sqlite() -> Result<()> {
    build::cargo("test --workspace --locked --features dunlin-tests/sqlite --test dynamo sqlite_mirror::")
        .run()
}

fn book() -> Result<()> {
    require_namespaces()?;
    require(&[
        ("mdbook", "cargo install mdbook"),
        ("jq", "Debian package jq"),
        ("curl", "Debian package curl"),
    ])?;
    script("python3", "-m tests.book.run")?.run()
}

fn migration(args: &NightlyArgs) -> Result<()> {
    let test = |host: &str| script("python3", "-m tests.migration.run --cassandra")?.arg(host).run();
    if let Some(host) = &args.cassandra {
        return test(host);
    }
    for version in [VERSION].into_iter().chain(OLDER_VERSIONS) {
        let work = tempfile::tempdir()?;
        let cassandra = CassandraCluster::start_version(work.path(), version)?;
        test(&cassandra.ip(1))?;
    }
    Ok(())
}

/// Compares three nodes whose replicas differ with a single node, on 200 seeds that no earlier run has used.
fn differential() -> Result<()> {
    require(&[("python3", "Python 3.14")])?;
    let first_seed = UNIX_EPOCH.elapsed()?.as_secs() * 1000;
    script("python3", &format!("-m tests.differential.run --outages --seed {first_seed}"))?.run()
}

/// Upgrades a cluster from a release to this build.
fn upgrade(args: &NightlyArgs) -> Result<()> {
    require_namespaces()?;
    let old = match &args.release_dir {
        Some(directory) => directory.clone(),
        None => {
            let commit = release::commit()?;
            release::check_golden_files(&commit)?;
            release::binaries(&commit)?
        }
    };
    script("python3", "-m tests.chaos.upgrade --workers 8")?.arg(old).run()
}

/// Migrates the golden sample of a development build, which that build serves, to this one.
fn old_format() -> Result<()> {
    require_namespaces()?;
    let commit = release::FORMAT_1_COMMIT;
    let is_present = command("git", &format!("cat-file -e {commit}")).succeeds();
    ensure!(is_present, "commit {commit} is not in this checkout: run `git fetch --unshallow`");
    script("python3", "-m tests.migration.old_format")?.arg(commit).arg(release::binaries(commit)?).run()
}

/// Checks the Helm chart, starts nodes from it, and runs its releases under Kubernetes' control plane.
fn helm() -> Result<()> {
    require(&[
        ("helm", "conda-forge package kubernetes-helm"),
        ("kubeconform", "run `. .ci/install nightly`"),
        ("etcd", "conda-forge package etcd"),
        ("kube-apiserver", "conda-forge package kubernetes-server"),
        ("kubectl", "conda-forge package kubernetes-client"),
    ])?;
    script(installed_python()?, "-m tests.helm.run chart nodes releases")?.run()
}

/// Runs a module of `tests/chaos`, given with its arguments.
fn chaos_script(line: &str) -> Result<()> {
    require_namespaces()?;
    require(&[
        ("nft", "Debian package nftables"),
        ("strace", "Debian package strace"),
        ("faketime", "Debian package faketime"),
    ])?;
    script("python3", &format!("-m tests.chaos.{line}"))?.run()
}

fn chaos() -> Result<()> {
    chaos_script("run --nodes 3 --clients 4 --workers 8")?;
    chaos_script("run --nodes 5 --clients 4 ring-change")?;
    chaos_script("run --nodes 5 --far 2 --clients 4")?;
    // A shared runner is too slow for the default limit, so this checks only that no statement fails.
    chaos_script("failover --clients 24 --limit 60")
}

/// Tests the image alone and under Compose, with Docker or Podman.
fn containers() -> Result<()> {
    require(&[("curl", "Debian package curl")])?;
    script("bash", "docker/test.sh")?.run()
}

fn chaos_containers() -> Result<()> {
    require(&[("python3", "Python 3.14")])?;
    script("bash", "docker/with-engine.sh python3 -m tests.chaos.run --docker --nodes 3 --clients 4")?.run()
}

/// Runs the size benchmark at its smallest.
fn size() -> Result<()> {
    bench::command("size --fraction 0.01").env("DUNLIN_BIN_DIR", build::with_assertions()?).run()
}

fn demo() -> Result<()> {
    // Otherwise the demo would install the package.
    let has_wordnet = Path::new("/usr/share/wordnet/data.noun").exists();
    ensure!(has_wordnet, "not installed: WordNet (Debian package wordnet-base)");
    script("bash", "scripts/demo.sh")?.run()
}

fn simulator() -> Result<PathBuf> {
    Ok(build::in_profile("sim", "--package dunlin-sim")?.join("dunlin-sim"))
}

/// Runs each of 100 seeds twice and compares the traces.
fn determinism() -> Result<()> {
    command(simulator()?, "det --seeds 100").run()
}

/// Runs a subcommand of the simulator on seeds that no earlier run has used, and keeps its report.
fn simulate(args: &NightlyArgs, subcommand: &str, seeds: u64) -> Result<()> {
    let simulator = simulator()?;
    let output = args.output.clone().unwrap_or_else(|| build::target_dir().join("nightly"));
    fs::create_dir_all(&output)?;
    let first_seed = UNIX_EPOCH.elapsed()?.as_secs() * 1_000_000;
    let jobs = args.jobs.unwrap_or(std::thread::available_parallelism()?.get());
    let date = command("date", "-u +%FT%H%M%S").read()?;
    let commit = command("git", "describe --always --dirty").read()?;
    let report =
        output.join(format!("{date}-{}.txt", subcommand.replace(" --tables ", "-").replace(" --", "-")));
    println!("the report, with the commands that replay failures, is written to {}", report.display());
    let result =
        command(simulator, &format!("{subcommand} --start {first_seed} --seeds {seeds} --jobs {jobs}"))
            .stdout(File::create(&report)?)
            .run();
    let outcome = if result.is_ok() { "passed" } else { "FAILED" };
    let mut index = File::options().create(true).append(true).open(output.join("nights.txt"))?;
    writeln!(index, "{date} {commit} {subcommand}, {seeds} seeds from {first_seed}: {outcome}")?;
    result
}
