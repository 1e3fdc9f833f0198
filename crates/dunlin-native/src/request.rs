//! What clients ask (section 4.1).

use crate::frame::{self, Frame, flags};
use crate::wire::{Malformed, Reader, Value};
use bytes::Bytes;
use dunlin_types::Consistency;

/// Statements of one batch, at most: the field has no room for more.
type Statements = Vec<BatchStatement>;

/// Values of all statements of a batch, at most: a null takes four bytes, less once compressed, and ten times that when read.
pub const BATCH_VALUES_MAX: usize = 1 << 18;

/// A request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// The first of a connection: options by name.
    Startup(Vec<(String, String)>),
    /// The answer to a question for credentials.
    AuthResponse(Option<Bytes>),
    /// What is spoken here? Also a sign of life.
    Options,
    /// Run a statement.
    Query {
        /// Its text.
        text: String,
        /// The rest.
        parameters: Parameters,
    },
    /// Get a statement ready.
    Prepare(String),
    /// Run a prepared statement.
    Execute {
        /// Of the statement.
        id: Bytes,
        /// The rest.
        parameters: Parameters,
    },
    /// Run writes, each on its own.
    Batch {
        /// The writes.
        statements: Statements,
        /// Level and time of all of them.
        parameters: Parameters,
    },
    /// Tell of events of these kinds.
    Register(Vec<String>),
}

/// A statement of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchStatement {
    /// Which.
    pub what: Batched,
    /// For its markers.
    pub values: Vec<Value>,
}

/// How a batch names a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Batched {
    /// By its text.
    Text(String),
    /// By its id.
    Prepared(Bytes),
}

/// What comes with a statement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Parameters {
    /// Its level.
    pub consistency: Consistency,
    /// For its markers.
    pub values: Vec<Value>,
    /// Names of the values, where they have some: as many.
    pub names: Vec<String>,
    /// Rows of a page; `None`: all in one answer.
    pub page_size: Option<u32>,
    /// Where the page begins, as an earlier answer said.
    pub page: Option<Bytes>,
    /// The client's time for the statement, microseconds. Also a read has one.
    pub timestamp: Option<i64>,
    /// The custom payload of its frame.
    pub payload: Vec<(String, Option<Bytes>)>,
}

/// What a request carries beside itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asked {
    /// The request.
    pub request: Request,
    /// A trace is asked for.
    pub tracing: bool,
    /// Length of its body once it is no longer compressed.
    pub bytes: usize,
}

/// A request that cannot be understood. The connection goes on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Not a request of the protocol.
    #[error("{0}")]
    Protocol(String),
    /// One that this server does not serve.
    #[error("{0}")]
    Invalid(String),
}

impl From<Malformed> for RequestError {
    fn from(error: Malformed) -> RequestError {
        RequestError::Protocol(error.to_string())
    }
}

type Read<T> = Result<T, RequestError>;

/// Numbers of the requests.
#[allow(missing_docs, reason = "named as in section 2.4")]
pub mod opcode {
    pub const STARTUP: u8 = 0x01;
    pub const OPTIONS: u8 = 0x05;
    pub const QUERY: u8 = 0x07;
    pub const PREPARE: u8 = 0x09;
    pub const EXECUTE: u8 = 0x0a;
    pub const REGISTER: u8 = 0x0b;
    pub const BATCH: u8 = 0x0d;
    pub const AUTH_RESPONSE: u8 = 0x0f;
}

impl Asked {
    /// Reads a frame; a compressed body becomes at most so many bytes.
    pub fn read(frame: Frame, bytes_max: usize) -> Read<Asked> {
        let body = match frame.flags & flags::COMPRESSED {
            0 => frame.body,
            _ => frame::decompress(&frame.body, bytes_max)?,
        };
        let bytes = body.len();
        let mut reader = Reader::new(body);
        let payload =
            if frame.flags & flags::PAYLOAD != 0 { reader.bytes_map("payload")? } else { Vec::new() };
        let mut request = Request::read(frame.opcode, &mut reader)?;
        if let Request::Query { parameters, .. }
        | Request::Execute { parameters, .. }
        | Request::Batch { parameters, .. } = &mut request
        {
            parameters.payload = payload;
        }
        Ok(Asked { request, tracing: frame.flags & flags::TRACING != 0, bytes })
    }
}

