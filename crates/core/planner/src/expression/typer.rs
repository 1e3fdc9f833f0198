//! Type checking of terms.
//!
//! Types flow in both directions. A literal or bind marker takes the type that its receiver expects, so `1 / 2`
//! assigned to a `double` is 0.5. Every other term has a type of its own, which must be assignable to the
//! receiver's.

use super::function::{NativeFunction, Overload};
use super::tree::{AggregateCall, Expression, ExpressionNode, invalid_value};
use super::types::{
    accepts_literal, arithmetic_type, default_type, has_own_type, is_assignable, is_castable, is_number,
    parsed_scalar,
};
use crate::ClientProtocol;
use crate::error::{PlanError, PlanResult, invalid};
use crate::type_name::resolve_type;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::term::{BindMarker, Operator, Term};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_cql::value::value_bytes;
use dunlin_types::schema::{ColumnDef, ColumnType, Schema};
use dunlin_types::{ColumnSpec, TableDef};
use std::collections::BTreeSet;

/// Type checker for the terms of one statement on one table. It collects the statement's bind markers.
#[derive(Debug)]
pub struct Typer<'a> {
    /// `None` for a system table.
    pub(super) table: Option<&'a TableDef>,
    /// Source of the user-defined types in type hints; `None` for a system table.
    pub(super) schema: Option<&'a Schema>,
    pub(crate) columns: &'a [ColumnDef],
    markers: Vec<TypedMarker>,
    pub(super) protocol: ClientProtocol,
    /// Addresses of the operands of casts that change nothing. Headings leave those casts out.
    pub(super) uncast: BTreeSet<usize>,
    /// Present while a `SELECT` clause is checked.
    pub(crate) selection: Option<SelectionInputs>,
}

/// A bind marker with the name and type that its position gives it.
#[derive(Debug)]
pub(crate) struct TypedMarker {
    /// Position among the statement's markers.
    pub index: usize,
    pub spec: ColumnSpec,
    /// Whether it is a whole value, and not a part of an expression.
    pub is_whole: bool,
}

/// The columns and aggregates that a `SELECT` clause reads.
#[derive(Debug, Default)]
pub(crate) struct SelectionInputs {
    pub columns: Vec<ColumnDef>,
    pub aggregates: Vec<AggregateCall>,
}

/// Expression with its type.
pub(crate) type Typed = (ExpressionNode, ColumnType);

