//! A statement of the workload as a driver sends it: values, level and timestamp beside the text.

use crate::oracle::TableMode;
use bytes::Bytes;
use dunlin_native::frame::flags;
use dunlin_native::request::{consistency_code, opcode};
use dunlin_native::wire::{put_bytes, put_int, put_short, put_short_bytes, put_string};
use dunlin_types::Consistency;

/// Few, so that scans have several pages.
const PAGE_ROWS: i32 = 8;

#[derive(Default)]
pub(super) struct Request {
    pub statements: Vec<Statement>,
    /// It reads or writes rows.
    pub is_data: bool,
    pub page: Option<Bytes>,
    is_batch: bool,
    level: Consistency,
    timestamp: Option<i64>,
}

pub(super) struct Statement {
    pub text: String,
    values: Vec<String>,
}

impl Request {
    /// Of a text as the workload writes them: no string has a quote or a semicolon, and a batch has one level.
    pub fn of(text: &str, mode: TableMode) -> Request {
        let batch = text.strip_prefix("BEGIN BATCH ").and_then(|text| text.strip_suffix(" APPLY BATCH;"));
        let is_data =
            ["BEGIN", "INSERT", "UPDATE", "DELETE", "SELECT"].iter().any(|verb| text.starts_with(verb));
        let mut request = Request { is_data, is_batch: batch.is_some(), ..Request::default() };
        for text in batch.unwrap_or(text).split_terminator(';') {
            let text = text.trim().to_owned();
            let statement =
                if is_data { request.bind(text, mode) } else { Statement { text, values: Vec::new() } };
            request.statements.push(statement);
        }
        request
    }

    fn bind(&mut self, mut text: String, mode: TableMode) -> Statement {
        for level in Consistency::ALL {
            if let Some((before, after)) = text.split_once(&format!("CONSISTENCY {level} AND ")) {
                (text, self.level) = ([before, after].concat(), level);
            }
        }
        self.timestamp = match mode {
            _ if self.is_batch => None,
            TableMode::LastWriteWins => {
                take_option(&mut text, " AND TIMESTAMP ").map(|micros| micros.parse().expect("a number"))
            }
            // Drivers have no request ids: what they send again has the same timestamp.
            TableMode::Siblings => take_option(&mut text, " AND REQUEST ")
                .map(|id| i64::from_str_radix(&id[25..37], 16).expect("the last group of a uuid")),
        };
        let mut statement = Statement { text: String::new(), values: Vec::new() };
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

    /// Flags, opcode and body: with the ids of its statements, or without any by their texts.
    pub fn frame(&self, ids: &[Bytes]) -> (u8, u8, Vec<u8>) {
        // Upserts and absent keys have their context in the payload alone.
        let mut body = vec![0, 1];
        put_string(&mut body, "dunlin.context");
        put_bytes(&mut body, Some(&[]));
        let name = |body: &mut Vec<u8>, at: usize| match ids.get(at) {
            Some(id) => put_short_bytes(body, id),
            None => put_bytes(body, Some(self.statements[at].text.as_bytes())),
        };
        if self.is_batch {
            body.push(1);
            put_short(&mut body, self.statements.len() as u16);
            for (at, statement) in self.statements.iter().enumerate() {
                body.push((!ids.is_empty()).into());
                name(&mut body, at);
                statement.put_values(&mut body);
            }
            put_short(&mut body, consistency_code(self.level));
            body.push(0);
            return (flags::PAYLOAD, opcode::BATCH, body);
        }
        name(&mut body, 0);
        put_short(&mut body, consistency_code(self.level));
        // Values and page size; paging state; timestamp.
        body.push(0x05 | self.page.as_ref().map_or(0, |_| 0x08) | self.timestamp.map_or(0, |_| 0x20));
        self.statements[0].put_values(&mut body);
        put_int(&mut body, PAGE_ROWS);
        self.page.iter().for_each(|page| put_bytes(&mut body, Some(page)));
        body.extend(self.timestamp.into_iter().flat_map(i64::to_be_bytes));
        (flags::PAYLOAD, if ids.is_empty() { opcode::QUERY } else { opcode::EXECUTE }, body)
    }
}

impl Statement {
    fn put_values(&self, body: &mut Vec<u8>) {
        put_short(body, self.values.len() as u16);
        self.values.iter().for_each(|value| put_bytes(body, Some(value.as_bytes())));
    }
}

/// Removes an option from the text, and gives its value.
fn take_option(text: &mut String, name: &str) -> Option<String> {
    let (before, rest) = text.split_once(name)?;
    let (value, after) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
    let value = value.to_owned();
    *text = [before, after].concat();
    Some(value)
}
