//! `nodetool resethorizons`, the only way in which a purge horizon falls (`design/decisions/time.md`).

use dunlin_cluster::clocks::ClusterClock;
use dunlin_ranges::RangeStates;
use dunlin_ranges::horizon::PurgeTime;
use dunlin_repair::{RepairScope, Repairer};
use dunlin_replication::core::decode_response;
use dunlin_replication::hints::HintStore;
use dunlin_replication::message::reset::{ResetStatus, ResetStep};
use dunlin_replication::message::{ReplicaRequest, ReplicaResponse};
use dunlin_replication::view::View;
use dunlin_transport::Lane;
use dunlin_types::HostId;
use dunlin_types::runtime::{spawn_detached, timeout};
use std::sync::Arc;
use std::time::Duration;

/// Timeout of a step other than repair, and longest wait for a member to deliver another hint.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of the repair of one member.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Longest wait for a majority to confirm the time.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a member with hints is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of times that a reset waits for the hints of each member.
const DELIVERY_PASSES_MAX: usize = 20;

/// A node's part in a reset, which it can also coordinate.
#[derive(Clone)]
pub struct ResetMember {
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) hints: Arc<HintStore>,
    pub(crate) clocks: Arc<ClusterClock>,
}

impl ResetMember {
    /// Resets the horizons of all members, and returns their number: zero if the clocks are behind no horizon. Reports
    /// the completed fraction to `progress`. Cancel-safe: the refusal of writes ends only with the last step.
    ///
    /// # Errors
    ///
    /// Fails, with a message for the operator, if a member is down, has lost data, cannot deliver its hints or fails a
    /// step, or if the topology changes. The call may be repeated.
    pub async fn reset_cluster(&self, progress: &(dyn Fn(f64) + Send + Sync)) -> Result<usize, String> {
        let view = self.repairer.core().views.load();
        let layout = view.newest_layout().ok_or("this node has not joined a cluster")?;
        let members: Vec<HostId> = layout.members.iter().map(|member| member.host).collect();

        let before = self.call_all(&view, &members, ResetStep::Check).await?;
        if !before.iter().any(|status| status.is_behind) {
            return Ok(0);
        }
        let number = before.iter().map(|status| status.resets).max().unwrap_or(0).saturating_add(1);

        // Under a lower horizon, an old hint could bring back a purged value.
        self.wait_for_all_deliveries(&view, &members).await?;

        // A member that had no such horizon may adopt one before the first pass has reached its peer. The
        // repair step fails if one is left even so.
        for _ in 0..2 {
            self.call_all(&view, &members, ResetStep::Lower(number)).await?;
        }

        // Repair has left out the tombstones before the old horizons, and not every replica has purged them yet.
        for (done, member) in members.iter().enumerate() {
            progress(done as f64 / members.len() as f64);
            self.call(&view, *member, ResetStep::Repair).await?;
        }

        self.call_all(&view, &members, ResetStep::Finish(number)).await?;
        Ok(members.len())
    }

    /// Waits until no member has hints or logged batches. A replayed batch can leave a copy on a member that had
    /// finished, so all are checked again after each pass.
    async fn wait_for_all_deliveries(&self, view: &View, members: &[HostId]) -> Result<(), String> {
        for _ in 0..DELIVERY_PASSES_MAX {
            for member in members {
                self.wait_for_delivery(view, *member).await?;
            }

            let statuses = self.call_all(view, members, ResetStep::Check).await?;
            if statuses.iter().all(|status| status.undelivered == 0) {
                return Ok(());
            }
        }
        Err("the members keep storing new hints: see `nodetool --all hints`, or stop the clients".to_owned())
    }

    /// Waits until a member has no hints or logged batches, for as long as their number falls.
    async fn wait_for_delivery(&self, view: &View, member: HostId) -> Result<(), String> {
        let runtime = &self.repairer.core().runtime;
        let mut fewest = u64::MAX;
        let mut advanced = runtime.mono();
        loop {
            let left = self.call(view, member, ResetStep::Check).await?.undelivered;
            if left == 0 {
                return Ok(());
            }

            if left < fewest {
                fewest = left;
                advanced = runtime.mono();
            } else if runtime.mono().since(advanced) > STEP_TIMEOUT {
                let name = view.name_of(member);
                return Err(format!(
                    "{name} has {left} undelivered hints or logged batches: see `nodetool hints` there"
                ));
            }
            runtime.sleep(POLL_INTERVAL).await;
        }
    }

