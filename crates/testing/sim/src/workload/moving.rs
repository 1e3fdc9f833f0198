//! The move of a table with known rows to new owners, at the end of a run.
//!
//! Invariant: as soon as the new layout is complete, each new owner has exactly the rows of a majority of the old ones,
//! their index entries, and their purge floor. Any later comparison would let repair conceal a difference.

use super::KEYSPACE;
use super::client::SimClient;
use super::moved_table::{MovedTable, PARTITIONS, SETTLE_WITHIN, not_healed};
use super::topology::simple;
use crate::cluster::OUTAGES;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_peers::view::View;
use dunlin_types::TableId;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::collections::BTreeSet;
use std::sync::Arc;

const POLL_INTERVAL: Nanos = 20 * MILLISECOND;
/// Time after which a change that no node knows of counts as rejected.
const BEGIN_WITHIN: Nanos = 20 * SECOND;

/// A change that gives vnodes new owners.
#[derive(Clone, Debug)]
enum DataMove {
    Join,
    Replace,
    Decommission,
    Remove,
    HigherFactor(String),
    NewDataCenter(String),
}

impl DataMove {
    /// Returns the event that counts the changes of this kind whose new owners were compared.
    fn event(&self) -> &'static str {
        match self {
            DataMove::Join => "data moved by a join",
            DataMove::Replace => "data moved by a replacement",
            DataMove::Decommission => "data moved by a decommission",
            DataMove::Remove => "data moved by a removal",
            DataMove::HigherFactor(_) => "data moved by a higher factor",
            DataMove::NewDataCenter(_) => "data moved to a new data center",
        }
    }
}

impl SimClient {
    /// Loads a table, changes its owners while a node fails, and compares the new replicas with their sources.
    ///
    /// # Errors
    ///
    /// Returns a violation if a replica, an index or a watcher misses a row, or the cluster does not recover.
    pub async fn move_data(mut self) -> Result<(), Violation> {
        let (cluster, mut view) = (self.cluster.clone(), self.healthy_view().await?);
        // A change that is only staged could begin later, and be mistaken for the one that is made here.
        if cluster.is_changing() {
            self.abort_changes().await?;
            view = self.healthy_view().await?;
        }
        let Some((replication, change)) = self.draw_move(&view) else { return Ok(()) };
        cluster.world.trace_event("fault topology", &[]);
        self.query_until_done(None, &format!("DROP KEYSPACE IF EXISTS {KEYSPACE};")).await?;
        let mut table = MovedTable::create(&mut self, &replication).await?;
        table.load_and_check().await?;
        let (def, mut expected) = (table.def.clone(), table.add_layers().await?);
        let has_right_clocks = cluster.wrong_time().is_none() && !cluster.options.is_born_ahead;
        if has_right_clocks && cluster.options.repair_interval_s <= 5 {
            // Repair raises the floors.
            cluster.world.sleep(3 * cluster.options.repair_interval_s * SECOND).await;
        }
        let before = table.client.healthy_view().await?;
        let floors = cluster.lowest_floors(&before, def.id);
        // A floor that was adopted from a peer may be only in memory, and an outage would lower it.
        for running in cluster.running_all() {
            running.node.ranges.saved().await;
        }
        table.write_to_majorities(&before, &mut expected).await?;

        let version = before.layouts[0].version;
        self.begin_move(&change).await?;
        let is_truncated = self.disturb_move(def.id, version).await?;
        if let Some(after) = self.wait_for_layout(version).await?.filter(|_| !is_truncated) {
            if !after.missed.is_empty() {
                // A removed or replaced node must be retired before the cluster can be healthy.
                self.abort_changes().await?;
            }
            let now = cluster.lowest_floors(&after, def.id);
            let lowered =
                now.iter().find(|(first, floor)| floors.get(*first).is_some_and(|old| old > *floor));
            if let Some((first, floor)) = lowered.filter(|_| has_right_clocks) {
                let message = format!(
                    "the purge floor of moved.t at {first:?} has fallen to {floor:?} with {change:?}"
                );
                return Err(Violation { rule: Rule::OWNER_MISSING_DATA, message });
            }
            let compared = cluster.compare_owners(&def, &after, Some(&before), &expected).await?;
            if !compared.is_empty() {
                cluster.world.trace_event(change.event(), &[]);
            }
            for machine in compared {
                self.check_moved_index(machine).await?;
            }
        }
        self.abort_changes().await
    }

    async fn abort_changes(&self) -> Result<(), Violation> {
        let healthy = self.cluster.abort_all_changes().await;
        healthy.map(drop).map_err(|why| Violation { rule: why.rule, message: why.message })
    }

