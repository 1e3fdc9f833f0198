//! Client writes: single writes, range deletions, retries with a request id, and batches.

use super::TIMEOUTS_MS;
use super::client::SimClient;
use super::ranges::RowSelection;
use super::rows::class_of_row;
use super::statement::{self, UsingClause};
use crate::cluster::RunningNode;
use crate::options::pick_level;
use crate::values::padded;
use dunlin_check::oracle::{Basis, HistoryWrite, KeyId, ObservedContext, WriteId, WriteOutcome};
use dunlin_check::workload::{KeyClass, ObservedToken};
use dunlin_cql::CqlReply;
use dunlin_testkit::executor::WALL_START_MICROS;
use dunlin_types::Consistency;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::collections::BTreeSet;

/// Maximum number of attempts for a write with a request id.
const TRIES_MAX: u32 = 3;
/// Time after which every message sent has arrived, in a run with only mild faults.
const DELIVERED_WITHIN: Nanos = 4 * SECOND;
/// Maximum number of writes in a batch.
const BATCH_MAX: u64 = 4;

/// Write that has been recorded in the history and is about to be sent.
struct SimWrite {
    /// Entries in the history: one, or for a range deletion one for each row in the range.
    ids: Vec<WriteId>,
    /// The row written; `None` for a range deletion.
    key: Option<KeyId>,
    text: String,
    token: Option<ObservedToken>,
    /// The client's timestamp, in microseconds.
    timestamp: Option<u64>,
    repeatable: bool,
    level: Consistency,
    is_buffered: bool,
}

impl SimClient {
    pub(super) async fn write(&mut self, running: RunningNode, key: KeyId) {
        let level = pick_level(&mut self.rng, &self.workload.options.write_levels);
        let repeatable = self.rng.chance(self.workload.options.repeated);
        let options = &self.workload.options;
        let with_condition =
            options.conditions.is_some() && options.may_write_some_cells() && self.rng.chance(0.3);
        let prepared = self.prepare(key, level, repeatable, with_condition);
        let reply = self.execute_until_known(running, &prepared).await;
        let outcome = reply.outcome;
        self.complete(&prepared, reply.center, outcome, reply.last.as_ref());
        match (outcome, &reply.last) {
            (WriteOutcome::Acknowledged(at), Some(response)) => {
                if let Some((key, text)) = prepared.key.zip(response.field("context")) {
                    let given = prepared.token.as_ref();
                    if self.workload.options.has_rows()
                        && given.is_none_or(|token| self.unread_tokens.contains(&token.text))
                    {
                        self.unread_tokens.insert(text.to_owned());
                    }

                    // The new context covers at least the supplied context and this write.
                    let none = ObservedContext { shown: Vec::new(), at };
                    let mut seen = prepared.token.map_or(none, |token| token.seen);
                    seen.shown.extend(prepared.ids);
                    self.tokens.remember(key, text.to_owned(), seen);
                }
            }
            (_, response) => self.count_failure(response.as_ref()),
        }
    }

    /// Writes several distinct keys in one batch statement.
    pub(super) async fn batch(&mut self, running: RunningNode) {
        let writes = 2 + self.rng.below(BATCH_MAX - 1);
        let keys: BTreeSet<KeyId> = (0..writes).map(|_| self.key()).collect();
        let level = pick_level(&mut self.rng, &self.workload.options.write_levels);
        let prepared: Vec<SimWrite> =
            keys.into_iter().map(|key| self.prepare(key, level, false, false)).collect();
        let texts: Vec<String> = prepared.iter().map(|write| write.text.clone()).collect();
        let center = self.data_center_of(&running);
        let is_logged = self.workload.options.table.atomic_batches && self.rng.chance(0.5);
        let reply = self.execute(running, &statement::batch(&texts, is_logged)).await;
        let now = self.now();
        let outcome =
            reply.as_ref().map_or(WriteOutcome::Unknown, |reply| statement::write_outcome(reply, now));
        for write in &prepared {
            self.complete(write, center, outcome, reply.as_ref());
        }
        match outcome {
            WriteOutcome::Acknowledged(_) => self.cluster.world.trace_event("batch acknowledged", &[writes]),
            _ => self.count_failure(reply.as_ref()),
        }
    }

