//! Parser for the shell's COPY statement.

use super::dialect::CsvDialect;
use super::format::FileFormat;
use super::timestamps::TimestampFormat;
use anyhow::anyhow;
use dunlin_client::{ColumnSchema, TableSchema};
use dunlin_cql::syntax::lexer::{LexToken, Lexer, TokenKind, shorten};
use dunlin_cql::syntax::name::{Quoted, TableName};
use dunlin_cql::{Literal, SyntaxError};
use std::fmt;
use std::path::{Path, PathBuf};

/// Direction of a COPY statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyDirection {
    /// Load rows from a file into the table.
    From,
    /// Export rows from the table to a file.
    To,
}

/// One entry of a COPY statement's column list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyColumn {
    /// A column of the table.
    Column(String),
    /// `CONTEXT(column)`: the key's causal context.
    Context(String),
    /// `TTL(column)`: the remaining time to live of the value or, for a key column, of the row.
    Ttl(String),
}

impl CopyColumn {
    /// Returns every entry that could refer to a column of the table, starting with the columns themselves.
    pub fn all_of(schema: &TableSchema) -> Vec<CopyColumn> {
        let members = schema.has_documents.then(ColumnSchema::members);
        let columns = schema.columns.iter().chain(&members);
        [CopyColumn::Column, CopyColumn::Context, CopyColumn::Ttl]
            .into_iter()
            .flat_map(|field| columns.clone().map(move |column| field(column.name.to_string())))
            .collect()
    }

    /// Returns the name of the table column that the entry refers to.
    pub fn column(&self) -> &str {
        let (CopyColumn::Column(name) | CopyColumn::Context(name) | CopyColumn::Ttl(name)) = self;
        name
    }

    /// Returns the entry's name in a CSV header or a JSON line.
    pub fn heading(&self) -> String {
        match self {
            CopyColumn::Column(name) => name.clone(),
            CopyColumn::Context(name) => format!("context({name})"),
            CopyColumn::Ttl(name) => format!("ttl({name})"),
        }
    }
}

/// Formats the entry as in the column list of a COPY statement.
impl fmt::Display for CopyColumn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CopyColumn::Column(name) => Quoted(name).fmt(f),
            CopyColumn::Context(name) => write!(f, "CONTEXT({})", Quoted(name)),
            CopyColumn::Ttl(name) => write!(f, "TTL({})", Quoted(name)),
        }
    }
}

/// A parsed COPY statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyStatement {
    /// The table as named in the statement; without a keyspace, the session's keyspace applies.
    pub table: TableName,
    /// The file's columns in order; empty means the table's columns.
    pub columns: Vec<CopyColumn>,
    /// Whether rows are loaded (FROM) or exported (TO).
    pub direction: CopyDirection,
    /// The file to read or write; `None` for standard input or output.
    pub file: Option<PathBuf>,
    /// Whether a row of the file names the columns, if the statement says so.
    pub header: Option<bool>,
    /// Whether the statement gives the delimiter.
    pub has_delimiter: bool,
    /// The file's format.
    pub format: FileFormat,
    /// File that receives the rows that cannot be loaded.
    pub rejects: Option<PathBuf>,
    /// File that an interrupted load of counters has left, and from which this one continues.
    pub resume: Option<PathBuf>,
}

impl CopyStatement {
    /// Returns the COPY FROM that reads a file as a command's arguments say. `target` is a table with any column list.
    ///
    /// # Errors
    ///
    /// Fails if that statement is invalid.
    pub fn reading(
        file: &Path,
        target: &str,
        with: Option<&str>,
        header: bool,
    ) -> anyhow::Result<CopyStatement> {
        let name = Literal::Text(file.display().to_string());
        let options = with.map(|options| format!("WITH {options}")).unwrap_or_default();
        let parsed = parse(&format!("COPY {target} FROM {name} {options}"));
        let parsed =
            parsed.map_err(|error| anyhow!("invalid --table, --columns or --with: {}", error.message))?;
        anyhow::ensure!(!(header && parsed.format.is_json), "JSON lines have no header: omit --header");
        anyhow::ensure!(parsed.resume.is_none(), "resume is an option of COPY in `dunlin shell`");
        Ok(CopyStatement {
            file: Some(file.to_owned()),
            header: header.then_some(true).or(parsed.header),
            ..parsed
        })
    }
}

