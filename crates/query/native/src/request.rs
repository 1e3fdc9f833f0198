//! Native protocol requests (section 4.1).

use crate::frame::{FrameFormat, NativeFrame, ProtocolVersion, flags};
use crate::response::NativeError;
use crate::wire::{BodyReader, Malformed, consistency_code};
use bytes::Bytes;
use dunlin_types::mutation::BatchKind;
use dunlin_types::{BoundValue, Consistency};

/// Maximum number of values in all statements of a batch. Limits memory use: a null takes four bytes on the
/// wire, less if compressed, and ten times as much once decoded.
pub const BATCH_VALUES_MAX: usize = 1 << 18;
/// Maximum number of values for which memory is reserved before they have been read.
const VALUES_RESERVED_MAX: usize = 32;

/// A message from a native protocol client to the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NativeRequest {
    /// `STARTUP`: initialises the connection with named options.
    Startup(Vec<(String, String)>),
    /// `AUTH_RESPONSE`: the client's credentials.
    AuthResponse(Option<Bytes>),
    /// `OPTIONS`: requests the supported `STARTUP` options. Drivers also use it as a heartbeat.
    Options,
    /// `QUERY` or `EXECUTE`: executes a statement that is given as text, or was prepared.
    Query {
        /// The statement and its bound values.
        statement: RequestStatement,
        /// Consistency level and paging options.
        parameters: Box<Parameters>,
    },
    /// `PREPARE`: prepares a statement.
    Prepare {
        /// Statement text.
        text: String,
        /// Keyspace for unqualified names, instead of the connection's (version 5).
        keyspace: Option<String>,
    },
    /// `BATCH`: executes several writes.
    Batch {
        /// The write statements. Their 16-bit count field limits them to 65,535.
        statements: Vec<RequestStatement>,
        /// Logged, unlogged or counter batch.
        kind: BatchKind,
        /// Consistency level and timestamp for all statements.
        parameters: Box<Parameters>,
    },
    /// `REGISTER`: subscribes to events of these types.
    Register(Vec<String>),
}

/// A statement to execute, alone or in a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestStatement {
    /// Statement text or prepared statement id.
    pub query: QueryOrId,
    /// Values for the statement's bind markers.
    pub values: Vec<BoundValue>,
}

/// A statement given as text or as a prepared statement id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryOrId {
    /// Statement text.
    Text(String),
    /// Id of a prepared statement.
    Prepared(Bytes),
}

/// Parameters of a `QUERY`, `EXECUTE` or `BATCH` request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Parameters {
    /// Consistency level.
    pub consistency: Consistency,
    /// Serial consistency level, for a conditional statement. Drivers may send any level with other statements.
    pub serial: Option<Consistency>,
    /// One name per bound value, or empty if the values are positional.
    pub names: Vec<String>,
    /// Maximum rows per page; `None` disables paging.
    pub page_size: Option<u32>,
    /// Paging state from a previous response.
    pub page: Option<Bytes>,
    /// Client-side timestamp in microseconds. Drivers send it with reads too.
    pub timestamp: Option<i64>,
    /// Keyspace for unqualified names, instead of the connection's (version 5).
    pub keyspace: Option<String>,
    /// Id of the result columns that the client holds for a prepared statement (version 5).
    pub result_id: Option<Bytes>,
    /// Whether the client asks for rows without the columns that it already holds.
    pub skips_metadata: bool,
    /// Custom payload of the request frame.
    pub payload: Vec<(String, Option<Bytes>)>,
}

/// A decoded request with its tracing flag and size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodedRequest {
    /// The request message.
    pub request: NativeRequest,
    /// Whether the client requested tracing.
    pub tracing: bool,
    /// Uncompressed body length in bytes.
    pub bytes: usize,
}

/// An error here concerns a single request, and the connection stays open.
type RequestResult<T> = Result<T, NativeError>;

/// Opcodes of request messages.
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

