//! Planning of `SELECT` on tables of the `system` keyspace.

use super::in_memory::InMemorySelect;
use super::session::SessionState;
use crate::error::{PlanResult, hint, invalid};
use crate::expression::ColumnSpec;
use crate::literal::Literal;
use crate::name::Quoted;
use crate::operation::SystemSelect;
use crate::statement::{Bindable, Comparison, Predicate, Relation, SelectStatement};
use crate::system::SystemTable;
use crate::term::Term;
use dunlin_types::schema::ColumnType;

pub(super) fn select(mut statement: SelectStatement, session: &SessionState) -> PlanResult<SystemSelect> {
    let name = &statement.table.table;
    let table = SystemTable::from_name(name).ok_or_else(|| {
        let names = SystemTable::ALL.into_iter().map(SystemTable::name);
        invalid(format!("table {} does not exist in keyspace system{}", Quoted(name), hint(name, names)))
    })?;
    statement.relations.iter_mut().for_each(quote_constants);
    let columns =
        table.columns().iter().map(|name| ColumnSpec { name: (*name).to_owned(), ty: ColumnType::Text });
    Ok(SystemSelect { table, query: InMemorySelect::new(columns, &statement)?.bind(&[], session)? })
}

/// Turns `is_up = true` into `is_up = 'true'`, since all columns are text.
fn quote_constants(relation: &mut Relation) {
    let terms = match relation {
        Relation::Column(_, Predicate::Compare(Comparison::Equal, term)) => std::slice::from_mut(term),
        Relation::Column(_, Predicate::In(Bindable::Given(terms))) => terms,
        _ => return,
    };
    for term in terms {
        if let Term::Literal(literal) = term
            && !matches!(literal, Literal::Text(_) | Literal::Null)
        {
            *literal = Literal::Text(literal.to_string());
        }
    }
}
