//! Configuration overrides from environment variables of the form `DUNLIN_SECTION__KEY`.

use super::keys;
use dunlin_node::config::{Config, ConfigError, nearest};
use serde::Deserialize;
use std::ffi::OsString;
use toml::de::{DeString, DeTable, DeValue};
use toml::{Spanned, Value};

const PREFIX: &str = "DUNLIN_";

/// Returns the overrides among the variables of an environment, sorted by name.
///
/// Names without a double underscore are ignored, because Kubernetes sets `DUNLIN_PORT`,
/// `DUNLIN_SERVICE_HOST` and the like for a Service called dunlin. Empty values are ignored too, because
/// templates produce them for unset parameters.
///
/// # Errors
///
/// Fails if a value is not UTF-8.
pub(super) fn overrides(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, ConfigError> {
    let mut found = Vec::new();
    for (name, value) in variables {
        let Ok(name) = name.into_string() else { continue };
        let ours = name.strip_prefix(PREFIX).is_some_and(|rest| rest.contains("__"));
        if !ours || value.is_empty() {
            continue;
        }
        let value =
            value.into_string().map_err(|_| ConfigError::at(&name, "the value is not valid UTF-8"))?;
        found.push((name, value));
    }
    found.sort();
    Ok(found)
}

/// Sets one key in the parsed TOML table, before deserialisation, so that all other keys stay exactly as
/// written. The value is parsed as the key's type; lists are comma-separated. An operator's request gives
/// `SECTION.KEY` in place of a variable.
pub(super) fn apply<'a>(table: &mut DeTable<'a>, variable: &str, value: &'a str) -> Result<(), ConfigError> {
    let path = variable.strip_prefix(PREFIX).unwrap_or(variable).to_lowercase();
    let (section, key) = path.split_once("__").or_else(|| path.split_once('.')).unwrap_or((&path, ""));
    let known = keys::known();
    let Some(default) = known.get(section).and_then(|keys| keys.get(key)) else {
        let near = if known.contains_key(section) {
            keys::suggest_key(section, key, &known)
        } else {
            nearest(section, known.keys().map(String::as_str)).map(|s| format!("{s}.{key}"))
        };
        let hint = near.map(|n| format!("{PREFIX}{}", n.replace('.', "__").to_uppercase()));
        let place = format!("environment variable {variable}");
        return Err(keys::unknown_key(&place, &format!("{section}.{key}"), hint));
    };

    let value =
        parse_as(value, default).map_err(|what| ConfigError::at(variable, format!("{value:?} is {what}")))?;
    // Deserialise the override on its own first, so that an error names the variable rather than the file.
    let alone = DeTable::from_iter([(spanned_key(key), spanned(value.clone()))]);
    let alone = DeTable::from_iter([(spanned_key(section), spanned(DeValue::Table(alone)))]);
    deserialize(alone).map_err(|error| ConfigError::at(variable, error.message()))?;

    let section =
        table.entry(spanned_key(section)).or_insert_with(|| spanned(DeValue::Table(DeTable::new())));
    if let DeValue::Table(keys) = section.get_mut() {
        keys.insert(spanned_key(key), spanned(value));
    }
    Ok(())
}

/// Deserialises a configuration from a TOML table.
pub(super) fn deserialize(table: DeTable<'_>) -> Result<Config, toml::de::Error> {
    Config::deserialize(toml::Deserializer::from(spanned(table)))
}

/// Parses `text` as a value of the same type as `default`. The error names the expected type.
fn parse_as<'a>(text: &'a str, default: &Value) -> Result<DeValue<'a>, &'static str> {
    let literal = |fits: fn(&DeValue<'a>) -> bool| {
        DeValue::parse(text.trim()).ok().map(Spanned::into_inner).filter(fits)
    };
    match default {
        Value::Integer(_) => literal(DeValue::is_integer).ok_or("not a whole number"),
        Value::Float(_) => literal(|value| value.is_float() || value.is_integer()).ok_or("not a number"),
        Value::Boolean(_) => literal(DeValue::is_bool).ok_or("neither true nor false"),
        Value::Array(_) => {
            let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
            Ok(DeValue::Array(parts.map(|part| spanned(DeValue::String(part.into()))).collect()))
        }
        _ => Ok(DeValue::String(text.into())),
    }
}

fn spanned_key<'a>(key: &str) -> Spanned<DeString<'a>> {
    spanned(key.to_owned().into())
}

/// Wraps a value in an empty span, since it does not come from a file.
fn spanned<T>(value: T) -> Spanned<T> {
    Spanned::new(0..0, value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStringExt;

    #[test]
    fn unrelated_and_empty_variables_are_ignored() {
        let set = |pairs: &[(&str, &str)]| {
            let pairs: Vec<(OsString, OsString)> =
                pairs.iter().map(|(name, value)| (name.into(), value.into())).collect();
            overrides(pairs.into_iter()).unwrap()
        };
        let kubernetes = [
            ("DUNLIN_PORT", "tcp://10.0.0.1:9041"),
            ("DUNLIN_SERVICE_HOST", "10.0.0.1"),
            ("DUNLIN_PORT_9041_TCP", "tcp://10.0.0.1:9041"),
            ("DUNLIN_CLIENT_PORT_9041_TCP", "tcp://10.0.0.1:9041"),
            ("DUNLIN_HOST", ""),
        ];
        assert_eq!(set(&kubernetes), []);
        assert_eq!(
            set(&[("DUNLIN_CLUSTER__SEEDS", "")]),
            [],
            "an empty value must not make the node bootstrap a new cluster"
        );
        let set = set(&[("DUNLIN_NODE__RACK", "r2"), ("DUNLIN_CLIENT__PORT_TCP", "x"), ("PATH", "/bin")]);
        assert_eq!(set.len(), 2);
        let error = crate::config::parse("f", "", &set).unwrap_err().to_string();
        assert!(error.contains("DUNLIN_CLIENT__PORT_TCP"), "{error}");
    }

    #[test]
    fn non_utf8_value_error_names_the_variable() {
        let pair = ("DUNLIN_NODE__RACK".into(), OsString::from_vec(vec![0xff]));
        let error = overrides([pair].into_iter()).unwrap_err().to_string();
        assert!(error.contains("DUNLIN_NODE__RACK") && error.contains("UTF-8"), "{error}");
    }
}
