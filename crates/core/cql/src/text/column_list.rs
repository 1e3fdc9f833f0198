//! The cell `columns` of `system.tables`, from which clients of the text protocol learn a table's types.
//!
//! It has the name, type and kind of each column: `room text partition_key, at timestamp desc, tags set<text>
//! regular`. Types describe values, so they omit `frozen`. A user type includes its fields, so that the list is
//! self-contained: `shop.address{street text, zip int}`.

use crate::syntax::lexer::{Lexer, TokenKind};
use crate::syntax::name::Quoted;
use dunlin_types::display::listed;
use dunlin_types::limits::TYPE_DEPTH_MAX;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, FieldDef, SortOrder, UserType};
use std::sync::Arc;

/// Formats the column list of a table.
pub fn format(columns: &[ColumnDef]) -> String {
    listed(columns.iter().map(|column| {
        format!("{} {} {}", Quoted(&column.name), type_text(&column.ty), kind_name(column.kind))
    }))
}

/// Parses the output of [`format()`]. Returns `None` if it is malformed or has an unknown type.
pub fn parse(list: &str) -> Option<Vec<(String, ColumnType, ColumnKind)>> {
    use ColumnKind::{Clustering, PartitionKey, Regular, Static};
    let kinds =
        [PartitionKey, Clustering(SortOrder::Ascending), Clustering(SortOrder::Descending), Static, Regular];
    ColumnListParser(Lexer::new(list)).separated(&TokenKind::End, |parser| {
        let name = parser.name()?;
        let ty = parser.column_type(0)?;
        let kind = parser.name()?;
        Some((name, ty, kinds.into_iter().find(|known| kind_name(*known) == kind)?))
    })
}

fn type_text(ty: &ColumnType) -> String {
    let parameters = match ty {
        ColumnType::Vector(vector) => format!("{}, {}", type_text(&vector.element), vector.dimension),
        ColumnType::User(user) => {
            let fields = listed(
                user.fields.iter().map(|field| format!("{} {}", Quoted(&field.name), type_text(&field.ty))),
            );
            return format!("{}.{}{{{fields}}}", Quoted(&user.keyspace), Quoted(&user.name));
        }
        _ if ty.is_scalar() => return ty.to_string(),
        _ => listed(ty.children().map(type_text)),
    };
    format!("{}<{parameters}>", ty.name())
}

fn kind_name(kind: ColumnKind) -> &'static str {
    match kind {
        ColumnKind::Clustering(SortOrder::Ascending) => "asc",
        ColumnKind::Clustering(SortOrder::Descending) => "desc",
        kind => kind.name(),
    }
}

struct ColumnListParser<'a>(Lexer<'a>);

impl ColumnListParser<'_> {
    /// Parses a type that is nested in `depth` others.
    fn column_type(&mut self, depth: usize) -> Option<ColumnType> {
        let name = self.name().filter(|_| depth <= TYPE_DEPTH_MAX)?;
        let inner = |parser: &mut Self| parser.column_type(depth + 1);

        if self.symbol(".").is_some() {
            let keyspace = name;
            let name = self.name()?;
            self.symbol("{")?;
            let fields = self.separated(&TokenKind::Symbol("}"), |parser| {
                Some(FieldDef::new(parser.name()?, inner(parser)?, false))
            })?;
            return Some(ColumnType::User(Arc::new(UserType { keyspace, name, fields })));
        }

        if self.symbol("<").is_none() {
            return ColumnType::from_name(&name);
        }
        if name == "vector" {
            let element = inner(self)?;
            self.symbol(",")?;
            let TokenKind::Integer(dimension) = self.0.next_token().ok()?.kind else { return None };
            self.symbol(">")?;
            return Some(ColumnType::vector(element, dimension.try_into().ok()?));
        }

        match (name.as_str(), &self.separated(&TokenKind::Symbol(">"), inner)?[..]) {
            ("list", [element]) => Some(ColumnType::list(element.clone())),
            ("set", [element]) => Some(ColumnType::set(element.clone())),
            ("map", [key, value]) => Some(ColumnType::map(key.clone(), value.clone())),
            ("tuple", fields) => Some(ColumnType::Tuple(Arc::new(fields.to_vec()))),
            _ => None,
        }
    }

    /// Parses comma-separated items and the token `end`.
    fn separated<T>(&mut self, end: &TokenKind<'_>, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.symbol(",").is_some() {
            items.push(item(self)?);
        }
        (self.0.next_token().ok()?.kind == *end).then_some(items)
    }

    fn name(&mut self) -> Option<String> {
        match self.0.next_token().ok()?.kind {
            TokenKind::Word(name) => Some(name.to_owned()),
            TokenKind::QuotedName(name) => Some(name.into_owned()),
            _ => None,
        }
    }

    /// Consumes the next token if it is `symbol`.
    fn symbol(&mut self, symbol: &'static str) -> Option<()> {
        let mut after = self.0.clone();
        (after.next_token().ok()?.kind == TokenKind::Symbol(symbol)).then(|| self.0 = after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_list_round_trips() {
        let list = "\"a, \"\"b\" int partition_key, c time asc, d tuple<uuid, set<int>> desc, \"select\" text static, \
                    v map<blob, list.\"T\"{\"F\" vector<float, 3>, g list<int>}> regular";
        let column = |(name, ty, kind)| ColumnDef { id: 1, name, ty, kind, is_multi_cell: false };
        let columns: Vec<_> = parse(list).unwrap().into_iter().map(column).collect();
        assert_eq!(columns[0].name, "a, \"b");
        assert_eq!(format(&columns), list);
    }

    #[test]
    fn nesting_is_bounded() {
        let nested = |depth| parse(&format!("c {}int{} regular", "list<".repeat(depth), ">".repeat(depth)));
        assert!(nested(TYPE_DEPTH_MAX).is_some() && nested(TYPE_DEPTH_MAX + 1).is_none());
    }
}