impl DecodedRequest {
    /// Decodes a request frame.
    ///
    /// # Errors
    ///
    /// Fails if the body is malformed, decompresses to more than `bytes_max` bytes, or uses an unsupported
    /// feature.
    pub fn read(frame: NativeFrame, format: FrameFormat, bytes_max: usize) -> RequestResult<DecodedRequest> {
        let body = match format.compression {
            _ if frame.flags & flags::COMPRESSED == 0 || !format.compresses_frames() => frame.body,
            Some(algorithm) => algorithm.decompress(&frame.body, bytes_max)?,
            None => {
                return Err(NativeError::protocol(
                    "the frame is compressed, but STARTUP chose no compression",
                ));
            }
        };
        let bytes = body.len();
        let mut body = BodyReader::new(body);
        let mut parameters = Box::<Parameters>::default();
        if frame.flags & flags::PAYLOAD != 0 {
            parameters.payload = body.bytes_map("payload")?;
        }
        let request = RequestDecoder { body, version: format.version(), parameters }.request(frame.opcode)?;
        Ok(DecodedRequest { request, tracing: frame.flags & flags::TRACING != 0, bytes })
    }
}

/// Bits of the flags of QUERY, EXECUTE and BATCH.
mod query {
    pub const VALUES: i32 = 0x01;
    pub const SKIP_METADATA: i32 = 0x02;
    pub const PAGE_SIZE: i32 = 0x04;
    pub const PAGE: i32 = 0x08;
    pub const SERIAL: i32 = 0x10;
    pub const TIMESTAMP: i32 = 0x20;
    pub const NAMES: i32 = 0x40;
    pub const KEYSPACE: i32 = 0x80;
    pub const NOW_IN_SECONDS: i32 = 0x100;
}

/// The only flag of PREPARE.
const PREPARE_KEYSPACE: i32 = 0x01;

/// Decoder of the message that follows the custom payload in a frame's body.
struct RequestDecoder {
    body: BodyReader,
    version: ProtocolVersion,
    /// The parameters that have been read so far.
    parameters: Box<Parameters>,
}

impl RequestDecoder {
    fn request(mut self, code: u8) -> RequestResult<NativeRequest> {
        Ok(match code {
            opcode::STARTUP => NativeRequest::Startup(self.body.string_map("options")?),
            opcode::AUTH_RESPONSE => NativeRequest::AuthResponse(self.body.bytes("token")?),
            opcode::OPTIONS => NativeRequest::Options,
            opcode::QUERY | opcode::EXECUTE => self.query(code == opcode::EXECUTE)?,
            opcode::PREPARE => self.prepare()?,
            opcode::BATCH => self.batch()?,
            opcode::REGISTER => NativeRequest::Register(self.body.string_list("events")?),
            other => return Err(NativeError::protocol(format!("unknown request opcode {other:#04x}"))),
        })
    }

    fn prepare(mut self) -> Result<NativeRequest, Malformed> {
        let text = self.body.long_string("statement")?;
        let flags = if self.version >= ProtocolVersion::V5 { self.body.int("flags")? } else { 0 };
        let keyspace = if flags & PREPARE_KEYSPACE != 0 { self.keyspace()? } else { None };
        Ok(NativeRequest::Prepare { text, keyspace })
    }

    fn query(mut self, is_prepared: bool) -> RequestResult<NativeRequest> {
        let query = self.query_or_id(is_prepared)?;
        if is_prepared && self.version >= ProtocolVersion::V5 {
            self.parameters.result_id = Some(self.body.short_bytes("result metadata id")?);
        }

        let level = self.body.short("consistency")?;
        let flags = self.flags()?;
        let has = |bit: i32| flags & bit != 0;
        self.parameters.skips_metadata = has(query::SKIP_METADATA);

        let mut values = Vec::new();
        if has(query::VALUES) {
            let count = self.body.short("values")?;
            values = Vec::with_capacity(usize::from(count).min(VALUES_RESERVED_MAX));
            for _ in 0..count {
                if has(query::NAMES) {
                    self.parameters.names.push(self.body.string("value name")?);
                }
                values.push(self.value()?);
            }
        }

        if has(query::PAGE_SIZE) {
            // Drivers also disable paging with a page size of zero or less.
            self.parameters.page_size =
                u32::try_from(self.body.int("page size")?).ok().filter(|size| *size > 0);
        }
        if has(query::PAGE) {
            self.parameters.page = self.body.bytes("paging state")?;
        }

        self.finish(level, flags)?;
        Ok(NativeRequest::Query {
            statement: RequestStatement { query, values },
            parameters: self.parameters,
        })
    }

