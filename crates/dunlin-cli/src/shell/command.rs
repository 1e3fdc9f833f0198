//! Built-in commands, which the shell runs itself instead of sending them to a node, and their help texts.

use anyhow::{Context, bail, ensure};
use dunlin_cql::syntax::lexer::{Lexer, TokenKind};
use dunlin_cql::syntax::splitter::without_comments;

/// First keywords of the commands that end with their line, as in cqlsh, and so need no `;`.
const LINE_COMMANDS: [&str; 19] = [
    "CAPTURE",
    "CLEAR",
    "CLS",
    "CONSISTENCY",
    "DESC",
    "DESCRIBE",
    "ELAPSED",
    "EXIT",
    "EXPAND",
    "HELP",
    "HISTORY",
    "LOGIN",
    "MORE",
    "PAGING",
    "QUIT",
    "SERIAL",
    "SHOW",
    "SOURCE",
    "TRACING",
];
/// Number of entries that `HISTORY` shows by default.
const HISTORY_SHOWN: usize = 50;

/// A built-in command of the shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShellCommand {
    /// `QUIT`, `EXIT`.
    Quit,
    /// `COPY`, which has its own parser.
    Copy,
    /// `SOURCE 'file'`: runs the statements in the file.
    Source(String),
    /// `EXPAND [ON|OFF]`: sets or shows whether rows are printed with one line per column.
    Expand(Option<bool>),
    /// `ELAPSED [ON|OFF]`: sets or shows whether the time of each statement is printed.
    Elapsed(Option<bool>),
    /// `CAPTURE 'file'`, or `CAPTURE OFF` for `None`: appends the output of statements to the file.
    Capture(Option<String>),
    /// `CAPTURE`: prints the name of that file.
    ShowCapture,
    /// `HISTORY [n]`: prints that many of the last entries typed at the prompt.
    History(usize),
    /// `LOGIN user ['password']`, which the shell completes to the statement that a node accepts.
    Login(String, Option<String>),
    /// `MORE`: prints the next page of the paused SELECT.
    More,
    /// `CLEAR`, `CLS`: clears the terminal.
    Clear,
    /// `SHOW HOST`: prints the node that the shell is connected to.
    ShowHost,
    /// `HELP` on a topic of the shell; holds the help text.
    Help(&'static str),
    /// `HELP` without a topic, which prints the node's overview and then the shell's.
    HelpOverview,
}

/// Parses a statement, without its `;`, as a built-in command. Returns `None` if it must be sent to a node.
///
/// # Errors
///
/// Fails if the command is malformed.
pub fn parse(body: &str) -> anyhow::Result<Option<ShellCommand>> {
    let first = first_keyword(body);
    let plain = || without_comments(body).trim().to_owned();
    let rest = || plain().get(first.len()..).unwrap_or_default().trim().to_owned();
    let alone = |command: ShellCommand| {
        ensure!(rest().is_empty(), "{first} takes no arguments, found {}", rest());
        Ok(Some(command))
    };
    Ok(Some(match first.as_str() {
        "QUIT" | "EXIT" => return alone(ShellCommand::Quit),
        "MORE" => return alone(ShellCommand::More),
        "CLEAR" | "CLS" => return alone(ShellCommand::Clear),
        "COPY" => ShellCommand::Copy,
        "SOURCE" => ShellCommand::Source(file(&first, &rest())?),
        "EXPAND" => ShellCommand::Expand(switch(&first, &rest())?),
        "ELAPSED" => ShellCommand::Elapsed(switch(&first, &rest())?),
        "CAPTURE" if rest().is_empty() => ShellCommand::ShowCapture,
        "CAPTURE" if rest().eq_ignore_ascii_case("off") => ShellCommand::Capture(None),
        "CAPTURE" => ShellCommand::Capture(Some(file(&first, &rest())?)),
        "HISTORY" if rest().is_empty() => ShellCommand::History(HISTORY_SHOWN),
        "HISTORY" => ShellCommand::History(rest().parse().ok().context("expected HISTORY or HISTORY n")?),
        "LOGIN" if dunlin_cql::parse(body).is_err() => {
            login(body).context("expected LOGIN user or LOGIN user 'password'")?
        }
        "SHOW" if rest().eq_ignore_ascii_case("host") => ShellCommand::ShowHost,
        "HELP" if rest().is_empty() => ShellCommand::HelpOverview,
        "HELP" => return Ok(help_topic(&rest()).map(ShellCommand::Help)),
        _ => return Ok(None),
    }))
}

/// Returns the statement's first keyword in upper case; empty if it starts with anything else, including a
/// comment.
pub fn first_keyword(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphabetic).collect::<String>().to_ascii_uppercase()
}

