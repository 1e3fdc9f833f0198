//! Encoding of workload statements as a driver sends them: values, consistency level and timestamp separate
//! from the text.

use crate::table_options::COUNTERS_TABLE;
use bytes::Bytes;
use dunlin_check::oracle::TableMode;
use dunlin_native::frame::{ProtocolVersion, flags};
use dunlin_native::request::opcode;
use dunlin_native::wire::{consistency_code, put_bytes, put_int, put_short, put_short_bytes, put_string};
use dunlin_types::Consistency;

/// Default page size, kept small so that scans span several pages.
const PAGE_ROWS: i32 = 8;

#[derive(Default)]
pub(super) struct DriverRequest {
    pub statements: Vec<DriverStatement>,
    /// Whether the request reads or writes rows.
    pub is_data: bool,
    pub page: Option<Bytes>,
    pub page_rows: Option<u16>,
    /// Logged, unlogged or counter batch: 0, 1 or 2.
    batch_type: u8,
    is_batch: bool,
    level: Consistency,
    timestamp: Option<i64>,
    /// Whether the request is a conditional statement or changes counters.
    uses_paxos: bool,
    is_local_serial: bool,
    /// Request id of a statement that uses Paxos.
    id: Option<u128>,
}

pub(super) struct DriverStatement {
    pub text: String,
    values: Vec<String>,
}

impl DriverRequest {
    /// Converts workload statement text to a request. Assumes that no string contains a quote or semicolon,
    /// and that a batch has one consistency level.
    pub fn from_text(text: &str, mode: TableMode) -> DriverRequest {
        let batch = text.split_once(" BATCH ").and_then(|(_, text)| text.strip_suffix(" APPLY BATCH;"));
        let batch_type = match text.split(' ').nth(1) {
            Some("UNLOGGED") => 1,
            Some("COUNTER") => 2,
            _ => 0,
        };
        let is_read = text.starts_with("SELECT") || text.starts_with("WATCH");
        let uses_paxos = !is_read && (text.contains(" IF ") || text.contains(COUNTERS_TABLE));
        let is_data = is_read
            || ["BEGIN", "INSERT", "UPDATE", "DELETE"].iter().any(|keyword| text.starts_with(keyword));
        let mut request = DriverRequest {
            is_data,
            batch_type,
            uses_paxos,
            is_batch: batch.is_some(),
            ..DriverRequest::default()
        };
        for text in batch.unwrap_or(text).split_terminator(';') {
            let text = text.trim().to_owned();
            let statement =
                if is_data { request.bind(text, mode) } else { DriverStatement { text, values: Vec::new() } };
            request.statements.push(statement);
        }
        request
    }

    fn bind(&mut self, mut text: String, mode: TableMode) -> DriverStatement {
        for level in Consistency::ALL.into_iter().chain([Consistency::Serial, Consistency::LocalSerial]) {
            if let Some((before, after)) = text.split_once(&format!("CONSISTENCY {level} AND ")) {
                (text, self.level) = ([before, after].concat(), level);
            }
        }
        if self.uses_paxos {
            self.take_paxos_options(&mut text);
        }
        // A driver resumes a watch with a bound token or with the paging state; the `WAIT` selects which.
        if text.contains("000ms AND SINCE '") {
            self.page = take_option(&mut text, " AND SINCE ").map(|token| token.replace('\'', "").into());
        }
        self.timestamp = match mode {
            _ if self.is_batch => None,
            // Drivers send a timestamp with every request. It must neither date nor identify this one.
            _ if self.uses_paxos => Some(1),
            TableMode::LastWriteWins => take_option(&mut text, " AND TIMESTAMP ")
                .map(|micros| micros.parse().expect("the workload writes numeric timestamps")),
            // Drivers have no request ids; a retry is identified by carrying the same timestamp.
            TableMode::Siblings => take_option(&mut text, " AND REQUEST ").map(|id| {
                i64::from_str_radix(&id[25..37], 16).expect("a request id must end in 12 hex digits")
            }),
        };
        let mut statement = DriverStatement { text: String::new(), values: Vec::new() };
        for (at, part) in text.split('\'').enumerate() {
            if at % 2 == 0 || statement.text.ends_with("REQUEST ") {
                statement.text += part;
            } else {
                statement.text.push('?');
                statement.values.push(part.to_owned());
            }
        }
        statement
    }

