//! Removes passwords and their hashes from the text of a statement. Every log, list and trace shows statements in
//! this form.

use crate::syntax::lexer::{Lexer, TokenKind};
use crate::syntax::name::is_reserved;
use crate::syntax::parser::{STATEMENTS, parse_with_markers};
use crate::syntax::statement::{RoleStatement, Statement};
use dunlin_types::schema::role::RoleLimits;

/// Length in bytes after which a redacted statement is truncated.
pub const REDACTED_BYTES_MAX: usize = 4096;
/// Length in bytes after which a token is truncated, so that a long value does not hide the clauses that follow it.
const TOKEN_BYTES_MAX: usize = 512;
/// Number of bytes of a rejected statement that are parsed again.
const REPARSED_BYTES_MAX: usize = 2 * REDACTED_BYTES_MAX;

/// Part of the keywords and names after which every constant is secret, even a number.
const PASSWORD_WORD: &str = "passw";
/// Parts of the keywords and names after which strings and blobs are secret.
const SECRET_WORDS: [&str; 5] = [PASSWORD_WORD, "hash", "secret", "options", "json"];
/// Prefixes of bcrypt and Argon2 hashes.
const HASH_PREFIXES: [&str; 4] = ["$2a$", "$2b$", "$2y$", "$argon2"];
/// Keywords after which a string is the name of a role.
const BEFORE_ROLE: [&str; 2] = ["TO", "FROM"];
/// Keywords after which even a word may be a value, such as `true` or a string in the wrong quotes.
const BEFORE_DATA: [&str; 4] = ["JSON", "SET", "VALUES", "WHERE"];
/// Keywords that tell the kind of a statement, but are not reserved.
const KINDS: [&str; 3] = ["ROLE", "USER", "TYPE"];

/// Redacts a statement that was planned, or the start of one. Comments are dropped, whitespace is reduced to single
/// spaces, and constants that may be secret become `'***'`. Reads no more tokens than it shows.
pub fn redact(text: &str) -> String {
    let mut lexer = Lexer::new(text);
    let mut shown = String::with_capacity(text.len().min(REDACTED_BYTES_MAX));
    let mut previous = "";
    let mut end = 0;
    let mut is_secret = false;
    let mut follows_password = false;
    let mut is_limit = false;

    // An error is a string or comment that the end of the text interrupts.
    while let Ok(token) = lexer.next_token() {
        let source = &text[token.start..token.end];
        let part = match token.kind {
            TokenKind::End => return shown,
            // Users swap the name and the password by mistake.
            TokenKind::Word(word) if end == 0 && word.eq_ignore_ascii_case("LOGIN") => {
                return "LOGIN ***".to_owned();
            }
            TokenKind::Word(_) | TokenKind::QuotedName(_) => {
                is_secret = is_secret || SECRET_WORDS.iter().any(|word| contains(source, word));
                follows_password = follows_password || contains(source, PASSWORD_WORD);
                source
            }
            TokenKind::Text(value) if HASH_PREFIXES.iter().any(|start| value.starts_with(start)) => "'***'",
            TokenKind::Text(value)
                if matches!(previous, "{" | ",")
                    && is_any(&value, [RoleLimits::REQUESTS, RoleLimits::SCANS]) =>
            {
                is_limit = true;
                source
            }
            TokenKind::Text(_) | TokenKind::Blob(_) if is_secret && !is_any(previous, BEFORE_ROLE) => "'***'",
            TokenKind::Integer(_)
            | TokenKind::Number(_)
            | TokenKind::Duration(_)
            | TokenKind::MalformedBlob(_)
            | TokenKind::Uuid(_)
                if follows_password && !is_limit =>
            {
                "'***'"
            }
            _ => source,
        };

        // The value of a limit ends with its entry in the map.
        is_limit = is_limit && !matches!(source, "," | "}");

        let (part, rest) = part.split_at(part.floor_char_boundary(TOKEN_BYTES_MAX));
        if shown.len() + part.len() > REDACTED_BYTES_MAX {
            break;
        }
        if token.start > end && end > 0 {
            shown.push(' ');
        }
        shown.extend([part, if rest.is_empty() { "" } else { "..." }]);
        (previous, end) = (source, token.end);
    }

    shown + " ..."
}