    fn complete(&self, write: &SimWrite, center: usize, outcome: WriteOutcome, reply: Option<&CqlReply>) {
        // A client cannot tell when a node has read its statement: a paused one does so just before it replies.
        if self.may_follow_purge(write.timestamp) {
            self.allow_reappearance(write);
        }
        self.workload.with_history(|history| {
            for id in &write.ids {
                history.complete(*id, center, outcome);
                let level = &mut history.writes[*id].level;
                *level = statement::level_among_owners(*level, reply);
            }
        });
    }

    /// Decides whether a write to `key` becomes a range deletion in its partition. That takes no context.
    fn draw_deleted_range(&mut self, key: KeyId, class: KeyClass) -> Option<RowSelection> {
        let clustering = self.workload.options.table.clustering?;
        let needs_context = matches!(class, KeyClass::Contextual | KeyClass::ContextualDeleted);
        (!needs_context && self.rng.chance(clustering.range_deletes))
            .then(|| RowSelection::draw(clustering, key, &mut self.rng))
    }

    /// Draws a write. It has a condition if `with_condition` is set and its other options allow one.
    fn prepare(
        &mut self,
        key: KeyId,
        level: Consistency,
        repeatable: bool,
        with_condition: bool,
    ) -> SimWrite {
        let options = self.workload.options.clone();
        let (row, class) = (self.workload.row(key), class_of_row(key, &options));
        let range = self.draw_deleted_range(key, class);
        let is_delete = range.is_some() || (class != KeyClass::Contextual && self.rng.chance(0.15));
        let token = self.tokens.draw(key, class, &mut self.rng).filter(|_| range.is_none()).cloned();
        // Deletions that leave cells are checked by the workload of places.
        let token = token.filter(|token| !(is_delete && self.unread_tokens.contains(&token.text)));
        let timestamp = (class == KeyClass::Timestamped).then(|| self.timestamp());
        let basis = match (&token, timestamp, class) {
            (Some(token), _, _) => Basis::Context(token.seen.clone()),
            (None, Some(at), _) => Basis::Timestamp(at),
            (None, None, KeyClass::Clocked) => Basis::Clock,
            (None, None, _) => Basis::Upsert,
        };
        let buffered = self.rng.chance(options.buffered) && matches!(basis, Basis::Context(_));
        let may_expire = class != KeyClass::Contextual;
        let ttl_s =
            (may_expire && !is_delete && self.rng.chance(options.expiring)).then(|| self.rng.between(1, 8));
        let timeout_ms = self.rng.pick(&TIMEOUTS_MS);
        let padding = self.rng.below(options.padding_max + 1);
        let write = HistoryWrite {
            key,
            is_delete,
            basis,
            level,
            center: 0,
            is_buffered: buffered,
            may_be_double: false,
            ttl: ttl_s.map(|seconds| seconds * SECOND),
            invoked: self.now(),
            outcome: WriteOutcome::Unknown,
        };
        let keys = range.as_ref().map_or(vec![key], RowSelection::deleted_rows);
        let invoke =
            |key| self.workload.with_history(|history| history.invoke(HistoryWrite { key, ..write.clone() }));
        let ids: Vec<WriteId> = keys.into_iter().map(invoke).collect();
        let request = ids.first().filter(|_| repeatable).map(|id| statement::request_id(*id));
        let using = UsingClause {
            context: token.as_ref().map(|token| token.text.as_str()),
            timestamp,
            buffered,
            ttl_s,
            request: request.as_deref(),
            ..UsingClause::plain(level, timeout_ms)
        };
        let text = match &range {
            Some(range) => statement::delete_where(&range.relations(&options), &using),
            None if with_condition
                && level == Consistency::Quorum
                && !row.is_static()
                && matches!(write.basis, Basis::Clock | Basis::Upsert) =>
            {
                let value = (!is_delete).then(|| padded(ids[0], padding));
                statement::write_if_exists(&row, value.as_deref(), &using)
            }
            None if is_delete => statement::delete(&row, &using),
            None => statement::write(&row, &padded(ids[0], padding), &using, &options),
        };
        SimWrite {
            ids,
            key: range.is_none().then_some(key),
            text,
            token,
            timestamp,
            repeatable,
            level,
            is_buffered: buffered,
        }
    }