impl Request {
    fn read(code: u8, reader: &mut Reader) -> Read<Request> {
        Ok(match code {
            opcode::STARTUP => Request::Startup(reader.string_map("options")?),
            opcode::AUTH_RESPONSE => Request::AuthResponse(reader.bytes("token")?),
            opcode::OPTIONS => Request::Options,
            opcode::QUERY => Request::Query {
                text: reader.long_string("statement")?,
                parameters: Parameters::read(reader)?,
            },
            opcode::PREPARE => Request::Prepare(reader.long_string("statement")?),
            opcode::EXECUTE => {
                Request::Execute { id: reader.short_bytes("id")?, parameters: Parameters::read(reader)? }
            }
            opcode::BATCH => batch(reader)?,
            opcode::REGISTER => Request::Register(reader.string_list("events")?),
            other => return Err(RequestError::Protocol(format!("no request has the opcode {other:#04x}"))),
        })
    }
}

/// Bits of the flags of QUERY, EXECUTE and BATCH.
mod query {
    pub const VALUES: u8 = 0x01;
    pub const PAGE_SIZE: u8 = 0x04;
    pub const PAGE: u8 = 0x08;
    pub const SERIAL: u8 = 0x10;
    pub const TIMESTAMP: u8 = 0x20;
    pub const NAMES: u8 = 0x40;
}

impl Parameters {
    fn read(reader: &mut Reader) -> Read<Parameters> {
        let level = reader.short("consistency")?;
        let flags = reader.byte("flags")?;
        let has = |bit: u8| flags & bit != 0;
        let mut parameters = Parameters::default();
        if has(query::VALUES) {
            for _ in 0..reader.short("values")? {
                if has(query::NAMES) {
                    parameters.names.push(reader.string("name of a value")?);
                }
                parameters.values.push(reader.value("value")?);
            }
        }
        if has(query::PAGE_SIZE) {
            // Drivers say "no pages" by a size that is none, too.
            parameters.page_size = u32::try_from(reader.int("page size")?).ok().filter(|size| *size > 0);
        }
        if has(query::PAGE) {
            parameters.page = reader.bytes("paging state")?;
        }
        parameters.read_rest(flags, reader)?;
        parameters.consistency = consistency(level)?;
        Ok(parameters)
    }

    /// What QUERY and BATCH have in common.
    fn read_rest(&mut self, flags: u8, reader: &mut Reader) -> Read<()> {
        if flags & query::SERIAL != 0 {
            // Of conditional statements, which there are none of; some drivers always send it.
            reader.short("serial consistency")?;
        }
        if flags & query::TIMESTAMP != 0 {
            self.timestamp = Some(reader.long("timestamp")?);
        }
        Ok(())
    }
}

fn batch(reader: &mut Reader) -> Read<Request> {
    const COUNTER: u8 = 2;
    let kind = reader.byte("kind of the batch")?;
    let (mut statements, mut all_values) = (Statements::new(), 0);
    for _ in 0..reader.short("statements")? {
        let what = match reader.byte("kind of a statement")? {
            0 => Batched::Text(reader.long_string("statement")?),
            1 => Batched::Prepared(reader.short_bytes("id")?),
            _ => return Err(Malformed("kind of a statement").into()),
        };
        let count = reader.short("values")?;
        all_values += usize::from(count);
        if all_values > BATCH_VALUES_MAX {
            return Err(RequestError::Invalid(format!("a batch has at most {BATCH_VALUES_MAX} values")));
        }
        let values = (0..count).map(|_| reader.value("value")).collect::<Result<_, _>>()?;
        statements.push(BatchStatement { what, values });
    }
    let level = reader.short("consistency")?;
    let flags = reader.byte("flags")?;
    let mut parameters = Parameters::default();
    parameters.read_rest(flags, reader)?;
    parameters.consistency = consistency(level)?;
    match kind {
        COUNTER => Err(RequestError::Invalid("there are no counters".to_owned())),
        _ => Ok(Request::Batch { statements, parameters }),
    }
}

/// A level by its number (section 3, `[consistency]`).
fn consistency(code: u16) -> Read<Consistency> {
    let serial = "SERIAL is for conditional statements, which there are none of: read at QUORUM";
    match code {
        8 | 9 => Err(RequestError::Invalid(serial.to_owned())),
        _ => Consistency::ALL
            .into_iter()
            .find(|level| consistency_code(*level) == code)
            .ok_or_else(|| RequestError::Protocol(format!("no consistency level has the number {code}"))),
    }
}