/// Returns whether a statement is a command that ends with its line, even without a `;`.
pub fn ends_with_line(statement: &[u8]) -> bool {
    let keyword =
        statement.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').next().unwrap_or_default();
    LINE_COMMANDS.iter().any(|command| command.as_bytes().eq_ignore_ascii_case(keyword))
}

/// Expands a prompt shortcut, such as `\q` or `?`, into a full statement.
pub fn expand_shortcut(line: &str) -> Option<String> {
    let bare = line.trim().trim_end_matches(';').trim_end();
    let first = bare.split_whitespace().next()?.to_ascii_lowercase();
    match first.as_str() {
        "\\q" if bare.len() == first.len() => Some("QUIT;".to_owned()),
        "?" | "\\?" | "\\h" => Some(format!("HELP{};", &bare[first.len()..])),
        _ => None,
    }
}

fn switch(command: &str, text: &str) -> anyhow::Result<Option<bool>> {
    match text.to_ascii_uppercase().as_str() {
        "" => Ok(None),
        "ON" => Ok(Some(true)),
        "OFF" => Ok(Some(false)),
        other => bail!("expected {command} ON or {command} OFF, found {other}"),
    }
}

/// Parses cqlsh's form of `LOGIN`, in which the user may be a name and the password may be missing.
fn login(body: &str) -> Option<ShellCommand> {
    let mut lexer = Lexer::new(body);
    let [_, user, password, end] = std::array::from_fn(|_| lexer.next_token().ok().map(|token| token.kind));
    let user = match user? {
        TokenKind::Word(name) => name.to_lowercase(),
        TokenKind::QuotedName(name) | TokenKind::Text(name) => name.into_owned(),
        _ => return None,
    };
    match (password?, end?) {
        (TokenKind::End, _) => Some(ShellCommand::Login(user, None)),
        (TokenKind::Text(password), TokenKind::End) => {
            Some(ShellCommand::Login(user, Some(password.into_owned())))
        }
        _ => None,
    }
}

fn file(command: &str, text: &str) -> anyhow::Result<String> {
    let inner = text.strip_prefix('\'').and_then(|text| text.strip_suffix('\''));
    match inner.map(|inner| inner.replace("''", "\0")) {
        Some(name) if !name.is_empty() && !name.contains('\'') => Ok(name.replace('\0', "'")),
        _ if text.is_empty() => bail!("expected {command} 'file', found the end"),
        _ => bail!("expected {command} 'file', with the name in single quotes, found {text}"),
    }
}

/// Overview of the built-in commands, printed after the node's HELP overview.
pub const HELP_OVERVIEW: &str = "
Shell commands:
  files      COPY  SOURCE  CAPTURE
  output     MORE  EXPAND  ELAPSED  HISTORY  CLEAR  SHOW HOST

Except for COPY, these need no semicolon, nor do CONSISTENCY, DESCRIBE, HELP, LOGIN, PAGING, QUIT, SHOW and TRACING.
At the prompt, Enter alone means MORE. Ctrl-C cancels a statement, not the shell.
WATCH prints changes until Ctrl-C or, with USING WAIT 0s, until it has caught up. It then shows how to resume.";

/// Returns the help text of a built-in command; `None` for topics that the node handles.
fn help_topic(topic: &str) -> Option<&'static str> {
    let keywords: Vec<String> = topic.split_whitespace().map(str::to_ascii_lowercase).collect();
    let found = match keywords.join(" ").as_str() {
        "copy" => COPY,
        "source" => SOURCE,
        "more" => MORE,
        "expand" => EXPAND,
        "capture" => CAPTURE,
        "elapsed" => ELAPSED,
        "history" => HISTORY,
        "login" => LOGIN,
        "clear" | "cls" => CLEAR,
        "show host" => SHOW_HOST,
        _ => return None,
    };
    Some(found)
}

