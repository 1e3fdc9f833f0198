//! Rows, leases and a counter that are written while all clocks are ahead, and again after their correction.
//!
//! Invariants: the later write wins, although the earlier one has a timestamp in the future. TTLs run by the corrected
//! time, a lease keeps its holder, and each increment counts once. All of that outlasts the faults of the run.

use super::KEYSPACE;
use super::client::SimClient;
use dunlin_check::oracle::{Rule, Violation};
use std::collections::BTreeSet;

const USING: &str = "USING CONSISTENCY ALL AND TIMEOUT 10s";
/// Number of rows that are written before the correction. The odd ones are deleted.
const ROWS: u64 = 12;
/// Keys of two leases that are taken before the correction. The second gets another holder after it.
const LEASES: [u64; 2] = [20, 21];
/// A TTL longer than the offset of any later clock fault, and shorter than the offset before the correction.
const LONG_TTL_S: u64 = 20 * 86_400;
/// The rows that are written again after the correction, with their TTLs. A TTL of 0 means none.
const REWRITTEN: [(u64, u64); 6] = [(0, 0), (1, 0), (2, LONG_TTL_S), (3, LONG_TTL_S), (4, 1), (5, 1)];
/// The row that is deleted after the correction.
const DELETED_LATER: u64 = 6;
/// The values at the end, without those whose TTL is a second.
const KEPT: [u64; 8] = [200, 201, 202, 203, 108, 110, 120, 221];
/// The values whose TTL is a second.
const EXPIRING: [u64; 2] = [204, 205];

/// Returns an insertion. The value is 100 plus the key before the correction, and 200 plus the key after it.
fn insert(key: u64, base: u64, condition: &str, ttl_s: u64) -> String {
    let ttl = if ttl_s == 0 { String::new() } else { format!(" AND TTL {ttl_s}") };
    format!("INSERT INTO {KEYSPACE}.ahead (k, v) VALUES ({key}, {}){condition} {USING}{ttl};", base + key)
}

fn take_lease(key: u64, base: u64) -> String {
    insert(key, base, " IF NOT EXISTS", LONG_TTL_S)
}

fn delete(key: u64, condition: &str) -> String {
    format!("DELETE FROM {KEYSPACE}.ahead {USING} WHERE k = {key}{condition};")
}

fn increment(amount: u64) -> String {
    format!("UPDATE {KEYSPACE}.ahead_n {USING} SET n = n + {amount} WHERE k = 0;")
}

impl SimClient {
    /// Fills tables of its own. Returns whether every statement was acknowledged.
    pub async fn write_rows_ahead(mut self) -> bool {
        let conflicts = self.rng.pick(&["siblings", "last_write_wins"]);
        let grace = format!("gc_grace_seconds = {}", self.workload.options.gc_grace_s);
        let mut statements = vec![
            format!(
                "CREATE TABLE {KEYSPACE}.ahead (k int PRIMARY KEY, v int) WITH conflicts = '{conflicts}' AND {grace};"
            ),
            format!("CREATE TABLE {KEYSPACE}.ahead_n (k int PRIMARY KEY, n counter) WITH {grace};"),
        ];
        statements.extend((0..ROWS).map(|key| insert(key, 100, "", 0)));
        statements.extend((1..ROWS).step_by(2).map(|key| delete(key, "")));
        statements.extend(LEASES.map(|key| take_lease(key, 100)));
        statements.push(increment(1));
        for text in statements {
            if self.query(&text).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Changes the tables of [`SimClient::write_rows_ahead`] after the correction. Returns whether every statement was
    /// acknowledged.
    ///
    /// # Errors
    ///
    /// Returns a violation if a lease has a second holder or cannot be passed on, or the counter's total is wrong.
    pub async fn rewrite_rows_ahead(mut self) -> Result<bool, Violation> {
        let mut statements = Vec::from(REWRITTEN.map(|(key, ttl_s)| insert(key, 200, "", ttl_s)));
        statements.extend([delete(DELETED_LATER, ""), increment(2)]);
        for text in statements {
            if self.query(&text).await.is_err() {
                return Ok(false);
            }
        }
        let total = format!("SELECT n FROM {KEYSPACE}.ahead_n WHERE k = 0 {USING};");
        for (text, expected, rule) in [
            (take_lease(LEASES[0], 200), "false", Rule::LEASE_DURATION),
            (delete(LEASES[1], " IF EXISTS"), "true", Rule::LEASE_DURATION),
            (take_lease(LEASES[1], 200), "true", Rule::LEASE_REVIVED),
            (take_lease(LEASES[1], 300), "false", Rule::LEASE_DURATION),
            (total, "3", Rule::WRONG_TOTAL),
        ] {
            let Ok(found) = self.query(&text).await else { return Ok(false) };
            if found != [expected] {
                let message = format!("after the correction of all clocks, {text} returned {found:?}");
                return Err(Violation { rule, message });
            }
        }
        // Later faults meet the counters of the other clients, and each table makes a run slower.
        Ok(self.query(&format!("DROP TABLE {KEYSPACE}.ahead_n;")).await.is_ok())
    }

    /// Checks the rows and leases after [`SimClient::rewrite_rows_ahead`], if all their replicas respond.
    ///
    /// # Errors
    ///
    /// Returns a violation if a value is missing, or one that was replaced, deleted or has expired is present.
    pub async fn check_rows_ahead(mut self) -> Result<(), Violation> {
        // A schema fault may remove one more replica for a while.
        let lost = self.cluster.disks_lost();
        if lost > 0 && lost + 1 >= self.workload.options.replicas.iter().sum::<usize>() {
            return Ok(());
        }
        let select = format!("SELECT v FROM {KEYSPACE}.ahead {USING};");
        let Ok(mut found) = self.query_numbers(&select).await else { return Ok(()) };
        self.cluster.world.trace_event("rows from the future checked", &[]);
        if self.cluster.wrong_time().is_some() {
            found.retain(|value| !EXPIRING.contains(value));
        }
        let kept = BTreeSet::from(KEPT);
        if found == kept {
            return Ok(());
        }
        let rule = if found.is_subset(&kept) { Rule::ACKNOWLEDGED_WRITE_LOST } else { Rule::RESURRECTION };
        Err(Violation {
            rule,
            message: format!("{KEYSPACE}.ahead has the values {found:?} instead of {kept:?}"),
        })
    }
}
