//! Replies of the execution as answers of the native protocol.
//!
//! Drivers act on errors by themselves: by default many send a write again after SERVER_ERROR, OVERLOADED,
//! IS_BOOTSTRAPPING, and after a connection that broke. So a write that may have been applied is answered with
//! WRITE_TIMEOUT or WRITE_FAILURE, which none repeats.

use dunlin_cql::reply::Field;
use dunlin_cql::{Body, Cell, Reply};
use dunlin_native::Answer;
use dunlin_native::answer::{self, Beside, Failure, FailureKind, Replies, Rows};
use dunlin_native::column::{Column, Columns, Scalar};
use dunlin_types::error::Applied;
use dunlin_types::{Consistency, ErrorCode};
use std::sync::Arc;

/// Bytes of an answer's cells, at most: drivers close a connection over a frame of more than 256 MiB.
const CELLS_BYTES_MAX: usize = 255 << 20;

/// Under which a custom payload has a context.
pub(super) const CONTEXT_KEY: &str = "dunlin.context";

/// What an answer is made of beside the reply.
#[derive(Default)]
pub(super) struct Shape {
    /// Of the rows; `None`: every column is text, by the reply's headings.
    pub columns: Option<Arc<Columns>>,
    /// The level asked for.
    pub consistency: Consistency,
    /// It writes.
    pub writes: bool,
    /// It is a batch.
    pub is_batch: bool,
    /// A write that answers its context.
    pub answers_context: bool,
    /// A change of the schema, as it is answered.
    pub schema: Option<answer::SchemaChange>,
    /// The last cell of each row says when it was written: the newest comes first, and that cell goes.
    pub newest_first: bool,
    /// The client asked for pages.
    pub is_paged: bool,
    /// A key's context is all that is asked for: an absent key has one too.
    pub only_context: bool,
    /// The context, if there is one, goes into the custom payload.
    pub tells_context: bool,
    /// Each row ends with a cell for that, behind the one for `newest_first`.
    pub context_last: bool,
}

/// An answer with what goes beside it.
#[derive(Debug, Clone, PartialEq)]
pub struct Answered {
    /// The answer.
    pub answer: Answer,
    /// Warnings and trace.
    pub beside: Beside,
    /// Its statement may have changed something.
    pub is_write: bool,
}

impl From<Answer> for Answered {
    fn from(answer: Answer) -> Answered {
        Answered { answer, beside: Beside::default(), is_write: false }
    }
}

/// An error that no reply stands behind.
pub(super) fn failure(kind: FailureKind, message: impl Into<String>) -> Answered {
    Answer::Error(Failure { kind, message: message.into() }).into()
}

impl Shape {
    /// The answer that a reply comes to.
    pub fn answer(&self, reply: Reply) -> Answered {
        let Reply { mut warnings, trace: _, mut body } = reply;
        let context = self.tells_context.then(|| self.take_context(&mut body)).flatten();
        let payload = context.map(|context| (CONTEXT_KEY, context.into())).into_iter().collect();
        let answer = match body {
            Body::Ok(fields) => self.done(&fields),
            Body::Rows { columns, rows, end } => self.rows(columns, rows, &end, &mut warnings),
            Body::Error { code, message, fields } => Answer::Error(self.failure(code, message, &fields)),
            Body::UnknownError { message, .. } => {
                Answer::Error(Failure { kind: FailureKind::WriteFailure(self.replies(&[])), message })
            }
        };
        Answered { answer, beside: Beside { warnings, trace: None, payload }, is_write: self.writes }
    }

    fn take_context(&self, body: &mut Body) -> Option<String> {
        let mut cell = None;
        if let (true, Body::Rows { rows, .. }) = (self.context_last, &mut *body) {
            rows.iter_mut().for_each(|row| cell = row.pop());
        }
        match cell {
            Some(cell) => cell.to_text().map(String::from),
            None => field(body.fields(), "context").map(str::to_owned),
        }
    }

