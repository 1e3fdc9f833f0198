//! Text that a spreadsheet would run as a formula, and the apostrophe that prevents it.

use std::borrow::Cow;

/// Returns whether a spreadsheet may take a cell for a formula. A signed number is none.
pub fn is_formula(text: &str) -> bool {
    match text.trim_start().as_bytes() {
        [b'=' | b'@', _, ..] => true,
        [b'+' | b'-', rest @ ..] => !rest.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.'),
        _ => false,
    }
}

/// Returns the text with an apostrophe before it, if it needs one. A text that looks guarded already gets another, so
/// that [`unguarded`] restores every text.
pub fn guarded(text: &str) -> Option<String> {
    is_formula(text.trim_start_matches('\'')).then(|| format!("'{text}"))
}

/// Removes the apostrophe that [`guarded`] has added.
pub fn unguarded(text: Cow<'_, str>) -> Cow<'_, str> {
    match text.strip_prefix('\'') {
        Some(rest) if is_formula(rest.trim_start_matches('\'')) => rest.to_owned().into(),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_are_guarded_and_every_text_is_restored() {
        let formulas = ["=1+1", "\t=A1", "@SUM(A1)", "+44 20", "-2+3", "'=1", "''-x"];
        for text in formulas.into_iter().chain(["", "-", "-1.5", "a=b", "'tis"]) {
            let written = guarded(text).unwrap_or_else(|| text.to_owned());
            assert_eq!(written != text, formulas.contains(&text), "{text}");
            assert!(!is_formula(&written));
            assert_eq!(unguarded(written.into()), text);
        }
    }
}
