//! The results as Markdown, and the files that hold them.

use super::results::{RouteResults, StoreResults, StoresRun};
use super::store::{CLIENTS, SIZES, StoreWorkload};
use crate::comparison::{Comparison, RunSummary, describe_losses, ratio_cell};
use crate::report::page_with_report;
use crate::stats::{Measurements, figure, table_header, thousands};
use anyhow::{Context, Result};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

/// The copy of the results in `docs`, from which the pages can be written again.
const RESULTS_FILE: &str = "benchmarks-stores.json";

/// Reads the results that were published below `root`, if any.
pub(super) fn load(root: &Path) -> Result<Option<StoresRun>> {
    let file = root.join("docs").join(RESULTS_FILE);
    if !file.exists() {
        return Ok(None);
    }
    serde_json::from_slice(&fs::read(&file)?).with_context(|| format!("cannot parse {}", file.display()))
}

/// Returns the path and new content of each file below `root`, which has `docs`.
pub(super) fn render(root: &Path, run: &StoresRun) -> Result<[(PathBuf, String); 2]> {
    let docs = root.join("docs");
    let link = format!("The figures of every round are in [`{RESULTS_FILE}`](../{RESULTS_FILE}).\n");
    Ok([
        (docs.join(RESULTS_FILE), serde_json::to_string(run)? + "\n"),
        page_with_report(docs.join("reference/benchmarks.md"), "stores", &(markdown(run)? + &link))?,
    ])
}

/// Returns the summary of the results that were published below `root`. It is empty if there are none.
pub(crate) fn published_summary(root: &Path) -> Result<RunSummary> {
    Ok(load(root)?.as_ref().map(summary).unwrap_or_default())
}

fn summary(run: &StoresRun) -> RunSummary {
    let [dunlin, ..] = &run.stores;
    let [puts, gets] = ["put", "get"].map(|label| thousands(dunlin.fastest(label).rate.median()));
    let note = format!(
        "Beside Valkey and etcd, Dunlin serves {CLIENTS} HTTP clients {puts} puts or {gets} gets a second, on {}.\n{}",
        run.machine,
        describe_failures(dunlin),
    );
    RunSummary { comparisons: comparisons(run), note }
}

/// Returns the setup, a table with each store's fastest route, Dunlin's losses, and all failures.
pub(super) fn markdown(run: &StoresRun) -> Result<String> {
    let StoresRun { machine, rounds, seconds, stores } = run;
    let comparisons = comparisons(run);
    let names = stores.each_ref().map(|store| store.name.as_str()).join(" | ");
    let mut text = format!(
        "Machine: {machine}.\n\
         Rates are requests per second, as medians of {rounds} rounds of up to {seconds} s; brackets give the range.\n\n{}\n",
        table_header(&format!("workload | {names} | Dunlin ÷ Valkey | Dunlin ÷ etcd | CPU of each (µs)")),
    );
    for label in labels() {
        let fastest = stores.each_ref().map(|store| store.fastest(&label));
        let rates = fastest.each_ref().map(|results| with_range(&results.rate)).join(" | ");
        let ratios =
            Vec::from_iter(comparisons.iter().map(|other| ratio_cell(other.ratio(&label)))).join(" | ");
        let cpu = fastest.map(|results| figure(results.server_cpu_us.median())).join("; ");
        writeln!(text, "| {label} | {rates} | {ratios} | {cpu} |")?;
    }
    write!(text, "\n{}", describe_losses(&comparisons))?;
    text.extend(stores.iter().map(describe_failures));
    Ok(text)
}

/// Returns a table with all figures of every route.
pub(super) fn details(run: &StoresRun) -> Result<String> {
    let columns = "workload | store | route | requests/s | failed | p99 (ms) | CPU of the servers (µs) | of the generator";
    let mut text = table_header(columns) + "\n";
    for label in labels() {
        for store in &run.stores {
            for (route, results) in store.workloads.get(&label).into_iter().flatten() {
                let RouteResults { rate, p99_ms, server_cpu_us, generator_cpu_us, failed } = results;
                let times =
                    [p99_ms, server_cpu_us, generator_cpu_us].map(|time| figure(time.median())).join(" | ");
                writeln!(
                    text,
                    "| {label} | {} | {route} | {} | {failed} | {times} |",
                    store.name,
                    with_range(rate)
                )?;
            }
        }
    }
    Ok(text)
}

fn labels() -> impl Iterator<Item = String> {
    SIZES.into_iter().flat_map(StoreWorkload::of_size).map(StoreWorkload::label)
}

fn with_range(rate: &Measurements) -> String {
    let [median, min, max] = [rate.median(), rate.min(), rate.max()].map(thousands);
    format!("{median} [{min}–{max}]")
}

fn comparisons(run: &StoresRun) -> Vec<Comparison> {
    let [dunlin, others @ ..] = &run.stores;
    let compare = |other: &StoreResults| {
        let ratio = |label: String| {
            let ratio = dunlin.fastest(&label).rate.median() / other.fastest(&label).rate.median();
            (label, ratio)
        };
        Comparison { store: other.name.clone(), ratios: labels().map(ratio).collect() }
    };
    others.iter().map(compare).collect()
}

/// Returns a line with the numbers of a store's failed requests by its fastest routes, or nothing if there are none.
fn describe_failures(store: &StoreResults) -> String {
    let counts =
        labels().map(|label| (store.fastest(&label).failed, label)).filter(|(failed, _)| *failed > 0);
    let counts =
        Vec::from_iter(counts.map(|(failed, label)| format!("{} in {label}", thousands(failed as f64))));
    if counts.is_empty() {
        return String::new();
    }
    format!("**Requests to {} failed:** {}.\n", store.name, counts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use xtask::process::root;

    #[test]
    fn published_page_follows_from_the_published_results() {
        for (path, text) in load(root()).unwrap().iter().flat_map(|run| render(root(), run).unwrap()) {
            assert!(
                fs::read_to_string(&path).unwrap() == text,
                "{} differs: run `cargo xtask bench stores --render --pages .`",
                path.display()
            );
        }
    }

    #[test]
    fn each_store_is_shown_by_its_fastest_route() {
        let mut stores = ["Dunlin", "Valkey 1", "etcd 2"].map(|name| StoreResults::new(name.to_owned()));
        for (store, route, rates, failed) in [
            (0, "a", [900.0, 1000.0, 1300.0], 7),
            (1, "a", [4000.0, 4000.0, 4000.0], 0),
            (2, "a", [100.0, 200.0, 900.0], 3),
            (2, "b", [250.0, 240.0, 260.0], 0),
        ] {
            let (rate, server_cpu_us) = (Measurements(rates.into()), Measurements(vec![1e6 / rates[0]]));
            *stores[store].route_mut("get", route) =
                RouteResults { rate, server_cpu_us, failed, ..Default::default() };
        }
        let run = StoresRun { machine: "m".to_owned(), rounds: 3, seconds: 1.0, stores };

        let page = markdown(&run).unwrap();

        let row = "| get | 1,000 [900–1,300] | 4,000 [4,000–4,000] | 250 [240–260] | **0.25** | 4.00 | 1,111; 250; 4,000 |";
        assert_eq!(page.lines().find(|line| line.starts_with("| get |")), Some(row));
        let failures = "**Requests to Dunlin failed:** 7 in get.\n";
        assert!(page.ends_with(&format!("\n**Dunlin loses** to Valkey 1 (get).\n{failures}")), "{page}");
        assert!(summary(&run).note.ends_with(&format!("1,000 gets a second, on m.\n{failures}")));
    }
}
