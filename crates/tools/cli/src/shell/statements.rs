//! Streaming reader that splits a script (`-e`, a file or a pipe) into statements.

use super::command::ends_with_line;
use anyhow::{Context, bail};
use bytes::BytesMut;
use dunlin_cql::Splitter;
use dunlin_cql::syntax::splitter::{ConstructKind, ScriptPosition};
use dunlin_types::limits;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum size in bytes of a statement with its leading comments; larger than any node accepts.
const BYTES_MAX: usize = limits::STATEMENT_BYTES_MAX + (1 << 20);
/// Name of standard input in error messages.
const STDIN: &str = "stdin";
/// Number of bytes read from the input at a time.
const READ_BYTES: usize = 64 << 10;

/// Reads a script one statement at a time, buffering no more input than necessary.
pub struct ScriptReader {
    /// The script's name in error messages.
    pub name: String,
    /// The directory of the script file, if the script is a file.
    pub directory: Option<PathBuf>,
    source: RefCell<RemainingInput>,
    /// Number of buffered bytes already fed to the splitter.
    seen: usize,
    splitter: Splitter,
    /// Line and column at which the next chunk starts.
    position: ScriptPosition,
    ended: bool,
}

/// The part of a script that has not been returned as statements yet.
struct RemainingInput {
    bytes: ScriptInput,
    /// Bytes read from the input but not yet returned.
    buffer: BytesMut,
    /// Number of lines consumed as inline COPY data, to be added to the line counter.
    lines: u64,
}

/// The byte source of a script.
pub type ScriptInput = Box<dyn AsyncRead + Unpin>;

/// The script text from the end of one statement to the end of the next, or to the end of the input.
#[derive(Debug)]
pub struct ScriptChunk {
    /// Whitespace, comments, and at most one statement.
    pub text: String,
    /// Line and column at which the chunk starts.
    pub start: ScriptPosition,
}

impl ScriptReader {
    /// Creates a reader for the text given with `-e`.
    pub fn from_argument(text: &str) -> ScriptReader {
        ScriptReader::new("-e", Box::new(std::io::Cursor::new(text.as_bytes().to_vec())))
    }

    /// Creates a reader for standard input.
    pub fn from_stdin() -> ScriptReader {
        ScriptReader::new(STDIN, Box::new(tokio::io::stdin()))
    }

    /// Creates a reader for a script file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened.
    pub async fn from_file(path: &Path) -> anyhow::Result<ScriptReader> {
        let file = tokio::fs::File::open(path).await;
        let file = file.with_context(|| format!("cannot read {}", path.display()))?;
        let mut statements = ScriptReader::new(&path.display().to_string(), Box::new(file));
        statements.directory = path.parent().map(Path::to_owned);
        Ok(statements)
    }

    fn new(name: &str, bytes: ScriptInput) -> ScriptReader {
        ScriptReader {
            name: name.to_owned(),
            directory: None,
            source: RefCell::new(RemainingInput { bytes, buffer: BytesMut::new(), lines: 0 }),
            seen: 0,
            splitter: Splitter::new(),
            position: ScriptPosition::START,
            ended: false,
        }
    }

    /// Returns the script text up to the end of the next statement, or `None` at the end of the script.
    /// Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the input cannot be read, is not UTF-8, or has an unterminated statement above the size
    /// limit.
    pub async fn next(&mut self) -> anyhow::Result<Option<ScriptChunk>> {
        let source = self.source.get_mut();
        if source.lines > 0 {
            let lines = u32::try_from(source.lines).unwrap_or(u32::MAX);
            (self.position.line, self.position.column) = (self.position.line.saturating_add(lines), 1);
            source.lines = 0;
        }

        loop {
            let source = self.source.get_mut();
            let unseen = &source.buffer[self.seen..];
            let line = memchr::memchr(b'\n', unseen).map_or(unseen, |at| &unseen[..=at]);
            if let Some(end) = self.splitter.feed(line) {
                let length = self.seen + end;
                return self.take_chunk(length).map(Some);
            }
            self.seen += line.len();

            if line.ends_with(b"\n") && self.seen <= BYTES_MAX {
                let open =
                    self.splitter.open_construct().filter(|open| open.part == ConstructKind::Statement);
                if open.is_some_and(|open| ends_with_line(&source.buffer[open.offset..])) {
                    self.splitter = Splitter::new();
                    return self.take_chunk(self.seen).map(Some);
                }
                continue;
            }

            if self.seen > BYTES_MAX {
                bail!(
                    "{}:{}: the statement starting here is unterminated and longer than {} MiB, which \
                     exceeds the statement size limit",
                    self.name,
                    self.position.line,
                    BYTES_MAX >> 20
                );
            }
            if self.ended {
                let length = self.seen;
                return if length == 0 { Ok(None) } else { self.take_chunk(length).map(Some) };
            }

            source.buffer.reserve(READ_BYTES);
            let read = source.bytes.read_buf(&mut source.buffer).await;
            self.ended = read.with_context(|| format!("cannot read {}", self.name))? == 0;
        }
    }

