//! Checks of the converged records of the workload's tables, after all faults have ended.

use crate::cluster::{ConvergedRecords, SimCluster};
use crate::fault::SimFault;
use crate::oracle::BatchGuarantees;
use crate::table_options::SimConditions;
use crate::workload::{
    ALTERED_TABLE, BATCHES_TABLE, CARTS_TABLE, KEYSPACE, REINSERTED_TABLE, Recreated, SimClient, SimRow,
    Workload, batch_rows, stored_values,
};
use dunlin_check::oracle::{Rule, Violation};
use dunlin_repair::RepairScope;
use dunlin_types::consistency::majority;
use dunlin_types::time::{Nanos, SECOND};
use dunlin_types::{Key, TableDef};
use futures::FutureExt;
use futures::future::{AbortHandle, abortable};
use std::sync::Arc;
use std::time::Duration;

/// Time limit, after all faults have ended, for the cluster to become healthy and its replicas to converge.
pub const HEAL_WITHIN: Nanos = 180 * SECOND;

/// Time limit for delivering all hints and logged batches, in a run that checks liveness.
const BACKLOG_WITHIN: Nanos = 60 * SECOND;

/// A table whose replicas have converged.
pub struct ConvergedTable {
    /// Definition of the table.
    pub def: TableDef,
    /// Records on which the replicas agree.
    pub records: ConvergedRecords,
}

/// Repairs every node if the outcome of an offer has stayed unknown. Such a write may be on one replica, and has no hints
/// because a retry may have taken its place. Returns the handles that end the repairs.
fn repair_unknown_offers(cluster: &Arc<SimCluster>) -> Vec<AbortHandle> {
    let mut handles = Vec::new();
    if !cluster.options.hints_only || !cluster.world.trace().coverage().contains_key("offer_unknown") {
        return handles;
    }
    for machine in 0..cluster.len() {
        let Some(running) = cluster.running(machine) else { continue };
        let repairer = running.node.repairer.clone();
        let runtime = running.node.runtime.clone();
        let repair = async move {
            // Until the nodes see each other again, and the last offers have ended.
            for _ in 0..4 {
                runtime.sleep(Duration::from_secs(10)).await;
                drop(repairer.run_once(&RepairScope::default(), &|_| {}).await);
            }
        };
        let (repair, handle) = abortable(repair);
        cluster.world.spawn(cluster.host(machine), "repair", Box::pin(repair.map(drop)));
        handles.push(handle);
    }
    handles
}

impl ConvergedTable {
    /// Waits until the replicas of a table of the workload's keyspace have converged.
    ///
    /// # Errors
    ///
    /// Returns a violation if that takes longer than [`HEAL_WITHIN`].
    pub async fn wait_for(cluster: &Arc<SimCluster>, table: &str) -> Result<ConvergedTable, Violation> {
        let repairs = repair_unknown_offers(cluster);
        let converged = cluster.wait_until_converged(HEAL_WITHIN, (KEYSPACE, table)).await;
        repairs.iter().for_each(AbortHandle::abort);
        let records = converged.map_err(|why| {
            let hints_only = cluster.options.hints_only && why.rule == Rule::DIVERGENCE;
            let rule = if hints_only { Rule::HINT_UNACCOUNTED } else { why.rule };
            Violation { rule, message: format!("table {table}: {}", why.message) }
        })?;
        let nodes = cluster.running_all();
        let def = nodes.iter().find_map(|running| running.node.view().schema.table(KEYSPACE, table).cloned());
        Ok(ConvergedTable { def: def.expect("a converged table exists"), records })
    }

    /// Returns the values of a text column under a storage key, one for each sibling.
    pub fn values(&self, key: &Key, column: &str) -> Vec<String> {
        let record = self.records.get(key).and_then(Option::as_ref);
        record.map(|record| stored_values(&self.def, record, column)).unwrap_or_default()
    }
}

/// Waits until no hint or logged batch is left. In one run in three, they must cross a link of 128 kbit/s.
///
/// # Errors
///
/// Returns a violation if that takes longer than [`BACKLOG_WITHIN`].
pub async fn drain_backlogs(cluster: &Arc<SimCluster>) -> Result<(), Violation> {
    if cluster.options.seed.is_multiple_of(3) {
        cluster.inject(SimFault::ThinLink {
            group: 0x5555_5555,
            bytes_per_second: 16_000,
            lasts: BACKLOG_WITHIN,
        });
    }
    let drained = cluster.wait_until_drained(BACKLOG_WITHIN).await;
    drained.map_err(|why| Violation { rule: Rule::BACKLOG_NOT_DRAINED, message: why.message })
}

