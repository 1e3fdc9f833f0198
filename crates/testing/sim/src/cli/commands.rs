//! Subcommand definitions and their implementations.

use super::batch::{run_all, run_isolated};
use super::check::{SimCheckArgs, check, export};
use super::clock::SimStopwatch;
use super::log;
use super::summary::Summary;
use crate::bug::Bug;
use crate::large::{LARGE_NODES, LargeRunStep};
use crate::options::SimOptions;
use crate::planted;
use crate::real::JepsenFormat;
use crate::run::{SimPlan, SimReport};
use crate::table_options::TablePreset;
use clap::{Args, Parser, Subcommand, ValueEnum};
use dunlin_terminal::ProgressReporter;
use dunlin_types::cluster_time::TimeBounds;
use dunlin_types::time::SECOND;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;

/// Deterministic cluster simulator: injects faults, runs a workload and verifies the results, all derived
/// from a seed.
#[derive(Parser, Debug)]
#[command(name = "dunlin-sim", version)]
pub struct SimCli {
    #[command(subcommand)]
    command: SimCommand,
}

/// Options that override what a seed draws.
#[derive(Args, Clone, Copy, Debug)]
struct SeedOverrides {
    /// Give every node this number of workers, instead of a random number from 1 to 4 at each start.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=32))]
    workers: Option<u8>,
    /// Use these features of the data model. A planted bug has its own.
    #[arg(long)]
    tables: Option<TablePreset>,
    /// Add watchers to every run.
    #[arg(long)]
    watchers: bool,
    /// Add indexes to every run.
    #[arg(long)]
    indexes: bool,
    /// Use the default repair.purge_margin_s and repair.clock_step_hold_s instead of a few seconds.
    #[arg(long)]
    shipped_times: bool,
}

impl SeedOverrides {
    /// Returns the plan of a seed.
    fn plan(self, seed: u64, planted: Option<Bug>) -> SimPlan {
        let mut plan = match (planted, self.tables) {
            (Some(bug), _) => SimPlan::from_options(planted::options(seed, bug)),
            (None, Some(preset)) => SimPlan::from_preset(seed, preset),
            (None, None) => SimPlan::from_seed(seed),
        };
        if self.watchers {
            plan.options = plan.options.with_watchers();
        }
        if self.indexes {
            plan.options = plan.options.with_indexes();
        }
        if let Some(count) = self.workers.map(usize::from) {
            plan.options.workers = count..=count;
        }
        if self.shipped_times { plan.with_shipped_times() } else { plan }
    }
}