const COPY: &str = r#"COPY table [(column, ...)] FROM 'file.csv' | STDIN [WITH option = value [AND ...]]
COPY table [(column, ...)] TO 'file.csv' | STDOUT [WITH option = value [AND ...]]
  FROM loads the rows of a CSV file; the last row of a key wins. An invalid row is reported with its line number and
  the rest is loaded; a row that fails because nodes are down is retried for a minute. Exit status 1 if any row
  was rejected. TO exports a table's rows; the file appears only once it is complete.
  Columns: the primary key and any others, in any order; by default all, in the order of SELECT *. An empty cell is null,
  and "" is an empty string. TTL(column) is the time to live of the whole row or, for a static column, of all static
  values. With CONTEXT(column), consecutive rows with the same key and context are loaded as concurrent values; without
  it, TO fails on a row that has concurrent values.
  Collections, tuples, vectors and user types are written like literals: "{'a': 1, 'b': 2}".
  A gzip file is decompressed, and TO compresses a file whose name ends in .gz.
  Options:
    header = true         the first row names the columns, in any order
    delimiter = ';'       cell separator; '\t' is a tab
    quote = ''''          quote character, instead of "
    escape = '\'          escapes a quote inside quotes, as cqlsh does, instead of doubling it
    null = 'NA'           the text of a null; an empty cell is then an empty string in a text column
    datetimeformat = '%d/%m/%Y %H:%M:%S'   the format of timestamps, as for strftime; the default offset is UTC
    format = 'json'       one JSON object per line, instead of 'csv'; the default for .json, .jsonl and .ndjson
    source = 'cqlsh'      FROM: the file was exported by cqlsh, which also escapes backslashes and line breaks in text
    encoding = 'utf8'     the only supported encoding
    rejects = 'bad.csv'   FROM: saves the line number, reason and text of every rejected row
  With STDIN in a script or at the prompt, the rows follow the statement, up to a line with \. alone.
  COPY kv FROM 'rows.csv' WITH header = true AND rejects = 'bad.csv';
  COPY kv (key, value, CONTEXT(value)) TO 'all.csv' WITH header = true;"#;

const SOURCE: &str = "\
SOURCE 'file'
  Runs the statements of a file and stops at the first that fails. A relative path is resolved against the directory of
  the file that contains the SOURCE command or, at the prompt, against the shell's working directory.
  SOURCE 'schema.cql';";

const MORE: &str = "\
MORE
  Shows the next page of a paused SELECT; Enter alone does the same. Any other statement discards the remaining
  pages. PAGING sets the page size. Without a terminal all pages are shown.";

const EXPAND: &str = "\
EXPAND [ON | OFF]
  ON shows each column of a row on its own line. OFF shows a table, unless it is wider than the terminal. Has no effect
  with --format tsv or json.";

const CAPTURE: &str = "\
CAPTURE ['file' | OFF]
  Appends the output of later statements to the file, with all pages, instead of showing it. Errors, warnings and traces
  are still shown. Without an argument, shows the file.";

const ELAPSED: &str = "\
ELAPSED [ON | OFF]
  Prints the time of each statement to standard error. The default is ON at the prompt, and OFF in scripts.";

const HISTORY: &str = "\
HISTORY [n]
  Shows the last 50 or n entries of the prompt's history, which has no statements with passwords.";

const LOGIN: &str = "\
LOGIN user ['password']
  Continues the session as this user. Without a password, asks for it.";

const CLEAR: &str = "\
CLEAR | CLS
  Clears the screen, as Ctrl-L does.";

const SHOW_HOST: &str = "\
SHOW HOST
  Shows the node that the shell is connected to, which changes after a failover.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_commands_are_distinguished_from_cql() {
        for (body, command) in [
            ("quit", Some(ShellCommand::Quit)),
            ("EXIT /* now */", Some(ShellCommand::Quit)),
            ("SOURCE 'it''s.cql'", Some(ShellCommand::Source("it's.cql".into()))),
            ("source -- x\n 'a'", Some(ShellCommand::Source("a".into()))),
            ("EXPAND", Some(ShellCommand::Expand(None))),
            ("expand on", Some(ShellCommand::Expand(Some(true)))),
            ("elapsed off", Some(ShellCommand::Elapsed(Some(false)))),
            ("capture Off", Some(ShellCommand::Capture(None))),
            ("HISTORY 3", Some(ShellCommand::History(3))),
            ("LOGIN Ann", Some(ShellCommand::Login("ann".into(), None))),
            ("LOGIN \"Ann\" 'it''s'", Some(ShellCommand::Login("Ann".into(), Some("it's".into())))),
            ("LOGIN 'ann' 'secret'", None),
            ("show host", Some(ShellCommand::ShowHost)),
            ("SHOW SESSION", None),
            ("SELECT * FROM more", None),
            ("HELP SELECT", None),
            ("(quit)", None),
            ("?", None),
        ] {
            assert_eq!(parse(body).unwrap(), command, "{body}");
        }
        for (body, part) in [
            ("QUIT now", "takes no arguments"),
            ("SOURCE x", "single quotes"),
            ("SOURCE", "found the end"),
            ("LOGIN ann secret", "LOGIN user 'password'"),
            ("HISTORY -1", "HISTORY n"),
            ("EXPAND 3", "EXPAND OFF"),
        ] {
            let error = parse(body).unwrap_err().to_string();
            assert!(error.contains(part), "{body}: {error}");
        }
    }

    #[test]
    fn shortcuts_need_no_semicolon_at_the_prompt() {
        for (line, statement) in [
            (" \\q ", Some("QUIT;")),
            ("?", Some("HELP;")),
            ("? select", Some("HELP select;")),
            ("exit now", None),
            ("select", None),
            ("help select; quit", None),
        ] {
            assert_eq!(expand_shortcut(line).as_deref(), statement, "{line}");
        }
    }
}
