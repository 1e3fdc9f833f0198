//! Incremental statement splitter: finds the end of each statement while bytes are still arriving.
//!
//! The splitter examines each byte once and buffers nothing. It recognises only the syntax that affects
//! statement boundaries: `'...'` and `$$...$$` strings, quoted names, the three comment styles, and batches,
//! which end at `APPLY BATCH;` and not at their inner semicolons. The input need not be valid UTF-8.
//!
//! Malformed input must be split safely too: if stray text caused a batch to be cut at an inner semicolon,
//! the remaining statements would be executed on their own. Therefore `BEGIN BATCH` (optionally with
//! `UNLOGGED`, `LOGGED` or `COUNTER`) opens a batch anywhere outside quotes and comments, batches nest, and a
//! batch ends at the `;` after `APPLY BATCH` or after any inner statement that starts with `APPLY`. These
//! keywords are reserved, so the only other valid statement that contains them is `HELP BEGIN BATCH`.
//!
//! The same scan can note the [`LiteralStarts`] of a statement, so that a statement whose shape has a plan is not
//! lexed between its literals. To split a complete text, use [`statements`].

mod literals;
mod script;
#[cfg(test)]
mod tests;

pub use literals::LiteralStarts;
use memchr::memchr;
pub use script::{ScriptPosition, ScriptSegment, Unterminated, statements, without_comments};

/// Bits that describe the role of a byte outside of quotes and comments.
mod class {
    /// A letter, a digit or an underscore.
    pub const IDENTIFIER: u8 = 1;
    /// The byte may end the statement, or start quoted text or a comment.
    pub const BOUNDARY: u8 = 2;
    /// Unless it continues an identifier, the byte may start a literal, a collection or a bind marker.
    pub const LITERAL: u8 = 4;
    /// Unless it continues an identifier, the byte may start `BEGIN`.
    pub const BEGIN: u8 = 8;

    /// Returns the bits of a byte.
    pub fn of(byte: u8) -> u8 {
        static TABLE: [u8; 256] = {
            let (mut table, mut byte) = ([0; 256], 0u8);
            while byte.is_ascii() {
                table[byte as usize] = match byte {
                    b'0'..=b'9' => IDENTIFIER | LITERAL,
                    b'b' | b'B' => IDENTIFIER | BEGIN,
                    b'a'..=b'z' | b'A'..=b'Z' | b'_' => IDENTIFIER,
                    b'\'' | b'$' | b'-' => BOUNDARY | LITERAL,
                    b'"' | b'/' | b';' => BOUNDARY,
                    b'[' | b'{' | b'?' | b':' => LITERAL,
                    _ => 0,
                };
                byte += 1;
            }
            table
        };
        TABLE[usize::from(byte)]
    }
}

/// State machine that finds statement boundaries in a byte stream.
#[derive(Debug, Clone, Default)]
pub struct Splitter {
    mode: LexState,
    phase: BatchPhase,
    /// Nesting depth of open batches.
    depth: u32,
    keyword: KeywordBuffer,
    /// Number of bytes since the end of the previous statement.
    offset: usize,
    /// Offset of the statement's first token.
    first: usize,
    /// Offset of the current or most recent identifier.
    keyword_at: usize,
    /// Offset of the last `BEGIN`.
    begin: usize,
    /// Offset of the `BEGIN` of the outermost batch.
    batch: usize,
    /// Offset at which the current quoted text or comment starts.
    mark: usize,
    /// Most recently closed quote character and the offset just past it. The same quote at that offset is a
    /// doubled quote, which continues the string or name.
    closed: (u8, usize),
}

/// Lexical state of the splitter: the construct that the next byte belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum LexState {
    #[default]
    Normal,
    Dash,
    Slash,
    Dollar,
    /// After one or two bytes of a byte order mark, which counts as whitespace.
    Bom1,
    Bom2,
    Text,
    QuotedName,
    Raw,
    RawDollar,
    LineComment,
    BlockComment,
    BlockCommentStar,
}

/// Progress in recognising the `BEGIN BATCH ... APPLY BATCH` structure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum BatchPhase {
    /// The statement has no token yet.
    #[default]
    Start,
    /// The statement started with `HELP`, so batch keywords have no effect.
    Help,
    /// Within a statement, which may be one of a batch.
    Plain,
    /// Directly after `BEGIN`.
    Begin,
    /// After `BEGIN` followed by `UNLOGGED`, `LOGGED` or `COUNTER`.
    BeginKind,
    /// In a batch, at the start of one of its statements.
    Inner,
    /// In a batch, directly after `APPLY`.
    Apply,
    /// In a batch that ends at the next `;`.
    Applied,
}

