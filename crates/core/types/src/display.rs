//! Formatting of lists and counts, for messages and statements.

use std::fmt::{Display, Write as _};

/// Formats `items` with `separator` between them.
pub fn joined(items: impl IntoIterator<Item: Display>, separator: &str) -> String {
    let mut text = String::new();
    for (index, item) in items.into_iter().enumerate() {
        let _ = write!(text, "{}{item}", if index == 0 { "" } else { separator });
    }
    text
}

/// Formats `items` as a comma-separated list.
pub fn listed(items: impl IntoIterator<Item: Display>) -> String {
    joined(items, ", ")
}

/// Formats a count with a noun, which gets an "s" unless the count is 1.
pub fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separators_stand_between_items_and_only_one_is_singular() {
        assert_eq!(
            [listed([0; 0]), listed([1]), listed([1, 2]), joined(["", "a"], ":")],
            ["", "1", "1, 2", ":a"]
        );
        assert_eq!([0, 1, 2].map(|count| format_count(count, "row")), ["0 rows", "1 row", "2 rows"]);
    }
}
