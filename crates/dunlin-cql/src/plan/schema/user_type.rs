//! Planning of `CREATE TYPE` and `ALTER TYPE`. What depends on other definitions is checked when the change is
//! applied to the latest schema.

use super::columns::check_name;
use crate::error::{PlanResult, invalid};
use crate::name::{Quoted, TableName};
use crate::operation::{FieldChange, Operation, SchemaChange, TypeChange};
use crate::plan::lookup::Planner;
use crate::statement::{CreateType, FieldDeclaration, TypeAlteration};
use crate::type_name::TypeName;
use dunlin_types::schema::{ColumnType, FieldDef, UserType};
use std::sync::Arc;

impl Planner<'_> {
    pub(super) fn create_type(&self, create: &CreateType) -> PlanResult<Operation> {
        let keyspace = self.keyspace(self.keyspace_of(&create.name))?.name.clone();
        let name = create.name.table.clone();
        check_name(&name, "type")?;
        let fields =
            create.fields.iter().map(|field| self.field_def(field, &keyspace)).collect::<PlanResult<_>>()?;
        let change = SchemaChange::Type(TypeChange::Create(Arc::new(UserType { keyspace, name, fields })));
        Ok(if create.if_not_exists { Operation::SchemaIfNeeded(change) } else { Operation::Schema(change) })
    }

    pub(super) fn alter_type(&self, name: &TableName, alteration: TypeAlteration) -> PlanResult<TypeChange> {
        let def = self.user_type(name)?.clone();
        let (change, if_needed) = match alteration {
            TypeAlteration::Add { if_not_exists, field } => {
                (FieldChange::Add(self.field_def(&field, &def.keyspace)?), if_not_exists)
            }
            TypeAlteration::Rename { if_exists, fields } => {
                fields.iter().try_for_each(|(_, to)| check_name(to, "field"))?;
                (FieldChange::Rename(fields), if_exists)
            }
        };
        Ok(TypeChange::Alter { def, change, if_needed })
    }

    fn field_def(&self, field: &FieldDeclaration, keyspace: &str) -> PlanResult<FieldDef> {
        let FieldDeclaration { name, type_name } = field;
        check_name(name, "field")?;
        let ty = type_name.resolve(self.schema, keyspace)?;
        if ty == ColumnType::Counter {
            return Err(invalid(format!("field {} cannot be a counter: use bigint", Quoted(name))));
        }
        if let TypeName::User(_) = type_name {
            return Err(invalid(format!("field {} must be frozen: use frozen<{type_name}>", Quoted(name))));
        }
        Ok(FieldDef { name: name.clone(), ty, is_multi_cell: type_name.is_multi_cell() })
    }
}
