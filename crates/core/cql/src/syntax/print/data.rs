//! Formats `SELECT`, `INSERT`, `UPDATE` and `DELETE`, and their expressions.

use super::{bindable, clause, integer, list, names, optional, where_clause, write_select};
use crate::syntax::literal::StringLiteral;
use crate::syntax::name::Quoted;
use crate::syntax::statement::{
    Bindable, ColumnPart, ColumnUpdate, IfClause, IfCondition, IfPredicate, OrderItem, PartPredicate,
    Predicate, Relation, SelectStatement, Since, UsingOptions, WriteAction, WriteStatement,
};
use crate::syntax::term::{BindMarker, Selector, Term};
use dunlin_types::schema::ColumnType;
use std::fmt::{Display, Formatter, Result, from_fn};
use std::time::Duration;

impl Display for WriteStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let WriteStatement { table, action, condition, using } = self;
        let condition = optional("", condition.as_ref());

        match action {
            WriteAction::Insert { columns, values } => {
                write!(
                    f,
                    "INSERT INTO {table} ({}) VALUES ({}){condition}{using}",
                    names(columns),
                    list(values)
                )
            }
            WriteAction::InsertJson { document, default_unset } => {
                let default = if *default_unset { " DEFAULT UNSET" } else { "" };
                write!(f, "INSERT INTO {table} JSON {}{default}{condition}{using}", string(document))
            }
            WriteAction::Update { assignments, relations } => {
                let assignments = clause(
                    " SET ",
                    ", ",
                    assignments.iter().map(|(column, update)| assignment(column, update)),
                );
                write!(f, "UPDATE {table}{using}{assignments}{}{condition}", where_clause(relations))
            }
            WriteAction::Delete { columns, relations } => {
                let columns =
                    clause(" ", ", ", columns.iter().map(|(column, part)| with_part(column, part.as_ref())));
                write!(f, "DELETE{columns} FROM {table}{using}{}{condition}", where_clause(relations))
            }
        }
    }
}

fn assignment(column: &str, update: &ColumnUpdate) -> impl Display {
    let column = Quoted(column);
    from_fn(move |f| match update {
        ColumnUpdate::Set(value) => write!(f, "{column} = {value}"),
        ColumnUpdate::Add(value) => write!(f, "{column} += {value}"),
        ColumnUpdate::Subtract(value) => write!(f, "{column} -= {value}"),
        ColumnUpdate::Prepend(value) => write!(f, "{column} = {value} + {column}"),
        ColumnUpdate::SetPart(part, value) => write!(f, "{column}{part} = {value}"),
        ColumnUpdate::AddToPart(part, value) => write!(f, "{column}{part} += {value}"),
    })
}

fn with_part(column: &str, part: Option<&ColumnPart>) -> impl Display {
    from_fn(move |f| write!(f, "{}{}", Quoted(column), optional("", part)))
}

impl Display for IfClause {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            IfClause::NotExists => f.write_str(" IF NOT EXISTS"),
            IfClause::Exists => f.write_str(" IF EXISTS"),
            IfClause::Columns(conditions) => clause(" IF ", " AND ", conditions).fmt(f),
            IfClause::Context { column: None, token } => write!(f, " IF CONTEXT = {token}"),
            IfClause::Context { column: Some(column), token } => {
                write!(f, " IF CONTEXT({}) = {token}", Quoted(column))
            }
        }
    }
}

impl Display for IfCondition {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let column = with_part(&self.column, self.part.as_ref());
        match &self.predicate {
            IfPredicate::Value(predicate) => write!(f, "{column} {predicate}"),
            IfPredicate::NotEqual(value) => write!(f, "{column} != {value}"),
            IfPredicate::Contains(value) => write!(f, "{column} CONTAINS {value}"),
            IfPredicate::ContainsKey(key) => write!(f, "{column} CONTAINS KEY {key}"),
        }
    }
}

impl Display for ColumnPart {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            ColumnPart::Element(key) => write!(f, "[{key}]"),
            ColumnPart::Field(name) => write!(f, ".{}", Quoted(name)),
        }
    }
}

impl Display for SelectStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write_select(self, "SELECT", f)
    }
}

impl Display for OrderItem {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let direction = self.direction.name();
        write!(f, "{}{} {direction}", Quoted(&self.column), optional(" ANN OF ", self.ann_of.as_ref()))
    }
}

impl Display for Relation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Relation::Column(column, predicate) => write!(f, "{} {predicate}", Quoted(column)),
            Relation::Columns(columns, predicate) => write!(f, "({}) {predicate}", names(columns)),
            Relation::Part(column, predicate) => {
                let column = Quoted(column);
                match predicate {
                    PartPredicate::Contains(value) => write!(f, "{column} CONTAINS {value}"),
                    PartPredicate::ContainsKey(key) => write!(f, "{column} CONTAINS KEY {key}"),
                    PartPredicate::Entry(key, value) => write!(f, "{column}[{key}] = {value}"),
                    PartPredicate::Like(pattern) => write!(f, "{column} LIKE {pattern}"),
                }
            }
            Relation::Token(columns, comparison, value) => {
                write!(f, "TOKEN({}) {} {value}", names(columns), comparison.name())
            }
        }
    }
}

