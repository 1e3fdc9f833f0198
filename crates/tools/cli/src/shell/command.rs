//! Built-in commands, which the shell runs itself instead of sending them to a node, and their help texts.

use anyhow::{Context, bail, ensure};
use dunlin_cql::syntax::lexer::{Lexer, TokenKind};
use dunlin_cql::syntax::splitter::without_comments;
use dunlin_cql::text::help;

/// The help on the built-in commands, in the form that [`help::page`] reads.
const HELP: &str = include_str!("help.txt");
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

/// Returns the overview of the built-in commands, which is printed after the node's.
pub fn help_overview() -> &'static str {
    help::page(HELP, None).unwrap_or_default()
}

/// Returns the help text of a built-in command; `None` for topics that the node handles.
fn help_topic(topic: &str) -> Option<&'static str> {
    let keywords: Vec<String> = topic.split_whitespace().map(str::to_ascii_lowercase).collect();
    help::page(HELP, Some(&keywords.join(" ")))
}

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
            ("help CLS", Some(ShellCommand::Help("CLEAR | CLS\n  Clears the screen, as Ctrl-L does."))),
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
