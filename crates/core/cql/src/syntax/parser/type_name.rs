//! Parsing of types.

use super::{ParseResult, StatementParser};
use crate::limits::{ARGUMENTS_MAX, TYPE_NESTING_MAX};
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::name::TableName;
use crate::syntax::type_name::{TypeName, is_reserved_type_name};
use dunlin_types::schema::{CLASS_PACKAGE, ColumnType};

impl StatementParser<'_> {
    pub(super) fn type_name(&mut self) -> ParseResult<TypeName> {
        self.nested_type(0)
    }

    fn nested_type(&mut self, depth: usize) -> ParseResult<TypeName> {
        if depth > TYPE_NESTING_MAX {
            return Err(self.error("the column type is nested too deeply"));
        }
        let scalar = match (&self.current.kind, self.peek()) {
            (TokenKind::Text(class), _) => {
                Some(type_of_class(class).ok_or_else(|| self.unsupported("custom types"))?)
            }
            (TokenKind::Word(identifier), TokenKind::Symbol("<")) => {
                return self.type_with_parameters(&identifier.to_ascii_lowercase(), depth);
            }
            (TokenKind::Word(identifier), next) if next != TokenKind::Symbol(".") => {
                ColumnType::from_name(&identifier.to_ascii_lowercase())
            }
            _ => None,
        };
        match scalar {
            Some(ty) => self.advance().map(|_| TypeName::Scalar(ty)),
            None => self.user_type_name().map(TypeName::User),
        }
    }

    /// Parses `name<...>`, starting at the name.
    fn type_with_parameters(&mut self, name: &str, depth: usize) -> ParseResult<TypeName> {
        let inner = |parser: &mut Self| parser.nested_type(depth + 1);
        self.advance()?;
        self.expect_symbol("<")?;

        let ty = match name {
            "list" => TypeName::List(inner(self)?.into()),
            "set" => TypeName::Set(inner(self)?.into()),
            "tuple" => TypeName::Tuple(self.separated(ARGUMENTS_MAX, "fields", inner)?),
            "map" => {
                let key = inner(self)?;
                self.expect_symbol(",")?;
                TypeName::Map(key.into(), inner(self)?.into())
            }
            "vector" => {
                let element = inner(self)?;
                self.expect_symbol(",")?;
                // The planner rejects 0 with the valid range.
                TypeName::Vector(element.into(), usize::try_from(self.integer()?).unwrap_or(0))
            }
            "frozen" => match inner(self)? {
                TypeName::Scalar(ty) => return Err(self.error(format!("type {ty} cannot be frozen"))),
                ty => TypeName::Frozen(ty.into()),
            },
            _ => return Err(self.error("only list, set, map, tuple, vector and frozen take type parameters")),
        };
        self.expect_symbol(">").map(|()| ty)
    }

    /// Parses `name` or `keyspace.name`.
    pub(super) fn user_type_name(&mut self) -> ParseResult<TableName> {
        let mut keyspace = None;
        if self.peek() == TokenKind::Symbol(".") {
            keyspace = Some(self.keyspace()?);
            self.advance()?;
        }
        if let TokenKind::Word(identifier) = self.current.kind
            && is_reserved_type_name(&identifier.to_ascii_lowercase())
        {
            return Err(self.error(format!("{identifier} is reserved: double-quote it to name a user type")));
        }
        Ok(TableName { keyspace, table: self.name(ExpectedSyntax::Type)? })
    }
}

/// Returns the scalar type that one of Cassandra's Java classes implements.
fn type_of_class(class: &str) -> Option<ColumnType> {
    let name = class.strip_prefix(CLASS_PACKAGE).and_then(|rest| rest.strip_prefix('.')).unwrap_or(class);
    ColumnType::SCALARS.into_iter().find(|ty| ty.id_and_class().1 == name)
}
