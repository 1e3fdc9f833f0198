//! Oracle 11, repair cost: a repair exchange between replicas that differ in one record must transfer one
//! record.
//!
//! After the replicas have converged, one replica is changed directly, bypassing all coordinators. The check
//! then counts the records that anti-entropy transfers until the replicas converge again.

use crate::cluster::{ConvergedRecords, SimCluster};
use crate::executor::Nanos;
use crate::oracle::{Rule, Violation};
use dunlin_types::schema::{ConflictMode, TableDef, TableId};
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, Key, KeyRef, Record, RecordBytes, RecordValue, Token,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Changes one record of the fullest vnode on one replica, and checks how many records repair transfers.
///
/// # Errors
///
/// Returns a violation if the change cannot be applied, the replicas do not converge within `within`, or an
/// exchange transfers more than one record.
pub async fn check(
    cluster: &Arc<SimCluster>,
    (keyspace, table): (&str, &str),
    records: &ConvergedRecords,
    within: Nanos,
) -> Result<(), Violation> {
    let Some((key, token, record)) = key_in_fullest_vnode(cluster, records) else { return Ok(()) };
    let nodes = cluster.running_all();
    let Some(first) = nodes.first() else { return Ok(()) };
    let view = first.node.view();
    let table_view = view.schema.table(keyspace, table).and_then(|def| Some((def.id, view.table(def.id)?)));
    let Some((id, table_view)) = table_view else { return Ok(()) };
    let replicas = view.replicas(table_view, token).hosts;
    let Some(diverging) = nodes.iter().find(|running| Some(&running.node.host()) == replicas.first()) else {
        return Ok(());
    };
    let keys: Vec<Key> = records.keys().cloned().collect();
    let mut wasted = None;
    // Converged replicas may still differ in expired data. It is transferred with the first change, so only a
    // second excess counts.
    for change in 1..=2 {
        cluster.world.take_recorded();
        let changed_record = RecordBytes::from_record(&changed(record, change));
        let merged = diverging
            .node
            .store
            .merge(KeyRef::new(id, token, &key), &changed_record, Durability::Synced)
            .await;
        merged.map_err(|error| Violation {
            rule: Rule::NotHealed,
            message: format!("failed to write directly to a replica: {error}"),
        })?;
        let equal = cluster.wait_until_converged(within, (keyspace, table), &keys).await;
        equal.map_err(|why| Violation { rule: why.rule, message: why.message })?;
        let exchanges = cluster.world.take_recorded();
        wasted = exchanges.into_iter().find(|(_, of, moved)| *of == id.0 && *moved > 1);
        if wasted.is_none() {
            break;
        }
    }
    let Some((what, _, moved)) = wasted else { return Ok(()) };
    let message =
        format!("{what} transferred {moved} records in one direction although only {key:?} differed");
    Err(Violation { rule: Rule::RepairWaste, message })
}

/// Returns a key, with its token and record, from the vnode that has the most records.
fn key_in_fullest_vnode<'a>(
    cluster: &SimCluster,
    records: &'a ConvergedRecords,
) -> Option<(&'a Key, Token, &'a Record)> {
    let view = cluster.running_all().first()?.node.view();
    let layout = view.read_layout()?;
    let table = TableDef::key_value(TableId(0), "", "", ConflictMode::Siblings);
    let mut by_vnode: BTreeMap<_, Vec<(&Key, Token, &Record)>> = BTreeMap::new();
    for (key, record) in records {
        let token = layout.token(&table, key);
        if let Some(record) = record {
            let vnode = layout.vnodes.vnode_of(token);
            by_vnode.entry(vnode).or_default().push((key, token, record));
        }
    }
    by_vnode.into_values().max_by_key(Vec::len)?.first().copied()
}

/// Returns the record as if an additional write, numbered `change`, had reached only this replica.
fn changed(record: &Record, change: u64) -> Record {
    let host = HostId::from_words(1, 1);
    let mut record = record.clone();
    match &mut record {
        Record::Siblings(set) => {
            let written = set.values().iter().map(|(_, v)| v.written).max().unwrap_or_default();
            let value = RecordValue { written, expires: None, data: Some("odd".into()) };
            set.write(&Context::new(), Actor { host, generation: Generation(1) }, change, value);
        }
        Record::Latest(latest) => {
            latest.host = host;
            latest.value =
                RecordValue { written: latest.value.written, expires: None, data: Some("odd".into()) };
            latest.value.written.0 += change;
        }
        Record::RangeTombstones(_) | Record::Bundle(_) => {}
    }
    record
}