/// COPY options of other tools that are not supported, each with a hint for the user.
const UNSUPPORTED_OPTIONS: [(&str, &str); 6] = [
    ("nullval", "use null = 'text'"),
    ("errfile", "use rejects = 'file' to save the rows that could not be loaded"),
    (
        "skiprows",
        "skip rows before loading, as in tail -n +101 rows.csv | dunlin shell -e \"COPY t FROM STDIN\"",
    ),
    ("maxrows", "truncate the input, as in head -n 100 rows.csv | dunlin shell -e \"COPY t FROM STDIN\""),
    ("pagesize", "the page size is chosen automatically from the memory limits of client and node"),
    ("ttl", "add a column TTL(column) to the file, or set the table's default_time_to_live"),
];

const OPTIONS: &str = "header, delimiter, quote, escape, null, datetimeformat, decimalsep, skipunknown, spreadsheet, \
    format, encoding, source, rejects and resume";
/// The options that do not apply to JSON lines.
const CSV_OPTIONS: [&str; 6] = ["header", "delimiter", "quote", "escape", "null", "source"];

/// Parses a COPY statement without its trailing `;`.
///
/// # Errors
///
/// Fails with what was expected and where, if the syntax or an option is invalid.
pub fn parse(text: &str) -> Result<CopyStatement, SyntaxError> {
    let mut lexer = Lexer::new(text);
    let token = lexer.next_token()?;
    CopyParser { text, lexer, token }.copy()
}

struct CopyParser<'t> {
    text: &'t str,
    lexer: Lexer<'t>,
    /// The first token that has not been consumed.
    token: LexToken<'t>,
}

