//! Oracle 11: an exchange between replicas that differ in one record moves one record.
//!
//! After the replicas are equal one of them is given a change that the others do not have, behind the back of
//! every coordinator; then it is counted what anti-entropy moves until they are equal again.

use crate::cluster::{Cluster, Records};
use crate::executor::Nanos;
use crate::oracle::{Rule, Violation};
use dunlin_types::schema::KeyType;
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, Key, KeyRef, Record, RecordBytes, Token, Value,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Changes one record of the fullest virtual node at one replica, and judges what it takes to heal that.
pub async fn check(
    cluster: &Arc<Cluster>,
    (keyspace, table): (&str, &str),
    records: &Records,
    within: Nanos,
) -> Result<(), Violation> {
    let Some((key, token, record)) = fullest(cluster, records) else { return Ok(()) };
    let nodes = cluster.running_all();
    let Some(first) = nodes.first() else { return Ok(()) };
    let view = first.node.view();
    let table_view = view.schema.table(keyspace, table).and_then(|def| Some((def.id, view.table(def.id)?)));
    let Some((id, table_view)) = table_view else { return Ok(()) };
    let replicas = view.replicas(table_view, token).hosts;
    let Some(odd) = nodes.iter().find(|running| Some(&running.node.host()) == replicas.first()) else {
        return Ok(());
    };
    let keys: Vec<Key> = records.keys().cloned().collect();
    let mut wasted = None;
    // Copies that count as equal may differ in what has expired. That travels along with the first change, not again.
    for change in 1..=2 {
        cluster.world.take_recorded();
        let odd_record = RecordBytes::of(&changed(record, change));
        let merged =
            odd.node.store.merge(KeyRef::new(id, token, &key), &odd_record, Durability::Synced).await;
        merged
            .map_err(|error| Violation { rule: Rule::NotHealed, message: format!("a replica: {error}") })?;
        let equal = cluster.converged(within, (keyspace, table), &keys).await;
        equal.map_err(|why| Violation { rule: why.rule, message: why.message })?;
        let exchanges = cluster.world.take_recorded();
        wasted = exchanges.into_iter().find(|(_, of, moved)| *of == id.0 && *moved > 1);
        if wasted.is_none() {
            break;
        }
    }
    let Some((what, _, moved)) = wasted else { return Ok(()) };
    let message = format!("{what} moved {moved} records one way while only {key:?} differed");
    Err(Violation { rule: Rule::RepairWaste, message })
}

/// A key of the virtual node that has most.
fn fullest<'a>(cluster: &Cluster, records: &'a Records) -> Option<(&'a Key, Token, &'a Record)> {
    let view = cluster.running_all().first()?.node.view();
    let layout = view.read_layout()?;
    let mut by_vnode: BTreeMap<_, Vec<(&Key, Token, &Record)>> = BTreeMap::new();
    for (key, record) in records {
        let token = layout.token(KeyType::Text, key);
        if let Some(record) = record {
            let vnode = layout.vnodes.vnode_of(token);
            by_vnode.entry(vnode).or_default().push((key, token, record));
        }
    }
    by_vnode.into_values().max_by_key(Vec::len)?.first().copied()
}

/// The record as if one more write had reached this replica alone, the `change`th.
fn changed(record: &Record, change: u64) -> Record {
    let host = HostId::from_words(1, 1);
    let mut record = record.clone();
    match &mut record {
        Record::Siblings(set) => {
            let written = set.values().iter().map(|(_, v)| v.written).max().unwrap_or_default();
            let value = Value { written, expires: None, data: Some("odd".into()) };
            set.write(&Context::new(), Actor { host, generation: Generation(1) }, change, value);
        }
        Record::Latest(latest) => {
            latest.host = host;
            latest.value = Value { written: latest.value.written, expires: None, data: Some("odd".into()) };
            latest.value.written.0 += change;
        }
    }
    record
}
