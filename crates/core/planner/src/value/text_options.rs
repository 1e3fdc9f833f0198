//! The transformations that an index's text options apply before text is compared. Stored terms depend on them,
//! so they must not change.

use dunlin_types::filter::TextPosition;
use dunlin_types::schema::TextOptions;
use std::borrow::Cow;
use std::ops::RangeInclusive;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::decompose_compatible;

/// Characters that the option `ascii` may replace: Latin letters, quotes and dashes, raised, lowered and enclosed
/// characters, ligatures and full-width forms.
const REPLACEABLE: [RangeInclusive<char>; 11] = [
    '«'..='«',
    '²'..='³',
    '¹'..='¹',
    '»'..='»',
    '\u{c0}'..='\u{2af}',
    '\u{1e00}'..='\u{1eff}',
    '\u{2010}'..='\u{201e}',
    '\u{2070}'..='\u{2094}',
    '\u{2460}'..='\u{24ea}',
    '\u{fb00}'..='\u{fb06}',
    '\u{ff01}'..='\u{ff5e}',
];

/// Iterates over the non-empty parts between the delimiters of a value or, without a delimiter, yields the value.
pub(crate) fn delimited_parts(options: TextOptions, value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let parts = options.delimiter.and_then(|delimiter| Some(str::from_utf8(value).ok()?.split(delimiter)));
    let whole = parts.is_none().then_some(value);
    parts.into_iter().flatten().map(str::as_bytes).filter(|part| !part.is_empty()).chain(whole)
}

/// Returns whether a part of `value`, once transformed, has the text `wanted` at `position`.
pub(crate) fn has_text(options: TextOptions, value: &[u8], position: TextPosition, wanted: &[u8]) -> bool {
    delimited_parts(options, value).map(|part| transform(options, part)).any(|part| match position {
        TextPosition::Whole => *part == *wanted,
        TextPosition::Prefix => part.starts_with(wanted),
        TextPosition::Suffix => part.ends_with(wanted),
        // The search first reads all of `wanted`, which may be far longer.
        TextPosition::Substring => {
            part.len() >= wanted.len() && memchr::memmem::find(&part, wanted).is_some()
        }
    })
}

/// Applies the options to UTF-8 text, in Cassandra's order: case, normalization, ASCII. Does not allocate for
/// ASCII text that stays the same, except with `upper_case`.
pub(crate) fn transform(options: TextOptions, text: &[u8]) -> Cow<'_, [u8]> {
    if options == TextOptions::default() {
        return text.into();
    }
    if text.is_ascii() && !options.upper_case {
        let changes = options.ignore_case && text.iter().any(u8::is_ascii_uppercase);
        return if changes { text.to_ascii_lowercase().into() } else { text.into() };
    }
    let text = String::from_utf8_lossy(text);
    let mut text = if options.ignore_case { text.to_lowercase() } else { text.into_owned() };
    if options.upper_case {
        text = text.to_uppercase();
    }
    if options.normalize {
        text = text.nfc().collect();
    }
    if options.ascii {
        text = to_ascii(&text);
    }
    text.into_bytes().into()
}

/// Replaces characters by the ASCII parts of their decompositions, and keeps those that have none.
fn to_ascii(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        let start = out.len();
        if REPLACEABLE.iter().any(|range| range.contains(&character)) {
            decompose_compatible(character, |part| {
                if part.is_ascii_graphic() {
                    out.push(part);
                } else if part.is_uppercase() {
                    out.extend(part.to_lowercase().map(|lower| spelling(lower).to_ascii_uppercase()));
                } else {
                    out.push_str(spelling(part));
                }
            });
        }
        if out.len() == start {
            out.push(character);
        }
    }
    out
}

/// Returns the ASCII spelling of a lower-case character that Unicode does not decompose; empty if it has none.
fn spelling(character: char) -> &'static str {
    match character {
        'ə' => "a",
        'æ' => "ae",
        'ɓ' => "b",
        'ð' | 'đ' | 'ɖ' | 'ɗ' => "d",
        'ǝ' | 'ɛ' => "e",
        'ƒ' => "f",
        'ħ' => "h",
        'ı' | 'ɨ' => "i",
        'ƙ' => "k",
        'ł' => "l",
        'ŋ' | 'ɲ' => "n",
        'ø' | 'ɔ' => "o",
        'œ' => "oe",
        'ĸ' => "q",
        'ß' => "ss",
        'ŧ' => "t",
        'þ' => "th",
        'ʉ' => "u",
        'ʋ' => "v",
        'ƴ' => "y",
        '\u{2010}'..='\u{2014}' | '\u{2212}' => "-",
        '\u{2018}'..='\u{201b}' => "'",
        '«' | '»' | '\u{201c}'..='\u{201e}' => "\"",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_option_changes_only_what_it_names() {
        let text = "E\u{301}É ŁßÆǿ ﬁ «Й×»";
        for (ignore_case, normalize, ascii, expected) in [
            (false, false, false, text),
            (true, false, false, "e\u{301}é łßæǿ ﬁ «й×»"),
            (false, true, false, "ÉÉ ŁßÆǿ ﬁ «Й×»"),
            (false, false, true, "E\u{301}E LssAEo fi \"Й×\""),
            (true, true, true, "ee lssaeo fi \"й×\""),
        ] {
            let options = TextOptions { ignore_case, normalize, ascii, ..TextOptions::default() };
            let transformed = transform(options, text.as_bytes());
            assert_eq!(String::from_utf8_lossy(&transformed), expected);
        }
    }
}
