//! Statements that meet a `TRUNCATE`.
//!
//! `TRUNCATE` gives a table a new id, so requests for the old one fail, in various ways. After any error, the executor
//! therefore checks whether the table was truncated, and if so runs the statement again.
//!
//! Invariant V13: only the client's own statement is repeated. The layers below must not follow the new id, because
//! their records, read repairs and hints contain data from before the `TRUNCATE`.

use crate::services::ClientServices;
use dunlin_types::TableDef;
use std::sync::Arc;

/// Gives a statement's table its current id if it was truncated since, and returns whether it was. The columns stay
/// those that the statement was planned with.
#[cold]
pub(crate) fn follow_truncation(services: &ClientServices, planned: &mut Arc<TableDef>) -> bool {
    let view = services.view();
    let current = view.schema.table(&planned.keyspace, &planned.name);
    let Some(current) = current.filter(|now| now.lineage == planned.lineage && now.id != planned.id) else {
        return false;
    };
    let table = Arc::make_mut(planned);
    (table.id, table.has_paxos_table) = (current.id, current.has_paxos_table);
    true
}
