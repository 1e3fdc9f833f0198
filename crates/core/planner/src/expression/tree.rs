//! The typed expression tree and its evaluation.

use super::cost;
use super::function::aggregate::AggregateFunction;
use super::function::collection::Accessor;
use super::function::{NativeFunction, Overload};
use super::inputs::{Environment, RowInput, RowSource};
use crate::error::{PlanError, PlanResult, invalid, too_large};
use crate::meter::Meter;
use crate::value::key::{KeyValues, serialize_partition_key};
use bytes::Bytes;
use dunlin_cql::limits::COMPUTED_ROW_BYTES_MAX;
use dunlin_cql::value::validate::validate_counting;
use dunlin_types::limits::VALUE_BYTES_MAX;
use dunlin_types::schema::{ColumnDef, ColumnType};
use dunlin_types::{BoundValue, ColumnSpec, Token};
use smallvec::SmallVec;

/// Maximum size of an argument of a call that is evaluated when it is prepared. It keeps the size of a prepared
/// statement proportional to its text.
const FOLDED_BYTES_MAX: usize = 256;
/// Maximum size of the result of such a call, for the same reason.
const FOLDED_RESULT_BYTES_MAX: usize = 4096;
/// Maximum cost of such a call, which keeps the work of preparing proportional to the text too.
const FOLDED_COST_MAX: u64 = 5000;

/// Type-checked expression that does not depend on a row.
#[derive(Debug, Clone, PartialEq)]
pub struct Expression(pub(crate) ExpressionNode);

impl Expression {
    /// Returns the validated value of the expression. Only a bind marker can be unset.
    ///
    /// # Errors
    ///
    /// Fails if a bound value is missing or invalid, or if a function fails.
    #[inline]
    pub fn evaluate(&self, environment: &Environment<'_>) -> Result<BoundValue, PlanError> {
        let value = match &self.0 {
            node if node.is_unset(environment) => return Ok(BoundValue::Unset),
            ExpressionNode::Marker(index, spec) => {
                environment.meter.charge(cost::NODE)?;
                bound_value(*index, spec, environment)?
            }
            node => node.evaluate(&Evaluation { environment, row: None, aggregates: &[] })?,
        };
        Ok(value.map_or(BoundValue::Null, BoundValue::Value))
    }

    /// Returns the index of the bind marker, if the expression is nothing else.
    pub fn marker(&self) -> Option<usize> {
        match self.0 {
            ExpressionNode::Marker(index, _) => Some(index),
            _ => None,
        }
    }

    /// Returns whether the same bound values always give the same result.
    pub fn is_deterministic(&self) -> bool {
        !self.0.contains(&ExpressionNode::is_generator)
    }
}

/// Node of a typed expression.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ExpressionNode {
    Constant(Option<Bytes>),
    Marker(usize, Box<ColumnSpec>),
    Call(Box<Overload>, Vec<ExpressionNode>),
    Row(Box<RowInput>),
    Token(Box<TokenCall>),
    /// Result of the statement's aggregate function with this index.
    Aggregate(usize),
}

/// Call of `token()` in a `SELECT` clause.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TokenCall {
    pub partition_key: Vec<ColumnDef>,
    pub arguments: Vec<ExpressionNode>,
}

/// Call of an aggregate function in a `SELECT` clause.
#[derive(Debug, PartialEq)]
pub(crate) struct AggregateCall {
    pub function: AggregateFunction,
    /// `None` for `COUNT(*)`.
    pub argument: Option<ExpressionNode>,
    pub result: ColumnType,
}

/// Everything that an expression can read.
pub(crate) struct Evaluation<'a> {
    pub environment: &'a Environment<'a>,
    /// The current row. Without one, all columns are null.
    pub row: Option<&'a dyn RowSource>,
    pub aggregates: &'a [Option<Bytes>],
}

impl ExpressionNode {
    /// Returns whether this node or one below it satisfies `test`.
    pub fn contains(&self, test: &impl Fn(&ExpressionNode) -> bool) -> bool {
        test(self)
            || match self {
                ExpressionNode::Call(_, arguments) => arguments.iter().any(|node| node.contains(test)),
                ExpressionNode::Token(call) => call.arguments.iter().any(|node| node.contains(test)),
                _ => false,
            }
    }

    /// Returns whether this node reads the clock or the random number generator, as exactly the functions
    /// without arguments do.
    pub fn is_generator(&self) -> bool {
        matches!(self, ExpressionNode::Call(_, arguments) if arguments.is_empty())
    }

