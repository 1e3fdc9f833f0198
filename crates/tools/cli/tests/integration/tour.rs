//! Tests of `dunlin tour`.

use crate::scripted::{check, command, dunlin, outcome};
use std::io::{BufRead, BufReader, Lines};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

#[test]
fn every_step_has_its_outcome_whatever_the_users_settings() {
    let settings = [("DUNLIN_HOST", "127.0.0.1:1"), ("DUNLIN_CONSISTENCY", "ALL")];
    let (status, out, err) = outcome(&command(&["tour"]).envs(settings).output().unwrap());
    assert_eq!((status, out.matches("\nChecked: ").count()), (0, 11), "{out}{err}");
}

/// A tour that waits before its first step.
struct PausedTour {
    process: Child,
    output: Option<Lines<BufReader<ChildStdout>>>,
    dir: PathBuf,
}

impl PausedTour {
    fn start() -> PausedTour {
        let mut tour = command(&["tour", "--pause"]);
        let mut process =
            tour.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
        let page = output.find_map(|line| Some(line.unwrap().split_once("http://")?.1.to_owned())).unwrap();

        let info = dunlin(&[
            "nodetool",
            "--host",
            page.trim_end_matches('/'),
            "--timeout=60",
            "--format=json",
            "info",
        ]);
        let info: serde_json::Value = serde_json::from_slice(&info.stdout).unwrap();
        let dir = PathBuf::from(info["data_dir"].as_str().unwrap()).join("../..").canonicalize().unwrap();
        PausedTour { process, output: Some(output), dir }
    }

    /// Lets the tour continue, and checks how it ends, and that its cluster is gone.
    fn ends_with(self, status: i32, error: &str) {
        let (code, _, err) = outcome(&self.process.wait_with_output().unwrap());
        assert!(code == status && err.contains(error), "{code}: {err}");
        assert!(!self.dir.exists());
    }
}

#[test]
fn missing_outcome_fails_the_tour() {
    let tour = PausedTour::start();
    check(&["local", "stop", "n2", "--dir", tour.dir.to_str().unwrap()], 0, "", "");
    tour.ends_with(1, "step 1 of the tour failed");
}

#[test]
fn interrupt_ends_the_tour() {
    let tour = PausedTour::start();
    Command::new("kill").args(["-s", "INT", &tour.process.id().to_string()]).status().unwrap();
    tour.ends_with(1, "interrupted");
}

#[test]
fn closed_output_ends_the_tour() {
    let mut tour = PausedTour::start();
    tour.output.take();
    tour.ends_with(0, "");
}
