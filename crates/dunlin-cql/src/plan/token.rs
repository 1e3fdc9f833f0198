//! Relations on `TOKEN(...)`, which bound a scan.

use super::lookup::{column, column_names};
use super::operand::Operand;
use super::session::ClientProtocol;
use crate::error::{PlanResult, invalid};
use crate::expression::{Environment, Expression, Typer};
use crate::operation::{TokenBounds, narrow};
use crate::syntax::literal::Literal;
use crate::syntax::statement::Comparison;
use crate::syntax::term::Term;
use crate::value::BoundValue;
use crate::value::key::partition_key;
use dunlin_types::schema::ColumnType;
use dunlin_types::{TableDef, TokenRange};

/// One bound of a scan.
#[derive(Debug)]
pub(super) struct TokenRestriction {
    pub comparison: Comparison,
    value: TokenValue,
}

#[derive(Debug)]
enum TokenValue {
    /// A token of the text protocol, where the ring starts at 0.
    Unsigned(i128),
    /// A token of the native protocol: a `bigint`, so the ring starts at -2^63.
    Signed(Expression),
    /// `TOKEN(values)`.
    OfKey(Operand),
}

impl TokenRestriction {
    /// Validates `TOKEN(names) comparison term`.
    pub fn new(
        table: &TableDef,
        typer: &mut Typer<'_>,
        names: &[String],
        comparison: Comparison,
        term: &Term,
        protocol: ClientProtocol,
    ) -> PlanResult<TokenRestriction> {
        names.iter().try_for_each(|name| column(table, name).map(drop))?;
        if !table.partition_key().iter().map(|column| &column.name).eq(names) {
            let key = column_names(table.partition_key());
            return Err(invalid(format!("TOKEN takes the partition key columns in order: TOKEN({key})")));
        }
        let value = match (typer.token_arguments(term)?, protocol, term) {
            (Some(arguments), ..) => TokenValue::OfKey(Operand::Tuple(arguments)),
            (None, ClientProtocol::Native, _) => {
                TokenValue::Signed(typer.value(term, "partition key token", &ColumnType::Bigint)?)
            }
            (None, ClientProtocol::Text, Term::Literal(Literal::Integer(token))) => {
                TokenValue::Unsigned(*token)
            }
            _ => return Err(invalid("a token must be compared with an integer or with TOKEN(...)")),
        };
        Ok(TokenRestriction { comparison, value })
    }
}

/// Evaluates the bounds of a scan or, without `is_scan`, of a filter on named partitions.
pub(super) fn token_bounds(
    table: &TableDef,
    restrictions: &[TokenRestriction],
    is_scan: bool,
    environment: &Environment<'_>,
) -> PlanResult<TokenBounds> {
    let mut bounds = TokenBounds { range: Some(TokenRange::ALL), key_bounds: Vec::new() };
    for TokenRestriction { comparison, value } in restrictions {
        let token = match value {
            TokenValue::Unsigned(token) => *token,
            TokenValue::Signed(expression) => {
                i128::from(bigint(expression.evaluate(environment)?)?) + (1 << 63)
            }
            TokenValue::OfKey(operand) => {
                let values = operand.values(table.partition_key(), environment)?;
                if !matches!(&values[..], [value] if value.is_empty()) {
                    bounds.key_bounds.push((*comparison, partition_key(table, &values)?));
                    continue;
                }
                // As in Cassandra, the empty key has the minimum token.
                0
            }
        };
        // The ring wraps at the minimum token: as in Cassandra, a range that ends there runs to the ring's end.
        if !is_scan || token != 0 || !matches!(comparison, Comparison::Less | Comparison::LessOrEqual) {
            bounds.range = bounds.range.and_then(|range| narrow(range, *comparison, token));
        }
    }
    Ok(bounds)
}

fn bigint(value: BoundValue) -> PlanResult<i64> {
    let bytes = match value {
        BoundValue::Value(bytes) => bytes[..].try_into().ok(),
        BoundValue::Null | BoundValue::Unset => None,
    };
    bytes.map(i64::from_be_bytes).ok_or_else(|| invalid("a token cannot be null, unset or empty"))
}