    /// Executes a write. If it has a request id, retries it on random nodes until its outcome is known or the
    /// attempts are used up.
    async fn execute_until_known(&mut self, running: RunningNode, write: &SimWrite) -> FinalWriteOutcome {
        let tries = if write.repeatable { TRIES_MAX } else { 1 };
        let mut node = Some(running);
        let mut text = write.text.clone();
        let mut known = FinalWriteOutcome { outcome: WriteOutcome::NotApplied, center: 0, last: None };
        let mut retries = self.begin_retries();
        let is_gentle = self.workload.options.gentle;
        for tried in 1..=tries {
            if let Some(running) = node.take() {
                known.center = self.data_center_of(&running);
                retries.levels.push((write.level, known.center));
                let reply = self.execute(running, &text).await;
                let now = self.now();
                let outcome =
                    reply.as_ref().map_or(WriteOutcome::Unknown, |r| statement::write_outcome(r, now));
                known.last = reply;
                // If this attempt was rejected, an earlier one may still have been applied.
                if outcome != WriteOutcome::NotApplied {
                    known.outcome = outcome;
                }
                if outcome != WriteOutcome::Unknown {
                    break;
                }
            }
            if tried < tries {
                self.cluster.world.trace_event("write retried", &[]);
                let pause =
                    self.rng.between(MILLISECOND, SECOND) + if is_gentle { DELIVERED_WITHIN } else { 0 };
                self.cluster.world.sleep(pause).await;
                if write.timestamp.is_some_and(|at| self.is_beyond_gc_grace(at)) {
                    self.allow_reappearance(write);
                }
                if is_gentle {
                    text = statement::with_longest_timeout(&text);
                }
                node = self.node();
            }
        }

        // A retry reads its range again, and a buffered claim does not survive a power loss.
        let has_promise = write.key.is_some() && !write.is_buffered;
        if retries.levels.len() > 1 && !is_gentle && !(has_promise && self.takes_effect_once(&retries, true))
        {
            self.allow_reappearance(write);
        }
        known
    }

    fn allow_reappearance(&self, write: &SimWrite) {
        for id in &write.ids {
            self.workload.with_history(|history| history.writes[*id].may_be_double = true);
        }
    }

    /// Returns whether a write with a client's `timestamp` that arrives now may follow the purge of a later deletion. It
    /// then appears again, like a repeated one.
    fn may_follow_purge(&self, timestamp: Option<u64>) -> bool {
        let margin = self.workload.options.purge_margin_s * 1_000_000;
        timestamp.is_some_and(|at| self.is_beyond_gc_grace(at + margin))
    }

    /// Returns whether a deletion after `timestamp` may have been purged, so that it cannot hide a write sent now.
    fn is_beyond_gc_grace(&self, timestamp: u64) -> bool {
        timestamp + self.workload.options.gc_grace_s * 1_000_000 < WALL_START_MICROS + self.now() / 1000
    }

    /// Returns a unique timestamp within two seconds of the true time, so that timestamp order differs from
    /// statement order.
    fn timestamp(&mut self) -> u64 {
        let near = WALL_START_MICROS + self.now() / 1000 + self.rng.below(4_000_000);
        self.workload.timestamp(near - 2_000_000)
    }
}

/// Outcome of a write after all its attempts.
struct FinalWriteOutcome {
    outcome: WriteOutcome,
    /// Index of the data center of the node that received the write's last attempt.
    center: usize,
    last: Option<CqlReply>,
}