/// Checks the tables other than the main one, which the history checker covers.
///
/// # Errors
///
/// Returns the first violation.
pub async fn check_other_tables(cluster: &Arc<SimCluster>, workload: &Workload) -> Result<(), Violation> {
    for recreated in workload.recreated() {
        check_recreated(cluster, recreated).await?;
    }
    if cluster.options.table.atomic_batches {
        check_batches(cluster, workload).await?;
    }
    if cluster.options.table.reinserts {
        check_deleted_rows(cluster, workload).await?;
    }
    if cluster.options.checks_liveness {
        let table = ConvergedTable::wait_for(cluster, CARTS_TABLE).await?;
        let versions = |cart: &str| table.values(&SimRow::Unclustered(cart.to_owned()).stored_key(), "v");
        workload.carts.lock().check(versions)?;
    }
    if cluster.options.table.alters {
        ConvergedTable::wait_for(cluster, ALTERED_TABLE).await?;
    }
    Ok(())
}

/// Checks that the nodes finish all Paxos changes without a client's help and converge, and adds the final state of
/// the registers and counters to their history.
///
/// # Errors
///
/// Returns the first violation.
pub async fn check_paxos_tables(
    cluster: &Arc<SimCluster>,
    workload: &Arc<Workload>,
    tables: SimConditions,
) -> Result<(), Violation> {
    cluster.wait_until_paxos_finished(HEAL_WITHIN).await?;
    for table in tables.names() {
        ConvergedTable::wait_for(cluster, table).await?;
    }
    if tables.waits_for_purge {
        cluster.wait_until_paxos_purged().await?;
    }
    SimClient::new(cluster.clone(), workload.clone(), 0).read_final_serial_state(tables).await
}

/// Waits until the watched tables have converged, and the watchers have compared their mirrors with them.
///
/// # Errors
///
/// Returns a violation if a table does not converge.
pub async fn finish_watchers(cluster: &Arc<SimCluster>, workload: &Workload) -> Result<(), Violation> {
    let tables = workload.watched_tables();
    for table in &tables {
        ConvergedTable::wait_for(cluster, table).await?;
    }
    while workload.finish_watchers() < tables.len() {
        cluster.world.sleep(SECOND / 10).await;
    }
    Ok(())
}

/// Checks that every acknowledged write to a recreated table is present.
async fn check_recreated(
    cluster: &Arc<SimCluster>,
    Recreated { table, keys }: Recreated,
) -> Result<(), Violation> {
    let converged = ConvergedTable::wait_for(cluster, &table).await?;
    let lost = keys.iter().find(|key| converged.values(key, "v").is_empty());
    let Some(key) = lost.filter(|_| cluster.disks_lost() == 0) else { return Ok(()) };
    let message = format!("the write of {key:?} to the dropped and recreated table {table} was lost");
    Err(Violation { rule: Rule::ACKNOWLEDGED_WRITE_LOST, message })
}

/// Checks that every batch is present completely or not at all.
async fn check_batches(cluster: &Arc<SimCluster>, workload: &Workload) -> Result<(), Violation> {
    let table = ConvergedTable::wait_for(cluster, BATCHES_TABLE).await?;
    let guarantees = BatchGuarantees {
        sees_acknowledged: quorum_writes_survive(cluster),
        is_isolated: cluster.disks_lost() == 0,
    };
    workload.batches().iter().try_for_each(|batch| {
        let present = batch_rows(batch).filter(|row| !table.values(&row.stored_key(), "v").is_empty());
        batch.check(present.count(), guarantees)
    })
}

/// Checks that no row has a cell from before its deletion.
async fn check_deleted_rows(cluster: &Arc<SimCluster>, workload: &Workload) -> Result<(), Violation> {
    let table = ConvergedTable::wait_for(cluster, REINSERTED_TABLE).await?;
    let restored =
        workload.deleted_rows().into_iter().find(|row| !table.values(&row.stored_key(), "old").is_empty());
    let Some(row) = restored.filter(|_| quorum_writes_survive(cluster)) else { return Ok(()) };
    let message = format!("{row:?} of table {REINSERTED_TABLE} has a cell from before its deletion");
    Err(Violation { rule: Rule::CELL_RESTORED, message })
}

fn quorum_writes_survive(cluster: &SimCluster) -> bool {
    cluster.disks_lost() < majority(cluster.options.replicas.iter().sum())
}
