//! Built-in commands, which the shell runs itself instead of sending them to a node.

use super::help;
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
        "HELP" => return Ok(help::topic(&rest()).map(ShellCommand::Help)),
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
