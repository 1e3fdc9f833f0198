//! Formats the statements that `DESCRIBE` returns on several lines, as cqlsh shows them.

use dunlin_cql::syntax::lexer::{Lexer, TokenKind};

/// Puts each column, field and option of a `CREATE TABLE`, `ALTER TABLE` or `CREATE TYPE` on its own line. Only the
/// whitespace between tokens changes, and other text is returned as it is.
pub fn on_several_lines(text: &str) -> String {
    if !["CREATE TABLE ", "ALTER TABLE ", "CREATE TYPE "].iter().any(|start| text.starts_with(start)) {
        return text.to_owned();
    }

    let mut lexer = Lexer::new(text);
    let mut out = String::new();
    let mut end = 0;
    let mut depth = 0;
    let mut has_options = false;
    let mut starts_item = false;
    while let Some(token) = lexer.next_token().ok().filter(|token| token.kind != TokenKind::End) {
        match token.kind {
            TokenKind::Symbol("(" | "<" | "{") => depth += 1,
            TokenKind::Symbol(")" | ">" | "}") => depth -= 1,
            TokenKind::Word("WITH") => has_options = true,
            _ => {}
        }

        out += match token.kind {
            _ if starts_item => "\n    ",
            TokenKind::Word("AND") => "\n    ",
            TokenKind::Symbol(")") if depth == 0 && !has_options => "\n",
            _ => &text[end..token.start],
        };
        out += &text[token.start..token.end];

        starts_item = depth == 1 && !has_options && matches!(token.kind, TokenKind::Symbol("(" | ","));
        end = token.end;
    }
    out + &text[end..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_and_options_get_their_own_lines() {
        let lines = "CREATE TABLE ks.t (
    a int,
    b int,
    \"c, (d\" int,
    m map<text, frozen<tuple<int, int>>>,
    PRIMARY KEY ((a, b), \"c, (d\")
) WITH CLUSTERING ORDER BY (\"c, (d\" DESC)
    AND comment = 'x AND y, (z'
    AND caching = {'keys': 'ALL', 'rows_per_partition': 'NONE'};";
        let line = lines.replace("(\n    ", "(").replace("\n    ", " ").replace('\n', "");
        assert_eq!(on_several_lines(&line), lines);
        assert_eq!(
            on_several_lines("CREATE TYPE u (a int, b text);"),
            "CREATE TYPE u (\n    a int,\n    b text\n);"
        );
        let index = "CREATE INDEX i ON ks.t (v);";
        assert_eq!(on_several_lines(index), index);
    }
}
