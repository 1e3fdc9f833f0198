//! Writes that are sent several times under one request id, and the cases in which they must take effect once.

use super::client::SimClient;
use super::statement;
use crate::cluster::RunningNode;
use crate::oracle::places::PlacedLevel;
use crate::table_options::PlacedTable;
use dunlin_check::oracle::{ReplicaReach, WriteId, WriteOutcome};
use dunlin_cql::CqlReply;
use dunlin_peers::message::CLAIM_REVISION;
use dunlin_types::Consistency;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use futures::future::join;

/// Maximum number of attempts that may be applied. A digit of a counter can show that three have counted.
const ATTEMPTS_MAX: usize = 3;
/// Maximum number of retries, including those that fail with `applied=no`. They outlast the restart of a node.
const RETRIES_MAX: u64 = 8;
/// Time by which a tombstone may be older than the first attempt of the write that it deletes.
const CLOCK_SLACK: Nanos = 100 * MILLISECOND;

/// The attempts of one write so far.
pub(super) struct Retries {
    began: Nanos,
    /// The newest and the read layout at the first attempt, if every running node had them and could claim request ids.
    layouts: Option<(u64, u64)>,
    /// Level and data centre of each attempt.
    pub levels: Vec<PlacedLevel>,
}

impl SimClient {
    /// Returns the state of a write that is about to be sent for the first time.
    pub(super) fn begin_retries(&self) -> Retries {
        Retries { began: self.now(), layouts: self.agreed_layouts(), levels: Vec::new() }
    }

    fn agreed_layouts(&self) -> Option<(u64, u64)> {
        let views = self.cluster.running_all().into_iter().map(|running| running.node.view());
        let members =
            views.filter(|view| view.newest_layout().is_some_and(|layout| layout.contains(view.me)));
        let layouts = members.map(|view| {
            (view.revision >= CLAIM_REVISION).then_some((view.fence.newest.version, view.fence.read))
        });
        layouts.reduce(|a, b| a.filter(|_| a == b))?
    }

    /// Returns whether the attempts until now must have taken effect at most once, whatever nodes and links have failed: their
    /// quorums intersect, and the replicas cannot have forgotten the write. They forget it if they lose fsynced data, hand
    /// over its key, or purge its deletion.
    pub(super) fn takes_effect_once(
        &self,
        Retries { began, layouts, levels }: &Retries,
        may_be_deleted: bool,
    ) -> bool {
        let options = &self.workload.options;
        let reach = |(level, center): &PlacedLevel| ReplicaReach::of(*level, *center, options.replicas);
        let intersects = |a: &PlacedLevel| {
            a.0 != Consistency::Any && levels.iter().all(|b| reach(a).intersects(reach(b), options.replicas))
        };
        let tombstone_life = (options.gc_grace_s + options.purge_margin_s) * SECOND;
        let may_be_purged = may_be_deleted
            && options.purges_tombstones()
            && (options.skews_clocks() || self.now() + CLOCK_SLACK >= began + tombstone_life);

        let is_once = levels.iter().all(intersects)
            && !options.sloppy
            && self.cluster.disks_lost() == 0
            && layouts.is_some_and(|layouts| self.agreed_layouts() == Some(layouts))
            && !may_be_purged;
        self.cluster
            .world
            .trace_event(if is_once { "retry must count once" } else { "retry may count twice" }, &[]);
        is_once
    }

    /// Sends the write `id` of a table, which has a request id, through several nodes: two at once, again as if the response
    /// were lost, and until it is acknowledged. Records its outcome, and returns the reply that acknowledged it.
    pub(super) async fn send_with_retries(
        &mut self,
        (table, id): (PlacedTable, WriteId),
        (running, text): (RunningNode, &str),
        may_be_deleted: bool,
    ) -> Option<CqlReply> {
        let mut retries = self.begin_retries();
        let level = self.workload.placed(table).writes[id].level.0;
        // Whether it may be repeated is known only afterwards.
        self.workload.placed(table).writes[id].repeats_max = ATTEMPTS_MAX - 1;
        let (overlaps, is_response_lost) = (self.rng.chance(0.3), self.rng.chance(0.3));
        let retry_text = statement::with_longest_timeout(text);

        let second = self.node().filter(|_| overlaps);
        let delay = self.rng.heavy_tail(0, 200 * MILLISECOND);
        let overlapping = async {
            let second = second?;
            self.cluster.world.sleep(delay).await;
            self.cluster.world.is_running(second.host, second.process).then_some(())?;
            Some(self.send_attempt(second, level, &retry_text).await)
        };
        let (first, second) = join(self.send_attempt(running, level, text), overlapping).await;
        let mut attempts = Vec::from_iter([first].into_iter().chain(second));

        let acknowledges =
            |(_, outcome, _): &&(_, WriteOutcome, _)| matches!(outcome, WriteOutcome::Acknowledged(_));
        attempts.retain(|(_, outcome, _)| *outcome != WriteOutcome::NotApplied);
        // Time for a node to crash and restart.
        if is_response_lost && self.rng.chance(0.15) {
            self.cluster.world.sleep(1500 * MILLISECOND).await;
        }
        for retry in 0..RETRIES_MAX {
            let acknowledged = attempts.iter().filter(acknowledges).count();
            if attempts.len() == ATTEMPTS_MAX || acknowledged > usize::from(is_response_lost) {
                break;
            }
            self.cluster
                .world
                .sleep(retry * 50 * MILLISECOND + self.rng.heavy_tail(0, 300 * MILLISECOND))
                .await;
            let Some(running) = self.node() else { break };
            let attempt = self.send_attempt(running, level, &retry_text).await;
            attempts.extend(Some(attempt).filter(|(_, outcome, _)| *outcome != WriteOutcome::NotApplied));
        }

        retries.levels.extend(attempts.iter().map(|(level, ..)| *level));
        let is_once = attempts.len() < 2 || self.takes_effect_once(&retries, may_be_deleted);
        let write = &mut self.workload.placed(table).writes[id];
        write.repeats_max = if is_once { 0 } else { attempts.len() - 1 };
        let Some((level, outcome, reply)) = attempts.iter().find(acknowledges) else {
            write.outcome =
                if attempts.is_empty() { WriteOutcome::NotApplied } else { WriteOutcome::Unknown };
            return None;
        };
        // A repetition may remove what was written after the acknowledgement.
        if !is_once && !write.changes.is_empty() {
            return None;
        }
        (write.level, write.outcome) = (*level, *outcome);
        reply.clone()
    }

    async fn send_attempt(
        &self,
        running: RunningNode,
        level: Consistency,
        text: &str,
    ) -> (PlacedLevel, WriteOutcome, Option<CqlReply>) {
        let level = (level, self.data_center_of(&running));
        let reply = self.execute(running, text).await;
        let outcome =
            reply.as_ref().map_or(WriteOutcome::Unknown, |reply| statement::write_outcome(reply, self.now()));
        if !matches!(outcome, WriteOutcome::Acknowledged(_)) {
            self.count_failure(reply.as_ref());
        }
        (level, outcome, reply)
    }
}
