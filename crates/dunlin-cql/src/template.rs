//! Syntax trees of prepared statements, into which values are bound without parsing the text again.

use crate::binds::{BoundValue, BoundValues};
use crate::literal::Literal;
use crate::statement::{Condition, SelectStatement, Statement, WriteStatement};

/// Parsed read or write of one key whose bind markers all stand for column values. The syntax tree of such a
/// statement is the same for all values, except at the markers.
#[derive(Debug, Clone)]
pub struct Template {
    statement: Statement,
    markers: usize,
}

impl Template {
    /// Creates a template from the result of [`crate::parse_markers`]: a statement and the number of its
    /// markers. Returns `None` if the statement is of another kind, or has a marker in another position.
    pub fn new(statement: &Statement, markers: usize) -> Option<Template> {
        let mut statement = statement.clone();
        let found = marker_literals(&mut statement)?.count();
        (found == markers).then_some(Template { statement, markers })
    }

    /// Returns the statement that [`crate::parse_with`] returns for these values. Returns `None` if they are
    /// named or their number is wrong; the text must then be parsed.
    pub fn bind(&self, values: &BoundValues) -> Option<Statement> {
        let values: &[BoundValue] = match values {
            BoundValues::None => &[],
            BoundValues::Positional(values) => values,
            BoundValues::Named(_) => return None,
        };
        if values.len() != self.markers {
            return None;
        }
        let mut statement = self.statement.clone();
        for (literal, value) in marker_literals(&mut statement)?.zip(values) {
            *literal = Literal::bound(value.clone());
        }
        Some(statement)
    }
}

/// Returns the column values that are bind markers, in the order of the text, or `None` if the statement is
/// not a read or write of one key.
fn marker_literals(statement: &mut Statement) -> Option<impl Iterator<Item = &mut Literal>> {
    let (values, cells, key) = match statement {
        Statement::Write(WriteStatement::Insert { values, .. }) => (Some(values), None, None),
        Statement::Write(WriteStatement::Update { cells, key, .. }) => (None, Some(cells), Some(key)),
        Statement::Write(WriteStatement::Delete { key, .. })
        | Statement::Select(SelectStatement { condition: Condition::Equals { key, .. }, .. }) => {
            (None, None, Some(key))
        }
        _ => return None,
    };
    let cells = cells.into_iter().flatten().map(|(_, value)| value);
    let literals = values.into_iter().flatten().chain(cells).chain(key);
    Some(literals.filter(|literal| matches!(literal, Literal::Bound(_))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{parse_markers, parse_with};
    use bytes::Bytes;

    fn template(text: &str) -> Option<Template> {
        let (statement, markers) = parse_markers(text).unwrap();
        Template::new(&statement, markers.len())
    }

    fn distinct_values(count: usize) -> Vec<BoundValue> {
        (0..count).map(|n| BoundValue::Value(Bytes::from(n.to_string()))).collect()
    }

    #[test]
    fn binding_gives_the_same_statement_as_parsing() {
        for text in [
            "SELECT v, TTL(v) FROM ks.t WHERE k = ? LIMIT 1",
            "SELECT * FROM t WHERE k = 'constant'",
            "INSERT INTO t (a, k, b, c, d) VALUES (?, :id, 7, now(), ?) USING TTL 5",
            "UPDATE t USING TIMESTAMP 9 SET a = ?, b = null, c = ? WHERE k = ?",
            "DELETE a FROM t WHERE k = ?",
        ] {
            let template = template(text).unwrap();
            let mut cases = vec![distinct_values(template.markers)];
            for at in 0..template.markers {
                for special in [BoundValue::Null, BoundValue::Unset] {
                    let mut values = distinct_values(template.markers);
                    values[at] = special;
                    cases.push(values);
                }
            }
            for values in cases.into_iter().map(BoundValues::Positional) {
                assert_eq!(template.bind(&values), Some(parse_with(text, &values).unwrap()), "{text}");
            }
        }
    }

    #[test]
    fn other_statements_and_markers_have_no_template() {
        for text in [
            "INSERT INTO t (k, v) VALUES (?, ?) USING TTL ?",
            "UPDATE t USING CONTEXT ? SET v = ? WHERE k = ?",
            "SELECT v FROM t WHERE k = ? LIMIT ?",
            "SELECT v FROM t WHERE k IN ?",
            "SELECT v FROM t WHERE TOKEN(k) > TOKEN(?)",
            "BEGIN BATCH DELETE FROM t WHERE k = ?; APPLY BATCH",
            "DROP TABLE t",
        ] {
            assert!(template(text).is_none(), "{text}");
        }
    }

    #[test]
    fn named_values_and_a_wrong_number_of_values_are_left_to_the_parser() {
        let template = template("DELETE FROM t WHERE k = ?").unwrap();
        let named = BoundValues::Named(vec![("other".to_owned(), BoundValue::Null)]);
        for values in [BoundValues::None, BoundValues::Positional(distinct_values(2)), named] {
            assert_eq!(template.bind(&values), None);
        }
    }
}
