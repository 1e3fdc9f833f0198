//! Numbers as spreadsheets and people write them. They are rewritten as text, so that no digit is rounded.

use dunlin_client::ColumnType;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::value::TypeError;

/// The characters that may separate thousands, except for the one that is the decimal separator.
const GROUP_SEPARATORS: [char; 6] = [',', '.', ' ', '\u{a0}', '\u{202f}', '\''];
/// Spreadsheets round an integer with more digits when they write it with an exponent.
const UNROUNDED_DIGITS_MAX: usize = 11;

/// Returns whether the values of a type are whole numbers.
pub fn is_integer_type(ty: &ColumnType) -> bool {
    use ColumnType::{Bigint, Counter, Int, Smallint, Tinyint, Varint};
    matches!(ty, Bigint | Counter | Int | Smallint | Tinyint | Varint)
}

/// Returns whether the values of a type are numbers.
pub fn is_number_type(ty: &ColumnType) -> bool {
    is_integer_type(ty) || matches!(ty, ColumnType::Decimal | ColumnType::Double | ColumnType::Float)
}

/// Checks a number of a file whose decimal separator is not given.
///
/// # Errors
///
/// Fails if it has separators that depend on the country: `1,250` or, where no fraction is expected, `1.000`.
pub fn check_unambiguous(ty: &ColumnType, text: &str) -> Result<(), TypeError> {
    let text = text.trim_ascii();
    let is_plain =
        if is_integer_type(ty) { text.parse::<i64>().is_ok() } else { text.parse::<f64>().is_ok() };
    let is_localised = |separator| {
        plain_number(text, separator).is_ok_and(|plain| plain != text && plain.parse::<f64>().is_ok())
    };
    if is_plain || !(is_localised(',') || is_localised('.')) {
        return Ok(());
    }
    Err(TypeError(format!(
        "{:?} may have a decimal separator or one of thousands: add decimalsep = ',' for numbers like 1.234,5, or \
         decimalsep = '.' for 1,234.5",
        shorten(text)
    )))
}

/// Rewrites a number with the given decimal separator, and any separators of thousands, as CQL does.
///
/// # Errors
///
/// Fails if those separators do not stand between groups of digits.
pub fn plain_number(text: &str, separator: char) -> Result<String, TypeError> {
    let text = text.trim();
    let (whole, fraction) = text.split_at(text.find(separator).unwrap_or(text.len()));
    let groups: Vec<&str> = whole.split(GROUP_SEPARATORS).collect();
    let is_grouped = match groups.as_slice() {
        [first, middle @ .., last] => {
            let first = first.trim_start_matches(['+', '-']);
            // In India, all groups but the last have two digits.
            (1..=3).contains(&first.len())
                && !first.starts_with('0')
                && middle.iter().all(|group| (2..=3).contains(&group.len()))
                && last.len() == 3
                && last.bytes().all(|byte| byte.is_ascii_digit())
        }
        _ => true,
    };
    if !is_grouped {
        return Err(TypeError(format!(
            "{:?} is not a number with decimalsep = '{separator}'",
            shorten(text)
        )));
    }
    Ok(groups.concat() + &fraction.replacen(separator, ".", 1))
}

/// Rewrites a whole number such as `3.0` or `1e+05` as an integer; `None` if the text is no whole number.
///
/// # Errors
///
/// Fails if the exponent stands for digits that a spreadsheet may have dropped.
pub fn whole_number(text: &str) -> Result<Option<String>, TypeError> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = whole.trim_start_matches(['+', '-']);
    let is_number =
        !digits.is_empty() && digits.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    let Some(shift) = exponent.parse::<u16>().ok().map(usize::from).filter(|_| is_number) else {
        return Ok(None);
    };
    if shift > fraction.len() && digits.len() + shift > UNROUNDED_DIGITS_MAX {
        let text = shorten(text);
        return Err(TypeError(format!(
            "{text} may have been rounded: save the file with all digits of the number"
        )));
    }
    let (moved, rest) = fraction.split_at(shift.min(fraction.len()));
    Ok(rest.bytes().all(|digit| digit == b'0').then(|| format!("{whole}{moved:0<shift$}")))
}