    /// Moves the request id and the serial consistency level from the text to the frame.
    fn take_paxos_options(&mut self, text: &mut String) {
        if let Some(id) = take_option(text, " AND REQUEST ") {
            self.id =
                Some(u128::from_str_radix(&id.replace(['-', '\''], ""), 16).expect("a request id is a UUID"));
        }
        self.is_local_serial |= take_option(text, " AND SERIAL CONSISTENCY ").is_some();
        // A batch frame has no place for the batch's timeout.
        if let Some((_, statement)) =
            text.strip_prefix("USING TIMEOUT ").and_then(|rest| rest.split_once(' '))
        {
            *text = statement.to_owned();
        }
    }

    fn payload(&self) -> Vec<u8> {
        let id = self.id.map(u128::to_be_bytes);
        let (key, value): (&str, &[u8]) = match &id {
            Some(id) => ("dunlin.request", id),
            None if self.uses_paxos && self.is_data => return vec![0, 0],
            // With a payload, reads return all siblings, and upserts and absent keys return their context.
            None => ("dunlin.request", &[]),
        };
        let mut payload = vec![0, 1];
        put_string(&mut payload, key);
        put_bytes(&mut payload, Some(value));
        payload
    }

    /// Encodes the request as flags, opcode and body. Uses the prepared statement `ids`, or the statement
    /// texts if `ids` is empty.
    pub fn frame(&self, ids: &[Bytes], version: ProtocolVersion) -> (u8, u8, Vec<u8>) {
        let mut body = self.payload();
        let serial = self.is_local_serial.then(|| consistency_code(Consistency::LocalSerial));
        let serial_flag = serial.map_or(0, |_| 0x10);
        let name = |body: &mut Vec<u8>, at: usize| match ids.get(at) {
            Some(id) => put_short_bytes(body, id),
            None => put_bytes(body, Some(self.statements[at].text.as_bytes())),
        };
        let is_v5 = version >= ProtocolVersion::V5;
        let put_flags =
            |body: &mut Vec<u8>, bits: u8| if is_v5 { put_int(body, bits.into()) } else { body.push(bits) };
        if self.is_batch {
            body.push(self.batch_type);
            put_short(&mut body, self.statements.len() as u16);
            for (at, statement) in self.statements.iter().enumerate() {
                body.push((!ids.is_empty()).into());
                name(&mut body, at);
                statement.put_values(&mut body);
            }
            put_short(&mut body, consistency_code(self.level));
            put_flags(&mut body, serial_flag);
            body.extend(serial.into_iter().flat_map(u16::to_be_bytes));
            return (flags::PAYLOAD, opcode::BATCH, body);
        }
        name(&mut body, 0);
        if is_v5 && !ids.is_empty() {
            // The driver keeps no result columns, so it has no result metadata id.
            put_short_bytes(&mut body, &[]);
        }
        put_short(&mut body, consistency_code(self.level));
        // Query flags: values and page size, serial consistency, paging state, timestamp.
        put_flags(
            &mut body,
            0x05 | serial_flag | self.page.as_ref().map_or(0, |_| 0x08) | self.timestamp.map_or(0, |_| 0x20),
        );
        self.statements[0].put_values(&mut body);
        put_int(&mut body, self.page_rows.map_or(PAGE_ROWS, i32::from));
        if let Some(page) = &self.page {
            put_bytes(&mut body, Some(page));
        }
        body.extend(serial.into_iter().flat_map(u16::to_be_bytes));
        body.extend(self.timestamp.into_iter().flat_map(i64::to_be_bytes));
        (flags::PAYLOAD, if ids.is_empty() { opcode::QUERY } else { opcode::EXECUTE }, body)
    }
}

impl DriverStatement {
    fn put_values(&self, body: &mut Vec<u8>) {
        put_short(body, self.values.len() as u16);
        for value in &self.values {
            put_bytes(body, Some(value.as_bytes()));
        }
    }
}

/// Removes an option from the statement text and returns its value.
fn take_option(text: &mut String, name: &str) -> Option<String> {
    let (before, rest) = text.split_once(name)?;
    let (value, after) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
    let value = value.to_owned();
    *text = [before, after].concat();
    Some(value)
}