/// Redacts any text. If it does not parse, any word may be a password, and only the leading keywords are shown. The
/// same holds for the definition of a role, which parses with a misspelt option.
pub fn redact_unparsed(text: &str) -> String {
    let text = &text[..text.floor_char_boundary(REPARSED_BYTES_MAX)];
    match parse_with_markers(text) {
        Err(_) | Ok(Statement::Role(RoleStatement::Set { .. })) => {}
        Ok(_) => return redact(text),
    }
    let mut lexer = Lexer::new(text);
    let mut shown = String::new();
    while let Ok(TokenKind::Word(word)) = lexer.next_token().map(|token| token.kind) {
        let is_keyword = if shown.is_empty() {
            is_any(word, STATEMENTS.map(|(keyword, _)| keyword))
        } else {
            shown != "LOGIN " && (is_any(word, KINDS) || is_reserved(&word.to_ascii_lowercase()))
        };
        if !is_keyword || shown.len() > REDACTED_BYTES_MAX {
            break;
        }
        shown += &word.to_ascii_uppercase();
        shown.push(' ');
    }
    shown + "***"
}

/// Returns the start of a statement, which may be redacted or cut off, up to where its first key or value could be. That
/// leaves its kind and its table.
pub fn without_data(text: &str) -> String {
    let mut lexer = Lexer::new(text);
    let mut end = 0;
    while let Ok(token) = lexer.next_token() {
        match token.kind {
            TokenKind::End => return text.to_owned(),
            TokenKind::Word(word) if is_any(word, BEFORE_DATA) => break,
            TokenKind::Word(_) | TokenKind::QuotedName(_) => {}
            _ if matches!(&text[token.start..token.end], "." | "," | "*" | ";") => {}
            _ => break,
        }
        end = token.end;
    }
    format!("{} ...", &text[..end])
}

fn is_any<const N: usize>(word: &str, keywords: [&str; N]) -> bool {
    keywords.iter().any(|keyword| keyword.eq_ignore_ascii_case(word))
}