impl Display for Predicate {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let tuple = |values: &Vec<Term>| format!("({})", list(values));
        match self {
            Predicate::Compare(comparison, value) => write!(f, "{} {value}", comparison.name()),
            Predicate::In(values) => write!(f, "IN {}", bindable(values, tuple)),
            Predicate::NotIn(values) => write!(f, "NOT IN {}", bindable(values, tuple)),
        }
    }
}

impl Display for UsingOptions {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let options = [
            ("CONSISTENCY", self.consistency.map(|level| level.to_string())),
            ("SERIAL CONSISTENCY", self.serial.map(|level| level.to_string())),
            ("TTL", self.ttl_s.as_ref().map(integer)),
            ("CONTEXT", self.context.as_ref().map(string)),
            ("AFTER", self.after.as_ref().map(string)),
            ("TIMESTAMP", self.timestamp_us.as_ref().map(integer)),
            ("TIMEOUT", self.timeout.as_ref().map(duration)),
            ("DURABILITY", self.durability.map(|mode| mode.name().to_owned())),
            ("REQUEST", self.request.as_ref().map(|request| bindable(request, |id| format!("'{id}'")))),
            ("PAGE", self.page.as_ref().map(string)),
            ("SINCE", self.since.as_ref().map(|start| bindable(start, since))),
            ("WAIT", self.wait.as_ref().map(|wait| bindable(wait, duration))),
        ];
        let given = options.iter().filter_map(|(name, value)| Some(format!("{name} {}", value.as_ref()?)));
        clause(" USING ", " AND ", given.chain(self.is_strict.then(|| "STRICT".to_owned()))).fmt(f)
    }
}

fn string(value: &Bindable<String>) -> String {
    bindable(value, |text| StringLiteral(text).to_string())
}

fn since(start: &Since) -> String {
    match start {
        Since::Now => "NOW".to_owned(),
        Since::Token(token) => StringLiteral(token).to_string(),
    }
}

fn duration(length: &Duration) -> String {
    match length.as_nanos() {
        nanos if nanos.is_multiple_of(1_000_000) => format!("{}ms", nanos / 1_000_000),
        nanos if nanos.is_multiple_of(1000) => format!("{}us", nanos / 1000),
        nanos => format!("{nanos}ns"),
    }
}

impl Display for BindMarker {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match &self.name {
            Some(name) => write!(f, ":{}", Quoted(name)),
            None => f.write_str("?"),
        }
    }
}

impl Display for Term {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Term::Literal(literal) => literal.fmt(f),
            Term::Marker(marker) => marker.fmt(f),
            Term::Column(name) => Quoted(name).fmt(f),
            Term::Call { name, arguments } => {
                // The only function whose name is a keyword.
                if name == "token" { f.write_str(name) } else { Quoted(name).fmt(f) }?;
                write!(f, "({})", list(arguments))
            }
            Term::CountRows => f.write_str("COUNT(*)"),
            Term::Cast(term, ty) => write!(f, "CAST({term} AS {ty})"),
            Term::Hint(ty, term) => write!(f, "({ty}) {term}"),
            // Without the space, the sign would become part of a number, or start a comment.
            Term::Negation(term) => write!(f, "- {term}"),
            Term::Arithmetic(left, operator, right) => write!(f, "{left} {operator} {right}"),
            Term::Tuple(terms) => match &terms[..] {
                // Without the quotes, this would be a type hint.
                [Term::Column(name)] if ColumnType::from_name(name).is_some() => write!(f, "(\"{name}\")"),
                _ => write!(f, "({})", list(terms)),
            },
            Term::List(terms) => write!(f, "[{}]", list(terms)),
            Term::Set(terms) => write!(f, "{{{}}}", list(terms)),
            Term::Map(entries) => {
                write!(f, "{{{}}}", list(entries.iter().map(|(key, value)| format!("{key}: {value}"))))
            }
            Term::Fields(fields) => {
                let fields = fields.iter().map(|(name, value)| format!("{}: {value}", Quoted(name)));
                write!(f, "{{{}}}", list(fields))
            }
            Term::Element(term, key) => write!(f, "{term}[{key}]"),
            Term::Slice(term, first, last) => {
                write!(f, "{term}[{}..{}]", optional("", first.as_ref()), optional("", last.as_ref()))
            }
            Term::Field(term, name) => write!(f, "{term}.{}", Quoted(name)),
        }
    }
}

impl Display for Selector {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}{}", self.term, optional(" AS ", self.alias.as_deref().map(Quoted)))
    }
}
