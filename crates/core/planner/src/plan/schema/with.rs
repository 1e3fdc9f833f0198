//! Reading the values of `WITH` options. As in Cassandra, numbers and booleans may be quoted, an unknown
//! option or a value of the wrong form is a `SYNTAX` error, and any other invalid value is a `CONFIG` error.

use crate::error::{PlanError, PlanResult, nearest};
use dunlin_cql::limits::COMMENT_BYTES_MAX;
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{OptionValue, WithOption};
use dunlin_types::ErrorCode;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// Sub-options of a map option, by name.
pub(super) type SubOptions = BTreeMap<String, String>;

pub(super) fn config(message: impl Into<String>) -> PlanError {
    PlanError { code: ErrorCode::Config, message: message.into() }
}

pub(crate) fn syntax(message: String) -> PlanError {
    PlanError { code: ErrorCode::Syntax, message }
}

/// Rejects duplicate and unknown options.
pub(crate) fn check_options(options: &[WithOption], known: &[&str]) -> PlanResult<()> {
    for (i, option) in options.iter().enumerate() {
        if options[..i].iter().any(|other| other.name == option.name) {
            return Err(syntax(format!("option {} is specified more than once", Quoted(&option.name))));
        }
        if !known.contains(&option.name.as_str()) {
            let meant = nearest(&option.name, known.iter().copied());
            let hint = meant
                .map_or(format!("valid options: {}", known.join(", ")), |m| format!("did you mean {m}?"));
            return Err(syntax(format!("Unknown property '{}'; {hint}", option.name)));
        }
    }
    Ok(())
}

/// Returns the text of a constant, without quotes.
pub(super) fn scalar(name: &str, value: OptionValue) -> PlanResult<String> {
    let text = match value {
        OptionValue::Map(_) | OptionValue::Literal(Literal::Null) => {
            return Err(syntax(format!("{name} must be a string, a number or a boolean")));
        }
        OptionValue::Literal(Literal::Text(text)) => text,
        OptionValue::Literal(other) => other.to_string(),
    };
    if text.len() > COMMENT_BYTES_MAX {
        return Err(config(format!("{name} must be at most {COMMENT_BYTES_MAX} bytes long")));
    }
    Ok(text)
}

pub(crate) fn map(name: &str, value: OptionValue) -> PlanResult<SubOptions> {
    let OptionValue::Map(entries) = value else {
        return Err(syntax(format!("{name} must be a map: {{'name': value, ...}}")));
    };
    let text = |literal| scalar(&format!("each entry of {name}"), OptionValue::Literal(literal));
    let mut map = SubOptions::new();
    for (key, value) in entries {
        let key = text(key)?;
        if map.insert(key.clone(), text(value)?).is_some() {
            return Err(syntax(format!("{key:?} is specified more than once in {name}")));
        }
    }
    Ok(map)
}

/// Returns the `class` sub-option without its Java package; empty if there is none.
pub(super) fn class(options: &SubOptions) -> &str {
    options.get("class").and_then(|class| class.rsplit('.').next()).unwrap_or_default()
}

pub(super) fn boolean(name: &str, value: OptionValue) -> PlanResult<bool> {
    match scalar(name, value)?.to_ascii_lowercase().as_str() {
        "true" | "yes" | "1" => Ok(true),
        "false" | "no" | "0" => Ok(false),
        _ => Err(syntax(format!("{name} must be true or false"))),
    }
}

pub(super) fn number<T: FromStr + PartialOrd + Display>(
    name: &str,
    value: OptionValue,
    range: RangeInclusive<T>,
) -> PlanResult<T> {
    let message = format!("{name} must be a number from {} to {}", range.start(), range.end());
    match scalar(name, value)?.parse() {
        Ok(number) if range.contains(&number) => Ok(number),
        Ok(_) => Err(config(message)),
        Err(_) => Err(syntax(message)),
    }
}