    /// Returns whether the buffered input has anything but whitespace after the last returned statement.
    pub fn has_more(&self) -> bool {
        !self.source.borrow().buffer.trim_ascii().is_empty()
    }

    /// Returns whether the script is read from standard input.
    pub fn is_standard_input(&self) -> bool {
        self.name == STDIN
    }

    /// Detaches the input after the last statement's line for use as COPY data, returning the reader and its
    /// buffered bytes. The script ends here unless `restore_input` is called.
    ///
    /// # Errors
    ///
    /// Fails if the input cannot be read, or more text follows on the statement's own line.
    pub async fn take_input(&self) -> anyhow::Result<(ScriptInput, BytesMut)> {
        let nothing =
            RemainingInput { bytes: Box::new(tokio::io::empty()), buffer: BytesMut::new(), lines: 0 };
        let RemainingInput { mut bytes, mut buffer, .. } = self.source.replace(nothing);
        loop {
            if let Some(end) = buffer.iter().position(|b| *b == b'\n') {
                let line = buffer.split_to(end + 1);
                if !line.trim_ascii().is_empty() {
                    bail!("the rows must start on the line after the COPY statement, not on the same line");
                }
                return Ok((bytes, buffer));
            }
            buffer.reserve(READ_BYTES);
            if bytes.read_buf(&mut buffer).await? == 0 {
                return Ok((bytes, BytesMut::new()));
            }
        }
    }

    /// Reattaches the input after `lines` lines of COPY data were consumed.
    pub fn restore_input(&self, bytes: ScriptInput, buffer: BytesMut, lines: u64) {
        // Add one for the end of the COPY statement's own line.
        self.source.replace(RemainingInput { bytes, buffer, lines: lines + 1 });
    }

    fn take_chunk(&mut self, length: usize) -> anyhow::Result<ScriptChunk> {
        let bytes = self.source.get_mut().buffer.split_to(length);
        self.seen = 0;
        let text = match std::str::from_utf8(&bytes) {
            Ok(text) => text.to_owned(),
            Err(error) => {
                let good = &bytes[..error.valid_up_to()];
                let line = self.position.line as usize + good.iter().filter(|b| **b == b'\n').count();
                let hint = match bytes[..] {
                    [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => " (it looks like UTF-16)",
                    _ => "",
                };
                bail!(
                    "{}:{line}: the byte 0x{:02x} is not UTF-8{hint}: save the text as UTF-8; nothing from this statement on was run",
                    self.name,
                    bytes[error.valid_up_to()]
                );
            }
        };
        let start = self.position;
        self.position = start.locate(ScriptPosition::end_of(&text));
        Ok(ScriptChunk { text, start })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(bytes: &[u8]) -> anyhow::Result<Vec<(String, u32, u32)>> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let mut statements = ScriptReader::new("t", Box::new(std::io::Cursor::new(bytes.to_vec())));
            let mut found = Vec::new();
            while let Some(chunk) = statements.next().await? {
                found.push((chunk.text, chunk.start.line, chunk.start.column));
            }
            Ok(found)
        })
    }

    #[test]
    fn chunks_cover_all_input_with_positions() {
        let found = chunks("USE a; SELECT ';'\n;\n-- é\nx".as_bytes()).unwrap();
        let expected = [("USE a;", 1, 1), (" SELECT ';'\n;", 1, 7), ("\n-- é\nx", 2, 2)]
            .map(|(t, l, c)| (t.to_owned(), l, c));
        assert_eq!(found, expected);
        assert!(chunks(b"").unwrap().is_empty());
    }

    #[test]
    fn commands_end_with_their_line() {
        let parts =
            ["-- a\nconsistency one -- b\n", "SELECT\ndesc\nFROM t;", " SOURCE 'a\nb'\n", "show_x\n1"];
        let found = chunks(parts.concat().as_bytes()).unwrap();
        assert_eq!(found.iter().map(|(text, ..)| text.as_str()).collect::<Vec<_>>(), parts);
    }

    #[test]
    fn invalid_utf8_is_reported_with_its_line() {
        let error = chunks(b"a;\nb;\n'caf\xe9';").unwrap_err().to_string();
        assert!(error.contains("t:3: the byte 0xe9 is not UTF-8"), "{error}");
    }
}
