//! Checks of a watcher after the replicas have converged.

use super::mirror::{MirrorKey, MirrorRows};
use super::scope::row_id;
use super::watcher::SimWatcher;
use crate::table_options::REGISTERS_TABLE;
use crate::workload::statement::UsingClause;
use crate::workload::{COLLECTIONS_TABLE, TABLE};
use dunlin_check::oracle::{HistoryWrite, Rule, Violation, write_of};
use dunlin_cql::Body;
use dunlin_types::time::{Nanos, SECOND};
use dunlin_types::{Consistency, ErrorCode};

/// Time within which the watcher of an idle table must stop receiving changes, and the table must be read.
const IDLE_WITHIN: Nanos = 60 * SECOND;
/// `WAIT` of the last polls, in milliseconds. Every replica responds within it.
const WAIT_MS: u64 = 400;

impl SimWatcher {
    /// Polls until there are no more changes, and compares the mirror with the table.
    pub async fn compare_with_table(&mut self) -> Result<(), Violation> {
        let deadline = self.client.now() + IDLE_WITHIN;
        self.poll_until_idle(deadline).await?;
        let selected = self.select(deadline).await?;
        let [mirror, table] = [self.mirror.rows.clone(), selected].map(|rows| self.comparable(rows));
        let differs = |key: &&MirrorKey| match (mirror.get(*key), table.get(*key)) {
            // `SELECT` shows only the latest static sibling.
            (Some(siblings), Some(latest)) if self.scope.columns.has_c && key.1.is_none() => {
                !siblings.contains(&latest[0])
            }
            (mirrored, selected) => mirrored != selected,
        };
        if let Some(key) = mirror.keys().chain(table.keys()).find(differs) {
            let detail = format!(
                "{key:?} is {:?} in the mirror and {:?} in the table",
                mirror.get(key),
                table.get(key)
            );
            return Err(self.violation(Rule::MIRROR_DIFFERS, &detail));
        }
        self.count(match self.mirror.resets {
            0 | 1 => "watcher's mirror equals the table, after at most one reset",
            _ => "watcher's mirror equals the table, after several resets",
        });
        Ok(())
    }

    async fn poll_until_idle(&mut self, deadline: Nanos) -> Result<(), Violation> {
        let (limit, mut last) = (self.client.rng.pick(&[7, 1000]), None);
        while self.client.now() < deadline {
            let Some(page) = self.poll(limit, WAIT_MS).await? else { continue };
            self.mirror.token = Some(page.token.clone());
            if page.is_caught_up && page.changes.is_empty() {
                return Ok(());
            }
            last = Some(page);
            self.client.cluster.world.sleep(SECOND / 100).await;
        }
        Err(match last {
            Some(page) => self
                .violation(Rule::WATCH_WASTE, &format!("the table is idle, but the last page was {page:?}")),
            None => self.violation(Rule::NOT_HEALED, "every poll failed"),
        })
    }

    async fn select(&mut self, deadline: Nanos) -> Result<MirrorRows, Violation> {
        let mut level = Consistency::All;
        while self.client.now() < deadline {
            let Some(running) = self.connect().await else { continue };
            let text = format!("SELECT {} {};", self.scope.query, UsingClause::plain(level, 5000).text());
            match self.client.execute_paged(running, &text, Some(1000)).await.map(|reply| reply.body) {
                Some(Body::Rows { rows, .. }) => {
                    let malformed =
                        || self.violation(Rule::NODE_HEALTH, &format!("SELECT returned {rows:?}"));
                    return self.scope.columns.parse_selected(&rows).ok_or_else(malformed);
                }
                // A data centre may have fewer nodes than replicas.
                Some(Body::Error { code: ErrorCode::Unavailable, .. }) => level = Consistency::Quorum,
                _ => {}
            }
            self.client.cluster.world.sleep(SECOND / 10).await;
        }
        Err(self.violation(Rule::NOT_HEALED, "the table cannot be read"))
    }

    /// Removes unknown rows, and values with a TTL because expiry is not delivered. Sorts the siblings.
    fn comparable(&self, mut rows: MirrorRows) -> MirrorRows {
        rows.retain(|key, siblings| {
            for values in siblings.iter_mut() {
                values.retain(|value| !self.depends_on_ttl(key, value));
            }
            siblings.retain(|values| !values.is_empty());
            siblings.sort();
            siblings.dedup();
            !siblings.is_empty() && !self.mirror.unknown.contains(key)
        });
        rows
    }

    fn depends_on_ttl(&self, key: &MirrorKey, value: &str) -> bool {
        let workload = &self.client.workload;
        let expires = |write: &HistoryWrite| write.ttl.is_some() && Some(write.key) == row_id(key);
        match (self.scope.table, write_of(value)) {
            // A static sibling appears when a later one expires.
            (TABLE, _) if self.scope.columns.has_c && key.1.is_none() => {
                workload.history.lock().writes.iter().any(expires)
            }
            (TABLE, Some(id)) => workload.history.lock().writes.get(id).is_some_and(expires),
            (COLLECTIONS_TABLE, Some(id)) => {
                workload.elements.lock().writes.get(id).is_some_and(|write| write.ttl.is_some())
            }
            (REGISTERS_TABLE, _) => {
                let operations = &workload.serial.lock().history.registers;
                operations.iter().any(|lease| lease.ttl.is_some() && key.0 == format!("p{}", lease.partition))
            }
            _ => false,
        }
    }
}
