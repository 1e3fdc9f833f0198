//! Decoding of native protocol responses, as a driver does it. Any error that drivers retry automatically is
//! treated as a guarantee that nothing was applied.

use crate::replies::FALLBACKS;
use bytes::Bytes;
use dunlin_cql::{CqlReply, ReplyCell};
use dunlin_native::FrameCompression;
use dunlin_native::frame::flags;
use dunlin_native::wire::{BodyReader, Malformed};
use dunlin_types::ErrorCode;

// Type codes of columns.
const BIGINT: u16 = 0x0002;
const BOOLEAN: u16 = 0x0004;
const COUNTER: u16 = 0x0005;

#[derive(Debug, PartialEq)]
pub(super) enum DriverResponse {
    /// READY or AUTH_SUCCESS.
    Ready,
    Authenticate,
    Prepared(Bytes),
    Unprepared(Bytes),
    /// A page of rows that is not the last, with the paging state for the next page.
    Page(CqlReply, Bytes),
    /// Final response to a statement.
    Reply(CqlReply),
}

type DriverDecodeResult = Result<DriverResponse, Malformed>;

impl DriverResponse {
    pub fn decode(bits: u8, opcode: u8, body: Bytes) -> DriverDecodeResult {
        let has = |bit: u8| bits & bit != 0;
        let reader = &mut BodyReader::new(if has(flags::COMPRESSED) {
            FrameCompression::Lz4.decompress(&body, usize::MAX)?
        } else {
            body
        });
        let warnings = if has(flags::WARNING) { reader.string_list("warnings")? } else { Vec::new() };
        let payload = if has(flags::PAYLOAD) { reader.bytes_map("payload")?.pop() } else { None };
        let response = match opcode {
            0x00 => error(reader)?,
            0x02 | 0x10 => DriverResponse::Ready,
            0x03 => DriverResponse::Authenticate,
            0x08 => match reader.int("kind")? {
                2 => rows(reader)?,
                4 => DriverResponse::Prepared(reader.short_bytes("id")?),
                _ => DriverResponse::Reply(CqlReply::ok()),
            },
            _ => return Err(Malformed("opcode")),
        };
        let response = match payload {
            Some((key, Some(time))) if key == "dunlin.writetime" => {
                let bytes = time[..].try_into().map_err(|_| Malformed("write time"))?;
                response.with("writetime", &u64::from_be_bytes(bytes).to_string())
            }
            Some((_, Some(context))) => response.with("context", &String::from_utf8_lossy(&context)),
            _ => response,
        };
        let fallbacks = warnings.iter().find_map(|text| text.strip_prefix("fallbacks=")?.split_once(':'));
        Ok(match fallbacks {
            Some((count, _)) => response.with(FALLBACKS, count),
            None => response,
        })
    }

    /// Adds a field of the text protocol, if this is a response to a statement.
    fn with(self, name: &'static str, value: &str) -> DriverResponse {
        match self {
            DriverResponse::Page(page, state) => DriverResponse::Page(page.with(name, value), state),
            DriverResponse::Reply(reply) => DriverResponse::Reply(reply.with(name, value)),
            other => other,
        }
    }

    pub fn into_reply(self) -> CqlReply {
        let DriverResponse::Reply(reply) = self else {
            panic!("unexpected response type for this request: {self:?}")
        };
        reply
    }
}

/// Decodes a rows result. All columns that the workload reads are text, except counts, counters and `[applied]`.
fn rows(reader: &mut BodyReader) -> DriverDecodeResult {
    let (bits, count) = (reader.int("flags")?, reader.int("columns")?);
    let page = if bits & 0x02 != 0 { reader.bytes("paging state")? } else { None };
    if bits & 0x08 != 0 {
        reader.short_bytes("result metadata id")?;
    }
    reader.string("keyspace")?;
    reader.string("table")?;
    let (mut columns, mut rows) = (Vec::new(), Vec::<Vec<ReplyCell>>::new());
    let mut types = Vec::new();
    for _ in 0..count {
        columns.push(reader.string("column")?);
        types.push(reader.short("type")?);
    }
    for _ in 0..reader.int("rows")? {
        let cell = |code: &u16| {
            let Some(cell) = reader.bytes("cell")? else { return Ok(ReplyCell::Null) };
            Ok(match cell[..].try_into() {
                Ok(bytes) if matches!(*code, BIGINT | COUNTER) => {
                    ReplyCell::text(i64::from_be_bytes(bytes).to_string())
                }
                _ if *code == BOOLEAN => ReplyCell::text((cell[..] != [0]).to_string()),
                _ => ReplyCell::text(String::from_utf8_lossy(&cell)),
            })
        };
        rows.push(types.iter().map(cell).collect::<Result<_, _>>()?);
    }
    Ok(match page {
        Some(state) => DriverResponse::Page(CqlReply::rows(columns, rows), state),
        // A write with a context returns its new context as a single row.
        None if columns == ["context"] => DriverResponse::Reply(match rows[0][0].to_text() {
            Some(context) => CqlReply::ok_with("context", context),
            None => CqlReply::ok(),
        }),
        None => DriverResponse::Reply(CqlReply::rows(columns, rows)),
    })
}

fn error(reader: &mut BodyReader) -> DriverDecodeResult {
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
        0x2500 => return reader.short_bytes("id").map(DriverResponse::Unprepared),
        // The statements, password and permissions are all valid, so no fault can justify any other error.
        _ => panic!("unexpected native protocol error {number:#06x}: {message}"),
    };
    Ok(DriverResponse::Reply(CqlReply::error(code, message).with("applied", applied)))
}
