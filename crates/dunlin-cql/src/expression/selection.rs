//! Type checking of the terms that refer to a table: columns, their metadata, `token()` and aggregates.

use super::function::aggregate::AggregateFunction;
use super::row::RowInput;
use super::tree::{AggregateCall, Expression, ExpressionNode, TokenCall};
use super::typer::{Typed, Typer, argument_name};
use super::types::is_number;
use crate::error::{PlanError, PlanResult, invalid, too_large, unknown_column};
use crate::limits::NESTED_REFERENCES_MAX;
use crate::syntax::literal::Literal;
use crate::syntax::name::Quoted;
use crate::syntax::term::Term;
use dunlin_types::TableDef;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType};

impl<'a> Typer<'a> {
    /// Checks the arguments of `token(...)` against the partition key. Returns `None` for any other term.
    ///
    /// # Errors
    ///
    /// Fails if the arguments differ from the partition key in number or type.
    pub fn token_arguments(&mut self, term: &Term) -> Result<Option<Vec<Expression>>, PlanError> {
        match term {
            Term::Call { name, arguments } if name == "token" => {
                Ok(Some(self.key_arguments(arguments)?.into_iter().map(Expression).collect()))
            }
            _ => Ok(None),
        }
    }

    fn partition_key(&self) -> &'a [ColumnDef] {
        &self.columns
            [..self.columns.iter().take_while(|column| column.kind == ColumnKind::PartitionKey).count()]
    }

    fn key_arguments(&mut self, arguments: &[Term]) -> PlanResult<Vec<ExpressionNode>> {
        let key = self.partition_key();
        if key.len() != arguments.len() {
            let names: Vec<_> = key.iter().map(|column| Quoted(&column.name).to_string()).collect();
            return Err(invalid(format!(
                "token() takes one argument for each partition key column: {}",
                names.join(", ")
            )));
        }
        (0..key.len())
            .map(|at| self.check(&arguments[at], &argument_name(at, "token"), &key[at].ty))
            .collect()
    }

    pub(super) fn token(&mut self, arguments: &[Term]) -> PlanResult<Typed> {
        let arguments = self.key_arguments(arguments)?;
        if self.selection.is_none() || arguments.iter().any(ExpressionNode::is_aggregate) {
            return Err(invalid(
                "token() is supported only on the rows of a SELECT and as a bound of a token range",
            ));
        }
        let is_clustered = self.table.is_some_and(TableDef::is_clustered);
        let call = TokenCall { partition_key: self.partition_key().to_vec(), is_clustered, arguments };
        Ok((ExpressionNode::Token(Box::new(call)), ColumnType::Bigint))
    }

    /// Returns the index of a column, and records that it is read.
    pub(super) fn select_column(&mut self, name: &str) -> PlanResult<usize> {
        let at = self.columns.iter().position(|column| column.name == name);
        let at = at.ok_or_else(|| unknown_column(self.table, self.columns, name))?;
        let Some(selection) = &mut self.selection else {
            return Err(invalid(format!("a value cannot refer to column {}", Quoted(name))));
        };
        selection.nested_references += usize::from(!self.columns[at].ty.is_scalar());
        if selection.nested_references > NESTED_REFERENCES_MAX {
            return Err(too_large(format!(
                "more than {NESTED_REFERENCES_MAX} references to columns with elements: select them whole"
            )));
        }
        if selection.columns.iter().all(|column| column.name != name) {
            selection.columns.push(self.columns[at].clone());
        }
        Ok(at)
    }

    pub(super) fn column_value(&mut self, name: &str) -> PlanResult<Typed> {
        let at = self.select_column(name)?;
        Ok(self.column_at(at))
    }

    /// Returns the expression for the value of the column with index `at`.
    pub(crate) fn column_at(&self, at: usize) -> Typed {
        let column = &self.columns[at];
        let position = at.checked_sub(self.partition_key().len()).unwrap_or(at);
        (ExpressionNode::Row(Box::new(RowInput::Value(column.clone(), position))), column.ty.clone())
    }

    /// Checks a call of an aggregate function other than `COUNT(*)`.
    pub(super) fn aggregate(
        &mut self,
        name: &str,
        function: AggregateFunction,
        arguments: &[Term],
    ) -> PlanResult<Typed> {
        let [term] = arguments else { return Err(invalid(format!("{name}() takes one argument"))) };
        let counts = function == AggregateFunction::Count;
        // `count` takes any type, so it needs none for these.
        let is_untyped = counts && matches!(term, Term::Literal(Literal::Null) | Term::Marker(_));
        let (argument, ty) =
            self.infer(term, &argument_name(0, name), is_untyped.then_some(&ColumnType::Blob))?;
        if argument.is_aggregate() {
            return Err(invalid(format!("the argument of {name}() must not contain another aggregate")));
        }
        if matches!(function, AggregateFunction::Sum | AggregateFunction::Avg) && !is_number(&ty) {
            return Err(invalid(format!("{name}() takes a number, not a value of type {ty}")));
        }
        self.add_aggregate(AggregateCall {
            function,
            argument: Some(argument),
            result: if counts { ColumnType::Bigint } else { ty },
        })
    }

    pub(super) fn count_rows(&mut self) -> PlanResult<Typed> {
        self.add_aggregate(AggregateCall {
            function: AggregateFunction::Count,
            argument: None,
            result: ColumnType::Bigint,
        })
    }

    fn add_aggregate(&mut self, call: AggregateCall) -> PlanResult<Typed> {
        let selection = self
            .selection
            .as_mut()
            .ok_or_else(|| invalid("aggregates are allowed only in a SELECT clause"))?;
        let typed = (ExpressionNode::Aggregate(selection.aggregates.len()), call.result.clone());
        selection.aggregates.push(call);
        Ok(typed)
    }
}