    fn batch(mut self) -> RequestResult<NativeRequest> {
        let kind = match self.body.byte("batch type")? {
            0 => BatchKind::Logged,
            1 => BatchKind::Unlogged,
            2 => BatchKind::Counter,
            _ => return Err(Malformed("batch type").into()),
        };

        let mut statements = Vec::new();
        let mut all_values = 0;
        for _ in 0..self.body.short("statements")? {
            let query = match self.body.byte("statement kind")? {
                is_prepared @ (0 | 1) => self.query_or_id(is_prepared == 1)?,
                _ => return Err(Malformed("statement kind").into()),
            };

            let count = self.body.short("values")?;
            all_values += usize::from(count);
            if all_values > BATCH_VALUES_MAX {
                let message = format!("too many values in batch: the maximum is {BATCH_VALUES_MAX}");
                return Err(NativeError::invalid(message));
            }

            let values = (0..count).map(|_| self.value()).collect::<Result<_, _>>()?;
            statements.push(RequestStatement { query, values });
        }

        let level = self.body.short("consistency")?;
        let flags = self.flags()?;
        self.finish(level, flags)?;
        Ok(NativeRequest::Batch { statements, kind, parameters: self.parameters })
    }

    fn query_or_id(&mut self, is_prepared: bool) -> Result<QueryOrId, Malformed> {
        if is_prepared {
            self.body.short_bytes("id").map(QueryOrId::Prepared)
        } else {
            self.body.long_string("statement").map(QueryOrId::Text)
        }
    }

    fn flags(&mut self) -> Result<i32, Malformed> {
        match self.version {
            ProtocolVersion::V5 => self.body.int("flags"),
            _ => Ok(i32::from(self.body.byte("flags")?) & !query::KEYSPACE),
        }
    }

    fn keyspace(&mut self) -> Result<Option<String>, Malformed> {
        Ok(Some(self.body.string("keyspace")?).filter(|name| !name.is_empty()))
    }

    fn value(&mut self) -> Result<BoundValue, Malformed> {
        Ok(match self.body.value("value")? {
            // Version 3 has no unset values: every negative length means null.
            BoundValue::Unset if self.version == ProtocolVersion::V3 => BoundValue::Null,
            value => value,
        })
    }

    /// Reads the trailing fields that `QUERY`, `EXECUTE` and `BATCH` share.
    fn finish(&mut self, level: u16, flags: i32) -> RequestResult<()> {
        if flags & query::SERIAL != 0 {
            self.parameters.serial = Some(consistency(self.body.short("serial consistency")?)?);
        }
        if flags & query::TIMESTAMP != 0 {
            self.parameters.timestamp = Some(self.body.long("timestamp")?);
        }
        if flags & query::KEYSPACE != 0 {
            self.parameters.keyspace = self.keyspace()?;
        }
        if flags & query::NOW_IN_SECONDS != 0 {
            return Err(NativeError::invalid(
                "now_in_seconds is not supported: values expire by the clocks of the nodes, so do not set it",
            ));
        }
        self.parameters.consistency = consistency(level)?;
        Ok(())
    }
}

