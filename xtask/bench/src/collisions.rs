//! The cost of keys that were crafted to have equal or adjacent Murmur3 tokens.

use crate::cluster::BenchCluster;
use crate::load::number;
use crate::stats::table_header;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use xtask::build;
use xtask::process::{RunCommand, timed};

/// Number of parts in which the keys are written. Each is flushed, so that there are several SSTables.
const PARTS: u64 = 3;
const READ_STATEMENTS: u64 = 2000;
const KEYS_PER_READ: u64 = 20;
const OVERLAPPING_ROWS: u64 = 100;
const DIFFERING_ROWS: u64 = 10;
const MEASUREMENTS: [&str; 5] =
    ["writes", "reads, half of absent keys", "compaction", "first repair", "repair of a few differing rows"];

/// Compare writes, reads, compaction and repair of keys that have one token with those of ordinary keys
///
/// The keys of one token should take at most three times as long.
#[derive(clap::Args)]
pub struct CollisionsBench {
    /// Number of keys of each kind
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(100..))]
    keys: u64,
    /// Give the crafted keys consecutive tokens instead of the same one
    #[arg(long)]
    adjacent: bool,
}

impl CollisionsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let bin = build::release()?;
        let ordinary = self.measure(&bin, work, 0x9e37_79b9_7f4a_7c15)?;
        let crafted = self.measure(&bin, work, self.adjacent.into())?;
        let kind = if self.adjacent { "adjacent tokens" } else { "one token" };
        println!("{}", table_header(&format!("{} keys | ordinary | {kind} | ratio", self.keys)));
        for ((name, ordinary), crafted) in MEASUREMENTS.iter().zip(ordinary).zip(crafted) {
            println!("| {name} | {ordinary:.2} s | {crafted:.2} s | {:.2} |", crafted / ordinary);
        }
        Ok(())
    }

    /// Returns the seconds of each of the [`MEASUREMENTS`] on a new cluster, for keys whose tokens are `step` apart.
    fn measure(&self, bin: &Path, work: &Path, step: u64) -> Result<[f64; 5]> {
        let key = |n: u64| key_with_token(n.wrapping_mul(step).wrapping_add(42), n);
        let mut cluster = BenchCluster::start_with_env(bin, work, 3, &[("DUNLIN_REPAIR__INTERVAL_S", "0")])?;
        cluster.execute("CREATE TABLE t (k blob PRIMARY KEY, v text) WITH conflicts = 'last_write_wins'")?;
        let (file, mut writes) = (work.join("keys.csv"), 0.0);
        for part in 0..PARTS {
            let numbers = (0..self.keys).filter(|n| n % PARTS == part);
            fs::write(&file, numbers.map(|n| format!("{},value{n}", key(n))).collect::<Vec<_>>().join("\n"))?;
            writes += timed(|| {
                cluster.execute(&format!("COPY dunlin.t FROM '{}'", file.display()))?;
                cluster.nodetool_on_all("flush")
            })?;
        }
        let token = cluster.execute(&format!("SELECT TOKEN(k) FROM t WHERE k = {}", key(0)))?;
        ensure!(token.split_whitespace().any(|word| word == "42"), "a key has an unexpected token: {token}");

        let select = |statement: u64| {
            // A prime stride visits keys all over the table.
            let numbers =
                (0..KEYS_PER_READ).map(|i| (statement * KEYS_PER_READ + i) * 104_729 % (2 * self.keys));
            format!("SELECT v FROM t WHERE k IN ({});", numbers.map(key).collect::<Vec<_>>().join(", "))
        };
        let selects = (0..READ_STATEMENTS).map(select).collect::<Vec<_>>().join("\n");
        let reads = timed(|| cluster.execute(&selects))?;
        // Automatic compactions may have left nothing to merge. These rows overlap every SSTable.
        let updates = (0..OVERLAPPING_ROWS).map(|row| {
            format!("UPDATE t SET v = 'again' WHERE k = {};", key(row * self.keys / OVERLAPPING_ROWS))
        });
        cluster.execute(&updates.collect::<Vec<_>>().join("\n"))?;
        cluster.nodetool(1, "flush").read()?;
        let compaction = timed(|| cluster.nodetool(1, "compact dunlin t").read())?;
        let first_repair = timed(|| repair(&cluster))?;

        // Without hints, node 3 misses the writes that are made while it is down.
        (1..=2).try_for_each(|node| cluster.nodetool(node, "hints pause").read().map(drop))?;
        cluster.stop_node(3, Signal::TERM)?;
        for row in 0..DIFFERING_ROWS {
            let changed = key(row * self.keys / DIFFERING_ROWS);
            cluster.execute(&format!("UPDATE t SET v = 'changed' WHERE k = {changed}"))?;
        }
        cluster.start_node(3, "")?;
        cluster.wait_ready(3)?;
        (1..=3).try_for_each(|node| cluster.wait_for_members(node, 3))?;
        let second_repair = timed(|| {
            let moved = repair(&cluster)?;
            ensure!(moved >= DIFFERING_ROWS as f64, "the repair transferred only {moved} records");
            Ok(())
        })?;
        cluster.remove()?;
        Ok([writes, reads, compaction, first_repair, second_repair])
    }
}

