//! Validation of `GROUP BY`. The rows of a group must be adjacent in the order of the primary key.

use super::lookup::{column, column_names};
use super::restrictions::Restrictions;
use crate::error::{PlanError, PlanResult, invalid};
use crate::expression::Typer;
use crate::operation::Grouping;
use crate::syntax::lexer::shorten;
use crate::syntax::name::Quoted;
use crate::syntax::term::{Selector, Term};
use dunlin_types::TableDef;

/// Functions that never decrease when their first argument increases, without the optional underscores.
const MONOTONIC: [&str; 4] = ["floor", "todate", "totimestamp", "tounixtimestamp"];

/// Validates the terms of `GROUP BY`; `None` if there are none.
pub(super) fn grouping(
    table: &TableDef,
    typer: &mut Typer<'_>,
    restrictions: &Restrictions,
    terms: &[Term],
) -> PlanResult<Option<Box<Grouping>>> {
    let Some(last) = terms.last() else { return Ok(None) };
    let mut remaining = table.primary_key().iter();
    for (at, term) in terms.iter().enumerate() {
        let is_allowed = at + 1 == terms.len() || matches!(term, Term::Column(_));
        let name = grouped_column(term).filter(|_| is_allowed).ok_or_else(|| invalid_term(term))?;
        let id = column(table, name)?.id;
        let next = remaining.find(|column| column.id == id || !restrictions.is_fixed(table, column));
        if next.is_none_or(|column| column.id != id) {
            return Err(invalid(format!(
                "cannot group by {}: GROUP BY must follow the primary key ({}), and may skip only columns that \
                 are restricted with =",
                Quoted(name),
                column_names(table.primary_key())
            )));
        }
    }
    let columns = table.clustering().len().checked_sub(remaining.len()).ok_or_else(|| {
        invalid(format!(
            "GROUP BY must cover the whole partition key ({})",
            column_names(table.partition_key())
        ))
    })?;
    if matches!(last, Term::Column(_)) {
        return Ok(Some(Box::new(Grouping { columns, function: None })));
    }
    let columns = columns.checked_sub(1).ok_or_else(|| invalid_term(last))?;
    let function = typer.projection(&[Selector { term: last.clone(), alias: None }], false)?;
    Ok(Some(Box::new(Grouping { columns, function: Some(function) })))
}

/// Returns the column that `term` is, or is a monotonic function of.
fn grouped_column(term: &Term) -> Option<&str> {
    match term {
        Term::Column(name) => Some(name),
        Term::Call { name, arguments } if MONOTONIC.contains(&name.replace('_', "").as_str()) => {
            let (first, others) = arguments.split_first()?;
            grouped_column(first).filter(|_| others.iter().all(is_constant))
        }
        _ => None,
    }
}

fn is_constant(term: &Term) -> bool {
    match term {
        Term::Hint(_, term) => is_constant(term),
        _ => matches!(term, Term::Literal(_) | Term::Marker(_)),
    }
}

fn invalid_term(term: &Term) -> PlanError {
    invalid(format!(
        "cannot group by {}: GROUP BY takes key columns, and at its end floor(), to_date(), to_timestamp() or \
         to_unix_timestamp() of a clustering column",
        shorten(&term.to_string())
    ))
}
