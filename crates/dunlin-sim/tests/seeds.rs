//! Seeds that once failed, and a fixed range of others. Fresh ones: `dunlin-sim sweep`.

use dunlin_sim::cli::run_all;
use dunlin_sim::options::{Options, Protocols};
use dunlin_sim::run::{Plan, run};

/// Threads; the machines of continuous integration have two cores.
const WORKERS: usize = 2;

fn assert_clean(seeds: Vec<u64>) {
    let mut failures = Vec::new();
    run_all(seeds.into_iter(), WORKERS, Plan::of_seed, |seed, report| {
        if let Some(violation) = report.violations.first() {
            failures.push(format!("seed {seed}: {violation}"));
        }
        true
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Seeds of the file, one a line: the number, and what it found.
fn kept_seeds() -> Vec<u64> {
    let lines = include_str!("../seeds.txt").lines();
    let entries = lines.map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    entries
        .map(|line| {
            let number = line.split_whitespace().next().unwrap_or_default();
            number.parse().unwrap_or_else(|_| panic!("seeds.txt: {line:?} does not begin with a seed"))
        })
        .collect()
}

#[test]
fn seeds_that_once_failed_do_not_fail_again() {
    assert_clean(kept_seeds());
}

#[test]
fn a_few_dozen_seeds_show_no_violation() {
    assert_clean((5000..5040).collect());
}

#[test]
fn drivers_log_in_and_are_judged_and_their_run_can_be_replayed() {
    // The first two clients are drivers.
    let options = Options {
        clients_use: Protocols::BothWithLogins,
        clients: 2,
        keys: 12,
        scans: 0.1,
        batches: 0.1,
        ..Options::draw(5000, None)
    };
    let plan = Plan::of(options);
    let report = run(&plan);
    assert!(report.violations.is_empty(), "{:?}", report.violations);
    for what in [
        "native: logged in",
        "native: prepared again",
        "native: next page",
        "native: connection shared",
        "batch acknowledged",
    ] {
        assert!(report.coverage.contains_key(what), "no {what} in {:?}", report.coverage);
    }
    assert!(report.writes[0] > 10 && report.reads[0] > 10, "{report:?}");
    assert_eq!(run(&plan).hash, report.hash);
}