/// First bytes of the identifier being read, in lower case, for matching batch keywords.
#[derive(Debug, Clone, Copy, Default)]
struct KeywordBuffer {
    bytes: [u8; 8],
    length: u8,
}

impl KeywordBuffer {
    /// Buffer contents that stand for any identifier other than a batch keyword.
    const OTHER: KeywordBuffer = KeywordBuffer { bytes: [0; 8], length: 9 };

    fn push(&mut self, byte: u8) {
        if let Some(slot) = self.bytes.get_mut(usize::from(self.length)) {
            *slot = byte.to_ascii_lowercase();
        }
        // A length one past the buffer size means "longer than any relevant keyword".
        self.length = (self.length + 1).min(KeywordBuffer::OTHER.length);
    }

    fn is(&self, keyword: &[u8]) -> bool {
        self.bytes.get(..usize::from(self.length)) == Some(keyword)
    }

    fn is_batch_type(&self) -> bool {
        self.is(b"unlogged") || self.is(b"logged") || self.is(b"counter")
    }
}

/// Kind of construct that incomplete input leaves unterminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConstructKind {
    /// A string in single quotes.
    Text,
    /// A string between `$$`.
    RawText,
    /// A name in double quotes.
    QuotedName,
    /// A comment between `/*` and `*/`.
    Comment,
    /// A batch without its `APPLY BATCH`.
    Batch,
    /// A statement that may lack only its `;`.
    Statement,
}

/// Innermost unterminated construct and its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenConstruct {
    /// Kind of the unterminated construct.
    pub part: ConstructKind,
    /// Offset of the construct's first byte, counted from the end of the previous statement.
    pub offset: usize,
}

impl Splitter {
    /// Creates a splitter positioned at the start of a statement.
    pub fn new() -> Splitter {
        Splitter::default()
    }

    /// Scans the next bytes of the stream. Returns `Some(n)` if the statement ends with the `n`-th byte (its
    /// `;`); the remaining bytes were not scanned and belong to the next statement. Returns `None` if all
    /// bytes were consumed and more are needed.
    pub fn feed(&mut self, bytes: &[u8]) -> Option<usize> {
        self.scan(bytes, |_| {}).inspect(|_| *self = Splitter::new())
    }

    /// Like [`Splitter::feed`], and notes the statement's literals. When a statement ends, `literals` describes it,
    /// provided that all of its bytes were passed to this method.
    pub fn feed_noting(&mut self, bytes: &[u8], literals: &mut LiteralStarts) -> Option<usize> {
        if self.offset == 0 {
            literals.clear();
        }
        let end = self.scan(bytes, |offset| literals.note(offset))?;
        literals.end = self.offset + 1;
        *self = Splitter::new();
        Some(end)
    }

    /// Returns the literals of a text that is one statement, with or without its `;`.
    pub fn literals_of(text: &str) -> LiteralStarts {
        let mut literals = LiteralStarts::default();
        Splitter::new().feed_noting(text.as_bytes(), &mut literals);
        literals.end = text.len();
        literals
    }

    /// Returns whether only whitespace and complete comments have been seen since the end of the previous
    /// statement.
    pub fn is_at_start(&self) -> bool {
        self.open_construct().is_none()
    }

    /// Returns the construct that would be unterminated if the input ended now; `None` if no statement has
    /// started.
    pub fn open_construct(&self) -> Option<OpenConstruct> {
        let part = match self.mode {
            LexState::Text => ConstructKind::Text,
            LexState::QuotedName => ConstructKind::QuotedName,
            LexState::Raw | LexState::RawDollar => ConstructKind::RawText,
            LexState::BlockComment | LexState::BlockCommentStar => ConstructKind::Comment,
            _ => return self.open_statement(),
        };
        Some(OpenConstruct { part, offset: self.mark })
    }

    fn open_statement(&self) -> Option<OpenConstruct> {
        let first = self.first_token()?;
        // Finish the pending identifier on a copy, since it may be the last keyword of a batch.
        let mut ended = self.clone();
        ended.on_token(true);
        Some(match (ended.depth, ended.phase) {
            (0, _) | (1, BatchPhase::Applied) => {
                OpenConstruct { part: ConstructKind::Statement, offset: first }
            }
            _ => OpenConstruct { part: ConstructKind::Batch, offset: ended.batch },
        })
    }

