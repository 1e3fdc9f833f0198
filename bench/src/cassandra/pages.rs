//! The files that a run of the comparison updates.

use super::figures::StageFigures;
use super::results::SavedRun;
use super::{output, summary};
use crate::comparison::RunSummary;
use crate::report::page_with_report;
use anyhow::Result;
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The copy of the results in `docs`, from which the pages can be written again.
const RESULTS_FILE: &str = "benchmarks-cassandra.json";

/// Returns the path and new content of each file below `root`, which has `docs`.
pub(super) fn render(root: &Path, run: &SavedRun) -> Result<Vec<(PathBuf, String)>> {
    let (docs, stages) = (root.join("docs"), StageFigures::of_run(run)?);
    let mut files = vec![(docs.join(RESULTS_FILE), run.to_json()?)];
    let mut links = String::new();
    for (path, chart) in summary::charts(&stages) {
        files.push((docs.join(&path), chart.to_svg()?));
        writeln!(links, "\n![{}](../{path})", chart.title)?;
    }
    writeln!(links, "\nThe figures of every round are in [`{RESULTS_FILE}`](../{RESULTS_FILE}).")?;
    let section = output::markdown(run, &stages, &links)?;
    files.push(page_with_report(docs.join("reference/benchmarks.md"), "cassandra", &section)?);
    Ok(files)
}

/// Returns the summary of the results that were published below `root`.
pub(crate) fn published_summary(root: &Path) -> Result<RunSummary> {
    let run = SavedRun::load(&root.join("docs").join(RESULTS_FILE))?;
    Ok(summary::of_run(&run, &StageFigures::of_run(&run)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cassandra::method::{BenchMethod, BenchStage};
    use crate::cassandra::results::{PacedResults, WorkloadResults};
    use crate::stats::Measurements;
    use std::fs;
    use xtask::process::root;

    fn rates(rounds: &[f64]) -> WorkloadResults {
        WorkloadResults { rate: Measurements(rounds.to_vec()), ..WorkloadResults::default() }
    }

    fn put(rate: f64, achieved: f64, p99_ms: f64) -> WorkloadResults {
        let (achieved, p99_ms) = (Measurements(vec![achieved]), Measurements(vec![p99_ms]));
        let paced = PacedResults { scheduled: 100.0, rate: achieved, p99_ms, ..PacedResults::default() };
        WorkloadResults { paced, p99_ms: Measurements(vec![50.0]), ..rates(&[rate]) }
    }

    #[test]
    fn published_pages_follow_from_the_published_results() {
        let run = SavedRun::load(&root().join("docs").join(RESULTS_FILE)).unwrap();
        for (path, text) in render(root(), &run).unwrap() {
            assert!(
                fs::read_to_string(&path).unwrap() == text,
                "{} differs: run `cargo xtask bench cassandra --render docs/{RESULTS_FILE}`",
                path.display()
            );
        }
    }

    #[test]
    fn interrupted_run_is_rendered_from_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("run.json");
        let mut run =
            SavedRun::new(file.clone(), "abc".to_owned(), BenchMethod::from_arguments("--profile-guided"));
        let compiling = WorkloadResults { compiler_share: Measurements(vec![0.2]), ..rates(&[300.0]) };
        for (stage, name, dunlin, cassandra) in [
            (BenchStage::Fsync, "put", put(600.0, 100.0, 2.5), put(300.0, 50.0, 900.0)),
            (BenchStage::NoFsync, "put", put(800.0, 100.0, 8.0), put(400.0, 100.0, 7.0)),
            (BenchStage::NoFsync, "index-put", rates(&[200.0]), compiling),
            (BenchStage::NoFsync, "counter-many", rates(&[40.0, 50.0, 60.0]), rates(&[45.0])),
            (BenchStage::Vectors, "ann-clustered", WorkloadResults::default(), rates(&[406.0])),
        ] {
            for (is_cassandra, measured) in [(false, dunlin), (true, cassandra)] {
                run.update(stage, is_cassandra, |results| {
                    drop(results.workloads.insert(name.to_owned(), measured))
                })
                .unwrap();
            }
        }

        let run = SavedRun::load(&file).unwrap();
        let files = render(root(), &run).unwrap();
        let page = &files.iter().find(|(path, _)| path.ends_with("benchmarks.md")).unwrap().1;
        let RunSummary { comparisons, note: readme } =
            summary::of_run(&run, &StageFigures::of_run(&run).unwrap());
        assert_eq!(comparisons[0].ratio("put"), 2.0);
        assert_eq!(comparisons[1].losses(), ["put with an index"]);
        for expected in
            ["a factor of 1.5.", "Dunlin was the profile-guided build", "**This run is incomplete.**"]
        {
            assert!(readme.contains(expected), "{expected} is not in {readme}");
        }
        for expected in [
            "not sustained",
            "**Dunlin loses** in put without fsync (8 against 7 ms in p99 at an equal rate);\n\
             put with an index without fsync (200 against 300 requests/s).\n\
             **It is not clearly faster** in different counters without fsync.\n\
             **This run is incomplete.**",
            "may not be its best, in\nput with fsync (900 to 900 ms).\n",
        ] {
            assert!(page.contains(expected), "{expected} is not in {page}");
        }
        assert!(page.contains("| put with an index ÷ put | 0.25 | 0.75 |"), "{page}");
        assert!(page.contains("not fully warmed up") && !readme.contains("not fully warmed up"));
        assert!(files.iter().all(|(_, text)| !text.contains("NaN")));
    }
}
