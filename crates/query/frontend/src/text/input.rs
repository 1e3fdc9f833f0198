//! Splits a connection's bytes into statements and enforces size and memory limits.

use crate::codec::{InputRoom, PartialRequest, RECEIVE_BUDGET_EXHAUSTED};
use crate::protocol_sniff::{ForeignProtocol, SniffResult, sniff};
use crate::receive_budget::{ReceiveBudget, ReceiveShare};
use bytes::{Buf, BytesMut};
use dunlin_cql::syntax::splitter::{LiteralStarts, leading_whitespace};
use dunlin_cql::{Splitter, SyntaxError};
use dunlin_query::QueryError;
use dunlin_types::ErrorCode;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Buffer space reserved for each read.
const READ_BYTES: usize = 8 << 10;
/// A rejected statement is skipped to its end, but for at most this multiple of the statement size limit.
const SKIP_FACTOR: usize = 4;

/// Reason for rejecting a statement without parsing it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InputRejection {
    /// The statement exceeds the size limit.
    TooLong,
    /// The port's memory for receiving large statements is exhausted.
    NoMemory,
}

/// The next item in a connection's input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InputFrame {
    /// A complete statement of this many bytes. Read it with [`TextInput::text`], then call
    /// [`TextInput::consume`].
    Statement(usize),
    /// A statement that was rejected and skipped.
    Rejected(InputRejection),
    /// A rejected statement that was too long to skip to its end, so the start of the next statement is
    /// unknown.
    Lost(InputRejection),
    /// The peer speaks another protocol.
    Foreign(ForeignProtocol),
}

/// Input buffer of a text protocol connection: received bytes that are not yet executed.
pub(super) struct TextInput {
    buffer: BytesMut,
    splitter: Splitter,
    /// The literals of the statement that was taken last.
    pub literals: LiteralStarts,
    /// Number of bytes of the buffer already searched for the end of the statement.
    scanned: usize,
    skipping: Option<(InputRejection, usize)>,
    /// The first bytes were identified as the text protocol.
    protocol_detected: bool,
    statement_bytes_max: usize,
    /// This connection's share of the memory budget for partly received statements.
    share: ReceiveShare,
}

impl TextInput {
    pub fn new(statement_bytes_max: usize, receiving: Arc<ReceiveBudget>) -> TextInput {
        TextInput {
            buffer: BytesMut::new(),
            splitter: Splitter::new(),
            literals: LiteralStarts::default(),
            scanned: 0,
            skipping: None,
            protocol_detected: false,
            statement_bytes_max,
            share: ReceiveShare::new(receiving),
        }
    }

    /// Returns the buffer with spare capacity to read into. After reading, call [`TextInput::take`].
    pub fn read_buffer(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() < READ_BYTES / 2 {
            // Doubling, so that a long statement is copied a bounded number of times.
            self.buffer.reserve(READ_BYTES.max(self.buffer.len()));
        }
        &mut self.buffer
    }

    /// Reserves the memory of a partly received statement, and discards the statement if there is none. The error is
    /// sent only when the rest of it has arrived.
    pub fn room(&mut self, context: &mut Context<'_>) -> InputRoom {
        let Poll::Ready(has_room) = self.share.poll_room(context, self.buffer.len(), None) else {
            return InputRoom::Awaited;
        };
        if !has_room {
            self.skip(InputRejection::NoMemory);
        }
        InputRoom::Free
    }

    /// Records that bytes were read into the buffer.
    pub fn on_read(&self) {
        self.share.keep();
    }

    /// Discards the buffered part of the current statement, and the remainder as it arrives.
    fn skip(&mut self, why: InputRejection) {
        self.skipping = Some((why, self.buffer.len()));
        self.buffer = BytesMut::new();
        self.scanned = 0;
        self.share.release();
    }

    /// Releases memory if the buffer is empty.
    fn shrink(&mut self) {
        if self.buffer.is_empty() {
            self.share.release();
            // Reuse the start of the allocation, which is still in the CPU cache.
            let _ = self.buffer.try_reclaim(self.buffer.capacity() + 1);
            if self.buffer.capacity() > self.share.budget.free_bytes {
                self.buffer = BytesMut::new();
            }
        }
    }

    /// Returns whether the buffer is empty.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns the kind of the statement that is partly received, if there is one. A large one must keep arriving.
    pub fn partial(&self) -> Option<PartialRequest> {
        let sniffing = !self.protocol_detected && !self.buffer.is_empty();
        // A comment after a statement does not count as a partial statement.
        let partial = sniffing || self.skipping.is_some() || self.splitter.open_construct().is_some();
        let is_large = self.share.is_used() || self.skipping.is_some();
        partial.then_some(if is_large { PartialRequest::Continuous } else { PartialRequest::Interactive })
    }

