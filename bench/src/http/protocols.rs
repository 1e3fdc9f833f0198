//! The requests of each protocol, and the responses that they must get.

use crate::connection::ends_reply;
use anyhow::{Result, ensure};
use data_encoding::BASE64;
use std::io::BufRead;

/// The interface of a store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Dunlin's HTTP port.
    Http,
    /// Dunlin's text protocol.
    Text,
    /// The HTTP gateway of etcd.
    Etcd,
}

/// A kind of request.
#[derive(Clone, Copy)]
pub enum Operation {
    /// Replaces a value, without a context.
    Put,
    /// Reads a value, with its context or revision.
    Get,
}

impl Operation {
    /// Returns the name for a table of results.
    pub(super) fn name(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Get => "get",
        }
    }
}

/// A request, and how its response must start and end. Contexts, revisions and dates are in between.
pub struct Exchange {
    /// All bytes of the request.
    pub request: String,
    start: &'static str,
    end: String,
}

impl Exchange {
    /// Returns a request to Dunlin's HTTP port that writes.
    pub(super) fn write(method: &str, path: &str, body: &str) -> Exchange {
        Exchange { request: http(method, path, body), start: "HTTP/1.1 204", end: String::new() }
    }

    /// Returns a request to Dunlin's HTTP port whose response must have status 200, and end with `end`.
    pub(super) fn read(method: &str, path: &str, body: &str, end: String) -> Exchange {
        Exchange { request: http(method, path, body), start: "HTTP/1.1 200", end }
    }

    /// Fails unless the response reports success and, for a get, has the expected value.
    pub(super) fn verify(&self, response: &[u8]) -> Result<()> {
        let is_expected =
            response.starts_with(self.start.as_bytes()) && response.ends_with(self.end.as_bytes());
        ensure!(is_expected, "unexpected response to {:?}: {}", self.request, response.escape_ascii());
        Ok(())
    }
}

impl Protocol {
    /// Returns the put of `value`, or a get that must find it. Neither text may need escapes.
    pub(super) fn exchange(self, operation: Operation, key: &str, value: &str) -> Exchange {
        let path = format!("/v1/dunlin/kv/{key}");
        let member = |name: &str, text: &str| format!(r#""{name}":"{}""#, BASE64.encode(text.as_bytes()));

        let (request, start, end) = match (self, operation) {
            (Protocol::Http, Operation::Put) => return Exchange::write("PUT", &path, value),
            (Protocol::Http, Operation::Get) => {
                return Exchange::read("GET", &path, "", format!("\n{value}"));
            }
            (Protocol::Text, Operation::Put) => {
                (format!("INSERT INTO kv (key, value) VALUES ('{key}', '{value}');"), "OK", String::new())
            }
            (Protocol::Text, Operation::Get) => {
                let select = format!("SELECT CONTEXT(value), value FROM kv WHERE key = '{key}';");
                (select, "COLUMNS", format!("\t{value}\nEND\trows=1\n"))
            }
            (Protocol::Etcd, Operation::Put) => {
                let body = format!("{{{},{}}}", member("key", key), member("value", value));
                (http("POST", "/v3/kv/put", &body), "HTTP/1.1 200", String::new())
            }
            (Protocol::Etcd, Operation::Get) => {
                let body = format!("{{{}}}", member("key", key));
                let end = member("value", value) + r#"}],"count":"1"}"#;
                (http("POST", "/v3/kv/range", &body), "HTTP/1.1 200", end)
            }
        };
        Exchange { request, start, end }
    }

    /// Returns whether `input` has a whole response. In HTTP, a body needs a `Content-Length`.
    pub(super) fn is_complete(self, mut input: &[u8]) -> Result<bool> {
        let mut body_bytes = 0;
        loop {
            let start = input;
            let line = &start[..input.skip_until(b'\n')?];
            if !matches!(line, [.., b'\n']) {
                return Ok(false);
            }

            if self == Protocol::Text {
                if ends_reply(line) {
                    return Ok(true);
                }
            } else if line == b"\r\n" {
                return Ok(input.len() >= body_bytes);
            } else if line.starts_with(b"content-length:") || line.starts_with(b"Content-Length:") {
                body_bytes = str::from_utf8(line["content-length:".len()..].trim_ascii())?.parse()?;
            }
        }
    }
}

fn http(method: &str, path: &str, body: &str) -> String {
    let length = if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
    format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{length}\r\n{body}")
}

#[cfg(test)]
mod tests {
    use super::{Operation, Protocol};

    #[test]
    fn get_needs_the_whole_response_and_the_right_value() {
        for (protocol, response) in [
            (Protocol::Http, "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\ntea"),
            (Protocol::Text, "COLUMNS\tcontext(value)\tvalue\nROW\tAQ\ttea\nEND\trows=1\n"),
            (
                Protocol::Etcd,
                "HTTP/1.1 200 OK\r\nContent-Length: 29\r\n\r\n\"value\":\"dGVh\"}],\"count\":\"1\"}",
            ),
        ] {
            let bytes = response.as_bytes();
            let end = (0..=bytes.len()).find(|&end| protocol.is_complete(&bytes[..end]).unwrap());
            assert_eq!(end, Some(bytes.len()), "{response}");

            let is_verified = |value| protocol.exchange(Operation::Get, "k", value).verify(bytes).is_ok();
            assert!(is_verified("tea") && !is_verified("ea"), "{response}");
        }
    }
}