/// Decodes a consistency level (section 3, `[consistency]`).
fn consistency(code: u16) -> RequestResult<Consistency> {
    Consistency::ALL
        .into_iter()
        .find(|level| consistency_code(*level) == code)
        .ok_or_else(|| NativeError::protocol(format!("unknown consistency level code {code}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{self, FrameCompression};
    use crate::response::NativeErrorKind;
    use proptest::prelude::*;

    const LZ4: FrameFormat = FrameFormat { negotiated: None, compression: Some(FrameCompression::Lz4) };

    fn read(code: u8, body: &[u8]) -> RequestResult<NativeRequest> {
        let frame = NativeFrame { flags: 0, stream: 1, opcode: code, body: Bytes::copy_from_slice(body) };
        DecodedRequest::read(frame, LZ4, 1 << 20).map(|decoded| decoded.request)
    }

    #[test]
    fn query_with_all_flags_is_decoded() {
        let mut body = vec![0, 0, 0, 1, b'x', 0, 6, 0x7d, 0, 2];
        body.extend_from_slice(&[0, 1, b'a', 0, 0, 0, 1, 9, 0, 1, b'b', 0xff, 0xff, 0xff, 0xfe]);
        body.extend_from_slice(&[0, 0, 0, 100, 0, 0, 0, 2, 7, 8, 0, 8]);
        body.extend_from_slice(&5i64.to_be_bytes());
        let parameters = Parameters {
            consistency: Consistency::LocalQuorum,
            names: vec!["a".to_owned(), "b".to_owned()],
            page_size: Some(100),
            page: Some(Bytes::from_static(&[7, 8])),
            timestamp: Some(5),
            serial: Some(Consistency::Serial),
            ..Parameters::default()
        };
        let values = vec![BoundValue::Value(Bytes::from_static(&[9])), BoundValue::Unset];
        let statement = RequestStatement { query: QueryOrId::Text("x".to_owned()), values };
        assert_eq!(read(7, &body), Ok(NativeRequest::Query { statement, parameters: parameters.into() }));
        for end in 0..body.len() {
            assert_eq!(read(7, &body[..end]).unwrap_err().kind, NativeErrorKind::Protocol, "{end} bytes");
        }
    }

    #[test]
    fn batch_mixes_text_and_prepared_statements() {
        let body = [1, 0, 2, 0, 0, 0, 0, 1, b'x', 0, 0, 1, 0, 1, 5, 0, 1, 0xff, 0xff, 0xff, 0xff, 0, 4, 0];
        let Ok(NativeRequest::Batch { statements, kind: BatchKind::Unlogged, parameters }) = read(13, &body)
        else {
            panic!("expected a batch request")
        };
        assert_eq!(statements[0].query, QueryOrId::Text("x".to_owned()));
        assert_eq!(statements[1].query, QueryOrId::Prepared(Bytes::from_static(&[5])));
        assert_eq!(statements[1].values, [BoundValue::Null]);
        assert_eq!(parameters.consistency, Consistency::Quorum);
        let counters = [&[2][..], &body[1..]].concat();
        assert!(matches!(read(13, &counters), Ok(NativeRequest::Batch { kind: BatchKind::Counter, .. })));
    }

    #[test]
    fn batch_value_count_is_limited() {
        let nulls = [&[1, 0, 0, 0xff, 0xff][..], &[0xff; 4 * 65_535]].concat();
        for (statements, is_accepted) in [(4, true), (5, false)] {
            let body = [&[1, 0, statements][..], &nulls.repeat(statements.into()), &[0, 4, 0]].concat();
            let mut out = Vec::new();
            frame::put(&mut out, (1, opcode::BATCH, 0), LZ4, |out| out.extend_from_slice(&body));
            assert!(out.len() < body.len() / 100);
            let body = Bytes::from(out.split_off(frame::HEADER_BYTES));
            let frame = NativeFrame { flags: flags::COMPRESSED, stream: 1, opcode: opcode::BATCH, body };
            assert_eq!(DecodedRequest::read(frame, LZ4, 32 << 20).is_ok(), is_accepted);
        }
    }

    #[test]
    fn consistency_codes_match_specification() {
        for level in Consistency::ALL {
            assert_eq!(consistency(consistency_code(level)), Ok(level));
        }
        assert_eq!(consistency(9), Ok(Consistency::LocalSerial));
        assert_eq!(consistency(99).unwrap_err().kind, NativeErrorKind::Protocol);
    }

    #[test]
    fn compressed_request_reports_uncompressed_size() {
        let mut body = 2000i32.to_be_bytes().to_vec();
        body.resize(2004, b'x');
        let mut out = Vec::new();
        frame::put(&mut out, (1, opcode::PREPARE, 0), LZ4, |out| out.extend_from_slice(&body));
        assert!(out.len() < 200);
        let body = Bytes::from(out.split_off(frame::HEADER_BYTES));
        let frame = NativeFrame { flags: flags::COMPRESSED, stream: 1, opcode: opcode::PREPARE, body };
        let decoded = DecodedRequest::read(frame, LZ4, 1 << 20).unwrap();
        let expected = NativeRequest::Prepare { text: "x".repeat(2000), keyspace: None };
        assert_eq!((decoded.request, decoded.bytes), (expected, 2004));
    }

    #[test]
    fn version_5_has_wider_flags_a_keyspace_and_a_result_id() {
        let read = |opcode, body: &'static [u8]| {
            // Only segments are compressed, so the frame's flag is ignored.
            let frame = NativeFrame { flags: flags::COMPRESSED, stream: 1, opcode, body: body.into() };
            let format = FrameFormat { negotiated: Some(ProtocolVersion::V5), ..LZ4 };
            DecodedRequest::read(frame, format, 100).map(|decoded| decoded.request)
        };
        let keyspace = Some("k".to_owned());
        let prepare = NativeRequest::Prepare { text: "x".to_owned(), keyspace: keyspace.clone() };
        assert_eq!(read(opcode::PREPARE, b"\0\0\0\x01x\0\0\0\x01\0\x01k"), Ok(prepare));
        let parameters = Parameters { consistency: Consistency::One, keyspace, ..Parameters::default() };
        assert_eq!(
            read(opcode::BATCH, b"\0\0\0\0\x01\0\0\0\x80\0\x01k"),
            Ok(NativeRequest::Batch {
                statements: vec![],
                kind: BatchKind::Logged,
                parameters: parameters.clone().into()
            })
        );
        let statement = RequestStatement { query: QueryOrId::Prepared("i".into()), values: vec![] };
        let parameters = Parameters { result_id: Some("r".into()), skips_metadata: true, ..parameters };
        assert_eq!(
            read(opcode::EXECUTE, b"\0\x01i\0\x01r\0\x01\0\0\0\x82\0\x01k"),
            Ok(NativeRequest::Query { statement, parameters: parameters.into() })
        );
        let with_time = read(opcode::QUERY, b"\0\0\0\x01x\0\x01\0\0\x01\0\0\0\0\x09");
        assert_eq!(with_time.unwrap_err().kind, NativeErrorKind::Invalid);
    }

    #[test]
    fn unset_is_null_in_version_3() {
        let body = Bytes::from_static(b"\0\0\0\x01x\0\x01\x01\0\x01\xff\xff\xff\xfe");
        for (version, value) in ProtocolVersion::ALL.into_iter().zip([BoundValue::Null, BoundValue::Unset]) {
            let frame = NativeFrame { flags: 0, stream: 1, opcode: opcode::QUERY, body: body.clone() };
            let format = FrameFormat { negotiated: Some(version), compression: None };
            let request = DecodedRequest::read(frame, format, 100).unwrap().request;
            assert!(matches!(request, NativeRequest::Query { statement, .. } if statement.values == [value]));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_body_does_not_panic(code in 0u8..20, flags: u8, body: Vec<u8>, version in 3u8..=5) {
            let format = FrameFormat { negotiated: ProtocolVersion::from_number(version), ..LZ4 };
            let _ = DecodedRequest::read(NativeFrame { flags, stream: 0, opcode: code, body: body.into() }, format, 1000);
        }
    }
}
