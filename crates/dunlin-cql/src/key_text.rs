//! Keys of several columns as one command-line argument: `sensor-7:2026-12-24`.
//!
//! Colons separate the values, as in Cassandra's `nodetool getendpoints`. Within a value, a backslash escapes a
//! colon or a backslash. The key of a table with one key column is taken literally.

/// Splits `text` into the values of at most `columns` key columns. The value of the last column may contain
/// unescaped colons.
pub fn split(text: &str, columns: usize) -> Vec<String> {
    if columns <= 1 {
        return vec![text.to_owned()];
    }
    let (mut values, mut value) = (Vec::new(), String::new());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' => value.push(characters.next_if(|next| matches!(next, ':' | '\\')).unwrap_or('\\')),
            ':' if values.len() + 1 < columns => values.push(std::mem::take(&mut value)),
            _ => value.push(character),
        }
    }
    values.push(value);
    values
}

/// Joins the first values of a key of `columns` columns; the inverse of [`split`].
pub fn join(values: impl IntoIterator<Item = String>, columns: usize) -> String {
    let escape =
        |value: String| if columns <= 1 { value } else { value.replace('\\', r"\\").replace(':', r"\:") };
    values.into_iter().map(escape).collect::<Vec<_>>().join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_value_needs_no_escapes() {
        assert_eq!(split(r"a\:b:10:30", 1), [r"a\:b:10:30"]);
        assert_eq!(split(r"a\:b:10:30", 2), ["a:b", "10:30"]);
    }

    proptest::proptest! {
        #[test]
        fn split_inverts_join(values in proptest::collection::vec(r"[a:\\]{0,4}", 1..4), more in 0..2usize) {
            let columns = values.len() + more;
            proptest::prop_assert_eq!(split(&join(values.clone(), columns), columns), values);
        }
    }
}
