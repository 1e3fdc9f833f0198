//! The range of the texts that start with a prefix.

/// Returns the exclusive upper bound of the texts that start with `prefix`, in the order of their UTF-8 bytes.
/// Returns `None` if every text from `prefix` on starts with it, as with the empty prefix.
pub fn prefix_end(prefix: &str) -> Option<String> {
    let mut end = prefix.to_owned();
    while let Some(last) = end.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            end.push(next);
            return Some(end);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_a_prefix_is_valid_text() {
        for (prefix, end) in [("a/", "a0"), ("\u{d7ff}", "\u{e000}"), ("a\u{10ffff}", "b")] {
            assert_eq!(prefix_end(prefix).as_deref(), Some(end));
        }
        assert_eq!(["", "\u{10ffff}"].map(prefix_end), [None, None]);
    }
}