impl CopyParser<'_> {
    fn copy(mut self) -> Result<CopyStatement, SyntaxError> {
        self.expect("COPY")?;
        let mut table = TableName { keyspace: None, table: self.name("a table")? };
        if self.accept(".")? {
            table = TableName { keyspace: Some(table.table), table: self.name("a table")? };
        }
        let columns = if self.accept("(")? { self.columns()? } else { Vec::new() };

        let (direction, stream) = if self.accept("FROM")? {
            (CopyDirection::From, "STDIN")
        } else if self.accept("TO")? {
            (CopyDirection::To, "STDOUT")
        } else {
            return Err(self.expected("FROM or TO"));
        };
        let file = match &self.token.kind {
            TokenKind::Text(name) if !name.is_empty() => Some(PathBuf::from(&**name)),
            _ if self.is_at(stream) => None,
            _ => return Err(self.expected(&format!("'file' in single quotes, or {stream}"))),
        };
        self.advance()?;

        let format = file.as_deref().map(FileFormat::of).unwrap_or_default();
        let mut copy = CopyStatement {
            table,
            columns,
            direction,
            file,
            header: None,
            has_delimiter: false,
            format,
            rejects: None,
            resume: None,
        };
        self.options(&mut copy)?;
        Ok(copy)
    }

    fn columns(&mut self) -> Result<Vec<CopyColumn>, SyntaxError> {
        let mut columns = Vec::new();
        loop {
            let (is_context, is_ttl) = (self.is_at("CONTEXT"), self.is_at("TTL"));
            let name = self.name("a column")?;
            if (is_context || is_ttl) && self.accept("(")? {
                let column = self.name("a column")?;
                columns.push(if is_context { CopyColumn::Context(column) } else { CopyColumn::Ttl(column) });
                self.expect(")")?;
            } else {
                columns.push(CopyColumn::Column(name));
            }
            if !self.accept(",")? {
                return if self.accept(")")? { Ok(columns) } else { Err(self.expected(", or )")) };
            }
        }
    }

    fn options(&mut self, copy: &mut CopyStatement) -> Result<(), SyntaxError> {
        let mut given: Vec<String> = Vec::new();
        while self.token.kind != TokenKind::End && !self.is_at(";") {
            self.expect(if given.is_empty() { "WITH" } else { "AND" })?;
            let TokenKind::Word(keyword) = self.token.kind else { return Err(self.expected("an option")) };
            let keyword = keyword.to_ascii_lowercase();
            let start = self.token.start;
            self.advance()?;
            self.expect("=")?;

            if given.contains(&keyword) {
                return Err(SyntaxError::at(self.text, start, format!("{keyword} is given twice")));
            }
            self.option(copy, &keyword, start)?;
            self.advance()?;
            given.push(keyword);
        }

        if copy.format.dialect.is_from_cqlsh && !given.iter().any(|option| option == "escape") {
            copy.format.dialect.escape = b'\\';
        }
        let CsvDialect { delimiter, quote, escape, .. } = copy.format.dialect;
        let message = match given.iter().find(|option| CSV_OPTIONS.contains(&option.as_str())) {
            Some(option) if copy.format.is_json => {
                format!("{option} does not apply to JSON lines: omit it, or add format = 'csv'")
            }
            _ if copy.direction == CopyDirection::To && copy.format.is_json && copy.format.is_spreadsheet => {
                "a spreadsheet needs CSV: omit spreadsheet, or add format = 'csv'".to_owned()
            }
            _ if copy.direction == CopyDirection::To && copy.format.counts_milliseconds => {
                "datetimeformat = 'milliseconds' is an option of COPY FROM".to_owned()
            }
            _ if delimiter == quote || delimiter == escape => {
                "the delimiter must differ from the quote and escape characters".to_owned()
            }
            _ if copy.format.null.bytes().any(|byte| [delimiter, quote, b'\n', b'\r'].contains(&byte)) => {
                "null must not contain the delimiter, the quote character or a line break".to_owned()
            }
            _ => return Ok(()),
        };
        Err(SyntaxError::at(self.text, self.text.len(), message))
    }

    /// Applies an option whose name is at the offset `start`, and whose value is the current token.
    fn option(&self, copy: &mut CopyStatement, keyword: &str, start: usize) -> Result<(), SyntaxError> {
        match keyword {
            "header" => copy.header = Some(self.boolean(keyword)?),
            "spreadsheet" => copy.format.is_spreadsheet = self.boolean(keyword)?,
            "delimiter" => {
                (copy.format.dialect.delimiter, copy.has_delimiter) = (self.single_char(keyword)?, true)
            }
            "quote" => {
                let character = self.single_char(keyword)?;
                if copy.format.dialect.escape == copy.format.dialect.quote {
                    copy.format.dialect.escape = character;
                }
                copy.format.dialect.quote = character;
            }
            "escape" => copy.format.dialect.escape = self.single_char(keyword)?,
            "null" => match &self.token.kind {
                TokenKind::Text(text) => copy.format.null = text.to_string(),
                _ => return Err(self.expected("null = '...' in single quotes")),
            },
            "datetimeformat" if self.text_of(keyword)? == "milliseconds" => {
                copy.format.counts_milliseconds = true;
            }
            "datetimeformat" => {
                let format = TimestampFormat::new(&self.text_of(keyword)?);
                let expected = || self.expected("a format of strftime, such as '%d/%m/%Y %H:%M:%S%z'");
                copy.format.timestamps = Some(format.ok_or_else(expected)?);
            }
            "format" => match self.text_of(keyword)?.to_ascii_lowercase().as_str() {
                "csv" => copy.format.is_json = false,
                "json" | "jsonl" => copy.format.is_json = true,
                _ => return Err(self.expected("format = 'csv' or format = 'json'")),
            },
            "encoding" => {
                let text = self.text_of(keyword)?;
                if !["utf8", "utf-8"].contains(&text.to_ascii_lowercase().as_str()) {
                    let message = format!(
                        "encoding {text} is not supported, only UTF-8: convert the file, as with iconv -f {text} -t utf-8"
                    );
                    return Err(SyntaxError::at(self.text, self.token.start, message));
                }
            }
            "rejects" | "resume" | "source" | "decimalsep" | "skipunknown"
                if copy.direction == CopyDirection::To =>
            {
                return Err(SyntaxError::at(
                    self.text,
                    start,
                    format!("{keyword} is an option of COPY FROM"),
                ));
            }
            "skipunknown" => copy.format.skips_unknown = self.boolean(keyword)?,
            "decimalsep" => match self.single_char(keyword)? {
                separator @ (b'.' | b',') => copy.format.decimal_separator = Some(separator.into()),
                _ => return Err(self.expected("decimalsep = '.' or decimalsep = ','")),
            },
            "rejects" => copy.rejects = Some(PathBuf::from(self.text_of(keyword)?)),
            "resume" => copy.resume = Some(PathBuf::from(self.text_of(keyword)?)),
            "source" if self.text_of(keyword)? == "cqlsh" => copy.format.dialect.is_from_cqlsh = true,
            "source" => return Err(self.expected("source = 'cqlsh'")),
            _ => {
                let message = match UNSUPPORTED_OPTIONS.iter().find(|(known, _)| *known == keyword) {
                    Some((_, hint)) => format!("COPY has no option {keyword}: {hint}"),
                    None => format!("COPY has no option {keyword}; its options are {OPTIONS}"),
                };
                return Err(SyntaxError::at(self.text, start, message));
            }
        }
        Ok(())
    }

    fn boolean(&self, option: &str) -> Result<bool, SyntaxError> {
        let text = if let TokenKind::Text(text) = &self.token.kind { &**text } else { self.found() };
        text.to_ascii_lowercase()
            .parse()
            .map_err(|_| self.expected(&format!("{option} = true or {option} = false")))
    }

    fn text_of(&self, option: &str) -> Result<String, SyntaxError> {
        match &self.token.kind {
            TokenKind::Text(text) if !text.is_empty() => Ok(text.to_string()),
            _ => Err(self.expected(&format!("{option} = '...' in single quotes"))),
        }
    }

    fn single_char(&self, option: &str) -> Result<u8, SyntaxError> {
        let TokenKind::Text(text) = &self.token.kind else {
            return Err(self.expected(&format!("{option} = 'x' in single quotes")));
        };
        let invalid = || format!("{option} must be one ASCII character or '\\t', not {text:?}");
        match text.as_bytes() {
            b"\\t" => Ok(b'\t'),
            [byte] if byte.is_ascii() && *byte != b'\n' && *byte != b'\r' => Ok(*byte),
            _ => Err(SyntaxError::at(self.text, self.token.start, invalid())),
        }
    }

    fn name(&mut self, expected: &str) -> Result<String, SyntaxError> {
        let name = match &self.token.kind {
            TokenKind::Word(keyword) => keyword.to_ascii_lowercase(),
            TokenKind::QuotedName(name) if !name.is_empty() => name.to_string(),
            _ => return Err(self.expected(expected)),
        };
        self.advance().map(|()| name)
    }

    fn expect(&mut self, wanted: &str) -> Result<(), SyntaxError> {
        if self.accept(wanted)? { Ok(()) } else { Err(self.expected(wanted)) }
    }

    /// Consumes the current token if it is this keyword or symbol, and returns whether it was.
    fn accept(&mut self, wanted: &str) -> Result<bool, SyntaxError> {
        if self.is_at(wanted) { self.advance().map(|()| true) } else { Ok(false) }
    }

    fn advance(&mut self) -> Result<(), SyntaxError> {
        self.token = self.lexer.next_token()?;
        Ok(())
    }

    fn is_at(&self, wanted: &str) -> bool {
        self.found().eq_ignore_ascii_case(wanted)
    }

    /// Returns the current token as it was written, with any quotes.
    fn found(&self) -> &str {
        self.text.get(self.token.start..self.token.end).unwrap_or_default()
    }

    fn expected(&self, expected: &str) -> SyntaxError {
        let found = if self.found().is_empty() { "the end" } else { self.found() };
        SyntaxError::at(self.text, self.token.start, format!("expected {expected}, found {}", shorten(found)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_of_copy_are_parsed() {
        let copy = parse(
            "COPY \"Shop\" . \"T\" (lemma, CONTEXT(\"Gloss\"), ttl) FROM '/tmp/it''s.csv' -- all\n\
             WITH HEADER = TRUE AND delimiter = '\\t' AND escape = '\\' AND Rejects = 'bad.csv' AND encoding = 'UTF-8'",
        )
        .unwrap();
        assert_eq!(copy.table, "\"Shop\".\"T\"".parse().unwrap());
        let columns = [
            CopyColumn::Column("lemma".into()),
            CopyColumn::Context("Gloss".into()),
            CopyColumn::Column("ttl".into()),
        ];
        assert_eq!(copy.columns, columns);
        assert_eq!((copy.direction, copy.header), (CopyDirection::From, Some(true)));
        assert_eq!(copy.file, Some("/tmp/it's.csv".into()));
        assert_eq!(
            copy.format.dialect,
            CsvDialect { delimiter: b'\t', quote: b'"', escape: b'\\', ..CsvDialect::RFC_4180 }
        );
        assert_eq!(copy.rejects, Some("bad.csv".into()));
        let copy = parse("copy kv to stdout with quote = ''''").unwrap();
        assert_eq!((copy.direction, copy.file), (CopyDirection::To, None));
        assert_eq!(
            copy.format.dialect,
            CsvDialect { delimiter: b',', quote: b'\'', escape: b'\'', ..CsvDialect::RFC_4180 }
        );
    }

    #[test]
    fn errors_say_what_was_expected_and_where() {
        for (text, column, part) in [
            ("COPY", 5, "expected a table, found the end"),
            ("COPY t", 7, "expected FROM or TO"),
            ("COPY t INTO 'x'", 8, "expected FROM or TO, found INTO"),
            ("COPY t FROM x", 13, "single quotes"),
            ("COPY t FROM STDOUT", 13, "or STDIN"),
            ("COPY t TO STDIN", 11, "or STDOUT"),
            ("COPY t (a b) TO 'x'", 11, "expected , or )"),
            ("COPY t FROM 'x' WITH head = 1", 22, "no option head; its options are header, delimiter"),
            ("COPY t FROM 'x' WITH nullval = ''", 22, "no option nullval: use null"),
            ("COPY t FROM 'x' WITH null = 'a,b'", 34, "null must not contain the delimiter"),
            ("COPY t FROM 'x' WITH datetimeformat = '%J'", 39, "a format of strftime"),
            ("COPY t FROM 'x.jsonl' WITH null = ''", 37, "null does not apply to JSON lines"),
            ("COPY t FROM 'x' WITH header = 1", 31, "header = true"),
            ("COPY t FROM 'x' WITH header = true, delimiter = ';'", 35, "expected AND"),
            ("COPY t FROM 'x' WITH delimiter = 'é'", 34, "one ASCII character"),
            ("COPY t FROM 'x' WITH encoding = 'latin1'", 33, "encoding latin1 is not supported"),
            ("COPY t FROM 'x' WITH header = true AND header = false", 40, "given twice"),
            ("COPY t TO 'x' WITH rejects = 'y'", 20, "COPY FROM"),
            ("COPY t TO 'x' WITH delimiter = '\"'", 35, "must differ"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.message.contains(part), "{text}: {error}");
            assert_eq!(error.column, column, "{text}");
        }
    }
}
