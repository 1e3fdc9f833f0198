//! Replays the corpora in `tests/fuzz/` through the fuzz targets and mutates them with a fixed seed, without
//! cargo-fuzz. This keeps past findings as regression tests and lightly fuzzes new decoders on every run.
//!
//! `DUNLIN_CORPUS=write` writes each target's valid inputs to its corpus.

#[path = "../../fuzz/src/targets.rs"]
mod targets;

use std::path::{Path, PathBuf};
use targets::TARGETS;

/// Number of mutated inputs per target.
const ROUNDS: u64 = 2000;
/// Targets that start an engine or a cluster for each input, or take hundreds of steps, with their smaller numbers.
const SLOW_ROUNDS: [(&str, u64); 8] = [
    ("ingest_batch", 10),
    ("ingest_pages", 50),
    ("native_segment", 200),
    ("paxos_schedule", 50),
    ("watch_changes", 10),
    ("watch_reply", 10),
    ("watch_request", 200),
    ("watch_schedule", 4),
];

fn fuzz(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz").join(path)
}

fn corpus(name: &str) -> PathBuf {
    fuzz("corpus").join(name)
}

/// Returns the target's valid inputs, followed by its corpus files in name order.
fn inputs(target: &targets::FuzzTarget) -> Vec<Vec<u8>> {
    let mut inputs = (target.seeds)();
    let directory = corpus(target.name);
    if std::env::var_os("DUNLIN_CORPUS").is_some_and(|v| v == "write") {
        std::fs::create_dir_all(&directory).expect("a directory");
        for (n, seed) in inputs.iter().enumerate() {
            std::fs::write(directory.join(format!("valid-{n}")), seed).expect("a seed is written");
        }
    }
    let Ok(entries) = std::fs::read_dir(&directory) else { return inputs };
    let mut files: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    files.sort();
    inputs.extend(files.iter().map(|file| std::fs::read(file).expect("a corpus file")));
    inputs
}

/// SplitMix64 random number generator.
struct Mutator(u64);

impl Mutator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % bound.max(1) as u64) as usize
    }

    /// Applies a few random mutations: bit flips, boundary byte values, truncation, and deleted or duplicated
    /// spans.
    fn mutate(&mut self, input: &mut Vec<u8>) {
        for _ in 0..=self.below(4) {
            let at = self.below(input.len() + 1);
            match self.below(6) {
                0 | 1 if at < input.len() => input[at] ^= 1 << self.below(8),
                2 if at < input.len() => input[at] = [0, 1, 0x7f, 0x80, 0xff][self.below(5)],
                3 => input.truncate(at),
                4 => {
                    let end = (at + self.below(16)).min(input.len());
                    input.drain(at..end);
                }
                _ => {
                    let end = (at + self.below(16)).min(input.len());
                    let piece = input[at..end].to_vec();
                    let to = self.below(input.len() + 1);
                    input.splice(to..to, piece);
                }
            }
        }
    }
}

/// Runs the named target on its inputs and on mutations of them.
fn replay(name: &str) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("the target exists");
    let mut inputs = inputs(target);
    inputs.push(Vec::new());
    for input in &inputs {
        (target.run)(input);
    }

    let mut mutator = Mutator(0xd0);
    let slow = SLOW_ROUNDS.iter().find(|(slow, _)| *slow == name);
    for round in 0..slow.map_or(ROUNDS, |(_, rounds)| *rounds) {
        let mut input = inputs[mutator.below(inputs.len())].clone();
        mutator.mutate(&mut input);
        let run = std::panic::catch_unwind(|| (target.run)(&input));
        assert!(run.is_ok(), "{name} round {round}: {}", input.escape_ascii());
    }
}

/// Defines a test for each named target, and lists the names in `REPLAYED`.
macro_rules! replay_tests {
    ($($name:ident)*) => {
        const REPLAYED: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() {
                replay(stringify!($name));
            }
        )*
    };
}

replay_tests! {
    bound_value catalog cell_text client_reply condition hint_segment http_connection ingest_batch
    ingest_pages json_value language layout_chain log_frame log_segment manifest membership_message
    native_request native_segment nested_value ordered_key page paxos_schedule paxos_state record
    replica_message sst_block sst_file sst_filter sst_footer sst_index sst_part transport_frame
    tree_checkpoint watch_changes watch_reply watch_request watch_schedule watch_token
}

#[test]
fn every_target_is_replayed() {
    for target in TARGETS {
        assert!(REPLAYED.contains(&target.name), "add {} to `replay_tests!`", target.name);
    }
}

#[test]
fn every_target_has_a_fuzz_binary() {
    let manifest = std::fs::read_to_string(fuzz("Cargo.toml")).expect("the manifest of tests/fuzz/");
    for target in TARGETS {
        let path = format!("fuzz_targets/{}.rs", target.name);
        let text = std::fs::read_to_string(fuzz(&path)).expect("a file for each target");
        assert!(text.contains(&format!("run(\"{}\"", target.name)) && manifest.contains(&path), "{path}");
    }
    let binaries = std::fs::read_dir(fuzz("fuzz_targets")).expect("the fuzz_targets directory").count();
    assert_eq!(binaries, TARGETS.len());
}
