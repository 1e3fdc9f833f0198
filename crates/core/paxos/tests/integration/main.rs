//! Tests of the crate's rules in a [`model`] of a register.

mod model;

use dunlin_types::Micros;
use model::{Mistake, follow, run};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const SEEDS: u64 = 3000;

#[test]
fn register_is_linearizable() {
    let (mut decided, mut purged, mut unstored, mut lost) = (0, 0, 0, 0);
    for seed in 0..SEEDS {
        let model = run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        decided += u64::from(model.seen.count_ones());
        purged += u64::from(model.disks[0].floor > Micros(0));
        unstored += model.unstored_commits;
        lost += model.lost_states;
    }
    assert!(lost > SEEDS / 2, "{lost} states were lost");
    assert!(unstored > SEEDS / 2, "{unstored} commits were not stored");
    assert!(decided > 5 * SEEDS && purged > SEEDS / 2, "{decided} changes, {purged} runs with a purge");
}

#[test]
fn model_detects_each_mistake() {
    use Mistake::*;
    for mistake in [
        ForgetsPromise,
        AppliesPending,
        DropsPending,
        DropsCommitted,
        StoresFirstPendingOnly,
        ClosesBeforeCommit,
        SyncsFirstStepOnly,
        RespondsBeforeAccept,
        ReadsWhileBusy,
        IgnoresFloor,
        PurgesChanges,
    ] {
        assert!((0..SEEDS).any(|seed| run(seed, Some(mistake)).is_err()), "{mistake:?} was not detected");
    }
}

#[test]
fn bytes_of_a_fuzzer_lead_to_decisions() {
    let decided = (0..20_u64).map(|seed| {
        let choices =
            (0..4000_u64).map(|at| BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, at)) as u8);
        follow(&Vec::from_iter(choices)).map(|model| model.seen.count_ones())
    });
    let decided = decided.sum::<Result<u32, _>>();
    assert!(decided.is_ok_and(|changes| changes > 20), "{decided:?}");
}