fn contains(name: &str, word: &str) -> bool {
    name.as_bytes().windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_statement_keeps_everything_but_secrets_and_comments() {
        for (text, expected) in [
            ("SELECT *\n  FROM t WHERE k='a'; -- hush", "SELECT * FROM t WHERE k='a';"),
            ("/* hush */ DROP/**/ROLE 'ann'", "DROP ROLE 'ann'"),
            (
                "CREATE ROLE 'ann' WITH password = 'it''s hush' AND SUPERUSER = true",
                "CREATE ROLE 'ann' WITH password = '***' AND SUPERUSER = true",
            ),
            ("ALTER USER ann WITH PASSWORD $$hush$$", "ALTER USER ann WITH PASSWORD '***'"),
            (
                "ALTER ROLE a WITH OPTIONS = {'concurrent_scans': 1, 'hush': 2} AND PASSWORD = 'concurrent_scans'",
                "ALTER ROLE a WITH OPTIONS = {'concurrent_scans': 1, '***': 2} AND PASSWORD = '***'",
            ),
            (
                "INSERT INTO t (k, password) VALUES (1, -1.5)",
                "INSERT INTO t (k, password) VALUES ('***', '***')",
            ),
            (
                "ALTER ROLE a WITH PASSWORD = 1 AND OPTIONS = {'concurrent_scans': 2, 'hush': 3}",
                "ALTER ROLE a WITH PASSWORD = '***' AND OPTIONS = {'concurrent_scans': 2, '***': '***'}",
            ),
            ("login 'hush' 'ann'", "LOGIN ***"),
            ("GRANT SELECT ON hashes TO 'ann'", "GRANT SELECT ON hashes TO 'ann'"),
            (
                "UPDATE t SET \"Salted_Hash\" = 0x00 WHERE k = 1",
                "UPDATE t SET \"Salted_Hash\" = '***' WHERE k = 1",
            ),
            ("UPDATE t SET v = '$2a$10$hush'", "UPDATE t SET v = '***'"),
            ("INSERT INTO t JSON '{\"password\": \"hush\"}'", "INSERT INTO t JSON '***'"),
        ] {
            assert_eq!(redact(text), expected);
        }
    }

    #[test]
    fn no_start_of_a_statement_shows_its_password() {
        let text = "ALTER ROLE ann /* hush */ WITH PASSWORD = 'hush''hush' -- hush\n AND LOGIN = true";
        for end in 0..=text.len() {
            assert!(!redact(&text[..end]).contains("hu"), "{end}");
        }
    }

    #[test]
    fn invalid_statement_keeps_only_its_leading_keywords() {
        for (text, expected) in [
            ("alter role ann WITH PASWORD = 'hush'", "ALTER ROLE ***"),
            ("CREATE ROLE ann WITH PASSWORD = 'it's hush'", "CREATE ROLE ***"),
            ("CREAT ROLE ann WITH PASSWORD = hush", "***"),
            ("CREATE ROLE ann WITH PASSWORD = 123456", "CREATE ROLE ***"),
            ("ALTER TABLE ann WITH PASSWORD = 123456", "ALTER TABLE ann WITH PASSWORD = '***'"),
            ("LOGIN user hush", "LOGIN ***"),
            ("hush", "***"),
            ("DROP TABLE absent", "DROP TABLE absent"),
        ] {
            assert_eq!(redact_unparsed(text), expected);
        }
    }

    #[test]
    fn start_of_a_statement_has_no_data() {
        for (text, expected) in [
            ("INSERT INTO ks.\"T\" (k, v) VALUES ('hush', 7)", "INSERT INTO ks.\"T\" ..."),
            ("UPDATE t USING TTL 5 SET v = 'hush' WHERE k = 1", "UPDATE t USING TTL ..."),
            ("BEGIN BATCH UPDATE t SET v = \"hush\"", "BEGIN BATCH UPDATE t ..."),
            ("SELECT a, b FROM t WHERE k CONTAINS true", "SELECT a, b FROM t ..."),
            ("SELECT 'cut off... FROM t WHERE k = 'hush'", "SELECT ..."),
            ("SELECT * FROM t;", "SELECT * FROM t;"),
            ("INSERT INTO ***", "INSERT INTO ***"),
        ] {
            assert_eq!(without_data(text), expected);
        }
    }

    #[test]
    fn length_is_bounded_and_padding_hides_no_clause() {
        let filler = "é".repeat(REDACTED_BYTES_MAX);
        assert_eq!(redact(&format!("DROP /* {filler} */ ROLE ann")), "DROP ROLE ann");
        assert!(redact(&format!("UPDATE t SET v = '{filler}' WHERE k = 1")).ends_with("é... WHERE k = 1"));
        let (zeros, access) = ("0".repeat(REDACTED_BYTES_MAX), "ACCESS TO ALL DATACENTERS AND ".repeat(62));
        let options = format!("OPTIONS = {{'requests_per_second': {zeros}1, 'concurrent_scans': {zeros}1}}");
        let padded = format!("ALTER ROLE ann WITH {access} {options} AND SUPERUSER = true");
        assert!(redact(&padded).ends_with("SUPERUSER = true"));
        let long = redact(&format!("SELECT {} v FROM t", "v, ".repeat(REDACTED_BYTES_MAX)));
        assert!(long.ends_with(" ...") && long.len() < REDACTED_BYTES_MAX + 10);
    }
}
