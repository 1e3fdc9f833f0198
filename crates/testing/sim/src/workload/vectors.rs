//! Writes and searches a table with a vector index, at QUORUM.
//!
//! Invariant: a search returns the nearest rows of a state that the writes allow, and as many as its limit asks for.
//! The table is so small that replicas score all rows, but they often differ in their best ones.

use super::client::SimClient;
use super::{KEYSPACE, RECONNECT};
use dunlin_check::oracle::{Rule, Violation, WriteOutcome};
use dunlin_cql::{Body, CqlReply, ReplyCell};
use dunlin_types::time::SECOND;
use std::collections::BTreeSet;

const USING: &str = "USING CONSISTENCY QUORUM";
const ROWS: u64 = 12;
const ROWS_PER_PARTITION: u64 = 3;
/// Number of points on the line on which all vectors lie.
const POINTS: u64 = 1000;

/// The points that a row may have. `None` stands for its absence.
#[derive(Clone, Default, Debug)]
pub struct PossiblePoints {
    /// Result of the last acknowledged write.
    pub acknowledged: Option<u64>,
    /// Results of the writes that may take effect at any time.
    pub unknown: BTreeSet<Option<u64>>,
}

impl PossiblePoints {
    fn all(&self) -> impl Iterator<Item = Option<u64>> {
        self.unknown.iter().copied().chain([self.acknowledged])
    }
}

impl SimClient {
    /// Writes, deletes and searches vectors until the workload ends. Returns the first wrong result.
    pub async fn search_vectors(mut self) -> Option<Violation> {
        let mut rows = vec![PossiblePoints::default(); ROWS as usize];
        let mut violation = None;
        while violation.is_none() && !self.workload.is_over() {
            self.workload.enter();
            if self.rng.chance(0.65) {
                self.write_vector(&mut rows).await;
            } else {
                violation = self.check_search(&rows).await;
            }
            self.workload.leave();
            self.cluster.world.sleep(RECONNECT + self.rng.below(SECOND / 20)).await;
        }
        violation
    }

    async fn write_vector(&mut self, rows: &mut [PossiblePoints]) {
        let Some(running) = self.node() else { return };
        let id = self.rng.below(ROWS);
        let point = self.rng.chance(0.75).then(|| self.rng.below(POINTS));
        let row = format!("WHERE k = {} AND c = {id}", id / ROWS_PER_PARTITION);
        let text = match point {
            Some(x) => format!("UPDATE {KEYSPACE}.vectors {USING} SET x = {x}, v = [{x}, 1] {row};"),
            None => format!("DELETE FROM {KEYSPACE}.vectors {USING} {row};"),
        };
        match self.send(running, &text, "vector written").await {
            WriteOutcome::Acknowledged(_) => rows[id as usize].acknowledged = point,
            WriteOutcome::Unknown => _ = rows[id as usize].unknown.insert(point),
            WriteOutcome::NotApplied => {}
        }
    }

    async fn check_search(&mut self, rows: &[PossiblePoints]) -> Option<Violation> {
        let running = self.node()?;
        let (target, limit) = (self.rng.below(POINTS), self.rng.pick(&[1, 2, 3, 8]));
        let text = format!(
            "SELECT c, x FROM {KEYSPACE}.vectors ORDER BY v ANN OF [{target}, 0] LIMIT {limit} {USING};"
        );
        let Some(CqlReply { body: Body::Rows { rows: cells, .. }, .. }) = self.execute(running, &text).await
        else {
            return None;
        };
        let number = |cell: &ReplyCell| cell.to_text()?.parse::<u64>().ok();
        let found = Vec::from_iter(cells.iter().map(|row| (number(&row[0]), number(&row[1]))));
        self.cluster.world.trace_event("indexed table: vector search checked", &[]);
        let message = format!("{text} returned {found:?} of {rows:?}");
        (!is_possible(&found, rows, target, limit))
            .then_some(Violation { rule: Rule::FILTER_MISMATCH, message })
    }
}

/// Returns whether a search may return these ids and points. Siblings are adjacent, and count with their best point.
pub fn is_possible(
    found: &[(Option<u64>, Option<u64>)],
    rows: &[PossiblePoints],
    target: u64,
    limit: usize,
) -> bool {
    let distance = |point: Option<u64>| point.map_or(u64::MAX, |x| x.abs_diff(target));
    let was_written = |&(id, point): &(Option<u64>, Option<u64>)| {
        let row = id.and_then(|id| rows.get(id as usize));
        point.is_some() && row.is_some_and(|row| row.all().any(|possible| possible == point))
    };
    let best = |siblings: &[(Option<u64>, Option<u64>)]| siblings.iter().map(|row| distance(row.1)).min();
    let distances = Vec::from_iter(found.chunk_by(|a, b| a.0 == b.0).filter_map(best));
    let farthest = distances.get(limit - 1).copied().unwrap_or(u64::MAX);
    let is_missing = |(id, row): (u64, &PossiblePoints)| {
        found.iter().all(|other| other.0 != Some(id)) && row.all().all(|point| distance(point) < farthest)
    };
    found.iter().all(was_written)
        && distances.len() <= limit
        && distances.is_sorted()
        && !(0..).zip(rows).any(is_missing)
}
