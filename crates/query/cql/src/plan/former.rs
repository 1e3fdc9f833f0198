//! The binder as it was before statements were compiled. It exists only to be compared with the present one.
#![allow(dead_code, unused_imports, clippy::duplicate_mod, reason = "only binding is compared")]

mod assignment;
mod batch;
mod changes;
#[path = "conditions.rs"]
mod conditions;
#[path = "filters.rs"]
mod filters;
#[path = "indexes.rs"]
mod indexes;
mod keys;
mod operand;
#[path = "pattern.rs"]
mod pattern;
pub mod prepared;
#[path = "restrictions.rs"]
mod restrictions;
mod select;
#[path = "watch.rs"]
mod watch;
mod write;

use super::{using, wording};

/// A planner of its own, on which the former methods are defined.
mod planner {
    use super::wording::ErrorWording;
    use crate::error::PlanResult;
    pub(super) use crate::plan::planner::{ClientProtocol, Markers, SessionState, column, column_names};
    use crate::syntax::name::TableName;
    use dunlin_types::TableDef;
    use dunlin_types::schema::Schema;
    use std::sync::Arc;

    pub(super) struct Planner<'a> {
        pub schema: &'a Schema,
        pub session: &'a SessionState,
        pub wording: ErrorWording,
    }

    impl<'a> Planner<'a> {
        pub fn table(&self, name: &TableName) -> PlanResult<&'a Arc<TableDef>> {
            let Planner { schema, session, wording } = *self;
            crate::plan::planner::Planner { schema, session, wording }.table(name)
        }

        pub fn keyspace_of<'n>(&'n self, name: &'n TableName) -> &'n str {
            name.keyspace.as_deref().unwrap_or(&self.session.keyspace)
        }
    }
}
