//! A `siblings` write that no replica has taken. In a sloppy keyspace or at level ANY, hints store it instead.

use super::read_first::PriorReader;
use super::update_locally::Version;
use super::write_context::{context_with, write_context};
use crate::coordinator::idempotency_cache::WriteName;
use crate::coordinator::request_state::RequestEvent;
use crate::coordinator::{Coordinator, WriteTime};
use crate::quorum::errors::{not_applied, write_error};
use crate::quorum::target::RequestTarget;
use crate::write::dedup::lookup::id_lookup;
use crate::write::replicate::WriteFanout;
use crate::write::replicate::kind::WriteKind;
use crate::write::version::{Author, Versioner};
use dunlin_peers::core::count;
use dunlin_peers::message::hints::{Hint, HintOutcome};
use dunlin_peers::message::{KnownWrite, SiblingOutcome, SiblingWrite, WriteMark};
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, Consistency, Context, ErrorCode, HostId, MonoTime, RecordBytes};
use smallvec::SmallVec;
use std::sync::Arc;

impl Coordinator {
    /// Stores a write that no replica can coordinate as hints only.
    ///
    /// The node that received the write assigns the version, using an actor that represents no local replica.
    /// With a sloppy quorum, it reads and writes the fallback replicas. Otherwise the level is ANY, and the hints are
    /// fsynced on this node.
    pub(crate) async fn put_hinted(
        &self,
        request: &SiblingWrite,
        target: &Arc<RequestTarget>,
        deadline: MonoTime,
    ) -> Result<SiblingOutcome, Box<ClusterError>> {
        let core = &self.core;
        let level = target.level;
        if core.remaining(deadline).is_zero() {
            let message = "the write timed out before a hint could be stored";
            return Err(not_applied(ErrorCode::WriteTimeout, message, level));
        }
        // A read with the returned context that finds the write on no replica must not conclude that it is gone.
        let as_hinted = |mut context: Context, fallbacks| {
            context.note_hinted(core.runtime.wall());
            SiblingOutcome { context, fallbacks }
        };

        let table = &*target.table.def;
        let first_context =
            |mark| request.rows.last().map(|row| context_with(row, mark, table)).unwrap_or_default();

        let mut known = None;
        if let Some(id) = request.request_id {
            // A replica also caches the ids of writes that missed their level.
            let is_acknowledged = level == Consistency::Any || target.replicas.index_of(core.me()).is_none();
            let name = WriteName::new(id, request.table, request.key());
            if let Some(mark) = self.requests.get(name).filter(|_| is_acknowledged) {
                return Ok(as_hinted(first_context(mark), target.is_sloppy.into()));
            }
            // An owner that refuses to coordinate may still know the first attempt.
            if target.is_sloppy && !target.is_silent() {
                let lookup = id_lookup(target, request.key(), &request.members(), id);
                known = self.look_up(target, lookup, (deadline, deadline)).await?;
            }
        }

        let (record, mark, context) = if let Some(KnownWrite { record, mark }) = known {
            (record, mark, first_context(mark))
        } else {
            let priors = PriorReader { coordinator: self, target, deadline }.read_for_hints(request).await?;
            let now = WriteTime::of_sibling(core);
            let (record, dot) = Versioner::new(core, &target.table.def).add_sibling(
                request,
                priors,
                Author::NonReplica,
                now,
            )?;
            let context = request
                .rows
                .last()
                .map(|row| write_context(core, Version::New(dot.into()), &record, row, table));
            (record, WriteMark::Dot(dot), context.unwrap_or_default())
        };

        let key = request.key();
        let fallbacks = if level == Consistency::Any && !target.is_sloppy {
            let others: SmallVec<HostId, 6> =
                target.replicas.hosts.iter().copied().filter(|host| *host != core.me()).collect();
            let created = core.runtime.wall();
            let hint = Hint {
                created,
                marks: self.hints.marks_of(created),
                at: target.address(key.clone()),
                record,
                is_counted: false,
            };
            require_durable_hint(self.hints.add_synced(core, &others, &hint).await, level)?;
            0
        } else {
            count(&core.stats.writes);
            let kind = WriteKind::SloppySiblings { request, mark };
            let record = RecordBytes::from_record(&record);
            let mut fanout = WriteFanout::new(self, Arc::clone(target), (key, record), kind, deadline);
            fanout.run().await?;
            fanout.fallbacks()
        };

        // Cache the request id only after success: a cache hit above is reported as an acknowledged write.
        if let Some(id) = request.request_id {
            self.remember(WriteName::new(id, request.table, key), RequestEvent::Applied(mark));
        }

        Ok(as_hinted(context, fallbacks))
    }
}

/// Succeeds only if the hint is durable and can therefore count as the write's acknowledgement.
fn require_durable_hint(stored: HintOutcome, level: Consistency) -> Result<(), Box<ClusterError>> {
    let (code, applied) = match stored {
        HintOutcome::Accepted => return Ok(()),
        // A hint whose write or fsync failed may still be found after a restart and be delivered.
        HintOutcome::Failed => (ErrorCode::WriteFailure, WriteApplied::Maybe),
        _ => (ErrorCode::Unavailable, WriteApplied::No),
    };
    Err(write_error(code, "no replica is up and no hint could be stored", level, applied))
}