    /// Returns the next complete statement or rejection in the input, or `None` if more bytes are needed.
    pub fn take(&mut self) -> Option<InputFrame> {
        if !self.protocol_detected {
            match sniff(&self.buffer) {
                SniffResult::Text => self.protocol_detected = true,
                SniffResult::Unknown => {}
                SniffResult::MoreNeeded => return None,
                SniffResult::Foreign(foreign) => return Some(InputFrame::Foreign(foreign)),
            }
        }

        if self.skipping.is_some() {
            return self.take_skipped();
        }

        debug_assert!(self.scanned <= self.buffer.len(), "removing bytes from the buffer resets `scanned`");
        // Only before a statement starts: after that, removing bytes would invalidate `scanned`.
        if self.scanned == 0 {
            self.skip_blanks();
        }

        match self.splitter.feed_noting(&self.buffer[self.scanned..], &mut self.literals) {
            Some(end) => {
                let length = self.scanned + end;
                if length > self.statement_bytes_max {
                    self.consume(length);
                    return Some(InputFrame::Rejected(InputRejection::TooLong));
                }
                Some(InputFrame::Statement(length))
            }
            None => {
                self.scanned = self.buffer.len();
                // Rejected before its end arrives, so that an unterminated statement cannot grow the buffer
                // further.
                if self.scanned > self.statement_bytes_max {
                    self.skip(InputRejection::TooLong);
                }
                self.shrink();
                None
            }
        }
    }

    fn take_skipped(&mut self) -> Option<InputFrame> {
        let (why, skipped) = self.skipping?;
        // Skipped bytes still go through the splitter: a `;` inside a string or batch does not end the
        // statement, and the text after it must not be executed.
        if let Some(end) = self.splitter.feed(&self.buffer) {
            self.skipping = None;
            self.consume(end);
            return Some(InputFrame::Rejected(why));
        }
        let skipped = skipped + self.buffer.len();
        self.buffer.clear();
        self.skipping = Some((why, skipped));
        self.shrink();
        (skipped > self.statement_bytes_max.saturating_mul(SKIP_FACTOR)).then_some(InputFrame::Lost(why))
    }

    /// Returns the text of the statement just taken, without leading whitespace, so that error positions
    /// count from its first token or preceding comment.
    ///
    /// # Errors
    ///
    /// Fails if the statement is not valid UTF-8.
    pub fn text(&self, length: usize) -> Result<&str, SyntaxError> {
        let bytes = &self.buffer[..length];
        let bytes = &bytes[leading_whitespace(bytes)..];
        std::str::from_utf8(bytes).map_err(|error| {
            let valid = std::str::from_utf8(&bytes[..error.valid_up_to()]).unwrap_or_default();
            SyntaxError::at(valid, valid.len(), "expected UTF-8, found other bytes")
        })
    }

    /// Removes the statement just taken from the buffer.
    pub fn consume(&mut self, length: usize) {
        debug_assert!(self.skipping.is_none(), "no part of a skipped statement is executed");
        self.buffer.advance(length);
        self.scanned = 0;
        // Skip the trailing newline too, so that the buffer is empty after a single statement.
        self.skip_blanks();
        if self.share.is_used() {
            // Copy the remaining bytes, so that they do not keep the large statement's allocation alive.
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.share.release();
        }
        self.shrink();
    }

    fn skip_blanks(&mut self) {
        let blanks = leading_whitespace(&self.buffer);
        self.buffer.advance(blanks);
    }

    /// Returns the error to report for a rejected statement.
    pub fn error(&self, why: InputRejection) -> QueryError {
        match why {
            InputRejection::TooLong => {
                let message =
                    format!("statement too large: the maximum is {} bytes", self.statement_bytes_max);
                QueryError::not_applied(ErrorCode::TooLarge, message)
            }
            InputRejection::NoMemory => {
                QueryError::overloaded(RECEIVE_BUDGET_EXHAUSTED, Duration::from_secs(1))
            }
        }
    }