    /// Returns whether this node is a mathematical function of a constant that was too costly to fold.
    pub fn is_unfolded_math(&self) -> bool {
        matches!(self, ExpressionNode::Call(overload, arguments)
            if matches!((overload.function, &arguments[..]), (NativeFunction::Math(_), [ExpressionNode::Constant(_)])))
    }

    /// Returns whether this node is the value or the times of a multi-cell column, or a slice of them.
    pub fn is_multi_cell(&self) -> bool {
        match self {
            ExpressionNode::Row(input) => {
                matches!(&**input, RowInput::Value(column, _) | RowInput::ElementTimes(column, ..) if column.is_multi_cell)
            }
            ExpressionNode::Call(overload, _) => matches!(
                overload.function,
                NativeFunction::Access(Accessor::Slice { is_multi_cell: true, .. })
            ),
            _ => false,
        }
    }

    #[inline]
    fn is_unset(&self, environment: &Environment<'_>) -> bool {
        matches!(self, ExpressionNode::Marker(at, _) if matches!(environment.values.get(*at), Some(BoundValue::Unset)))
    }

    pub fn is_aggregate(&self) -> bool {
        self.contains(&|node| matches!(node, ExpressionNode::Aggregate(_)))
    }

    pub fn evaluate(&self, evaluation: &Evaluation<'_>) -> PlanResult<Option<Bytes>> {
        let meter = evaluation.environment.meter;
        meter.charge(cost::NODE)?;

        Ok(match self {
            ExpressionNode::Constant(value) => value.clone(),
            ExpressionNode::Marker(index, spec) => bound_value(*index, spec, evaluation.environment)?,
            ExpressionNode::Call(overload, arguments)
                if matches!(overload.function, NativeFunction::Access(Accessor::Slice { .. })) =>
            {
                evaluate_slice(overload, arguments, evaluation)?
            }
            ExpressionNode::Call(overload, arguments) => {
                overload.apply(&evaluate_arguments(arguments, evaluation)?, evaluation.environment)?
            }
            ExpressionNode::Row(input) => {
                evaluation.row.map_or(Ok(None), |row| input.read(row, evaluation.environment))?
            }
            // Cassandra's tokens are signed.
            ExpressionNode::Token(call) => {
                call.evaluate(evaluation)?.map(|token| bigint(token.0 ^ (1 << 63)))
            }
            ExpressionNode::Aggregate(index) => evaluation.aggregates.get(*index).cloned().flatten(),
        })
    }

    /// Replaces a call whose arguments are all constants by its result, if that is a scalar. Other results can
    /// take far more work than their text suggests, and the limit on that applies to an execution.
    pub fn fold(self) -> PlanResult<ExpressionNode> {
        let ExpressionNode::Call(overload, arguments) = &self else { return Ok(self) };
        let is_small_constant = |node: &ExpressionNode| matches!(node, ExpressionNode::Constant(value) if value.as_ref().map_or(0, Bytes::len) <= FOLDED_BYTES_MAX);
        if self.is_generator() || !overload.result.is_scalar() || !arguments.iter().all(is_small_constant) {
            return Ok(self);
        }
        let meter = Meter::unlimited();
        let environment = &Environment::new(&[], None, &meter);
        let values = evaluate_arguments(arguments, &Evaluation { environment, row: None, aggregates: &[] })?;
        if overload.cost(&values) > FOLDED_COST_MAX {
            return Ok(self);
        }
        Ok(match overload.apply(&values, environment)? {
            Some(value) if value.len() > FOLDED_RESULT_BYTES_MAX => self,
            value => ExpressionNode::Constant(value),
        })
    }

    /// Evaluates a literal of constants, which takes work in proportion to its text.
    pub fn evaluate_constant(&self) -> PlanResult<Option<Bytes>> {
        self.evaluate(&Evaluation {
            environment: &Environment::new(&[], None, &Meter::unlimited()),
            row: None,
            aggregates: &[],
        })
    }

