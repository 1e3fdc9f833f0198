//! Statement replies with cells as text. The typed calls of [`crate::Client`] build their results from them.

use dunlin_cql::Body;
use dunlin_cql::syntax::statement::{Bindable, SelectStatement};
use dunlin_cql::text::reply::{ReplyField, SharedText, TraceLine};
use dunlin_types::ErrorCode;
use std::fmt;
use std::time::Duration;

/// An error reported by a node in an `ERROR` line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorReply {
    /// Error code as sent by the node; see [`ErrorReply::kind`].
    pub code: String,
    /// Human-readable error message.
    pub message: String,
    /// The `name=value` fields, in the order received.
    pub fields: Vec<ReplyField>,
}

impl ErrorReply {
    /// Returns the error code, or `None` if this client does not know it.
    pub fn kind(&self) -> Option<ErrorCode> {
        ErrorCode::from_name(&self.code)
    }

    /// Returns the value of the named field.
    pub fn field(&self, name: &str) -> Option<&str> {
        value(&self.fields, name)
    }

    /// Returns the delay after which the node asks for a retry; `None` if it names none.
    pub fn retry_after(&self) -> Option<Duration> {
        self.field("retry_after_ms")?.parse().ok().map(Duration::from_millis)
    }

    /// Returns whether a write may have been applied. Uses the `applied` field if present; otherwise true for
    /// write timeouts, write failures, internal errors and unknown codes.
    pub fn maybe_applied(&self) -> bool {
        match self.field("applied") {
            Some(applied) => applied != "no",
            None => matches!(
                self.kind(),
                Some(ErrorCode::WriteTimeout | ErrorCode::WriteFailure | ErrorCode::Internal) | None
            ),
        }
    }

    /// Returns whether the statement was rejected as INVALID, with no part of it applied.
    pub fn is_invalid(&self) -> bool {
        self.kind() == Some(ErrorCode::Invalid) && !self.maybe_applied()
    }

    /// Returns whether the same statement may succeed if retried later.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self.kind(),
            Some(
                ErrorCode::Unavailable
                    | ErrorCode::WriteTimeout
                    | ErrorCode::ReadTimeout
                    | ErrorCode::WriteFailure
                    | ErrorCode::ReadFailure
                    | ErrorCode::Overloaded
                    | ErrorCode::NotReady
                    | ErrorCode::Stale
            )
        )
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)?;
        for (i, (name, value)) in self.fields.iter().enumerate() {
            write!(f, "{}{name}={value}", if i == 0 { " (" } else { ", " })?;
        }
        if self.fields.is_empty() { Ok(()) } else { write!(f, ")") }
    }
}

impl std::error::Error for ErrorReply {}

/// A successful reply to a statement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatementReply {
    /// Column names, or `None` for a statement that returns no rows.
    pub columns: Option<Vec<String>>,
    /// Rows with one cell per column; `None` is null.
    pub rows: Vec<Vec<Option<SharedText>>>,
    /// Warnings from the reply's `WARNING` lines.
    pub warnings: Vec<String>,
    /// Trace events from the reply's `TRACE` lines.
    pub trace: Vec<TraceLine>,
    /// The `name=value` fields of the reply's last line, except `rows`.
    pub fields: Vec<ReplyField>,
}

impl StatementReply {
    /// Returns the value of a field of the reply's last line, such as `context`, `applied` or `page`.
    pub fn field(&self, name: &str) -> Option<&str> {
        value(&self.fields, name)
    }