/// Repairs the table on node 3, and returns the number of records that were transferred.
fn repair(cluster: &BenchCluster) -> Result<f64> {
    let result = cluster.nodetool(3, "repair dunlin t").read_json()?;
    Ok(number(&result, "/records_sent")? + number(&result, "/records_received")?)
}

/// Returns a blob literal of 16 bytes whose Murmur3 token has the bits of `token`; another one for each `n`.
///
/// The token is the sum of two words. `n` is taken as one of them, and each step of the hash is then undone.
fn key_with_token(token: u64, n: u64) -> String {
    const C1: u64 = inverse(0x87c3_7b91_1142_53d5);
    const C2: u64 = inverse(0x4cf5_ad43_2745_937f);
    const FIFTH: u64 = inverse(5);
    let unmix = |word: u64| {
        let word = (word ^ word >> 33).wrapping_mul(const { inverse(0xc4ce_b9fe_1a85_ec53) });
        let word = (word ^ word >> 33).wrapping_mul(const { inverse(0xff51_afd7_ed55_8ccd) });
        word ^ word >> 33
    };
    let sum = unmix(token.wrapping_sub(n));
    let high = unmix(n).wrapping_sub(sum);
    let (low, high) = (sum.wrapping_sub(high) ^ 0x10, high ^ 0x10);
    let first = low.wrapping_sub(0x52dc_e729).wrapping_mul(FIFTH).rotate_right(27);
    let second = high.wrapping_sub(0x3849_5ab5).wrapping_mul(FIFTH).wrapping_sub(low).rotate_right(31);
    let first = first.wrapping_mul(C2).rotate_right(31).wrapping_mul(C1);
    let second = second.wrapping_mul(C1).rotate_right(33).wrapping_mul(C2);
    format!("0x{:016x}{:016x}", first.swap_bytes(), second.swap_bytes())
}

/// Returns the inverse of an odd number modulo 2^64. Odd numbers form a group of order 2^63 under multiplication.
const fn inverse(odd: u64) -> u64 {
    let (mut result, mut steps) = (1u64, 0);
    while steps < 63 {
        result = result.wrapping_mul(result).wrapping_mul(odd);
        steps += 1;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::key_with_token;

    /// cassandra-driver 3.30.1 computes the token 42 for these keys.
    #[test]
    fn keys_have_the_chosen_token() {
        assert_eq!(key_with_token(42, 0), "0xc4b9b5c7d9556915a8c3deb2fc17c834");
        assert_eq!(key_with_token(42, 999_999), "0x927ca2bbaa27305bd8f4ebbb6dfd73d3");
    }
}
