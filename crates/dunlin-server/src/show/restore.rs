//! One table back from a snapshot, on the running node: for whoever dropped or truncated the wrong one.
//!
//! Its rows are merged into the table as if they came from another replica, so what was written since stays. The table
//! is made again if it is gone, as the snapshot has it defined.

use super::define;
use super::tasks::{Tasks, Work};
use super::work::{failed, given, reason};
use crate::admin::{AdminError, Params};
use crate::node::Node;
use dunlin_admin::{Origin, Task};
use dunlin_replication::store::StoreError;
use dunlin_storage::{Engine, EngineError, Progress};
use dunlin_types::{ConflictMode, Key, KeyRef, Record, TableDef, TableId, Token};
use serde_json::json;
use std::sync::{Arc, OnceLock};

/// A table that is too full is flushed, and the row tried again, so often.
const TRIES: usize = 100;
/// Rows between two looks at whether the node stops.
const REPORT_EVERY: u64 = 1024;

/// What a snapshot has of a table.
struct Kept {
    tables: Vec<TableId>,
    bytes: u64,
    definition: String,
    about: Option<Vec<u8>>,
}

/// Starts it. `name=` is the snapshot, `table=` the table as `KEYSPACE.TABLE`.
pub(super) async fn start(node: &Arc<Node>, tasks: &Arc<Tasks>, params: &Params) -> Result<Task, AdminError> {
    let (name, table) = (given(params, "name")?.to_owned(), given(params, "table")?.to_owned());
    let found = Arc::new(OnceLock::new());
    let (answer, snapshot, wanted) = (found.clone(), name.clone(), table.clone());
    let look = move |engine: &Engine| {
        let _ = answer.set(find(engine, &snapshot, &wanted)?);
        Ok(())
    };
    node.store.run(Box::new(look)).await.map_err(failed)?;
    let Some(Kept { tables, bytes, definition, about }) = found.get() else {
        return Err(AdminError::Failed("the snapshot could not be read".to_owned()));
    };
    if let Some(about) = about {
        check_is_ours(node, &name, about)?;
    }
    let target = match definition.as_str() {
        "" => present(node, &table)?,
        definition => define::table(node, definition).await?,
    };
    let sizes = vec![(table.clone(), *bytes)];
    let work = pour(node, name, table, tables.clone(), *bytes, target);
    tasks.start(node, "restore", sizes, work)
}

fn find(engine: &Engine, name: &str, table: &str) -> Result<Kept, EngineError> {
    let all = engine.snapshots()?;
    let snapshot = all.iter().find(|snapshot| snapshot.name == name);
    let missing = || {
        EngineError::Refused(format!(
            "there is no snapshot {name}; `nodetool listsnapshots` shows what there is"
        ))
    };
    let snapshot = snapshot.ok_or_else(missing)?;
    let name_of = |dir: &str| dir.trim_start_matches("tables/").replace('/', ".");
    let kept: Vec<_> = snapshot.tables.iter().filter(|kept| name_of(&kept.dir) == table).collect();
    let Some(first) = kept.first() else {
        let there: Vec<String> = snapshot.tables.iter().map(|kept| name_of(&kept.dir)).collect();
        let there = there.join(", ");
        return Err(EngineError::Refused(format!("snapshot {name} has no table {table}; it has {there}")));
    };
    Ok(Kept {
        tables: kept.iter().map(|kept| kept.table).collect(),
        bytes: kept.iter().map(|kept| kept.bytes()).sum(),
        definition: engine.definition_in(name, first.table)?,
        about: engine.about_snapshot(name)?,
    })
}

/// The table that the rows of a snapshot go to that does not say how it was defined: versions before took such ones.
fn present(node: &Node, table: &str) -> Result<Arc<TableDef>, AdminError> {
    let view = node.view();
    let found = table.split_once('.').and_then(|(keyspace, name)| view.schema.shared_table(keyspace, name));
    found.cloned().ok_or_else(|| {
        AdminError::Conflict(format!(
            "an older version took the snapshot, which does not say how {table} was defined: create the table as it was, then restore again"
        ))
    })
}