    /// At the end of the stream, discards any unfinished statement and returns the error to report for it.
    pub fn finish(&mut self) -> Option<QueryError> {
        let left = match self.skipping.take() {
            Some((why, _)) => Some(self.error(why)),
            None => self.splitter.open_construct().map(|open| {
                let blanks = leading_whitespace(&self.buffer);
                let text = String::from_utf8_lossy(&self.buffer[blanks..]);
                // Invalid UTF-8 is counted as its replacement characters.
                let before = String::from_utf8_lossy(&self.buffer[blanks..open.offset.max(blanks)]);
                SyntaxError::unfinished(&text, before.len(), open.part).into()
            }),
        };
        self.buffer.clear();
        self.splitter = Splitter::new();
        self.scanned = 0;
        self.shrink();
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::tests::TestRuntime;
    use dunlin_query::error::ErrorDetail;

    fn input(max: usize, memory: usize) -> (TextInput, Arc<ReceiveBudget>) {
        let receiving = ReceiveBudget::new(memory, Arc::new(TestRuntime::new()));
        (TextInput::new(max, Arc::clone(&receiving)), receiving)
    }

    /// Feeds `pieces` to the input and returns the resulting frames as strings.
    fn frames(input: &mut TextInput, pieces: &[&[u8]]) -> Vec<String> {
        let mut out = Vec::new();
        for piece in pieces {
            input.read_buffer().extend_from_slice(piece);
            while let Some(frame) = input.take() {
                match frame {
                    InputFrame::Statement(length) => {
                        out.push(input.text(length).map_or_else(|e| e.to_string(), str::to_owned));
                        input.consume(length);
                    }
                    InputFrame::Foreign(_) | InputFrame::Lost(_) => {
                        out.push(format!("{frame:?}"));
                        return out;
                    }
                    other => out.push(format!("{other:?}")),
                }
            }
        }
        out
    }

    #[test]
    fn split_statements_are_reassembled_without_leading_whitespace() {
        let (mut input, _) = input(100, 0);
        assert_eq!(frames(&mut input, &[b"\r\n USE", b" x;\nUSE y; ", b";"]), ["USE x;", "USE y;", ";"]);
        assert!(input.is_empty());
        assert_eq!(input.finish(), None);
        assert_eq!(
            frames(&mut input, &[b"'\xff';"]),
            ["expected UTF-8, found other bytes (line 1, column 2)"]
        );
        assert!(frames(&mut input, &[b"USE z"]).is_empty());
        assert!(input.finish().is_some());
    }

    #[test]
    fn leading_byte_order_marks_and_comments_are_not_statements() {
        let mark = "\u{feff}".as_bytes();
        for pieces in
            [&[mark, b"@;"][..], &[b"\n \xef", b"\xbb", b"\xbf@;"], &[b"\xef\xbb\xbf\x0b\xef\xbb\xbf\n@;"]]
        {
            let (mut input, _) = input(100, 0);
            assert_eq!(frames(&mut input, pieces), ["@;"]);
        }
        let (mut input, _) = input(100, 0);
        let batch = "BEGIN BATCH a; b; APPLY BATCH;";
        let out = frames(&mut input, &[mark, batch.as_bytes(), b"-- x;\n /* ; */ y; // z", b"\n;"]);
        assert_eq!(out, [batch, "-- x;\n /* ; */ y;", "// z\n;"]);
        assert_eq!(input.finish(), None);
        assert!(frames(&mut input, &[b" -- nothing\n/* more */ "]).is_empty());
        assert_eq!(input.finish(), None);
    }

    #[test]
    fn end_of_stream_reports_unclosed_construct_and_position() {
        let check = |bytes: &[u8], line, column, expected: &str| {
            let (mut input, _) = input(100, 0);
            frames(&mut input, &[b"x;\n", bytes]);
            let error = input.finish().expect(expected);
            assert_eq!(error.detail.as_deref(), Some(&ErrorDetail::Position { line, column }), "{expected}");
            assert!(error.message.starts_with(expected), "{}", error.message);
            assert!(input.is_empty() && input.finish().is_none());
        };
        check(b"SELECT", 1, 1, "expected ; to end the statement");
        check(b"\xef\xbb\xbf -- c\n SELECT", 2, 2, "expected ; to end the statement");
        check(b"\n a\n 'b", 2, 2, "expected ' to end the string");
        check(b"a \xff\xff\"b", 1, 5, "expected \" to end the name");
        check(b"a $$b", 1, 3, "expected $$ to end the string");
        check(b"/* b", 1, 1, "expected */ to end the comment");
        check(b"BEGIN BATCH a;", 1, 1, "expected APPLY BATCH; to end the batch");
        let (mut long, _) = input(10, 1 << 20);
        frames(&mut long, &[b"'0123456789"]);
        assert_eq!(long.finish().map(|error| error.code), Some(ErrorCode::TooLarge));
    }

    #[test]
    fn oversized_statement_is_skipped_to_its_end() {
        let (mut input, _) = input(10, 1 << 20);
        let out = frames(&mut input, &[b"a", b"bcdefghijk", b"'lm;'", b"n;o;", b"0123456789;p;"]);
        assert_eq!(out, ["Rejected(TooLong)", "o;", "Rejected(TooLong)", "p;"]);
        let out = frames(&mut input, &[b"'0123456789", &[b'x'; 50]]);
        assert_eq!(out, ["Lost(TooLong)"]);
    }

    /// Feeds up to `count` pieces of a statement while the input has room, and returns how many are left.
    fn feed(input: &mut TextInput, mut count: usize) -> usize {
        while count > 0 && input.room(&mut Context::from_waker(std::task::Waker::noop())) == InputRoom::Free {
            input.on_read();
            assert!(frames(input, &[&[b'x'; 8192]]).is_empty());
            count -= 1;
        }
        count
    }

    #[test]
    fn large_statement_waits_for_the_receive_budget() {
        crate::text::tests::run(async {
            let (mut first, memory) = input(1 << 20, 1 << 20);
            let [mut second, mut third] = [(); 2].map(|()| TextInput::new(1 << 20, Arc::clone(&memory)));
            assert_eq!([feed(&mut first, 100), feed(&mut second, 100)], [0, 0], "one may exceed the budget");
            let left = feed(&mut third, 100);
            assert!(left > 90, "{left}");

            assert_eq!(frames(&mut second, &[b";y"])[0].len(), 819_201);
            assert_eq!(feed(&mut third, left), 0);
            assert_eq!(frames(&mut third, &[b";"])[0].len(), 819_201);
            drop(first);
            assert_eq!(memory.left(), 1 << 20);
        });
    }
}