    fn done(&self, fields: &[Field]) -> Answer {
        if let Some(change) = &self.schema {
            return Answer::SchemaChange(change.clone());
        }
        if !self.answers_context {
            return Answer::Void;
        }
        let mut rows = Rows { columns: context_column(), count: 1, ..Rows::default() };
        rows.put_cell(field(fields, "context").map(str::as_bytes));
        Answer::Rows(rows)
    }

    fn rows(
        &self,
        headings: Vec<String>,
        mut cells: Vec<Vec<Cell>>,
        end: &[Field],
        warnings: &mut Vec<String>,
    ) -> Answer {
        let page = field(end, "page");
        if page.is_some() && !self.is_paged {
            // A part would be taken for the whole.
            let message = "there is more than one answer may hold: ask for it in pages (a fetch size)";
            return Answer::Error(Failure { kind: FailureKind::Invalid, message: message.to_owned() });
        }
        if self.newest_first {
            cells.sort_by_key(|row| match row.last() {
                Some(Cell::Written(at)) => std::cmp::Reverse(at.0),
                _ => std::cmp::Reverse(0),
            });
            cells.iter_mut().for_each(|row| drop(row.pop()));
            if cells.len() > 1 {
                warnings.push(format!(
                    "{} values of this key were written at the same time: each is a row, the latest first; CONTEXT(column) and USING CONTEXT replace them all",
                    cells.len()
                ));
            }
        }
        if let (true, true, Some(context)) = (self.only_context, cells.is_empty(), field(end, "context")) {
            cells.push(vec![Cell::text(context)]);
        }
        // A page counts each value once, and a statement may select it many times.
        let bytes = cells.iter().flatten().map(length).sum::<usize>();
        if bytes > CELLS_BYTES_MAX {
            let message = format!("the answer would have {bytes} bytes, and a frame has no room for that");
            return Answer::Error(Failure { kind: FailureKind::Invalid, message });
        }
        let columns = self.columns.clone().unwrap_or_else(|| texts(headings));
        let page = page.map(|page| page.to_owned().into());
        let mut rows = Rows { columns, page, count: cells.len(), cells: Vec::with_capacity(bytes) };
        cells.iter().flatten().for_each(|cell| put(&mut rows, cell));
        Answer::Rows(rows)
    }

    /// An error as drivers and their users are to take it.
    fn failure(&self, code: ErrorCode, mut message: String, fields: &[Field]) -> Failure {
        let not_applied = field(fields, "applied") != Some(Applied::Maybe.name());
        let replies = self.replies(fields);
        let kind = match code {
            ErrorCode::Syntax => FailureKind::Syntax,
            ErrorCode::Invalid | ErrorCode::BadContext | ErrorCode::TooLarge | ErrorCode::TooManySiblings => {
                FailureKind::Invalid
            }
            ErrorCode::AlreadyExists => {
                let named = |name| field(fields, name).unwrap_or_default().to_owned();
                match &self.schema {
                    Some(answer::SchemaChange { keyspace, table, .. }) => FailureKind::AlreadyExists {
                        keyspace: keyspace.clone(),
                        table: table.clone().unwrap_or_default(),
                    },
                    None => FailureKind::AlreadyExists { keyspace: named("keyspace"), table: named("table") },
                }
            }
            ErrorCode::Unauthenticated => FailureKind::BadCredentials,
            ErrorCode::Unauthorized => FailureKind::Unauthorized,
            ErrorCode::Unavailable if not_applied => FailureKind::Unavailable {
                consistency: self.consistency,
                required: replies.required,
                alive: number(fields, "alive"),
            },
            ErrorCode::Overloaded if not_applied => FailureKind::Overloaded,
            ErrorCode::NotReady if not_applied => FailureKind::Bootstrapping,
            ErrorCode::WriteTimeout => FailureKind::WriteTimeout(replies),
            ErrorCode::ReadTimeout => FailureKind::ReadTimeout(replies),
            _ if self.writes => FailureKind::WriteFailure(replies),
            _ => FailureKind::ReadFailure(replies),
        };
        if let Some(replicas) = field(fields, "replicas") {
            message.push_str(&format!(" ({replicas})"));
        }
        if !not_applied {
            message.push_str("; it may have been applied");
        }
        if let (ErrorCode::TooManySiblings, Some(context)) = (code, field(fields, "context")) {
            message.push_str(&format!("; write with USING CONTEXT '{context}'"));
        }
        if let (Some(line), Some(column)) = (field(fields, "line"), field(fields, "column")) {
            message.push_str(&format!(" (line {line}, column {column})"));
        }
        Failure { kind, message }
    }

