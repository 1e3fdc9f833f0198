//! A request, the end of its response, and the check of that response.

use anyhow::{Result, bail};
use std::io::BufRead;

/// Number of the bytes of a request or a response that a message shows.
const SHOWN_BYTES_MAX: usize = 400;

/// The way in which a protocol delimits a response.
#[derive(Clone, Copy)]
pub(crate) enum Framing {
    /// HTTP/1.1 as Dunlin sends it: the names of headers are in title case, and a body in chunks is JSON.
    Http,
    /// Valkey's protocol, with one reply for each command of the request.
    Resp { replies: usize },
    /// A unary call of gRPC. The request and the response are messages with their prefix of five bytes.
    Grpc { method: &'static str },
}

/// A request, and how its response must start and end. Contexts, revisions and dates are in between.
pub(crate) struct Exchange {
    pub framing: Framing,
    pub request: Vec<u8>,
    pub start: &'static [u8],
    /// The response must have one of these ends.
    pub ends: Vec<Vec<u8>>,
}

/// The result of an exchange whose response is not wrong.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Succeeded,
    /// The server has reported an error, in a response that starts like this.
    Failed(String),
}

impl Exchange {
    /// Returns an HTTP request whose response must have status 204.
    pub(crate) fn http_write(method: &str, path: &str, body: &[u8]) -> Exchange {
        Exchange { start: b"HTTP/1.1 204", ..Exchange::http_read(method, path, body, b"") }
    }

    /// Returns an HTTP request whose response must have status 200, and end with `end`.
    pub(crate) fn http_read(method: &str, path: &str, body: &[u8], end: &[u8]) -> Exchange {
        let length =
            if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
        let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{length}\r\n");
        let request = [head.as_bytes(), body].concat();
        Exchange { framing: Framing::Http, request, start: b"HTTP/1.1 200", ends: vec![end.to_vec()] }
    }

    /// Returns a `GET` whose response must have the body `value`.
    pub(crate) fn http_get(path: &str, value: &[u8]) -> Exchange {
        Exchange::http_read("GET", path, b"", &[b"\r\n\r\n", value].concat())
    }

    /// Classifies a whole response. One that is neither expected nor the report of a failure is an error.
    pub(super) fn check(&self, response: &[u8]) -> Result<Outcome> {
        if response.starts_with(self.start) && self.ends.iter().any(|end| response.ends_with(end)) {
            return Ok(Outcome::Succeeded);
        }

        let show = |bytes: &[u8]| bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string();
        Ok(Outcome::Failed(match self.framing {
            // A put that has failed may leave a sibling.
            Framing::Http if response.starts_with(b"HTTP/1.1 5") || response.starts_with(b"HTTP/1.1 300") => {
                show(response)
            }
            Framing::Resp { .. } if response.starts_with(b"-") => show(response),
            Framing::Grpc { .. } if response.is_empty() => "a call ended without a message".to_owned(),
            _ => bail!("unexpected response to {}: {}", show(&self.request), show(response)),
        }))
    }
}

impl Framing {
    /// Returns whether `input` has a whole response. In gRPC it never has, because the session takes it apart.
    pub(super) fn is_complete(self, input: &[u8]) -> Result<bool> {
        match self {
            Framing::Http => has_http_response(input),
            Framing::Resp { replies } => has_resp_replies(input, replies),
            Framing::Grpc { .. } => Ok(false),
        }
    }
}

fn has_http_response(mut input: &[u8]) -> Result<bool> {
    let (mut body_bytes, mut is_chunked) = (0, false);
    while let Some(line) = take_line(&mut input)? {
        match line {
            [] if is_chunked => return Ok(input.ends_with(b"\r\n0\r\n\r\n")),
            [] => return Ok(input.len() >= body_bytes),
            [b'C', ..] if let Some(length) = line.strip_prefix(b"Content-Length: ") => {
                body_bytes = str::from_utf8(length)?.parse()?;
            }
            b"Transfer-Encoding: chunked" => is_chunked = true,
            _ => {}
        }
    }
    Ok(false)
}

fn has_resp_replies(mut input: &[u8], mut missing: usize) -> Result<bool> {
    while missing > 0 {
        let Some(line) = take_line(&mut input)? else { return Ok(false) };
        missing -= 1;
        match line {
            // A null has a negative length.
            [_, b'-', ..] => {}
            [b'*', count @ ..] => missing += str::from_utf8(count)?.parse::<usize>()?,
            [b'$', length @ ..] => match input.get(str::from_utf8(length)?.parse::<usize>()? + 2..) {
                Some(rest) => input = rest,
                None => return Ok(false),
            },
            _ => {}
        }
    }
    Ok(true)
}

/// Removes the first line from `input`. Returns it without its CR and LF, unless those are missing.
fn take_line<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>> {
    let start = *input;
    Ok(match &start[..input.skip_until(b'\n')?] {
        [line @ .., b'\r', b'\n'] => Some(line),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_complete_only_with_its_last_byte() {
        for (framing, response) in [
            (Framing::Http, "HTTP/1.1 204 No Content\r\nDate: today\r\n\r\n"),
            (Framing::Http, "HTTP/1.1 200 OK\r\nContent-Type: a\r\nContent-Length: 4\r\n\r\n\r\n\r\n"),
            (Framing::Http, "HTTP/1.1 300 Choices\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n"),
            (Framing::Resp { replies: 1 }, "$4\r\n*1\r\n\r\n"),
            (Framing::Resp { replies: 1 }, "$-1\r\n"),
            (Framing::Resp { replies: 3 }, "+OK\r\n:1\r\n*2\r\n:1\r\n:2\r\n"),
        ] {
            let bytes = response.as_bytes();
            let end = (0..=bytes.len()).find(|&end| framing.is_complete(&bytes[..end]).unwrap());
            assert_eq!(end, Some(bytes.len()), "{response}");
        }
    }

    #[test]
    fn get_succeeds_only_with_the_whole_value() {
        let check = |response: &str| Exchange::http_get("/k", b"tea").check(response.as_bytes()).ok();

        assert_eq!(check("HTTP/1.1 200 OK\r\n\r\ntea"), Some(Outcome::Succeeded));
        assert_eq!(check("HTTP/1.1 504 "), Some(Outcome::Failed("HTTP/1.1 504 ".to_owned())));
        for wrong in ["HTTP/1.1 200 OK\r\n\r\nea", "HTTP/1.1 200 OK\r\n\r\nstea", "HTTP/1.1 404 \r\n\r\ntea"]
        {
            assert_eq!(check(wrong), None, "{wrong}");
        }
    }
}
