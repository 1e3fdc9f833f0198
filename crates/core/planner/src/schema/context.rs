//! The inputs that all schema changes share, and their results.

use crate::error::{PlanError, PlanResult, dropped};
use dunlin_types::TableDef;
use dunlin_types::schema::{Schema, SchemaStamp};

/// Result of applying a schema change.
#[derive(Clone, PartialEq, Debug)]
pub enum SchemaOutcome {
    /// The new schema.
    Changed(Schema),
    /// The change had no effect and is not an error; carries an optional warning for the client.
    Unchanged(Option<String>),
}

/// The latest schema and the other arguments of [`super::apply`].
#[derive(Clone, Copy)]
pub(super) struct ChangeContext<'a> {
    pub schema: &'a Schema,
    pub if_needed: bool,
    pub stamp: SchemaStamp,
    pub id: u64,
}

impl ChangeContext<'_> {
    /// Returns a copy of the schema to which `change` was applied.
    pub fn changed(self, change: impl FnOnce(&mut Schema)) -> SchemaOutcome {
        let mut next = self.schema.clone();
        change(&mut next);
        SchemaOutcome::Changed(next)
    }

    /// Returns the schema with a new or changed table.
    pub fn with_table(self, def: TableDef) -> SchemaOutcome {
        self.changed(|next| next.set_table(&def.keyspace.clone(), &def.name.clone(), self.stamp, Some(def)))
    }

    /// Returns the result of a `CREATE` of an object (`what`) that exists: `error` or, with
    /// `IF NOT EXISTS`, no change and a warning if `differs` lists differences between the two definitions.
    pub fn already_exists(
        self,
        error: PlanError,
        what: String,
        differs: Vec<String>,
    ) -> PlanResult<SchemaOutcome> {
        if !self.if_needed {
            return Err(error);
        }
        let warning =
            (!differs.is_empty()).then(|| format!("{what} already exists, and {}", differs.join("; ")));
        Ok(SchemaOutcome::Unchanged(warning))
    }

    /// Returns the result of changing an object (`what`) that has been dropped: an error or, with
    /// `IF EXISTS`, no change.
    pub fn no_longer_exists(self, what: String) -> PlanResult<SchemaOutcome> {
        if !self.if_needed {
            return Err(dropped(what));
        }
        Ok(SchemaOutcome::Unchanged(None))
    }
}
