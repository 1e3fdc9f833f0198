//! The cache of plans of the text protocol. Statements that differ only in their literals have one *shape*, which is
//! parsed and validated once, with a bind marker in place of each literal.
//!
//! The cache never changes a result. A shape is used only if each literal is a whole value, because a marker inside an
//! expression can get another type than a literal. The cache also reports no errors: the caller plans such a statement
//! from its text.
//!
//! HTTP has bind markers of its own, and finds its plans by their text.

use super::planner::SessionState;
use super::prepared::PreparedStatement;
use crate::meter::Meter;
use crate::operation::Operation;
use dunlin_cql::syntax::lexer::{Lexer, TokenKind, token_start, tokens};
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::splitter::LiteralStarts;
use dunlin_cql::value::value_bytes;
use dunlin_cql::{parse, parse_with_markers};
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

/// Byte that precedes the text of a shape and each of its markers. It does not occur in UTF-8.
const SEPARATOR: u8 = 0xff;

/// A statement of the text protocol, split into its literals and the rest.
#[derive(Debug)]
pub struct StatementShape<'a> {
    text: &'a str,
    session: &'a SessionState,
    /// The session's keyspace, and the text with a marker for each literal. A marker is a letter for the kind
    /// of its literal, on which the validity of the syntax depends.
    key: Vec<u8>,
    literals: SmallVec<Literal, 4>,
}

impl<'a> StatementShape<'a> {
    /// Splits a `SELECT`, `INSERT`, `UPDATE` or `DELETE` at the literals that the splitter has noted. Returns `None` for
    /// any other text, and for a statement that is long or has brackets, braces or bind markers.
    #[inline]
    pub fn of(
        text: &'a str,
        starts: &LiteralStarts,
        session: &'a SessionState,
    ) -> Option<StatementShape<'a>> {
        let key = is_data_statement(text).then(|| Vec::with_capacity(256))?;
        let mut shape = StatementShape { text, session, key, literals: SmallVec::new() };
        shape.split(starts).map(|()| shape)
    }

    fn split(&mut self, starts: &LiteralStarts) -> Option<()> {
        let StatementShape { text, session, key, literals } = self;
        key.extend_from_slice(session.keyspace.as_bytes());
        key.push(SEPARATOR);
        let mut lexer = Lexer::new(text);
        let (mut copied, mut lexed) = (0, 0);

        for start in starts.within(text)? {
            if start < lexed {
                continue;
            }
            lexer.seek(token_start(text, start, lexed));
            let token = lexer.next_token().ok()?;
            lexed = token.end;

            let before = &text[copied..token.start];
            let (marker, literal) = match token.kind {
                // Only this option accepts a UUID in quotes.
                TokenKind::Text(id) if id.len() == 36 && ends_with_request(before) => {
                    (b'u', Literal::Uuid(Uuid::parse_str(&id).ok()?))
                }
                TokenKind::Text(string) => (b's', Literal::Text(string.into_owned())),
                TokenKind::Blob(bytes) => (b'b', Literal::Blob(bytes)),
                TokenKind::Integer(n) => (b'i', Literal::Integer(n)),
                TokenKind::Number(number) => (b'n', Literal::Number(number.to_owned())),
                TokenKind::Uuid(id) => (b'u', Literal::Uuid(id)),
                TokenKind::Symbol("[" | "{" | "?" | ":") => return None,
                _ => continue,
            };

            key.extend_from_slice(before.as_bytes());
            key.extend_from_slice(&[SEPARATOR, marker]);
            if key.len() > SHAPE_BYTES_MAX {
                return None;
            }
            literals.push(literal);
            copied = token.end;
        }

        key.extend_from_slice(&text.as_bytes()[copied..]);
        (key.len() <= SHAPE_BYTES_MAX).then_some(())
    }

    /// Returns the statement's operation, given the plan of its shape from [`PlanCache::get`]. Returns `None` if a
    /// literal is invalid in its position, or [`PreparedStatement::bind`] fails.
    pub fn bind(self, plan: &PreparedStatement, schema: &Schema, meter: &Meter<'_>) -> Option<Operation> {
        let mut values = SmallVec::<BoundValue, 4>::new();
        for (literal, marker) in self.literals.into_iter().zip(plan.markers()) {
            values.push(BoundValue::Value(value_bytes(&marker.ty, literal).ok()?));
        }
        plan.bind(&values, schema, self.session, meter).ok()
    }

    fn prepare(&self, schema: &Schema) -> Option<PreparedStatement> {
        // A marker is valid where some kinds of literal are not, as in `USING TTL 0x`.
        parse(self.text).ok()?;
        let statement = parse_with_markers(&self.text_with_markers()?).ok()?;
        let plan = PreparedStatement::new(statement, schema, self.session).ok()?;
        (plan.has_whole_markers && plan.markers().len() == self.literals.len()).then_some(plan)
    }

    fn text_with_markers(&self) -> Option<String> {
        let mut parts = self.key.split(|byte| *byte == SEPARATOR).skip(1);
        let mut text = parts.next()?.to_vec();
        for part in parts {
            let (kind, rest) = part.split_first()?;
            text.extend([b':', *kind, b' '].iter().chain(rest));
        }
        String::from_utf8(text).ok()
    }
}

