//! The client's side of HTTP/2 (RFC 9113) without I/O, as far as one unary call of gRPC at a time needs it.
//!
//! The headers of responses are not decoded: a call that fails has no message.

use anyhow::{Context, Result, bail};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
/// The largest payload of a frame that every server accepts.
const PAYLOAD_BYTES_MAX: usize = 1 << 14;
/// The flow-control window of a connection and of a stream, until it is changed.
const DEFAULT_WINDOW_BYTES: i64 = 65_535;
/// The window that the server gets. That of the connection is renewed when half of it is used.
const RECEIVE_WINDOW_BYTES: u32 = 1 << 30;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// The state of one connection.
pub(super) struct GrpcSession {
    output: Vec<u8>,
    /// The method whose headers are the newest in the server's dynamic table.
    indexed_method: &'static str,
    /// The id of the last call's stream; 0 before the first.
    stream: u32,
    /// The bytes of the request that are not yet in frames.
    unsent_bytes: usize,
    /// The bytes that the server allows on the connection, on this stream, and on a new one.
    connection_window: i64,
    stream_window: i64,
    initial_window: i64,
    /// The bytes that have arrived since the server's window was last renewed.
    received_bytes: u32,
    response: Vec<u8>,
    has_response: bool,
}

impl GrpcSession {
    pub(super) fn new() -> GrpcSession {
        let mut session = GrpcSession {
            output: PREFACE.to_vec(),
            indexed_method: "",
            stream: 0,
            unsent_bytes: 0,
            connection_window: DEFAULT_WINDOW_BYTES,
            stream_window: 0,
            initial_window: DEFAULT_WINDOW_BYTES,
            received_bytes: 0,
            response: Vec::new(),
            has_response: false,
        };
        let window = RECEIVE_WINDOW_BYTES.to_be_bytes();
        session.push_frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &window].concat());
        session.push_frame(WINDOW_UPDATE, 0, 0, &window);
        session
    }

    /// Begins a call of `method`, a path of less than 127 bytes, with a request of `request_bytes`.
    pub(super) fn begin(&mut self, method: &'static str, request_bytes: usize) {
        self.stream = (self.stream + 1) | 1;
        (self.unsent_bytes, self.stream_window) = (request_bytes, self.initial_window);
        self.response.clear();

        // HPACK (RFC 7541): `:method: POST` and `:scheme: http` are in the static table. The first call adds the other
        // headers to the dynamic one, where the newest has the index 62.
        let mut block = vec![0x83, 0x86];
        if self.indexed_method == method {
            block.extend_from_slice(&[0x80 | 65, 0x80 | 64, 0x80 | 63, 0x80 | 62]);
        } else {
            let content_type = ("content-type", "application/grpc");
            for (name, value) in
                [(":path", method), (":authority", "localhost"), content_type, ("te", "trailers")]
            {
                block.extend([0x40, name.len() as u8].into_iter().chain(name.bytes()));
                block.extend([value.len() as u8].into_iter().chain(value.bytes()));
            }
            self.indexed_method = method;
        }
        self.push_frame(HEADERS, END_HEADERS, self.stream, &block);
    }

    /// Returns the bytes to write, with as much of the call's `request` as flow control allows. The caller removes
    /// those that it has written.
    pub(super) fn output(&mut self, request: &[u8]) -> &mut Vec<u8> {
        loop {
            let window = self.connection_window.min(self.stream_window).max(0) as usize;
            let bytes = self.unsent_bytes.min(window).min(PAYLOAD_BYTES_MAX);
            if bytes == 0 {
                return &mut self.output;
            }
            let flags = if bytes == self.unsent_bytes { END_STREAM } else { 0 };
            self.push_frame(DATA, flags, self.stream, &request[request.len() - self.unsent_bytes..][..bytes]);
            self.unsent_bytes -= bytes;
            self.connection_window -= bytes as i64;
            self.stream_window -= bytes as i64;
        }
    }

    /// Handles the whole frames at the start of `input`, and returns the number of their bytes.
    pub(super) fn receive(&mut self, input: &[u8]) -> Result<usize> {
        let mut rest = input;
        while let Some((head, tail)) = rest.split_first_chunk::<FRAME_HEAD_BYTES>()
            && let [high, middle, low, kind, flags, stream @ ..] = *head
            && let Some((payload, tail)) =
                tail.split_at_checked(u32::from_be_bytes([0, high, middle, low]) as usize)
        {
            self.handle_frame(kind, flags, u32::from_be_bytes(stream), payload)?;
            rest = tail;
        }
        Ok(input.len() - rest.len())
    }

    /// Returns the response once, when the call has ended. It is empty if the call has failed.
    pub(super) fn take_response(&mut self) -> Option<&[u8]> {
        std::mem::take(&mut self.has_response).then_some(&self.response)
    }

    fn handle_frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Result<()> {
        let number = |bytes: &[u8]| {
            let bytes = bytes.last_chunk().context("a frame of HTTP/2 is too short")?;
            anyhow::Ok(i64::from(u32::from_be_bytes(*bytes)))
        };
        match kind {
            DATA => {
                self.response.extend_from_slice(payload);
                self.received_bytes += payload.len() as u32;
                if self.received_bytes >= RECEIVE_WINDOW_BYTES / 2 {
                    let increment = std::mem::take(&mut self.received_bytes);
                    self.push_frame(WINDOW_UPDATE, 0, 0, &increment.to_be_bytes());
                }
            }
            HEADERS if flags & END_STREAM != 0 => self.has_response = true,
            RST_STREAM if stream == self.stream => self.has_response = true,
            SETTINGS if flags & ACK == 0 => {
                for setting in payload.chunks(6).filter(|setting| setting.starts_with(&INITIAL_WINDOW_SIZE)) {
                    self.stream_window += number(setting)? - self.initial_window;
                    self.initial_window = number(setting)?;
                }
                self.push_frame(SETTINGS, ACK, 0, &[]);
            }
            PING if flags & ACK == 0 => self.push_frame(PING, ACK, 0, payload),
            WINDOW_UPDATE if stream == 0 => self.connection_window += number(payload)?,
            WINDOW_UPDATE if stream == self.stream => self.stream_window += number(payload)?,
            GOAWAY => bail!("the server ends the connection: {}", payload.escape_ascii()),
            _ => {}
        }
        Ok(())
    }

    fn push_frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let [_, high, middle, low] = (payload.len() as u32).to_be_bytes();
        self.output.extend_from_slice(&[high, middle, low, kind, flags]);
        self.output.extend_from_slice(&stream.to_be_bytes());
        self.output.extend_from_slice(payload);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::mem::take;

    /// Returns a session whose first call has sent all that it can of `request`.
    fn calling(request: &[u8]) -> GrpcSession {
        let mut session = GrpcSession::new();
        session.begin("/a/B", request.len());
        session.output(request).clear();
        session
    }

    #[test]
    fn second_call_has_the_next_stream_and_indexed_headers() {
        let mut session = calling(b"x");
        session.begin("/a/B", 1);
        let frames = b"\0\0\x06\x01\x04\0\0\0\x03\x83\x86\xc1\xc0\xbf\xbe\0\0\x01\0\x01\0\0\0\x03y";
        assert_eq!(session.output(b"y"), frames);
    }

    #[test]
    fn request_waits_for_both_windows() {
        let request = [vec![0; 65_535], b"abc".to_vec()].concat();
        let mut session = calling(&request);
        let mut answer = |frame: &[u8]| {
            session.receive(frame).unwrap();
            take(session.output(&request))
        };

        assert_eq!(answer(b"\0\0\x04\x08\0\0\0\0\0\0\0\0\x09"), b"");
        assert_eq!(answer(b"\0\0\x04\x08\0\0\0\0\x01\0\0\0\x02"), b"\0\0\x02\0\0\0\0\0\x01ab");
        // The initial window grows by one byte.
        let frames = b"\0\0\0\x04\x01\0\0\0\0\0\0\x01\0\x01\0\0\0\x01c";
        assert_eq!(answer(b"\0\0\x06\x04\0\0\0\0\0\0\x04\0\x01\0\0"), frames);
    }

    #[test]
    fn response_is_joined_from_its_frames_and_ends_with_the_trailers() {
        let mut session = calling(b"x");
        let data = b"\0\0\x01\x01\x04\0\0\0\x01\x88\0\0\x02\0\0\0\0\0\x01te\0\0\x01\0\0\0\0\0\x01a";

        assert_eq!(session.receive(&data[..30]).unwrap(), 21);
        assert_eq!(session.receive(&data[21..]).unwrap(), 10);
        assert_eq!(session.take_response(), None);
        session.receive(b"\0\0\0\x01\x05\0\0\0\x01").unwrap();
        assert_eq!(session.take_response(), Some(&b"tea"[..]));
        assert_eq!(session.take_response(), None);
    }

    #[test]
    fn ping_is_answered() {
        let mut session = calling(b"x");
        session.receive(b"\0\0\x08\x06\0\0\0\0\0abcdefgh").unwrap();
        assert_eq!(session.output(b"x"), b"\0\0\x08\x06\x01\0\0\0\0abcdefgh");
    }
}
