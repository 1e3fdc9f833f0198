//! A table or column that takes the name of a dropped one, which every member must know to be gone (invariant L15).
//!
//! A member that has missed the drop would acknowledge writes that are meant for the new table or column, and drop them
//! with the old one.

use crate::membership::shared::MembershipCore;
use crate::schema::attendance::{check_all_present, share_schema};
use crate::schema::distributor::SchemaDistributor;
use dunlin_planner::operation::{ColumnChange, SchemaChange};
use dunlin_types::schema::{Schema, SchemaStamp};
use dunlin_types::{ClusterError, ErrorCode};
use std::sync::Arc;

/// A name that a schema change uses again.
pub(super) struct ReusedName {
    /// The table or column, as an error names it.
    label: String,
    /// Stamp of its drop, or of a later change of its table.
    pub(super) dropped: SchemaStamp,
}

impl ReusedName {
    /// Returns a name that `change` adds to `schema`, and that a dropped table or column had.
    pub(super) fn of(schema: &Schema, change: &SchemaChange) -> Option<ReusedName> {
        let (table, label) = match change.inner() {
            SchemaChange::CreateTable(def) if schema.table(&def.keyspace, &def.name).is_none() => {
                (def, format!("table {}.{}", def.keyspace, def.name))
            }
            SchemaChange::AlterColumns { table, change: ColumnChange::Add(added), .. } => {
                let table = schema.table(&table.keyspace, &table.name)?;
                let column = added.iter().find(|column| table.may_have_dropped(&column.name))?;
                (table, format!("column {} of {}.{}", column.name, table.keyspace, table.name))
            }
            _ => return None,
        };
        Some(ReusedName { label, dropped: schema.table_stamp(&table.keyspace, &table.name)? })
    }

    /// Brings the drop, which this node has applied, to the members that are not known to have it. All of them count,
    /// because the keyspace may have had other replicas.
    ///
    /// # Errors
    ///
    /// Fails with UNAVAILABLE and `applied=no` if one of them cannot be reached.
    pub(super) async fn confirm_drop(
        &self,
        core: &MembershipCore,
        distributor: &Arc<SchemaDistributor>,
    ) -> Result<(), Box<ClusterError>> {
        let view = core.views.load();
        let members = view.layouts.iter().flat_map(|layout| &layout.members).map(|member| member.host);
        let behind = members.filter(|host| !core.state.lock().has_applied(*host, self.dropped)).collect();
        let outcomes = share_schema(distributor, &view, behind).await;
        check_all_present(outcomes, ErrorCode::Unavailable, |absent| {
            format!(
                "an earlier {} may not have been dropped on {absent} yet, where writes to the new one would be lost: try \
                 again when all nodes are up, use another name, or remove lost nodes (nodetool removenode)",
                self.label
            )
        })
    }
}
