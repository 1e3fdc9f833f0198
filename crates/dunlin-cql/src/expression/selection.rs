//! Type checking of the terms that refer to a table: columns, their metadata, `token()` and `COUNT`.

use super::row::RowInput;
use super::tree::{Expression, ExpressionNode, TokenCall};
use super::typer::{Typed, Typer, argument_name};
use crate::error::{PlanError, PlanResult, invalid, unknown_column};
use crate::name::Quoted;
use crate::term::Term;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType};
use dunlin_types::{ConflictMode, TableDef};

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
    fn select_column(&mut self, name: &str) -> PlanResult<usize> {
        let at = self.columns.iter().position(|column| column.name == name);
        let at = at.ok_or_else(|| unknown_column(self.table, self.columns, name))?;
        let Some(selection) = &mut self.selection else {
            return Err(invalid(format!("a value cannot refer to column {}", Quoted(name))));
        };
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

    /// Checks a call of `ttl`, `writetime`, `maxwritetime` or `context`.
    pub(super) fn cell_metadata(&mut self, function: &str, arguments: &[Term]) -> PlanResult<Typed> {
        let [Term::Column(name)] = arguments else {
            return Err(invalid(format!("{function}() takes the name of a column")));
        };
        let column = self.columns[self.select_column(name)?].clone();
        let (input, ty) = match function {
            "context" if self.table.is_some_and(|table| table.conflicts == ConflictMode::Siblings) => {
                (RowInput::Context(column), ColumnType::Text)
            }
            "context" => {
                let table =
                    self.table.map_or("this table".to_owned(), |table| Quoted(&table.name).to_string());
                return Err(invalid(format!(
                    "CONTEXT requires a siblings table, but {table} uses last_write_wins"
                )));
            }
            _ if !matches!(column.kind, ColumnKind::Static | ColumnKind::Regular) => {
                return Err(invalid(format!(
                    "{function}() does not apply to the primary key column {}",
                    Quoted(name)
                )));
            }
            "ttl" => (RowInput::Ttl(column), ColumnType::Int),
            _ => (RowInput::WriteTime(column), ColumnType::Bigint),
        };
        Ok((ExpressionNode::Row(Box::new(input)), ty))
    }

    /// Checks `COUNT(argument)`, or `COUNT(*)` if there is no argument.
    pub(super) fn count(&mut self, argument: Option<&Term>) -> PlanResult<Typed> {
        let argument = argument.map(|term| self.infer_selected(term)).transpose()?.map(|(node, _)| node);
        if argument.as_ref().is_some_and(ExpressionNode::is_aggregate) {
            return Err(invalid("the argument of COUNT must not contain another aggregate"));
        }
        let selection =
            self.selection.as_mut().ok_or_else(|| invalid("COUNT is allowed only in a SELECT clause"))?;
        selection.counts.push(argument);
        Ok((ExpressionNode::Count(selection.counts.len() - 1), ColumnType::Bigint))
    }
}