    async fn call_all(
        &self,
        view: &View,
        members: &[HostId],
        step: ResetStep,
    ) -> Result<Vec<ResetStatus>, String> {
        futures::future::try_join_all(members.iter().map(|member| self.call(view, *member, step))).await
    }

    /// Has one member take a step, provided that `view` still has all members.
    async fn call(&self, view: &View, member: HostId, step: ResetStep) -> Result<ResetStatus, String> {
        let core = self.repairer.core();
        let current = core.views.load();
        if current.fence.newest != view.fence.newest {
            return Err("the topology has changed: run the command again".to_owned());
        }

        let name = view.name_of(member);
        let limit = if step == ResetStep::Repair { REPAIR_TIMEOUT } else { STEP_TIMEOUT };
        let response = if member == view.me {
            timeout(&*core.runtime, limit, self.take(step)).await
        } else {
            let peer = current.peers.get(&member).filter(|_| current.is_alive(member));
            let peer = peer.ok_or_else(|| {
                format!("{name} is down: all members must take part, so start it or remove it")
            })?;
            let body = current.encode(ReplicaRequest::Reset(step));
            match decode_response(core.transport.call(peer.address, Lane::Bulk, body, limit).await) {
                Ok(ReplicaResponse::Reset(response)) => Some(response),
                _ => None,
            }
        };

        let response = response
            .ok_or_else(|| format!("{name} did not respond: all members must take part, so see its log"))?;
        response.map_err(|error| format!("on {name}, {error}"))
    }

    /// Takes a step on this node's main worker. The step continues if the caller is cancelled.
    pub(crate) async fn take(&self, step: ResetStep) -> Result<ResetStatus, String> {
        let member = self.clone();
        let task =
            spawn_detached(
                &*self.repairer.core().runtime,
                "reset",
                async move { member.execute(step).await },
            );
        task.await.map_err(|_| "the node is shutting down")?
    }

    async fn execute(&self, step: ResetStep) -> Result<ResetStatus, String> {
        let core = self.repairer.core();
        let time = self.time().await?;
        // Streaming and resynchronisation depend on the present horizons.
        if core.views.peek().layouts.len() != 1 || !core.ranges.is_all_trusted() {
            return Err(
                "a topology change or a resynchronisation is in progress: wait for it with `nodetool wait`"
                    .to_owned(),
            );
        }

        match step {
            ResetStep::Check => {}
            ResetStep::Lower(number) => {
                core.ranges.update(|states| states.reset_horizons(time));
                core.ranges.saved().await;
                self.clocks.prepare_reset(number).await;
            }
            ResetStep::Repair => {
                self.repair().await?;
                if self.is_behind_a_horizon().await? {
                    return Err("a purge horizon has risen again: check the clocks, and repeat the command"
                        .to_owned());
                }
            }
            ResetStep::Finish(number) => {
                self.clocks.finish_reset(number, time.now).await;
                tracing::info!(
                    "the purge horizons were reset: take new snapshots, because older ones cannot roll a node back"
                );
            }
        }

        Ok(ResetStatus {
            is_behind: self.is_behind_a_horizon().await? || core.time.behind_by(time.now.micros()).is_some(),
            undelivered: self.hints.count() + self.hints.batches.count(),
            resets: core.time.marks().resets,
        })
    }

    /// Returns the time once a majority confirms it. Just after a step, the readings of the peers may be outdated.
    async fn time(&self) -> Result<PurgeTime, &'static str> {
        let core = self.repairer.core();
        core.time.wait_confirmed(&*core.runtime, CONFIRMATION_TIMEOUT).await;
        PurgeTime::read(&core.time).ok_or("no majority confirms the time: check NTP on all nodes")
    }

    async fn is_behind_a_horizon(&self) -> Result<bool, &'static str> {
        let time = self.time().await?;
        Ok(time.is_behind(self.repairer.core().ranges.read(RangeStates::highest_horizon)))
    }

    async fn repair(&self) -> Result<(), String> {
        for report in self.repairer.run_once(&RepairScope::default(), &|_| {}).await {
            let reason = match report.result {
                Some(Ok(_)) => continue,
                Some(Err(error)) => error.to_string(),
                None => "a replica is down".to_owned(),
            };
            return Err(format!("the repair of {} failed: {reason}", report.table));
        }
        Ok(())
    }
}
