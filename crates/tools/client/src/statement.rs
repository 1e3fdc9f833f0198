//! Validates that a text is exactly one statement, so that each call gets exactly one reply.
//!
//! Several statements would produce several replies, and the extra ones would go to the connection's next
//! user. An unterminated statement would absorb the text of the next call. Both cases are detected before
//! sending, with the server's own splitter.

use dunlin_cql::limits::WATCH_WAIT_DEFAULT;
use dunlin_cql::syntax::lexer::{TokenKind, tokens};
use dunlin_cql::syntax::splitter::statements;
use dunlin_cql::syntax::statement::Bindable;
use dunlin_cql::{Splitter, Statement};
use std::time::Duration;

/// Reason why a text was rejected without being sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StatementTextError {
    /// The text contains only whitespace and comments.
    #[error("the text contains no statement")]
    Empty,
    /// A second statement follows the first one's `;`.
    #[error("the text contains several statements: execute each in its own call, or use a batch for writes")]
    Several,
    /// A string, a quoted name, a comment or a batch is not closed.
    #[error("incomplete statement: a string, quoted name, comment or BATCH is not closed")]
    Unfinished,
    /// A session statement was given to a client whose connections are shared. Carries the statement's
    /// keyword.
    #[error("{0} is a session statement and cannot run on a client's shared connections: {advice}", advice = session_advice(.0))]
    SessionStatement(&'static str),
}

/// Returns what to do instead of the session statement that starts with `keyword`.
fn session_advice(keyword: &str) -> &'static str {
    match keyword {
        "USE" => "qualify table names with their keyspace, as in shop.prices",
        "CONSISTENCY" => "set the consistency level on the client or the call, or add USING CONSISTENCY",
        "SERIAL" => "set the level on the call, or add USING SERIAL CONSISTENCY",
        "PAGING" => "use a scan, which pages automatically, or add LIMIT",
        "LOGIN" => "pass the user name and password to the client builder",
        "QUIT" | "EXIT" => "drop the client to disconnect",
        _ => "use a dedicated Connection",
    }
}

/// Leading keywords of statements that change or end a session.
const SESSION_KEYWORDS: [&str; 8] =
    ["USE", "CONSISTENCY", "SERIAL", "TRACING", "PAGING", "LOGIN", "QUIT", "EXIT"];

/// Appends a single statement to `out` for sending. Adds a missing `;` where a trailing comment cannot hide
/// it, and omits anything after the `;`. On error, `out` is unchanged.
pub(crate) fn append(out: &mut Vec<u8>, text: &str) -> Result<(), StatementTextError> {
    let mut splitter = Splitter::new();
    let Some(end) = splitter.feed(text.as_bytes()) else {
        if splitter.is_at_start() {
            return Err(StatementTextError::Empty);
        }
        // The text may end in a line comment, which only a newline terminates.
        let closes = |end: &[u8]| splitter.clone().feed(end) == Some(end.len());
        let end: &[u8] = match () {
            () if closes(b";") => b";",
            () if closes(b"\n;") => b"\n;",
            () => return Err(StatementTextError::Unfinished),
        };

        out.extend_from_slice(text.as_bytes());
        out.extend_from_slice(end);
        out.push(b'\n');
        return Ok(());
    };

    let (statement, rest) = text.split_at(end);
    let mut after = Splitter::new();
    if after.feed(rest.as_bytes()).is_some() || !after.is_at_start() {
        return Err(StatementTextError::Several);
    }
    let begins = statement.trim_start().starts_with(|c: char| c.is_ascii_alphabetic());
    if !begins && statements(statement).all(|piece| piece.is_blank()) {
        return Err(StatementTextError::Empty);
    }

    out.extend_from_slice(statement.as_bytes());
    out.push(b'\n');
    Ok(())
}

/// Appends a statement like [`append`], but also rejects session statements, because the connection is
/// shared.
pub(crate) fn append_shared(out: &mut Vec<u8>, text: &str) -> Result<(), StatementTextError> {
    let mut tokens = tokens(text);
    let first = tokens.next().unwrap_or(TokenKind::End);
    if let Some(keyword) = SESSION_KEYWORDS.into_iter().find(|keyword| is_among(&first, &[*keyword])) {
        return Err(StatementTextError::SessionStatement(keyword));
    }
    if is_among(&first, &["SHOW"]) && tokens.next().is_some_and(|second| is_among(&second, &["SESSION"])) {
        return Err(StatementTextError::SessionStatement("SHOW SESSION"));
    }
    append(out, text)
}

/// Leading keywords of read-only statements.
const READ_KEYWORDS: [&str; 8] = ["SELECT", "WATCH", "EXPLAIN", "DESCRIBE", "DESC", "SHOW", "HELP", "LIST"];

/// Returns whether the statement is read-only and therefore safe to retry.
pub(crate) fn is_read_only(text: &str) -> bool {
    starts_with_keyword(text, &READ_KEYWORDS)
}

/// Returns whether a node may scan a whole table before it replies: the statement is a SELECT with an aggregate or
/// a filter.
pub(crate) fn is_long_query(text: &str) -> bool {
    let mut tokens = tokens(text);
    let Some(mut previous) = tokens.next().filter(|first| is_among(first, &["SELECT"])) else { return false };
    for token in tokens {
        let is_call = token == TokenKind::Symbol("(");
        if is_call && is_among(&previous, &["COUNT", "MIN", "MAX", "SUM", "AVG"])
            || is_among(&token, &["ALLOW"])
        {
            return true;
        }
        previous = token;
    }
    false
}

