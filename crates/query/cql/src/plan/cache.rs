//! The cache of plans of the text protocol. Statements that differ only in their literals have one *shape*, which is
//! parsed and validated once, with a bind marker in place of each literal.
//!
//! The cache never changes a result. A shape is used only if each literal is a whole value, because a marker inside an
//! expression can get another type than a literal. The cache also reports no errors: the caller plans such a statement
//! from its text.

use super::planner::SessionState;
use super::prepared::PreparedStatement;
use crate::meter::Meter;
use crate::operation::Operation;
use crate::syntax::lexer::{Lexer, TokenKind};
use crate::syntax::literal::Literal;
use crate::syntax::parser::{parse, parse_with_markers};
use crate::value::value_bytes;
use dunlin_types::BoundValue;
use dunlin_types::schema::Schema;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use uuid::Uuid;

/// Maximum length of a shape in bytes. Longer ones are mostly lists of keys, whose lengths rarely repeat.
const SHAPE_BYTES_MAX: usize = 1024;
/// Approximate maximum size of a cache in bytes. A full cache is emptied.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// Size in bytes that is counted for each byte of a shape, to cover its plan.
const BYTES_PER_SHAPE_BYTE: usize = 64;
/// Size in bytes that is counted for each result column, because `*` can stand for many.
const BYTES_PER_COLUMN: usize = 256;

/// A statement of the text protocol, split into its literals and the rest.
#[derive(Debug)]
pub struct StatementShape<'a> {
    text: &'a str,
    session: &'a SessionState,
    /// The session's keyspace, a space, and the text with a marker for each literal. A marker is named after the kind
    /// of its literal, on which the validity of the syntax depends.
    key: String,
    literals: SmallVec<[Literal; 4]>,
}

impl<'a> StatementShape<'a> {
    /// Splits a `SELECT`, `INSERT`, `UPDATE` or `DELETE`. Returns `None` for any other text, and for a statement that
    /// is long or has brackets, braces or bind markers.
    pub fn of(text: &'a str, session: &'a SessionState) -> Option<StatementShape<'a>> {
        let mut lexer = Lexer::new(text);
        let TokenKind::Word(first) = lexer.next_token().ok()?.kind else { return None };
        if !["SELECT", "INSERT", "UPDATE", "DELETE"].iter().any(|word| word.eq_ignore_ascii_case(first)) {
            return None;
        }

        let mut key = String::with_capacity(256);
        key.extend([session.keyspace.as_str(), " "]);
        let mut literals = SmallVec::<[Literal; 4]>::new();
        let mut copied = 0;
        let mut follows_request = false;

        while key.len() <= SHAPE_BYTES_MAX {
            let token = lexer.next_token().ok()?;
            let is_request =
                matches!(token.kind, TokenKind::Word(word) if word.eq_ignore_ascii_case("REQUEST"));
            let is_request_id = std::mem::replace(&mut follows_request, is_request);

            let (marker, literal) = match token.kind {
                // Only this option accepts a UUID in quotes.
                TokenKind::Text(id) if is_request_id && id.len() == 36 => {
                    (":u ", Literal::Uuid(Uuid::parse_str(&id).ok()?))
                }
                TokenKind::Text(string) => (":s ", Literal::Text(string.into_owned())),
                TokenKind::Blob(bytes) => (":b ", Literal::Blob(bytes)),
                TokenKind::Integer(n) => (":i ", Literal::Integer(n)),
                TokenKind::Number(number) => (":n ", Literal::Number(number.to_owned())),
                TokenKind::Uuid(id) => (":u ", Literal::Uuid(id)),
                TokenKind::Symbol("[" | "{" | "?" | ":") => return None,
                TokenKind::End => {
                    key.push_str(&text[copied..]);
                    break;
                }
                _ => continue,
            };

            key.extend([&text[copied..token.start], marker]);
            literals.push(literal);
            copied = token.end;
        }

        (key.len() <= SHAPE_BYTES_MAX).then_some(StatementShape { text, session, key, literals })
    }

    /// Returns the statement's operation, given the plan of its shape from [`PlanCache::get`]. Returns `None` if a
    /// literal is invalid in its position, or [`PreparedStatement::bind`] fails.
    pub fn bind(self, plan: &PreparedStatement, schema: &Schema, meter: &Meter<'_>) -> Option<Operation> {
        let mut values = SmallVec::<[BoundValue; 4]>::new();
        for (literal, marker) in self.literals.into_iter().zip(plan.markers()) {
            values.push(BoundValue::Value(value_bytes(&marker.ty, literal).ok()?));
        }
        plan.bind(&values, schema, self.session, meter).ok()
    }

    fn prepare(&self, schema: &Schema) -> Option<PreparedStatement> {
        // A marker is valid where some kinds of literal are not, as in `USING TTL 0x`.
        parse(self.text).ok()?;
        let statement = parse_with_markers(&self.key[self.session.keyspace.len()..]).ok()?;
        let plan = PreparedStatement::new(statement, schema, self.session).ok()?;
        (plan.has_whole_markers && plan.markers().len() == self.literals.len()).then_some(plan)
    }
}

/// The plans of recent shapes, for one version of the schema.
#[derive(Debug, Default)]
pub struct PlanCache {
    schema: Weak<Schema>,
    /// `None` for a shape whose statements must be planned from their text.
    plans: BTreeMap<String, Option<Arc<PreparedStatement>>>,
    bytes: usize,
}

impl PlanCache {
    /// Returns the plan of a shape, and makes it at the first use. Returns `None` if the shape is invalid, reads a
    /// system table, or has a literal that is not a whole value.
    pub fn get(
        &mut self,
        shape: &StatementShape<'_>,
        schema: &Arc<Schema>,
    ) -> Option<Arc<PreparedStatement>> {
        self.clear_if_stale(schema);
        if let Some(plan) = self.plans.get(&shape.key) {
            return plan.clone();
        }
        let plan = shape.prepare(schema).map(Arc::new);
        self.insert(&shape.key, plan.clone());
        plan
    }

    /// Returns the plan of a statement that has bind markers and names its keyspaces, and makes it at the first use.
    ///
    /// # Errors
    ///
    /// Fails if `prepare` does.
    pub fn get_or_prepare<E>(
        &mut self,
        text: &str,
        schema: &Arc<Schema>,
        prepare: impl FnOnce() -> Result<PreparedStatement, E>,
    ) -> Result<Arc<PreparedStatement>, E> {
        self.clear_if_stale(schema);
        if let Some(Some(plan)) = self.plans.get(text) {
            return Ok(Arc::clone(plan));
        }
        let plan = Arc::new(prepare()?);
        if text.len() <= SHAPE_BYTES_MAX {
            self.insert(text, Some(Arc::clone(&plan)));
        }
        Ok(plan)
    }

    fn clear_if_stale(&mut self, schema: &Arc<Schema>) {
        if !std::ptr::eq(self.schema.as_ptr(), Arc::as_ptr(schema)) || self.bytes > CACHE_BYTES_MAX {
            *self = PlanCache { schema: Arc::downgrade(schema), ..PlanCache::default() };
        }
    }

    fn insert(&mut self, key: &str, plan: Option<Arc<PreparedStatement>>) {
        let columns = plan.as_deref().and_then(PreparedStatement::columns).map_or(0, <[_]>::len);
        self.bytes += BYTES_PER_SHAPE_BYTE * key.len() + BYTES_PER_COLUMN * columns;
        self.plans.insert(key.to_owned(), plan);
    }
}