fn is_data_statement(text: &str) -> bool {
    let keyword = Lexer::new(text).rest().and_then(|rest| rest.as_bytes().first_chunk::<6>());
    let keyword = keyword.map(|keyword| keyword.map(|byte| byte.to_ascii_uppercase()));
    matches!(keyword.as_ref(), Some(b"SELECT" | b"INSERT" | b"UPDATE" | b"DELETE"))
}

/// Returns whether the last token of a text is `REQUEST`, with no comment after it.
fn ends_with_request(text: &str) -> bool {
    const KEYWORD: &str = "REQUEST";
    let end = text.as_bytes().trim_ascii_end().last_chunk::<{ KEYWORD.len() }>();
    end.is_some_and(|end| end.eq_ignore_ascii_case(KEYWORD.as_bytes()))
        && matches!(tokens(text).last(), Some(TokenKind::Word(word)) if word.eq_ignore_ascii_case(KEYWORD))
}

/// The plans of recent shapes and texts, for one version of the schema. A plan does not depend on a role.
#[derive(Debug, Default)]
pub struct PlanCache {
    schema: Weak<Schema>,
    /// `None` for a shape whose statements must be planned from their text.
    plans: BTreeMap<Vec<u8>, Option<Arc<PreparedStatement>>>,
    /// The plans of statements with bind markers, by the session's keyspace and by their text.
    texts: BTreeMap<String, BTreeMap<String, Arc<PreparedStatement>>>,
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
        self.bytes += counted_bytes(shape.key.len(), plan.as_deref());
        self.plans.insert(shape.key.clone(), plan.clone());
        plan
    }

    /// Returns the plan that [`PlanCache::insert_text`] has stored for a statement in a session with this keyspace.
    pub fn get_text(
        &mut self,
        keyspace: &str,
        text: &str,
        schema: &Arc<Schema>,
    ) -> Option<Arc<PreparedStatement>> {
        self.clear_if_stale(schema);
        self.texts.get(keyspace)?.get(text).cloned()
    }

    /// Stores the plan of a statement that was prepared under `schema`, unless its text is long.
    pub fn insert_text(
        &mut self,
        keyspace: &str,
        text: &str,
        schema: &Arc<Schema>,
        plan: &Arc<PreparedStatement>,
    ) {
        self.clear_if_stale(schema);
        let key_bytes = keyspace.len() + text.len();
        if key_bytes <= SHAPE_BYTES_MAX {
            self.bytes += counted_bytes(key_bytes, Some(plan));
            self.texts.entry(keyspace.to_owned()).or_default().insert(text.to_owned(), Arc::clone(plan));
        }
    }

    fn clear_if_stale(&mut self, schema: &Arc<Schema>) {
        if !std::ptr::eq(self.schema.as_ptr(), Arc::as_ptr(schema)) || self.bytes > CACHE_BYTES_MAX {
            *self = PlanCache { schema: Arc::downgrade(schema), ..PlanCache::default() };
        }
    }
}

/// Returns the size that is counted for a plan with a key of `key_bytes`.
fn counted_bytes(key_bytes: usize, plan: Option<&PreparedStatement>) -> usize {
    let columns = plan.and_then(PreparedStatement::columns).map_or(0, <[_]>::len);
    BYTES_PER_SHAPE_BYTE * key_bytes + BYTES_PER_COLUMN * columns
}