/// Merges the rows that this node owns; the other owners have theirs, and repair brings what they lack.
fn pour(
    node: &Arc<Node>,
    name: String,
    table: String,
    from: Vec<TableId>,
    total: u64,
    to: Arc<TableDef>,
) -> Work {
    let node = Arc::downgrade(node);
    Box::new(move |engine, report| {
        let gone = || EngineError::UnknownTable(to.id);
        let (mut rows, mut elsewhere, mut bytes) = (0u64, 0u64, 0u64);
        for from in from {
            engine.visit_snapshot(&name, from, &mut |token, key, record| {
                let node = node.upgrade().ok_or(EngineError::Interrupted)?;
                let view = node.view();
                let owned = view.owns(view.table(to.id).ok_or_else(gone)?, token, view.me);
                bytes += (key.len() + record.len()) as u64;
                match owned {
                    true => {
                        put_back(&node, engine, from, &to, token, key, record)?;
                        rows += 1;
                    }
                    false => elsewhere += 1,
                }
                let step = Progress { file: name.clone(), bytes_done: bytes.min(total), bytes_total: total };
                if (rows + elsewhere) % REPORT_EVERY == 0 && report(&table, step).is_break() {
                    return Err(EngineError::Interrupted);
                }
                Ok(())
            })?;
        }
        engine.commit()?;
        tracing::info!(table, snapshot = name, rows, elsewhere, "rows of a snapshot are back");
        Ok(json!({ "restored": name, "table": table, "rows": rows, "rows_of_other_nodes": elsewhere }))
    })
}

fn put_back(
    node: &Node,
    engine: &Engine,
    from: TableId,
    table: &TableDef,
    token: Token,
    key: &[u8],
    record: &[u8],
) -> Result<(), EngineError> {
    let malformed = |what| EngineError::Malformed { what, offset: 0 };
    let key = Key::new(key.to_vec()).map_err(|_| malformed("a key of the snapshot"))?;
    let record = Record::decode_slice(record).map_err(|e| malformed(e.what))?;
    let record = as_row_of(table, from, record).map_err(EngineError::Refused)?;
    for _ in 0..TRIES {
        match node.store.put_back(KeyRef::new(table.id, token, &key), &record) {
            Err(StoreError::Overloaded) => engine.flush(Some(table.id))?,
            done => return done.map_err(|e| EngineError::Refused(reason(e))),
        }
    }
    Err(EngineError::Refused("this node takes no more writes now: try again later".to_owned()))
}

/// A record of a table that was there before, as one of the table that it comes back to.
pub(super) fn as_row_of(table: &TableDef, from: TableId, record: Record) -> Result<Record, String> {
    match (record, table.conflicts) {
        (Record::Siblings(set), ConflictMode::Siblings) if from != table.id => {
            Ok(Record::Siblings(set.of_table(from)))
        }
        (record @ Record::Siblings(_), ConflictMode::Siblings)
        | (record @ Record::Latest(_), ConflictMode::LastWriteWins) => Ok(record),
        (_, mode) => Err(format!("its rows do not fit a table with conflicts = '{}'", mode.name())),
    }
}

/// Refuses a snapshot of another cluster, whose rows lie elsewhere on this one's ring.
fn check_is_ours(node: &Node, name: &str, about: &[u8]) -> Result<(), AdminError> {
    let of: Origin = serde_json::from_slice(about)
        .map_err(|error| AdminError::Failed(format!("what snapshot {name} says of itself: {error}")))?;
    let ours = node.view().newest_layout().map(|layout| layout.cluster.to_string());
    if of.cluster_id == ours {
        return Ok(());
    }
    Err(AdminError::Conflict(format!(
        "snapshot {name} is of another cluster ({:?}, node {}): `dunlin backup restore {name} --from DIR`, with the snapshots \
         of all its nodes below DIR, brings the rows to where they belong here",
        of.cluster_name, of.node
    )))
}