impl<'a> Typer<'a> {
    /// Creates a type checker for a statement on `table`.
    pub fn new(schema: &'a Schema, table: &'a TableDef, protocol: ClientProtocol) -> Typer<'a> {
        Typer { table: Some(table), schema: Some(schema), protocol, ..Typer::for_columns(table.columns()) }
    }

    /// Creates a type checker for a system table, given its columns in the order of `SELECT *`.
    pub fn for_columns(columns: &'a [ColumnDef]) -> Typer<'a> {
        Typer {
            table: None,
            schema: None,
            columns,
            markers: Vec::new(),
            protocol: ClientProtocol::Native,
            uncast: BTreeSet::new(),
            selection: None,
        }
    }

    /// Checks a term whose value goes to the column or option `receiver`, which also names a `?` marker.
    ///
    /// # Errors
    ///
    /// Fails if the term is not a valid expression of type `ty`, or if it refers to a column.
    pub fn value(&mut self, term: &Term, receiver: &str, ty: &ColumnType) -> Result<Expression, PlanError> {
        let node = self.check(term, receiver, ty)?;
        if let (Term::Marker(_), Some(marker)) = (term, self.markers.last_mut()) {
            marker.is_whole = true;
        }
        Ok(Expression(node))
    }

    /// Returns the bind markers in the terms checked so far.
    pub(crate) fn into_markers(self) -> Vec<TypedMarker> {
        self.markers
    }

    /// Checks a term that must have type `ty`.
    pub(super) fn check(
        &mut self,
        term: &Term,
        receiver: &str,
        ty: &ColumnType,
    ) -> PlanResult<ExpressionNode> {
        if let Term::Literal(literal) = term {
            return self.constant(literal, receiver, ty);
        }
        let (node, found) = self.infer(term, receiver, Some(ty))?;
        if !is_assignable(&found, ty) {
            let term = term.to_string();
            let hint =
                if is_castable(&found, ty) { format!("; use CAST(... AS {ty})") } else { String::new() };
            return Err(invalid_value(
                receiver,
                ty,
                format_args!("{} has type {found}{hint}", shorten(&term)),
            ));
        }
        assign((node, found), ty).0.fold()
    }

    /// Finds the type of a term. Literals and markers take the `expected` type if they can.
    pub(crate) fn infer(
        &mut self,
        term: &Term,
        receiver: &str,
        expected: Option<&ColumnType>,
    ) -> PlanResult<Typed> {
        let (node, ty) = match term {
            Term::Literal(literal) => {
                let ty = expected.filter(|ty| accepts_literal(ty, literal)).cloned();
                let ty = ty.or_else(|| default_type(literal)).ok_or_else(|| unknown_type(term))?;
                Ok((self.constant(literal, receiver, &ty)?, ty))
            }
            Term::Marker(marker) => {
                Ok(self.marker(marker, receiver, expected.ok_or_else(|| unknown_type(term))?))
            }
            Term::Column(name) => self.column_value(name),
            Term::Call { name, arguments } => self.call(name, arguments, expected),
            Term::CountRows => self.count_rows(),
            Term::Cast(term, ty) => self.cast(term, ty),
            Term::Hint(name, term) => {
                let ty = self.resolve(name)?;
                Ok((self.check(term, receiver, &ty)?, ty))
            }
            Term::Negation(term) => {
                match self.infer(term, &argument_name(0, "_negate"), self.operand_type(expected))? {
                    (node, ty) if is_number(&ty) => {
                        Ok(apply(NativeFunction::Negate, vec![(node, ty.clone())], ty))
                    }
                    (_, ty) => Err(invalid(format!("a value of type {ty} cannot be negated"))),
                }
            }
            Term::Arithmetic(left, operator, right) => self.arithmetic(left, *operator, right, expected),
            Term::Tuple(terms) if terms.len() == 1 && !matches!(expected, Some(ColumnType::Tuple(_))) => {
                self.infer(&terms[0], receiver, expected)
            }
            Term::Tuple(_) | Term::List(_) | Term::Set(_) | Term::Map(_) | Term::Fields(_) => {
                match expected {
                    Some(ty) => Ok((self.nested_literal(term, receiver, ty)?, ty.clone())),
                    None => self.infer_nested_literal(term, receiver),
                }
            }
            Term::Element(collection, key) => self.element(collection, key),
            Term::Slice(collection, first, last) => self.slice(collection, first.as_deref(), last.as_deref()),
            Term::Field(value, name) => self.field(value, name),
        }?;
        Ok((node.fold()?, ty))
    }

    /// Finds the type of a term that must not be a bare literal.
    pub(crate) fn infer_selected(&mut self, term: &Term) -> PlanResult<Typed> {
        if has_own_type(term) { self.infer(term, SELECTION, None) } else { Err(unknown_type(term)) }
    }

    fn constant(&self, literal: &Literal, receiver: &str, ty: &ColumnType) -> PlanResult<ExpressionNode> {
        if matches!(literal, Literal::Null) {
            return Ok(ExpressionNode::Constant(None));
        }
        let value = value_bytes(ty, literal.clone()).map_err(|error| invalid_value(receiver, ty, error))?;
        Ok(ExpressionNode::Constant(Some(parsed_scalar(self.protocol, ty, value))))
    }

    fn resolve(&self, name: &TypeName) -> PlanResult<ColumnType> {
        match self.schema.zip(self.table) {
            Some((schema, table)) => resolve_type(name, schema, &table.keyspace),
            None => resolve_type(name, &Schema::default(), dunlin_cql::system::KEYSPACE),
        }
    }

    fn marker(&mut self, marker: &BindMarker, receiver: &str, ty: &ColumnType) -> Typed {
        let default = if self.selection.is_some() { SELECTION } else { receiver };
        let spec = ColumnSpec { name: marker.name.as_deref().unwrap_or(default).to_owned(), ty: ty.clone() };
        self.markers.push(TypedMarker { index: marker.index, spec: spec.clone(), is_whole: false });
        (ExpressionNode::Marker(marker.index, Box::new(spec)), ty.clone())
    }

    fn cast(&mut self, term: &Term, to: &ColumnType) -> PlanResult<Typed> {
        let (node, from) = match self.selection {
            Some(_) => self.infer_selected(term)?,
            None => self.infer(term, &argument_name(0, &format!("cast_as_{to}")), None)?,
        };
        if from == *to {
            self.uncast.extend(has_own_type(term).then(|| address(term)));
            Ok((node, from))
        } else if is_castable(&from, to) {
            Ok(apply(NativeFunction::Cast, vec![(node, from)], to.clone()))
        } else {
            Err(invalid(format!("a value of type {from} cannot be cast to {to}")))
        }
    }

    /// Returns the type for the literals of a calculation whose result should have type `expected`. In a
    /// `SELECT` clause, numbers keep their default types.
    pub(super) fn operand_type<'t>(&self, expected: Option<&'t ColumnType>) -> Option<&'t ColumnType> {
        expected.filter(|ty| self.selection.is_none() || !is_number(ty))
    }

    fn arithmetic(
        &mut self,
        left: &Term,
        operator: Operator,
        right: &Term,
        expected: Option<&ColumnType>,
    ) -> PlanResult<Typed> {
        // Clients see Cassandra's names of the operators, misspelling included, in the names of markers.
        let function = match operator {
            Operator::Add => "_add",
            Operator::Subtract => "_substract",
            Operator::Multiply => "_multiply",
            Operator::Divide => "_divide",
            Operator::Remainder => "_modulo",
        };

        let expected = self.operand_type(expected);
        // Operands of several numeric types give the same result type, so it does not determine a marker's.
        // Only two `tinyint` operands give a `tinyint`.
        let is_ambiguous = |ty: &ColumnType| is_number(ty) && *ty != ColumnType::Tinyint;
        let for_operand =
            |term: &Term| expected.filter(|ty| !(is_ambiguous(ty) && matches!(term, Term::Marker(_))));

        let left = self.infer(left, &argument_name(0, function), for_operand(left))?;
        let expected = match left.1 {
            ColumnType::Timestamp | ColumnType::Date => Some(&ColumnType::Duration),
            _ => for_operand(right),
        };
        let right = self.infer(right, &argument_name(1, function), expected)?;

        let result = arithmetic_type(&left.1, operator, &right.1).ok_or_else(|| {
            invalid(format!("the operator {operator} does not apply to the types {} and {}", left.1, right.1))
        })?;
        Ok(apply(NativeFunction::Arithmetic(operator), vec![left, right], result))
    }
}