    /// Returns a copy in which everything that does not depend on an aggregate is replaced by its value. Adds
    /// the sizes of those values to `held_bytes`.
    pub fn evaluate_partially(
        &self,
        evaluation: &Evaluation<'_>,
        held_bytes: &mut usize,
    ) -> PlanResult<ExpressionNode> {
        Ok(match self {
            _ if self.is_unset(evaluation.environment) => self.clone(),
            _ if !self.is_aggregate() => {
                let value = self.evaluate(evaluation)?;
                *held_bytes += value.as_ref().map_or(0, Bytes::len);
                check_computed_size(*held_bytes)?;
                ExpressionNode::Constant(value)
            }
            ExpressionNode::Call(overload, arguments) => {
                let arguments = arguments.iter().map(|node| node.evaluate_partially(evaluation, held_bytes));
                ExpressionNode::Call(overload.clone(), arguments.collect::<PlanResult<_>>()?)
            }
            _ => self.clone(),
        })
    }
}

impl TokenCall {
    pub fn evaluate(&self, evaluation: &Evaluation<'_>) -> PlanResult<Option<Token>> {
        let values: Option<KeyValues> =
            evaluate_arguments(&self.arguments, evaluation)?.into_iter().collect();
        let (Some(values), Some(row)) = (values, evaluation.row) else { return Ok(None) };
        let bytes: usize = values.iter().map(Bytes::len).sum();
        evaluation.environment.meter.charge(2 * cost::CALL + 4 * bytes as u64)?;
        Ok(row.token(&serialize_partition_key(&self.partition_key, &values)?))
    }
}

/// Returns the validated value of a bind marker; `None` for null.
#[inline]
fn bound_value(index: usize, spec: &ColumnSpec, environment: &Environment<'_>) -> PlanResult<Option<Bytes>> {
    match environment.values.get(index) {
        Some(BoundValue::Value(value)) => {
            environment.meter.charge(cost::of_value(&spec.ty, value.len()))?;
            let value = validate_counting(&spec.ty, value, &environment.omitted);
            value.map(Some).map_err(|error| invalid_value(&spec.name, &spec.ty, error))
        }
        Some(BoundValue::Null) => Ok(None),
        Some(BoundValue::Unset) | None => Err(unset_marker(spec)),
    }
}

#[cold]
fn unset_marker(spec: &ColumnSpec) -> PlanError {
    invalid(format!("bind marker {} needs a value: it must not be unset", spec.name))
}

/// Evaluates a slice of a set or map. As in Cassandra, an unset bound leaves that side open.
fn evaluate_slice(
    overload: &Overload,
    arguments: &[ExpressionNode],
    evaluation: &Evaluation<'_>,
) -> PlanResult<Option<Bytes>> {
    let mut overload = overload.clone();
    let (collection, bounds) = arguments.split_at(1);
    let is_set = |bound: &&ExpressionNode| !bound.is_unset(evaluation.environment);
    if let NativeFunction::Access(Accessor::Slice { has_first, .. }) = &mut overload.function {
        *has_first &= bounds.first().as_ref().is_some_and(is_set);
    }
    let arguments = collection.iter().chain(bounds.iter().filter(is_set));
    overload.apply(&evaluate_arguments(arguments, evaluation)?, evaluation.environment)
}

/// Evaluates the arguments of a call. Their total size is limited, because nested calls can multiply it.
fn evaluate_arguments<'a>(
    arguments: impl IntoIterator<Item = &'a ExpressionNode>,
    evaluation: &Evaluation<'_>,
) -> PlanResult<SmallVec<Option<Bytes>, 4>> {
    let mut values = SmallVec::new();
    let mut bytes = 0;
    for argument in arguments {
        let value = argument.evaluate(evaluation)?;
        // A collection can outgrow the limit through additions, and must remain selectable.
        if !(values.is_empty() && argument.is_multi_cell()) {
            bytes += value.as_ref().map_or(0, Bytes::len);
        }
        if bytes > VALUE_BYTES_MAX {
            return Err(too_large(format!(
                "the arguments of a function or literal have more than {VALUE_BYTES_MAX} bytes"
            )));
        }
        values.push(value);
    }
    Ok(values)
}

pub(crate) fn check_computed_size(bytes: usize) -> PlanResult<()> {
    if bytes > COMPUTED_ROW_BYTES_MAX {
        return Err(too_large(format!(
            "the computed values of a row exceed {COMPUTED_ROW_BYTES_MAX} bytes: select fewer items"
        )));
    }
    Ok(())
}

fn bigint(bits: u64) -> Bytes {
    Bytes::copy_from_slice(&bits.to_be_bytes())
}

/// Creates the error for a value that does not fit the column, option or parameter `name`.
#[cold]
pub(super) fn invalid_value(name: &str, ty: &ColumnType, why: impl std::fmt::Display) -> PlanError {
    invalid(format!("invalid value for {name} of type {ty}: {why}"))
}