/// Returns how long a node may wait for a change before it replies, if the statement is a WATCH.
pub(crate) fn watch_wait(text: &str) -> Option<Duration> {
    // Other statements are not parsed.
    if !starts_with_keyword(text, &["WATCH"]) {
        return None;
    }
    let Ok(Statement::Watch(watch)) = dunlin_cql::parse(text) else { return None };
    Some(match watch.using.wait {
        Some(Bindable::Given(wait)) => wait,
        _ => WATCH_WAIT_DEFAULT,
    })
}

/// Returns whether the statement's first word is one of `keywords`.
pub(crate) fn starts_with_keyword(text: &str, keywords: &[&str]) -> bool {
    tokens(text).next().is_some_and(|first| is_among(&first, keywords))
}

fn is_among(token: &TokenKind<'_>, keywords: &[&str]) -> bool {
    matches!(token, TokenKind::Word(word) if keywords.iter().any(|known| known.eq_ignore_ascii_case(word)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use StatementTextError::*;

    fn sent(text: &str) -> Result<String, StatementTextError> {
        let mut out = Vec::new();
        append_shared(&mut out, text).map(|()| String::from_utf8(out).unwrap())
    }

    #[test]
    fn statement_is_terminated_even_after_comment() {
        for (text, out) in [
            ("SELECT 1", "SELECT 1;\n"),
            ("SELECT 1;", "SELECT 1;\n"),
            ("SELECT 1 -- all; of it", "SELECT 1 -- all; of it\n;\n"),
            ("SELECT 1 -- all;", "SELECT 1 -- all;\n;\n"),
            ("SELECT 1; -- and that was it", "SELECT 1;\n"),
            ("/* first; */ SELECT ';'; \n", "/* first; */ SELECT ';';\n"),
            ("SHOW VERSION", "SHOW VERSION;\n"),
            ("SELECT used FROM t", "SELECT used FROM t;\n"),
            (
                "BEGIN BATCH DELETE FROM t WHERE k = 'a'; APPLY BATCH",
                "BEGIN BATCH DELETE FROM t WHERE k = 'a'; APPLY BATCH;\n",
            ),
            ("(SELECT 1)", "(SELECT 1);\n"),
        ] {
            assert_eq!(sent(text).as_deref(), Ok(out), "{text}");
        }
    }

    #[test]
    fn text_that_is_not_one_statement_is_rejected() {
        for (text, error) in [
            ("", Empty),
            (" \n\t", Empty),
            (";", Empty),
            ("-- nothing", Empty),
            ("-- nothing\n;", Empty),
            ("/* nothing */", Empty),
            ("\u{feff}", Empty),
            ("SELECT 1; SELECT 2", Several),
            ("SELECT 1; SELECT 2;", Several),
            ("SELECT 1;;", Several),
            ("SELECT 1; 'open", Several),
            ("SELECT 1; /* open", Several),
            ("SELECT 'open", Unfinished),
            ("SELECT \"open", Unfinished),
            ("SELECT $$open;", Unfinished),
            ("SELECT 1 /* open", Unfinished),
            ("BEGIN BATCH DELETE FROM t WHERE k = 'a';", Unfinished),
            ("use app", SessionStatement("USE")),
            ("/* c */ -- d\n Consistency ONE;", SessionStatement("CONSISTENCY")),
            ("serial consistency serial", SessionStatement("SERIAL")),
            ("PAGING 5", SessionStatement("PAGING")),
            ("TRACING ON", SessionStatement("TRACING")),
            ("LOGIN 'a' 'b'", SessionStatement("LOGIN")),
            ("SHOW /* the */ SESSION", SessionStatement("SHOW SESSION")),
            ("QUIT", SessionStatement("QUIT")),
            ("\u{feff}EXIT;", SessionStatement("EXIT")),
        ] {
            assert_eq!(sent(text), Err(error.clone()), "{text}");
            assert!(error.to_string().len() > 20);
        }
    }

    #[test]
    fn error_leaves_buffer_unchanged() {
        let mut out = b"before".to_vec();
        append(&mut out, "SELECT 'open").unwrap_err();
        append(&mut out, "SELECT 1; SELECT 2;").unwrap_err();
        assert_eq!(out, b"before");
    }

    #[test]
    fn read_only_statements_are_recognised() {
        for (text, reads) in [
            ("SELECT * FROM t", true),
            ("/* INSERT */ explain SELECT * FROM t", true),
            ("SHOW VERSION", true),
            ("INSERT INTO t (k, v) VALUES ('SELECT', 'x')", false),
            ("-- SELECT\nDROP TABLE t", false),
            ("BEGIN BATCH DELETE FROM t WHERE k = 'a'; APPLY BATCH", false),
            ("FROBNICATE", false),
            ("", false),
        ] {
            assert_eq!(is_read_only(text), reads, "{text}");
        }
    }

    #[test]
    fn long_queries_are_recognised() {
        assert!(is_long_query("/* all */ select k, 1 + Max (v) FROM t"));
        assert!(is_long_query("SELECT * FROM t WHERE v = 1 LIMIT 1 ALLOW FILTERING"));
        assert!(!is_long_query("SELECT count, 'sum(', ttl(max) FROM t"));
        assert!(!is_long_query("INSERT INTO count (k) VALUES (1)"));
    }

    proptest::proptest! {
        /// Every accepted text is exactly one statement for the server and leaves nothing unterminated.
        #[test]
        fn server_sees_exactly_one_statement(text in "[a-z ;'\"$/*\n-]{0,40}") {
            let mut out = Vec::new();
            if append(&mut out, &text).is_ok() {
                let mut server = Splitter::new();
                let end = server.feed(&out);
                proptest::prop_assert!(end.is_some());
                proptest::prop_assert!(server.feed(&out[end.unwrap()..]).is_none() && server.is_at_start());
            }
        }
    }
}