    /// Returns the number of nodes that answered in place of replicas, in a keyspace with sloppy quorums. Unless it is zero,
    /// a read may be stale, and reads may miss a write until its handoff.
    pub fn fallbacks(&self) -> u32 {
        self.field("fallbacks").and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    /// Returns the index of the named column in each row.
    pub fn column(&self, name: &str) -> Option<usize> {
        self.columns.as_ref()?.iter().position(|column| column == name)
    }

    /// Returns whether a conditional statement was applied, or `None` if the reply has no column `[applied]`.
    pub fn was_applied(&self) -> Option<bool> {
        self.rows.first()?.get(self.column("[applied]")?)?.as_deref()?.parse().ok()
    }

    /// If this reply to `select` is an empty page that is not the last, makes `select` ask for the next page and
    /// returns true.
    pub fn skip_empty_page(&self, select: &mut SelectStatement) -> bool {
        let next = self.field("page").map(|token| Bindable::Given(token.to_owned()));
        let is_skipped = self.rows.is_empty() && next.is_some() && next != select.using.page;
        if is_skipped {
            select.using.page = next;
        }
        is_skipped
    }

    /// Replaces a skipped page with the next one. It keeps its warnings if the next has none.
    pub fn continue_with(&mut self, next: StatementReply) {
        let skipped = std::mem::replace(self, next);
        if self.warnings.is_empty() {
            self.warnings = skipped.warnings;
        }
    }
}

fn value<'a>(fields: &'a [ReplyField], name: &str) -> Option<&'a str> {
    fields.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
}

/// Converts a parsed reply to a successful reply or an error.
pub(crate) fn outcome(reply: dunlin_cql::CqlReply) -> Result<StatementReply, ErrorReply> {
    let dunlin_cql::CqlReply { warnings, trace, body } = reply;
    match body {
        Body::Ok(fields) => Ok(StatementReply { columns: None, rows: Vec::new(), warnings, trace, fields }),
        Body::Rows { columns, rows, end } => {
            let texts =
                |row: Vec<dunlin_cql::ReplyCell>| row.iter().map(dunlin_cql::ReplyCell::to_text).collect();
            let rows = rows.into_iter().map(texts).collect();
            Ok(StatementReply { columns: Some(columns), rows, warnings, trace, fields: end })
        }
        Body::Error { code, message, fields } => {
            Err(ErrorReply { code: code.name().to_owned(), message, fields })
        }
        Body::UnknownError { name, message, fields } => {
            Err(ErrorReply { code: name.into(), message, fields })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<StatementReply, ErrorReply> {
        let mut reader = dunlin_cql::text::reply::ReplyReader::new(1 << 20);
        reader.push(text.as_bytes());
        outcome(reader.take_reply().unwrap().expect("the reply is complete"))
    }

    #[test]
    fn protocol_documentation_examples_parse() {
        let reply = parse("OK\tcontext=AQEB\n").unwrap();
        assert_eq!((reply.field("context"), &reply.columns), (Some("AQEB"), &None));

        let reply =
            parse("COLUMNS\tkey\tvalue\nROW\talice\t3 apples\nROW\tbob\t\\N\nEND\trows=2\tpage=x=y\n")
                .unwrap();
        assert_eq!(reply.rows[0][1].as_deref(), Some("3 apples"));
        assert_eq!(reply.rows[1][reply.column("value").unwrap()], None);
        assert_eq!(reply.field("page"), Some("x=y"));

        let failure = parse("ERROR\tUNAVAILABLE\tno\tapplied=no\talive=1\n").unwrap_err();
        assert_eq!(failure.kind(), Some(ErrorCode::Unavailable));
        assert!(!failure.maybe_applied() && failure.is_temporary());
        assert_eq!(failure.to_string(), "UNAVAILABLE: no (applied=no, alive=1)");
    }

    #[test]
    fn unknown_error_code_may_have_been_applied() {
        for (line, maybe) in [
            ("ERROR\tWRITE_TIMEOUT\tx\n", true),
            ("ERROR\tWRITE_TIMEOUT\tx\tapplied=maybe\n", true),
            ("ERROR\tSYNTAX\tx\n", false),
            ("ERROR\tNEW_CODE\tx\n", true),
        ] {
            let failure = parse(line).unwrap_err();
            assert_eq!(failure.maybe_applied(), maybe, "{line}");
            assert!(line.contains(&failure.code), "{failure}");
        }
    }
}