/// Name of an anonymous bind marker in a `SELECT` clause.
const SELECTION: &str = "[selection]";

/// Identifies a term within its syntax tree.
pub(super) fn address(term: &Term) -> usize {
    std::ptr::from_ref(term).addr()
}

/// Builds a call.
pub(super) fn apply(function: NativeFunction, arguments: Vec<Typed>, result: ColumnType) -> Typed {
    let (arguments, parameters) = arguments.into_iter().unzip();
    (
        ExpressionNode::Call(Box::new(Overload { function, parameters, result: result.clone() }), arguments),
        result,
    )
}

/// Gives an expression a type to which its own is assignable.
pub(super) fn assign(typed: Typed, ty: &ColumnType) -> Typed {
    if typed.1 == *ty { typed } else { apply(NativeFunction::Reinterpret, vec![typed], ty.clone()) }
}

/// Returns the name of an anonymous bind marker that is an argument of a function.
pub(super) fn argument_name(position: usize, function: &str) -> String {
    format!("arg{position}(system.{function})")
}

pub(super) fn unknown_type(term: &Term) -> PlanError {
    let example = match term {
        Term::List(_) => "list<int>",
        Term::Set(_) => "set<int>",
        Term::Map(_) => "map<text, int>",
        Term::Fields(_) => "type_name",
        Term::Tuple(terms) if terms.len() > 1 => "tuple<int, text>",
        _ => "int",
    };
    let term = term.to_string();
    invalid(format!(
        "cannot infer the type of {0}: put the type before it, as in ({example}) {0}",
        shorten(&term)
    ))
}