    /// Returns the offset of the statement's first token, if one has been seen.
    fn first_token(&self) -> Option<usize> {
        let begun = matches!(
            self.mode,
            LexState::Dash | LexState::Slash | LexState::Dollar | LexState::Bom1 | LexState::Bom2
        );
        (begun || self.keyword.length > 0 || self.phase != BatchPhase::Start).then_some(self.first)
    }

    /// Like [`Splitter::feed`], but does not reset the state at the end of a statement. Calls `note` with the
    /// offset of each byte that may start a literal.
    fn scan(&mut self, bytes: &[u8], mut note: impl FnMut(usize)) -> Option<usize> {
        let mut at = 0;
        while at < bytes.len() {
            let skipped = self.skip(&bytes[at..]);
            at += skipped;
            self.offset += skipped;
            let Some(&byte) = bytes.get(at) else { break };
            if self.may_start_literal(byte) {
                note(self.offset);
            }
            if self.step(byte) {
                return Some(at + 1);
            }
            at += 1;
            self.offset += 1;
        }
        None
    }

    fn may_start_literal(&self, byte: u8) -> bool {
        class::of(byte) & class::LITERAL != 0
            && match self.mode {
                LexState::Normal => self.keyword.length == 0 || !is_identifier_byte(byte),
                LexState::Dash => byte != b'-',
                LexState::Dollar => byte != b'$',
                LexState::Slash | LexState::Bom1 | LexState::Bom2 => true,
                _ => false,
            }
    }

    /// Returns how many leading bytes can be skipped without stepping the state machine.
    #[inline]
    fn skip(&mut self, bytes: &[u8]) -> usize {
        let stop = match self.mode {
            LexState::Text => memchr(b'\'', bytes),
            LexState::QuotedName => memchr(b'"', bytes),
            LexState::Raw => memchr(b'$', bytes),
            LexState::LineComment => memchr(b'\n', bytes),
            LexState::BlockComment => memchr(b'*', bytes),
            LexState::Normal => Some(self.skip_normal(bytes)),
            _ => Some(0),
        };
        stop.unwrap_or(bytes.len())
    }

    /// Like [`Splitter::skip`], outside of quotes and comments.
    #[inline]
    fn skip_normal(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        if self.keyword.length > 0 {
            while let Some(byte) = bytes.get(at).filter(|byte| is_identifier_byte(**byte)) {
                self.keyword.push(*byte);
                at += 1;
            }
            return at;
        }
        if self.depth > 0 || self.phase != BatchPhase::Plain {
            return 0;
        }

        // Outside a batch the only relevant keyword is `BEGIN`.
        while let Some(class) = bytes.get(at).copied().map(class::of)
            && class <= class::IDENTIFIER
        {
            at += 1;
        }
        // Remember whether the skip ended inside an identifier, so that `xbegin` is not read as `BEGIN`.
        if bytes[..at].last().is_some_and(|last| is_identifier_byte(*last)) {
            self.keyword = KeywordBuffer::OTHER;
        }
        at
    }

    /// Processes one byte and returns whether it ends the statement.
    fn step(&mut self, byte: u8) -> bool {
        match (self.mode, byte) {
            (LexState::Dash, b'-') | (LexState::Slash, b'/') => self.mode = LexState::LineComment,
            (LexState::Slash, b'*') => self.mode = LexState::BlockComment,
            (LexState::Dollar, b'$') => {
                self.on_token(false);
                self.mode = LexState::Raw;
            }
            (LexState::Bom1, 0xbb) => self.mode = LexState::Bom2,
            (LexState::Bom2, 0xbf) => self.mode = LexState::Normal,
            // The pending bytes were an ordinary token. This byte is examined again, because it may be a
            // quote or `;`.
            (LexState::Dash | LexState::Slash | LexState::Dollar | LexState::Bom1 | LexState::Bom2, _) => {
                self.on_token(false);
                return self.step_normal(byte);
            }
            (LexState::Normal, _) => return self.step_normal(byte),
            (LexState::Text, b'\'') | (LexState::QuotedName, b'"') => {
                self.closed = (byte, self.offset + 1);
                self.mode = LexState::Normal;
            }
            (LexState::Raw, b'$') => self.mode = LexState::RawDollar,
            (LexState::RawDollar, b'$') => self.mode = LexState::Normal,
            (LexState::RawDollar, _) => self.mode = LexState::Raw,
            (LexState::LineComment, b'\n') | (LexState::BlockCommentStar, b'/') => {
                self.mode = LexState::Normal
            }
            (LexState::BlockComment, b'*') => self.mode = LexState::BlockCommentStar,
            // The state is kept so that `**/` ends the comment.
            (LexState::BlockCommentStar, b'*') => {}
            (LexState::BlockCommentStar, _) => self.mode = LexState::BlockComment,
            (
                LexState::Text
                | LexState::QuotedName
                | LexState::Raw
                | LexState::LineComment
                | LexState::BlockComment,
                _,
            ) => {}
        }
        false
    }

