//! Built-in commands, which the shell runs itself instead of sending them to a node, and their help texts.

use anyhow::{bail, ensure};
use dunlin_cql::syntax::splitter::without_comments;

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
    /// `MORE`: prints the next page of the paused SELECT.
    More,
    /// `CLEAR`: clears the terminal.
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
        "CLEAR" => return alone(ShellCommand::Clear),
        "COPY" => ShellCommand::Copy,
        "SOURCE" => ShellCommand::Source(file(&rest())?),
        "EXPAND" => match rest().to_ascii_uppercase().as_str() {
            "" => ShellCommand::Expand(None),
            "ON" => ShellCommand::Expand(Some(true)),
            "OFF" => ShellCommand::Expand(Some(false)),
            other => bail!("expected EXPAND ON or EXPAND OFF, found {other}"),
        },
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

/// Expands a prompt shortcut that needs no `;`, such as `quit` or `?`, into a full statement.
pub fn expand_shortcut(line: &str) -> Option<String> {
    let line = line.trim();
    let bare = line.trim_end_matches(';').trim_end();
    let mut tokens = bare.split_whitespace();
    let first = tokens.next()?.to_ascii_lowercase();
    let alone = tokens.next().is_none();
    match first.as_str() {
        "\\q" if alone => Some("QUIT;".to_owned()),
        "?" | "\\?" | "\\h" => Some(format!("HELP{};", &bare[first.len()..])),
        "quit" | "exit" | "clear" | "more" if alone => Some(format!("{bare};")),
        "help" | "expand" if !line.contains(';') => Some(format!("{bare};")),
        _ => None,
    }
}

fn file(text: &str) -> anyhow::Result<String> {
    let inner = text.strip_prefix('\'').and_then(|text| text.strip_suffix('\''));
    match inner.map(|inner| inner.replace("''", "\0")) {
        Some(name) if !name.is_empty() && !name.contains('\'') => Ok(name.replace('\0', "'")),
        _ if text.is_empty() => bail!("expected SOURCE 'file', found the end"),
        _ => bail!("expected SOURCE 'file', with the name in single quotes, found {text}"),
    }
}

/// Overview of the built-in commands, printed after the node's HELP overview.
pub const HELP_OVERVIEW: &str = "
Shell commands:
  files      COPY  SOURCE
  output     MORE  EXPAND  CLEAR  SHOW HOST

At the prompt quit, exit, help, ?, clear, more and expand need no semicolon, and Enter alone means MORE. Ctrl-C cancels a statement, not the shell.
WATCH prints changes until Ctrl-C or, with USING WAIT 0s, until it has caught up. It then shows how to resume.";

/// Returns the help text of a built-in command; `None` for topics that the node handles.
fn help_topic(topic: &str) -> Option<&'static str> {
    let keywords: Vec<String> = topic.split_whitespace().map(str::to_ascii_lowercase).collect();
    let found = match keywords.join(" ").as_str() {
        "copy" => COPY,
        "source" => SOURCE,
        "more" => MORE,
        "expand" => EXPAND,
        "clear" => CLEAR,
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

const CLEAR: &str = "\
CLEAR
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
            ("EXPAND 3", "EXPAND OFF"),
        ] {
            let error = parse(body).unwrap_err().to_string();
            assert!(error.contains(part), "{body}: {error}");
        }
    }

    #[test]
    fn shortcuts_need_no_semicolon_at_the_prompt() {
        for (line, statement) in [
            ("exit", Some("exit;")),
            (" \\q ", Some("QUIT;")),
            ("?", Some("HELP;")),
            ("? select", Some("HELP select;")),
            ("help copy", Some("help copy;")),
            ("expand on", Some("expand on;")),
            ("more;", Some("more;")),
            ("exit now", None),
            ("select", None),
            ("help select; quit", None),
        ] {
            assert_eq!(expand_shortcut(line).as_deref(), statement, "{line}");
        }
    }
}