    /// Draws the table's replication and a change that the cluster allows; `None` if there is none.
    fn draw_move(&mut self, view: &View) -> Option<(String, DataMove)> {
        let members = &view.read_layout()?.members;
        let size = Some(members.len() as u64).filter(|size| *size > 1)?;
        let near = members.iter().filter(|member| member.data_center == "dc1").count() as u64;
        let factor = self.rng.pick(&[1_u64, 2, 3, 3]).min(size - 1);
        if (1..size).contains(&near) && self.rng.chance(0.5) {
            let one = format!("'class': 'NetworkTopologyStrategy', 'dc1': {}", factor.min(near));
            let both = format!("{{{one}, 'dc2': {}}}", (size - near).min(3));
            return Some((format!("{{{one}}}"), DataMove::NewDataCenter(both)));
        }
        let mut changes = vec![DataMove::HigherFactor(simple(factor + 1))];
        changes.extend(self.cluster.has_spare().then_some(DataMove::Join));
        if size >= 4 {
            changes.extend([DataMove::Decommission, DataMove::Remove]);
            // Otherwise the replacement would be blocked by the loss of the default keyspace.
            let has_sources = self.cluster.options.replication_factor() > 1;
            changes.extend((self.cluster.has_spare() && has_sources).then_some(DataMove::Replace));
        }
        let change = changes.swap_remove(self.rng.below(changes.len() as u64) as usize);
        let loses_replica = matches!(change, DataMove::Replace | DataMove::Remove);
        Some((simple(if loses_replica { factor.max(2) } else { factor }), change))
    }

    async fn begin_move(&mut self, change: &DataMove) -> Result<(), Violation> {
        let (cluster, accepted) = (self.cluster.clone(), ["dunlin".to_owned()]);
        let center = |machine: u32| cluster.options.data_center_of(machine);
        let mut avoided = cluster.active_machines();
        avoided.retain(|machine| {
            matches!(change, DataMove::Replace) && center(*machine) != center(cluster.len() - 1)
        });
        let subject = self.ready_machine(&avoided);
        match change {
            DataMove::Join => cluster.join_spare(),
            DataMove::Replace => cluster.replace_by_spare(subject, &accepted).await,
            DataMove::Decommission => cluster.decommission_at_once(&[subject], &accepted).await,
            DataMove::Remove => cluster.remove_at_once(&[subject], &accepted).await,
            DataMove::HigherFactor(replication) | DataMove::NewDataCenter(replication) => {
                let alter = format!("ALTER KEYSPACE moved WITH replication = {replication};");
                self.query_until_done(None, &alter).await?;
            }
        }
        Ok(())
    }

    /// Once a new owner has ingested a file, mostly takes it or another node down for a moment. Returns whether the
    /// table was truncated instead.
    async fn disturb_move(&mut self, table: TableId, version: u64) -> Result<bool, Violation> {
        let (cluster, deadline) = (self.cluster.clone(), self.now() + BEGIN_WITHIN);
        let receiver = loop {
            if cluster.completed_view(version).is_some() || self.now() > deadline {
                return Ok(false);
            }
            match cluster.receiver_of(table) {
                Some(receiver) => break receiver,
                None => cluster.world.sleep(POLL_INTERVAL).await,
            }
        };
        let victim = match self.rng.below(8) {
            0 => return Ok(false),
            1 => return self.query_until_done(None, "TRUNCATE moved.t;").await.map(|_| true),
            2 | 3 => self.ready_machine(&[receiver]),
            _ => receiver,
        };
        let (outage, lasts) = (self.rng.pick(&OUTAGES), self.rng.between(SECOND / 10, 2 * SECOND));
        cluster.interrupt(victim, outage, lasts).await;
        Ok(false)
    }

    /// Returns the first view with a complete layout after `version`; `None` if the change was rejected.
    async fn wait_for_layout(&self, version: u64) -> Result<Option<Arc<View>>, Violation> {
        let (deadline, mut changing_at) = (self.now() + SETTLE_WITHIN, self.now());
        while self.now() < deadline {
            let view = self.cluster.completed_view(version);
            if view.is_some() || self.now() > changing_at + BEGIN_WITHIN {
                return Ok(view);
            }
            if self.cluster.is_changing() {
                changing_at = self.now();
            }
            self.cluster.world.sleep(POLL_INTERVAL).await;
        }
        Err(not_healed("the change of the owners of moved.t did not complete"))
    }

    /// Checks that the index finds a row of every partition, through a node that prefers its own replicas.
    async fn check_moved_index(&mut self, machine: u32) -> Result<(), Violation> {
        let select = "SELECT k FROM moved.t WHERE c = 1 USING CONSISTENCY ONE AND TIMEOUT 10s;";
        let found = BTreeSet::from_iter(self.query_until_done(Some(machine), select).await?);
        if found.len() == PARTITIONS as usize {
            return Ok(());
        }
        let message = format!("{select} on the new owner n{} returned only {found:?}", machine + 1);
        Err(Violation { rule: Rule::FILTERED_ROW_MISSED, message })
    }
}
