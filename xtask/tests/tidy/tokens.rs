//! A minimal Rust lexer, sufficient to find the paths in a source file.

/// Returns the identifiers and punctuation of a file, without comments, literals and `#[cfg(test)]` items.
/// `::` is one token; all other punctuation is split into single characters.
pub fn product_tokens(text: &str) -> Vec<&str> {
    const TEST_ONLY: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
    let all = tokens(text);
    let (mut rest, mut product) = (all.as_slice(), Vec::new());
    while let Some((first, tail)) = rest.split_first() {
        if let Some(item) = rest.strip_prefix(&TEST_ONLY) {
            rest = &item[item_length(item)..];
        } else {
            product.push(*first);
            rest = tail;
        }
    }
    product
}

/// Returns whether a token is an identifier, a keyword or a number.
pub fn is_identifier(token: &str) -> bool {
    token.starts_with(is_identifier_char)
}

fn is_identifier_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        if let Some(length) = ignored_length(text) {
            text = &text[length..];
            continue;
        }
        let length = match first {
            _ if is_identifier_char(first) => text.find(|c| !is_identifier_char(c)).unwrap_or(text.len()),
            _ if text.starts_with("::") => 2,
            _ => first.len_utf8(),
        };
        let (token, rest) = text.split_at(length);
        tokens.push(token);
        text = rest;
    }
    tokens
}

/// Returns the length of the whitespace, comment, string literal or character literal that starts `text`.
fn ignored_length(text: &str) -> Option<usize> {
    let through = |from: usize, end: &str| Some(from + text[from..].find(end)? + end.len());
    let raw = ["r", "br", "cr"].iter().find_map(|prefix| text.strip_prefix(prefix));
    if let Some(raw) = raw
        && let Some(content) = raw.trim_start_matches('#').strip_prefix('"')
    {
        let hashes = &raw[..raw.len() - content.len() - 1];
        return through(text.len() - content.len(), &format!("\"{hashes}"));
    }
    let mut chars = text.char_indices();
    match chars.next()?.1 {
        space if space.is_whitespace() => Some(space.len_utf8()),
        '/' if text.starts_with("//") => through(2, "\n").or(Some(text.len())),
        '/' if text.starts_with("/*") => through(2, "*/"),
        '\'' if text.starts_with("'\\") => through(3, "'"),
        // A lifetime has no closing quote.
        '\'' => chars.nth(1).filter(|(_, c)| *c == '\'').map(|(at, _)| at + 1),
        '"' => loop {
            match chars.next()? {
                (at, '"') => break Some(at + 1),
                (_, '\\') => _ = chars.next(),
                _ => {}
            }
        },
        _ => None,
    }
}

/// Returns the number of tokens in the item, statement or field that starts `tokens`.
fn item_length(tokens: &[&str]) -> usize {
    let (mut depth, mut is_field) = (0, true);
    for (at, token) in tokens.iter().enumerate() {
        match (*token, depth) {
            ("fn" | "impl" | "struct" | "enum" | "trait" | "type" | "const" | "static" | "let", 0) => {
                is_field = false;
            }
            (";", 0) | ("}", 1) => return at + 1,
            (",", 0) if is_field => return at + 1,
            (")" | "]" | "}", 0) => return at,
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}

#[test]
fn comments_literals_and_test_items_are_dropped() {
    let text = r##"a::b /* c */ '"' '\'' "d\"" r#"e"f"# &'g // h
        #[cfg(test)] fn i<J, K>() { l; } #[cfg(test)] m: N, o"##;
    assert_eq!(product_tokens(text), ["a", "::", "b", "&", "'", "g", "o"]);
}