    fn replies(&self, fields: &[Field]) -> Replies {
        let (received, required) = (number(fields, "received"), number(fields, "required"));
        Replies {
            consistency: self.consistency,
            received,
            required,
            failures: required.saturating_sub(received),
            batch: self.is_batch,
        }
    }
}

fn field<'a>(fields: &'a [Field], name: &str) -> Option<&'a str> {
    fields.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
}

fn number(fields: &[Field], name: &str) -> u32 {
    field(fields, name).and_then(|n| n.parse().ok()).unwrap_or(0)
}

/// What a write answers that was given a context.
pub(super) fn context_column() -> Arc<Columns> {
    texts(vec!["context".to_owned()])
}

fn texts(headings: Vec<String>) -> Arc<Columns> {
    let columns = headings.into_iter().map(|name| Column::new(name, Scalar::Text)).collect();
    Arc::new(Columns { keyspace: "system".to_owned(), table: "answer".to_owned(), columns })
}

/// Bytes that [`put`] adds.
fn length(cell: &Cell) -> usize {
    4 + match cell {
        Cell::Null => 0,
        Cell::Text(text) => text.as_bytes().len(),
        Cell::Value(_, bytes) => bytes.len(),
        Cell::Token(_) | Cell::Written(_) => 8,
        Cell::Seconds(_) => 4,
    }
}

fn put(rows: &mut Rows, cell: &Cell) {
    match cell {
        Cell::Null => rows.put_cell(None),
        Cell::Text(text) => rows.put_cell(Some(text.as_bytes())),
        // Stored in the protocol's form.
        Cell::Value(_, bytes) => rows.put_cell(Some(bytes)),
        Cell::Token(token) => rows.put_cell(Some(&super::signed(*token).to_be_bytes())),
        Cell::Written(at) => rows.put_cell(Some(&at.0.to_be_bytes())),
        Cell::Seconds(seconds) => {
            let seconds = i32::try_from(*seconds).unwrap_or(i32::MAX);
            rows.put_cell(Some(&seconds.to_be_bytes()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::schema::ValueType;

    #[test]
    fn no_driver_is_told_to_repeat_what_may_have_been_applied() {
        // What the default policies of drivers send again: SERVER_ERROR, UNAVAILABLE, OVERLOADED, IS_BOOTSTRAPPING, TRUNCATE_ERROR.
        let repeated = [0x0000, 0x1000, 0x1001, 0x1002, 0x1003];
        let shape = Shape { writes: true, ..Shape::default() };
        for code in ErrorCode::ALL {
            let reply = Reply::error(*code, "x").with("applied", "maybe");
            let Answer::Error(failure) = shape.answer(reply).answer else { panic!("{code}") };
            assert!(!repeated.contains(&failure.kind.code()), "{code} becomes {:?}", failure.kind);
        }
    }

    #[test]
    fn an_answer_that_no_frame_holds_is_an_error() {
        let value = Cell::Value(ValueType::Blob, vec![0; 16 << 20].into());
        let reply = Reply::rows(vec!["v".to_owned(); 16], vec![vec![value; 16]]);
        let answer = Shape::default().answer(reply).answer;
        assert!(matches!(answer, Answer::Error(Failure { kind: FailureKind::Invalid, .. })));
    }

    #[test]
    fn a_part_is_never_taken_for_the_whole() {
        let reply = || Reply::rows(vec!["k".to_owned()], vec![vec![Cell::text("a")]]).with("page", "next");
        let answer = Shape::default().answer(reply()).answer;
        assert!(matches!(answer, Answer::Error(Failure { kind: FailureKind::Invalid, .. })));
        let answer = Shape { is_paged: true, ..Shape::default() }.answer(reply()).answer;
        assert!(matches!(answer, Answer::Rows(rows) if rows.page.as_deref() == Some(b"next")));
    }
}
