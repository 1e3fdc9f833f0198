//! Oracle 11, repair cost: a repair exchange between replicas that differ in one record must transfer one
//! record.
//!
//! After the replicas have converged, one replica is changed directly, bypassing all coordinators. The check
//! then counts the records that repair transfers until the replicas converge again.

use crate::cluster::{RunningNode, SimCluster};
use crate::final_state::ConvergedTable;
use crate::values::changed;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_peers::store::ReplicaStore;
use dunlin_repair::{RepairProgress, RepairScope};
use dunlin_types::time::MILLISECOND;
use dunlin_types::{Durability, Key, KeyRef, Record, RecordBytes, Token};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Changes one record of the fullest vnode on one replica, and checks how many records repair transfers.
///
/// # Errors
///
/// Returns a violation if the change cannot be applied, the replicas do not converge in time, or an
/// exchange transfers more than one record.
pub async fn check(cluster: &Arc<SimCluster>, table: &ConvergedTable) -> Result<(), Violation> {
    let Some((key, token, record)) = key_in_fullest_vnode(cluster, table) else { return Ok(()) };
    let nodes = cluster.running_all();
    let Some(first) = nodes.first() else { return Ok(()) };
    let view = first.node.view();
    let id = table.def.id;
    let Some(table_view) = view.table(id) else { return Ok(()) };
    let replicas = view.replicas(table_view, token).hosts;
    let Some(diverging) = nodes.iter().find(|running| Some(&running.node.host()) == replicas.first()) else {
        return Ok(());
    };
    let mut wasted = None;
    // Converged replicas may still differ in expired data. The changed replica may receive it with the first
    // change and pass it on with the second, so only a third excess counts.
    for change in 1..=3 {
        cluster.world.take_recorded();
        let changed_record = RecordBytes::from_record(&changed(record, change));
        let merged = diverging
            .node
            .store
            .merge(
                KeyRef::new(id, token, &key),
                &changed_record.checked().expect("a valid record"),
                Durability::Synced,
            )
            .await;
        merged.map_err(|error| Violation {
            rule: Rule::NOT_HEALED,
            message: format!("failed to write directly to a replica: {error}"),
        })?;
        // Scheduled repair makes the same exchange, but the wait for it is a sixth of a run.
        if cluster.options.seed % 4 != 1 {
            repair_now(cluster, diverging, table).await;
        }
        ConvergedTable::wait_for(cluster, &table.def.name).await?;
        let exchanges = cluster.world.take_recorded();
        wasted = exchanges.into_iter().find(|(_, of, moved)| *of == id.0 && *moved > 1);
        if wasted.is_none() {
            break;
        }
    }
    let Some((what, _, moved)) = wasted else { return Ok(()) };
    let message =
        format!("{what} transferred {moved} records in one direction although only {key:?} differed");
    Err(Violation { rule: Rule::REPAIR_WASTE, message })
}

/// Repairs a node's replica of a table, like `nodetool repair`.
async fn repair_now(cluster: &SimCluster, running: &RunningNode, table: &ConvergedTable) {
    let scope = RepairScope { tables: Some(vec![table.def.id]), ..RepairScope::default() };
    let repairer = running.node.repairer.clone();
    let repair = async move {
        let progress = |_: RepairProgress<'_>| {};
        repairer.run_once(&scope, &progress).await;
    };
    let task = cluster.world.spawn(running.host, "requested repair", Box::pin(repair));
    while !cluster.world.is_finished(task) {
        cluster.world.sleep(20 * MILLISECOND).await;
    }
}

/// Returns a key, with its token and record, from the vnode that has the most records.
fn key_in_fullest_vnode<'a>(
    cluster: &SimCluster,
    table: &'a ConvergedTable,
) -> Option<(&'a Key, Token, &'a Record)> {
    let view = cluster.running_all().first()?.node.view();
    let layout = view.read_layout()?;
    let mut by_vnode: BTreeMap<_, Vec<(&Key, Token, &Record)>> = BTreeMap::new();
    for (key, record) in &table.records {
        let token = layout.token(&table.def, key);
        if let Some(record @ (Record::Siblings(_) | Record::Latest(_))) = record {
            let vnode = layout.vnodes.vnode_of(token);
            by_vnode.entry(vnode).or_default().push((key, token, record));
        }
    }
    by_vnode.into_values().max_by_key(Vec::len).map(|rows| rows[rows.len() / 2])
}
