//! Formats `SELECT`, `INSERT`, `UPDATE` and `DELETE`.

use super::{StringLiteral, write_list, write_names, write_select, write_where};
use crate::syntax::name::Quoted;
use crate::syntax::statement::{
    Bindable, ColumnPart, ColumnUpdate, ElementPredicate, IfClause, IfCondition, IfPredicate, Predicate,
    Relation, SelectStatement, Since, UsingOptions, WriteAction, WriteStatement,
};
use std::fmt::{Display, Formatter, Result};
use std::time::Duration;
use uuid::Uuid;

impl Display for WriteStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let WriteStatement { table, action, condition, using } = self;
        let condition: &dyn Display = match condition {
            Some(clause) => clause,
            None => &"",
        };
        match action {
            WriteAction::Insert { columns, values } => {
                write!(f, "INSERT INTO {table} (")?;
                write_names(f, columns)?;
                f.write_str(") VALUES (")?;
                write_list(f, values)?;
                write!(f, "){condition}{using}")
            }
            WriteAction::InsertJson { document, default_unset } => {
                let default = if *default_unset { " DEFAULT UNSET" } else { "" };
                write!(f, "INSERT INTO {table} JSON {document}{default}{condition}{using}")
            }
            WriteAction::Update { assignments, relations } => {
                write!(f, "UPDATE {table}{using} SET ")?;
                for (i, (column, update)) in assignments.iter().enumerate() {
                    let column = Quoted(column);
                    write!(f, "{}{column}", if i > 0 { ", " } else { "" })?;
                    match update {
                        ColumnUpdate::Set(value) => write!(f, " = {value}"),
                        ColumnUpdate::Add(value) => write!(f, " += {value}"),
                        ColumnUpdate::Subtract(value) => write!(f, " -= {value}"),
                        ColumnUpdate::Prepend(value) => write!(f, " = {value} + {column}"),
                        ColumnUpdate::SetPart(part, value) => write!(f, "{part} = {value}"),
                    }?;
                }
                write_where(f, relations)?;
                condition.fmt(f)
            }
            WriteAction::Delete { columns, relations } => {
                f.write_str("DELETE ")?;
                for (i, (column, part)) in columns.iter().enumerate() {
                    write!(f, "{}{}", if i > 0 { ", " } else { "" }, Quoted(column))?;
                    part.iter().try_for_each(|part| part.fmt(f))?;
                }
                write!(f, "{}FROM {table}{using}", if columns.is_empty() { "" } else { " " })?;
                write_where(f, relations)?;
                condition.fmt(f)
            }
        }
    }
}

impl Display for IfClause {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let conditions = match self {
            IfClause::NotExists => return f.write_str(" IF NOT EXISTS"),
            IfClause::Exists => return f.write_str(" IF EXISTS"),
            IfClause::Columns(conditions) => conditions,
        };
        for (i, IfCondition { column, part, predicate }) in conditions.iter().enumerate() {
            write!(f, " {} {}", if i > 0 { "AND" } else { "IF" }, Quoted(column))?;
            part.iter().try_for_each(|part| part.fmt(f))?;
            match predicate {
                IfPredicate::Value(predicate) => write!(f, " {predicate}"),
                IfPredicate::NotEqual(value) => write!(f, " != {value}"),
                IfPredicate::Contains(value) => write!(f, " CONTAINS {value}"),
                IfPredicate::ContainsKey(key) => write!(f, " CONTAINS KEY {key}"),
            }?;
        }
        Ok(())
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

impl Display for Relation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Relation::Column(column, predicate) => write!(f, "{} {predicate}", Quoted(column)),
            Relation::Columns(columns, predicate) => {
                f.write_str("(")?;
                write_names(f, columns)?;
                write!(f, ") {predicate}")
            }
            Relation::Elements(column, predicate) => {
                let column = Quoted(column);
                match predicate {
                    ElementPredicate::Contains(value) => write!(f, "{column} CONTAINS {value}"),
                    ElementPredicate::ContainsKey(key) => write!(f, "{column} CONTAINS KEY {key}"),
                    ElementPredicate::Entry(key, value) => write!(f, "{column}[{key}] = {value}"),
                }
            }
            Relation::Token(columns, comparison, value) => {
                f.write_str("TOKEN(")?;
                write_names(f, columns)?;
                write!(f, ") {} {value}", comparison.symbol())
            }
        }
    }
}

impl Display for Predicate {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Predicate::Compare(comparison, value) => write!(f, "{} {value}", comparison.symbol()),
            Predicate::In(Bindable::Marker(marker)) => write!(f, "IN {marker}"),
            Predicate::In(Bindable::Given(values)) => {
                f.write_str("IN (")?;
                write_list(f, values)?;
                f.write_str(")")
            }
        }
    }
}

impl Display for Bindable<i128> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Bindable::Given(number) => number.fmt(f),
            Bindable::Marker(marker) => marker.fmt(f),
        }
    }
}

impl Display for Bindable<String> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Bindable::Given(text) => StringLiteral(text).fmt(f),
            Bindable::Marker(marker) => marker.fmt(f),
        }
    }
}

impl Display for Bindable<Since> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Bindable::Given(Since::Now) => f.write_str("NOW"),
            Bindable::Given(Since::Token(token)) => StringLiteral(token).fmt(f),
            Bindable::Marker(marker) => marker.fmt(f),
        }
    }
}

impl Display for Bindable<Duration> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Bindable::Given(duration) => Timeout(*duration).fmt(f),
            Bindable::Marker(marker) => marker.fmt(f),
        }
    }
}

impl Display for Bindable<Uuid> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Bindable::Given(id) => write!(f, "'{id}'"),
            Bindable::Marker(marker) => marker.fmt(f),
        }
    }
}

impl Display for UsingOptions {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        fn shown<T: Display>(value: Option<&T>) -> Option<&dyn Display> {
            value.map(|value| value as &dyn Display)
        }
        let timeout = self.timeout.map(Timeout);
        let durability = self.durability.map(|mode| mode.name());
        let options = [
            ("CONSISTENCY", shown(self.consistency.as_ref())),
            ("SERIAL CONSISTENCY", shown(self.serial.as_ref())),
            ("TTL", shown(self.ttl_s.as_ref())),
            ("CONTEXT", shown(self.context.as_ref())),
            ("AFTER", shown(self.after.as_ref())),
            ("TIMESTAMP", shown(self.timestamp_us.as_ref())),
            ("TIMEOUT", shown(timeout.as_ref())),
            ("DURABILITY", shown(durability.as_ref())),
            ("REQUEST", shown(self.request.as_ref())),
            ("PAGE", shown(self.page.as_ref())),
            ("SINCE", shown(self.since.as_ref())),
            ("WAIT", shown(self.wait.as_ref())),
        ];
        let given = options.into_iter().filter_map(|(name, value)| Some((name, value?)));
        for (i, (name, value)) in given.enumerate() {
            write!(f, " {} {name} {value}", if i > 0 { "AND" } else { "USING" })?;
        }
        Ok(())
    }
}

struct Timeout(Duration);

impl Display for Timeout {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let micros = self.0.as_micros();
        if micros.is_multiple_of(1000) { write!(f, "{}ms", micros / 1000) } else { write!(f, "{micros}us") }
    }
}