/// The number of a level.
pub fn consistency_code(level: Consistency) -> u16 {
    match level {
        Consistency::Any => 0x0,
        Consistency::One => 0x1,
        Consistency::Two => 0x2,
        Consistency::Three => 0x3,
        Consistency::Quorum => 0x4,
        Consistency::All => 0x5,
        Consistency::LocalQuorum => 0x6,
        Consistency::EachQuorum => 0x7,
        Consistency::LocalOne => 0xa,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(code: u8, body: &[u8]) -> Read<Request> {
        let frame = Frame { flags: 0, stream: 1, opcode: code, body: Bytes::copy_from_slice(body) };
        Asked::read(frame, 1 << 20).map(|asked| asked.request)
    }

    #[test]
    fn a_query_with_everything() {
        let mut body = vec![0, 0, 0, 1, b'x', 0, 6, 0x7d, 0, 2];
        body.extend_from_slice(&[0, 1, b'a', 0, 0, 0, 1, 9, 0, 1, b'b', 0xff, 0xff, 0xff, 0xfe]);
        body.extend_from_slice(&[0, 0, 0, 100, 0, 0, 0, 2, 7, 8, 0, 8]);
        body.extend_from_slice(&5i64.to_be_bytes());
        let parameters = Parameters {
            consistency: Consistency::LocalQuorum,
            values: vec![Value::Bytes(Bytes::from_static(&[9])), Value::Unset],
            names: vec!["a".to_owned(), "b".to_owned()],
            page_size: Some(100),
            page: Some(Bytes::from_static(&[7, 8])),
            timestamp: Some(5),
            ..Parameters::default()
        };
        assert_eq!(read(7, &body), Ok(Request::Query { text: "x".to_owned(), parameters }));
        for end in 0..body.len() {
            assert!(matches!(read(7, &body[..end]), Err(RequestError::Protocol(_))), "{end} bytes");
        }
    }

    #[test]
    fn a_batch_mixes_texts_and_ids() {
        let body = [1, 0, 2, 0, 0, 0, 0, 1, b'x', 0, 0, 1, 0, 1, 5, 0, 1, 0xff, 0xff, 0xff, 0xff, 0, 4, 0];
        let Ok(Request::Batch { statements, parameters }) = read(13, &body) else { panic!("a batch") };
        assert_eq!(statements[0].what, Batched::Text("x".to_owned()));
        assert_eq!(statements[1].what, Batched::Prepared(Bytes::from_static(&[5])));
        assert_eq!(statements[1].values, [Value::Null]);
        assert_eq!(parameters.consistency, Consistency::Quorum);
        let counters = [&[2][..], &body[1..]].concat();
        assert_eq!(read(13, &counters), Err(RequestError::Invalid("there are no counters".to_owned())));
    }

    #[test]
    fn a_small_frame_does_not_become_millions_of_values() {
        let nulls = [&[1, 0, 0, 0xff, 0xff][..], &[0xff; 4 * 65_535]].concat();
        for (statements, is_taken) in [(4, true), (5, false)] {
            let body = [&[1, 0, statements][..], &nulls.repeat(statements.into()), &[0, 4, 0]].concat();
            let mut out = Vec::new();
            frame::put(&mut out, (1, opcode::BATCH, 0), true, |out| out.extend_from_slice(&body));
            assert!(out.len() < body.len() / 100);
            let body = Bytes::from(out.split_off(frame::HEADER_BYTES));
            let frame = Frame { flags: flags::COMPRESSED, stream: 1, opcode: opcode::BATCH, body };
            assert_eq!(Asked::read(frame, 32 << 20).is_ok(), is_taken);
        }
    }

    #[test]
    fn levels_have_the_numbers_of_the_specification() {
        for level in Consistency::ALL {
            assert_eq!(consistency(consistency_code(level)), Ok(level));
        }
        assert!(matches!(consistency(9), Err(RequestError::Invalid(_))));
        assert!(matches!(consistency(99), Err(RequestError::Protocol(_))));
    }

    #[test]
    fn a_compressed_request_is_as_long_as_what_it_says() {
        let mut body = 2000i32.to_be_bytes().to_vec();
        body.resize(2004, b'x');
        let mut out = Vec::new();
        frame::put(&mut out, (1, opcode::PREPARE, 0), true, |out| out.extend_from_slice(&body));
        assert!(out.len() < 200);
        let body = Bytes::from(out.split_off(frame::HEADER_BYTES));
        let frame = Frame { flags: flags::COMPRESSED, stream: 1, opcode: opcode::PREPARE, body };
        let asked = Asked::read(frame, 1 << 20).unwrap();
        assert_eq!((asked.request, asked.bytes), (Request::Prepare("x".repeat(2000)), 2004));
    }

    proptest! {
        #[test]
        fn no_body_makes_it_panic(code in 0u8..20, flags: u8, body: Vec<u8>) {
            let _ = Asked::read(Frame { flags, stream: 0, opcode: code, body: body.into() }, 1000);
        }
    }
}