    fn step_normal(&mut self, byte: u8) -> bool {
        self.mode = LexState::Normal;
        if is_identifier_byte(byte) {
            if self.keyword.length == 0 {
                self.start_token();
                self.keyword_at = self.offset;
            }
            self.keyword.push(byte);
            return false;
        }

        self.on_token(true);
        if is_whitespace(byte) {
            return false;
        }
        if byte == b';' {
            return self.on_semicolon();
        }

        self.start_token();
        match byte {
            // These four count as tokens only once the next byte is known: a comment or byte order mark
            // between `BEGIN` and `BATCH` must not separate them.
            b'-' => self.open_at(LexState::Dash),
            b'/' => self.open_at(LexState::Slash),
            b'$' => self.open_at(LexState::Dollar),
            0xef => self.open_at(LexState::Bom1),
            b'\'' | b'"' => {
                self.on_token(false);
                let mode = if byte == b'"' { LexState::QuotedName } else { LexState::Text };
                if self.closed == (byte, self.offset) {
                    // A doubled quote continues the previous string or name.
                    self.mode = mode;
                } else {
                    self.open_at(mode);
                }
            }
            _ => self.on_token(false),
        }
        false
    }

    fn open_at(&mut self, mode: LexState) {
        self.mode = mode;
        self.mark = self.offset;
    }

    /// Records the offset of the statement's first token. If it turns out to start a comment, the next token
    /// overwrites it.
    fn start_token(&mut self) {
        if self.phase == BatchPhase::Start && self.keyword.length == 0 {
            self.first = self.offset;
        }
    }

    /// Processes a `;` and returns whether it ends the statement.
    fn on_semicolon(&mut self) -> bool {
        if self.phase == BatchPhase::Applied {
            debug_assert!(self.depth > 0, "`APPLY` has an effect only in a batch");
            self.depth -= 1;
        }
        if self.depth == 0 {
            return true;
        }
        self.phase = BatchPhase::Inner;
        false
    }

    /// Advances the recognition of `BEGIN BATCH ... APPLY BATCH` by one token: the buffered identifier, if
    /// any, when `is_identifier` is set, otherwise a token of another kind.
    fn on_token(&mut self, is_identifier: bool) {
        let token = if !is_identifier {
            KeywordBuffer::default()
        } else if self.keyword.length == 0 {
            return;
        } else {
            std::mem::take(&mut self.keyword)
        };
        if token.is(b"begin") {
            self.begin = self.keyword_at;
        }

        self.phase = match self.phase {
            BatchPhase::Help | BatchPhase::Applied => self.phase,
            BatchPhase::Start if token.is(b"help") => BatchPhase::Help,
            BatchPhase::Begin | BatchPhase::BeginKind if token.is(b"batch") => {
                if self.depth == 0 {
                    self.batch = self.begin;
                }
                self.depth = self.depth.saturating_add(1);
                BatchPhase::Inner
            }
            BatchPhase::Begin if token.is_batch_type() => BatchPhase::BeginKind,
            BatchPhase::Inner if token.is(b"apply") => BatchPhase::Applied,
            BatchPhase::Apply if token.is(b"batch") => BatchPhase::Applied,
            _ if token.is(b"begin") => BatchPhase::Begin,
            _ if self.depth > 0 && token.is(b"apply") => BatchPhase::Apply,
            _ => BatchPhase::Plain,
        };
    }
}

/// Returns the number of leading bytes that are whitespace or complete byte order marks, which are ignored
/// before a statement.
pub fn leading_whitespace(bytes: &[u8]) -> usize {
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        if is_whitespace(*byte) {
            at += 1;
        } else if bytes[at..].starts_with("\u{feff}".as_bytes()) {
            at += 3;
        } else {
            break;
        }
    }
    at
}

/// Returns whether a byte is ASCII whitespace or a vertical tab. The lexer skips the same bytes.
pub(crate) fn is_whitespace(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

fn is_identifier_byte(byte: u8) -> bool {
    class::of(byte) & class::IDENTIFIER != 0
}