#[derive(Subcommand, Debug)]
enum SimCommand {
    /// Runs one seed and prints a full report.
    Run {
        /// Seed that determines the run.
        #[arg(long)]
        seed: u64,
        /// Name of a bug to plant.
        #[arg(long)]
        planted: Option<String>,
        /// Inject only the faults with these numbers from the seed's fault plan; without numbers, none.
        #[arg(long, value_delimiter = ',', num_args = 0..)]
        only: Option<Vec<usize>>,
        /// Print the nodes' log, filtered with RUST_LOG syntax (`info`, `dunlin_cluster=debug`).
        #[arg(long)]
        log: Option<String>,
        #[command(flatten)]
        overrides: SeedOverrides,
    },
    /// Runs a range of seeds and prints a summary.
    Sweep {
        /// Number of seeds to run.
        #[arg(long, default_value_t = 200)]
        seeds: u64,
        /// First seed to run.
        #[arg(long, conflicts_with = "from_commit")]
        start: Option<u64>,
        /// Derive the first seed from this commit hash, so that each commit is tested with different seeds.
        #[arg(long)]
        from_commit: Option<String>,
        /// Number of worker threads.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Stop at the first violation.
        #[arg(long)]
        fail_fast: bool,
        /// Print each distinct violation once, with its first seed, instead of the first violations of each
        /// seed. Violations that differ only in numbers count as one.
        #[arg(long)]
        distinct: bool,
        #[command(flatten)]
        overrides: SeedOverrides,
    },
    /// Checks determinism: runs each seed twice and compares the trace hashes.
    Det {
        /// Number of seeds to run.
        #[arg(long, default_value_t = 20)]
        seeds: u64,
        /// First seed to run.
        #[arg(long, default_value_t = 1)]
        start: u64,
        /// Only print each seed and its trace hash, for comparison with another process.
        #[arg(long)]
        print: bool,
    },
    /// Plants each bug in turn and searches for a seed with which a checker detects it.
    Planted {
        /// Maximum number of seeds to try for each bug.
        #[arg(long, default_value_t = 500)]
        seeds: u64,
        /// First seed to try.
        #[arg(long, default_value_t = 1)]
        start: u64,
        /// Plant only the bug with this name.
        #[arg(long)]
        bug: Option<String>,
        /// Number of worker threads.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
    /// Reduces a failing seed's faults and workers to a minimum that still fails.
    Shrink {
        /// Failing seed to reduce.
        #[arg(long)]
        seed: u64,
        /// Name of a bug to plant.
        #[arg(long)]
        planted: Option<String>,
        #[command(flatten)]
        overrides: SeedOverrides,
    },
    /// Measures simulation speed with five idle nodes.
    Idle {
        /// Simulated duration, in seconds.
        #[arg(long, default_value_t = 1200, value_parser = clap::value_parser!(u64).range(1..=1500))]
        seconds: u64,
    },
    /// Grows a cluster to hundreds of nodes and lets them fail, under the checked workload. Prints the time until it
    /// converges after each step, and the messages per node.
    Large {
        /// Number of nodes.
        #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(LARGE_NODES))]
        nodes: u32,
        /// Seed that determines the run. The table has siblings if it is odd.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Print the nodes' log, filtered with RUST_LOG syntax; `dunlin_sim::large=info` shows the progress.
        #[arg(long)]
        log: Option<String>,
    },
    /// Runs a workload against a real cluster while you inject faults, and verifies the responses that
    /// clients received.
    Check(SimCheckArgs),
    /// Prints a saved history in Jepsen's format, for Knossos and Porcupine.
    Export {
        /// History file written by `check --history`.
        file: PathBuf,
        /// Export as transactions, for Elle's rw-register model.
        #[arg(long)]
        elle: bool,
    },
}

/// Executes the selected subcommand and returns the process exit code.
///
/// # Errors
///
/// Fails if a bug name, fault number, log filter or commit hash is invalid, or if `check` or `export` fails.
pub fn execute(cli: SimCli) -> anyhow::Result<ExitCode> {
    match cli.command {
        SimCommand::Run { seed, planted, only, log, overrides } => {
            if let Some(filter) = log {
                log::show(&filter)?;
            }
            run_one(&plan_of(seed, planted.as_deref(), only.as_deref(), overrides)?)
        }
        SimCommand::Sweep { seeds, start, from_commit, jobs, fail_fast, distinct, overrides } => {
            let start = match (start, from_commit) {
                (Some(start), _) => start,
                (None, Some(commit)) => seed_of_commit(&commit)?,
                (None, None) => 1,
            };
            Ok(sweep(start, seeds, jobs, fail_fast, distinct, overrides))
        }
        SimCommand::Det { seeds, start, print } => Ok(determinism(start, seeds, print)),
        SimCommand::Planted { seeds, start, bug, jobs } => find_planted(start, seeds, bug.as_deref(), jobs),
        SimCommand::Shrink { seed, planted, overrides } => {
            shrink(plan_of(seed, planted.as_deref(), None, overrides)?)
        }
        SimCommand::Idle { seconds } => run_one(&SimPlan::from_options(SimOptions::idle(seconds * SECOND))),
        SimCommand::Large { nodes, seed, log } => {
            if let Some(filter) = log {
                log::show(&filter)?;
            }
            run_one(&SimPlan::from_options(SimOptions::large(seed, nodes)))
        }
        SimCommand::Check(args) => check(&args),
        SimCommand::Export { file, elle } => {
            export(&file, if elle { JepsenFormat::Elle } else { JepsenFormat::Register })
        }
    }
}

fn plan_of(
    seed: u64,
    planted: Option<&str>,
    only: Option<&[usize]>,
    overrides: SeedOverrides,
) -> anyhow::Result<SimPlan> {
    let bug = planted.map(|name| Bug::by_name(name).ok_or_else(|| no_such_bug(name))).transpose()?;
    let mut plan = overrides.plan(seed, bug);
    if let Some(only) = only {
        let kept: Option<Vec<_>> = only.iter().map(|number| plan.faults.get(*number).cloned()).collect();
        let count = plan.faults.len();
        plan.faults = kept.ok_or_else(|| anyhow::anyhow!("the plan has {count} faults, numbered from 0"))?;
    }
    Ok(plan)
}

fn no_such_bug(name: &str) -> anyhow::Error {
    let names: Vec<String> = Bug::ALL.iter().map(ToString::to_string).collect();
    anyhow::anyhow!("unknown planted bug {name:?}; available bugs: {}", names.join(", "))
}

/// Returns the first seed for a commit: the first 40 bits of its hash times one million, which leaves a
/// million seeds per commit.
fn seed_of_commit(commit: &str) -> anyhow::Result<u64> {
    let digits = commit.get(..10).unwrap_or(commit);
    Ok(u64::from_str_radix(digits, 16)?.wrapping_mul(1_000_000))
}

fn run_one(plan: &SimPlan) -> anyhow::Result<ExitCode> {
    println!("{}", plan.options.summary());
    for (number, planned) in plan.faults.iter().enumerate() {
        println!("{number:>3} {:>8.3} s {:?}", planned.at as f64 / 1e9, planned.fault);
    }
    let watch = SimStopwatch::start();
    let report = run_isolated(plan.clone());
    print_steps(&report.steps);
    println!("{}", describe(&report));
    let mut summary = Summary::default();
    summary.add(plan.options.seed, &report);
    print!("{summary}");
    let cpu = watch.cpu().as_secs_f64();
    println!(
        "{cpu:.2} s of CPU: {:.0} simulated seconds per CPU second",
        report.simulated as f64 / 1e9 / cpu
    );
    Ok(verdict(plan, &report))
}

/// Prints the steps of a large run as a Markdown table.
fn print_steps(steps: &[LargeRunStep]) {
    if steps.is_empty() {
        return;
    }
    println!("\n| step | nodes | simulated seconds | messages per node | per second | kB per node |");
    println!("|---|---|---|---|---|---|");
    for LargeRunStep { name, nodes, took, messages, bytes } in steps {
        let seconds = *took as f64 / 1e9;
        let [messages, kilobytes] =
            [*messages as f64, *bytes as f64 / 1e3].map(|total| total / *nodes as f64);
        let rate = messages / seconds.max(0.1);
        println!("| {name} | {nodes} | {seconds:.1} | {messages:.0} | {rate:.0} | {kilobytes:.0} |");
    }
    println!();
}

fn describe(report: &SimReport) -> String {
    let [acknowledged, rejected, unknown] = report.writes;
    let [succeeded, failed] = report.reads;
    format!(
        "hash {:016x}  simulated {:.1} s, {} polls, {} messages ({} late, {} lost, {} duplicated)\n\
         writes: {acknowledged} acknowledged, {rejected} rejected, {unknown} unknown; reads: {succeeded} succeeded, \
         {failed} failed; replicas converged {:.1} s after healing",
        report.hash,
        report.simulated as f64 / 1e9,
        report.polls,
        report.network.sent,
        report.network.late,
        report.network.lost,
        report.network.duplicated,
        report.healed_in as f64 / 1e9,
    )
}

/// Maximum number of violations printed per run.
const SHOWN_MAX: usize = 5;

fn verdict(plan: &SimPlan, report: &SimReport) -> ExitCode {
    if report.violations.is_empty() {
        println!("no violation");
        return ExitCode::SUCCESS;
    }
    print_violations(plan, report);
    ExitCode::FAILURE
}

fn print_violations(plan: &SimPlan, report: &SimReport) {
    println!("seed {}: {} violations", plan.options.seed, report.violations.len());
    for violation in report.violations.iter().take(SHOWN_MAX) {
        println!("  {violation}");
    }
    println!("  replay: {}", replay_command(&plan.options));
}

/// Prints the violations of a run that are not yet in `printed`, ignoring the numbers in them.
fn print_new_violations(seed: u64, report: &SimReport, printed: &mut BTreeSet<String>) {
    for violation in &report.violations {
        if printed.insert(violation.to_string().replace(|c: char| c.is_ascii_digit(), "")) {
            println!("seed {seed}: {violation}");
        }
    }
}

/// Returns the command that runs a seed again with the same workers, tables, watchers, indexes and planted bug.
fn replay_command(options: &SimOptions) -> String {
    if options.is_large {
        return format!(
            "cargo sim large --seed {} --nodes {}",
            options.seed,
            options.nodes + options.joiners
        );
    }
    let mut command = format!("cargo sim run --seed {}", options.seed);
    command.extend(options.planted.map(|bug| format!(" --planted {bug}")));
    if options.workers.start() == options.workers.end() {
        command += &format!(" --workers {}", options.workers.end());
    }
    let fits = |SimPlan { options: drawn, .. }| {
        let drawn = if options.watchers > 0 { drawn.with_watchers() } else { drawn };
        let drawn = if options.indexes.is_some() { drawn.with_indexes() } else { drawn };
        drawn.summary() == SimOptions { workers: drawn.workers.clone(), ..options.clone() }.summary()
    };
    if options.planted.is_none() && !fits(SimPlan::from_seed(options.seed)) {
        let preset = TablePreset::value_variants()
            .iter()
            .find(|preset| fits(SimPlan::from_preset(options.seed, **preset)));
        command.extend(
            preset
                .and_then(TablePreset::to_possible_value)
                .map(|preset| format!(" --tables {}", preset.get_name())),
        );
    }
    command.extend((options.watchers > 0).then_some(" --watchers"));
    command.extend(options.indexes.map(|_| " --indexes"));
    if options.purge_margin_s == TimeBounds::DEFAULT_MARGIN.as_secs() {
        command += " --shipped-times";
    }
    command
}

fn sweep(
    start: u64,
    seeds: u64,
    jobs: usize,
    fail_fast: bool,
    distinct: bool,
    overrides: SeedOverrides,
) -> ExitCode {
    println!("seeds {start}..{}", start + seeds);
    let watch = SimStopwatch::start();
    let mut batch = Summary::default();
    let (mut progress, mut done) = (ProgressReporter::start(), 0u64);
    let (plan, mut printed) = (|seed| overrides.plan(seed, None), BTreeSet::new());
    run_all(start..start + seeds, jobs, plan, |seed, report| {
        batch.add(seed, &report);
        done += 1;
        let text = format!("{done} of {seeds} seeds, {} failed", batch.failed.len());
        progress.show(&text, Some(done as f64 / seeds as f64));
        if distinct {
            print_new_violations(seed, &report, &mut printed);
        } else if !report.violations.is_empty() {
            print_violations(&plan(seed), &report);
        }
        !fail_fast || batch.failed.is_empty()
    });
    drop(progress);
    print!("{batch}");
    println!("time: {:.1} s, {:.1} s of CPU", watch.elapsed().as_secs_f64(), watch.cpu().as_secs_f64());
    if batch.failed.is_empty() {
        println!("no violation");
        return ExitCode::SUCCESS;
    }
    println!("{} failing seeds: {:?}", batch.failed.len(), batch.failed);
    ExitCode::FAILURE
}

fn determinism(start: u64, seeds: u64, print: bool) -> ExitCode {
    let mut different = 0;
    for seed in start..start + seeds {
        let report = run_isolated(SimPlan::from_seed(seed));
        // A panic or deadlock leaves no trace, so two such runs would compare as equal.
        if report.polls == 0 {
            return verdict(&SimPlan::from_seed(seed), &report);
        }
        let first = report.hash;
        if print {
            println!("{seed} {first:016x}");
            continue;
        }
        let second = run_isolated(SimPlan::from_seed(seed)).hash;
        if first != second {
            different += 1;
            println!("seed {seed}: {first:016x} and {second:016x}");
        }
    }
    if !print {
        println!("ran {seeds} seeds twice; {different} produced different traces");
    }
    if different == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn find_planted(start: u64, seeds: u64, only: Option<&str>, jobs: usize) -> anyhow::Result<ExitCode> {
    let only = only.map(|name| Bug::by_name(name).ok_or_else(|| no_such_bug(name))).transpose()?;
    let mut missed = 0;
    for bug in Bug::ALL.iter().copied().filter(|bug| only.map_or(!bug.needs_script(), |only| only == *bug)) {
        let watch = SimStopwatch::start();
        // For each oracle: the number of seeds until it detected the bug, and its message.
        let mut caught: BTreeMap<u8, (u64, String)> = BTreeMap::new();
        let mut tried = 0;
        let plan = |seed| SimPlan::from_options(planted::options(seed, bug));
        run_all(start..start + seeds, jobs, plan, |seed, report| {
            tried += 1;
            for violation in &report.violations {
                let says = || (tried, format!("seed {seed}: {violation}"));
                caught.entry(violation.rule.oracle()).or_insert_with(says);
            }
            !caught.contains_key(&bug.oracle())
        });
        let cpu = watch.cpu().as_secs_f64();
        match caught.get(&bug.oracle()) {
            Some((after, says)) => println!("{bug}: after {after} seeds ({cpu:.1} s of CPU), {says}"),
            None => {
                missed += 1;
                println!(
                    "{bug}: NOT caught by oracle {} within {seeds} seeds ({cpu:.1} s of CPU)",
                    bug.oracle()
                );
            }
        }
        for (oracle, (after, says)) in caught.iter().filter(|(o, _)| **o != bug.oracle()) {
            println!("    oracle {oracle} after {after} seeds, {says}");
        }
    }
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn shrink(mut plan: SimPlan) -> anyhow::Result<ExitCode> {
    let seed = plan.options.seed;
    let first = run_isolated(plan.clone());
    let Some(rule) = first.violations.first().map(|violation| violation.rule) else {
        println!("seed {seed} has no violation");
        return Ok(ExitCode::SUCCESS);
    };
    let fails =
        |plan: &SimPlan| run_isolated(plan.clone()).violations.iter().any(|violation| violation.rule == rule);
    let with_workers = |count| SimPlan {
        options: SimOptions { workers: count..=count, ..plan.options.clone() },
        faults: plan.faults.clone(),
    };
    if let Some(fewer) = (1..*plan.options.workers.end()).map(with_workers).find(fails) {
        plan = fewer;
    }
    let mut kept: Vec<usize> = (0..plan.faults.len()).collect();
    let all = plan.faults.clone();
    let mut at = 0;
    while at < kept.len() {
        let mut fewer = kept.clone();
        fewer.remove(at);
        plan.faults = fewer.iter().map(|number| all[*number].clone()).collect();
        if fails(&plan) {
            kept = fewer;
        } else {
            at += 1;
        }
    }
    println!(
        "reproducing {rule:?} needs {:?} workers and {} of {} faults:",
        plan.options.workers,
        kept.len(),
        all.len()
    );
    for number in &kept {
        println!("{number:>3} {:>8.3} s {:?}", all[*number].at as f64 / 1e9, all[*number].fault);
    }
    let list: Vec<String> = kept.iter().map(ToString::to_string).collect();
    println!("replay: {} --only {}", replay_command(&plan.options), list.join(","));
    Ok(ExitCode::FAILURE)
}
