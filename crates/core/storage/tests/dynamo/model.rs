//! Random histories of all engine operations, checked against the model.

use crate::support::{EngineDriver, TABLES, time_windows, tiny};
use dunlin_storage::MaintenanceLane;
use dunlin_testkit::engine::EngineExt;
use dunlin_types::{Token, TokenRange};

fn run(seed: u64) {
    let mut driver = EngineDriver::new(seed, tiny());
    if seed % 5 == 4 {
        driver.strategy = time_windows(20);
    }
    driver.start().expect("open");
    for _ in 0..250 {
        let what = driver.rng.below(104);
        match what {
            0..70 => driver.write().expect("write"),
            70..80 => {
                driver.engine().commit().expect("commit");
                driver.sync_model();
            }
            80..82 => drop(driver.engine().write_out().expect("write out")),
            82..86 => drop(driver.engine().maintenance(MaintenanceLane::Any).expect("maintenance")),
            86..90 => drop(driver.engine().maintenance(MaintenanceLane::Compaction).expect("maintenance")),
            90..92 => driver.engine().flush(Some(TABLES[(what % 2) as usize])).expect("flush"),
            92 => driver.engine().compact(None).expect("compact"),
            93..95 => driver.check_reads(),
            95..97 => driver.maintain(),
            97..100 => {
                let writes = driver.rng.below(100);
                driver.set_purge(writes);
            }
            100 => delete_range(&mut driver),
            _ => {
                let power = if what == 101 { None } else { Some(driver.rng.random()) };
                driver.stop(power);
                driver.start().expect("open again");
                driver.check_recovered(&format!("seed {seed}"));
            }
        }
    }
    driver.check_reads();
}

fn delete_range(driver: &mut EngineDriver) {
    let table = TABLES[driver.rng.below(2) as usize];
    let (a, b) = (Token(driver.rng.random()), Token(driver.rng.random()));
    let range = TokenRange { first: a.min(b), last: a.max(b) };
    driver.engine().delete_range(table, range).expect("delete");
    driver.sync_model();
    let gone = |place: &(dunlin_types::TableId, Token, _)| place.0 == table && range.contains(place.1);
    driver.durable_rows.retain(|place, _| !gone(place));
    assert!(driver.pending.iter().all(|(_, place, _)| !gone(place)), "flushed writes must be durable");
    driver.check_reads();
}

#[test]
fn histories_match_the_model() {
    (0..150).for_each(run);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn many_histories_match_the_model() {
    (0..600).for_each(run);
}
