//! Answers as a driver reads them. Whatever drivers send again by themselves counts as a promise that nothing was applied.

use bytes::Bytes;
use dunlin_cql::{Cell, Reply};
use dunlin_native::frame::{self, flags};
use dunlin_native::wire::{Malformed, Reader};
use dunlin_types::ErrorCode;

#[derive(Debug, PartialEq)]
pub(super) enum Answer {
    /// READY or AUTH_SUCCESS.
    Ready,
    Authenticate,
    Prepared(Bytes),
    Unprepared(Bytes),
    /// Rows, and where the next ones begin.
    Page(Vec<Vec<Cell>>, Bytes),
    /// The end of a statement.
    Reply(Reply),
}

type Read = Result<Answer, Malformed>;

impl Answer {
    pub fn read(bits: u8, opcode: u8, body: Bytes) -> Read {
        let has = |bit: u8| bits & bit != 0;
        let reader = &mut Reader::new(if has(flags::COMPRESSED) {
            frame::decompress(&body, usize::MAX)?
        } else {
            body
        });
        if has(flags::WARNING) {
            reader.string_list("warnings")?;
        }
        let context = if has(flags::PAYLOAD) {
            reader.bytes_map("payload")?.pop().and_then(|entry| entry.1)
        } else {
            None
        };
        let answer = match opcode {
            0x00 => error(reader)?,
            0x02 | 0x10 => Answer::Ready,
            0x03 => Answer::Authenticate,
            0x08 => match reader.int("kind")? {
                2 => rows(reader)?,
                4 => Answer::Prepared(reader.short_bytes("id")?),
                _ => Answer::Reply(Reply::ok()),
            },
            _ => return Err(Malformed("opcode")),
        };
        Ok(match (answer, context) {
            (Answer::Reply(reply), Some(context)) => {
                Answer::Reply(reply.with("context", String::from_utf8_lossy(&context)))
            }
            (answer, _) => answer,
        })
    }

    pub fn into_reply(self) -> Reply {
        let Answer::Reply(reply) = self else { panic!("{self:?} answers another request") };
        reply
    }
}

/// All columns that the workload reads are text.
fn rows(reader: &mut Reader) -> Read {
    let (bits, count) = (reader.int("flags")?, reader.int("columns")?);
    let page = if bits & 0x02 != 0 { reader.bytes("paging state")? } else { None };
    reader.string("keyspace")?;
    reader.string("table")?;
    let (mut columns, mut rows) = (Vec::new(), Vec::<Vec<Cell>>::new());
    for _ in 0..count {
        columns.push(reader.string("column")?);
        reader.short("type")?;
    }
    for _ in 0..reader.int("rows")? {
        let cell = |_| {
            Ok(reader.bytes("cell")?.map_or(Cell::Null, |cell| Cell::text(String::from_utf8_lossy(&cell))))
        };
        rows.push((0..count).map(cell).collect::<Result<_, _>>()?);
    }
    Ok(match page {
        Some(state) => Answer::Page(rows, state),
        // The answer to a write with a context.
        None if columns == ["context"] => Answer::Reply(match rows[0][0].to_text() {
            Some(context) => Reply::ok_with("context", context),
            None => Reply::ok(),
        }),
        None => Answer::Reply(Reply::rows(columns, rows)),
    })
}

fn error(reader: &mut Reader) -> Read {
    let (number, message) = (reader.int("code")?, reader.string("message")?);
    let (code, applied) = match number {
        0x1000 => (ErrorCode::Unavailable, "no"),
        0x1001 => (ErrorCode::Overloaded, "no"),
        0x1002 => (ErrorCode::NotReady, "no"),
        0x1100 => (ErrorCode::WriteTimeout, "maybe"),
        0x1200 => (ErrorCode::ReadTimeout, "no"),
        0x1300 => (ErrorCode::ReadFailure, "no"),
        0x1500 => (ErrorCode::WriteFailure, "maybe"),
        0x2200 if message.contains("may have been applied") => (ErrorCode::Invalid, "maybe"),
        0x2200 => (ErrorCode::Invalid, "no"),
        0x2400 => (ErrorCode::AlreadyExists, "no"),
        0x2500 => return reader.short_bytes("id").map(Answer::Unprepared),
        // Statements are well-formed, the password is right and the role has its permissions: no fault changes that.
        _ => panic!("error {number:#06x}: {message}"),
    };
    Ok(Answer::Reply(Reply::error(code, message).with("applied", applied)))
}
