//! Configuration keys: detection of unknown keys, with line numbers and suggestions, and access by name.

use dunlin_node::config::{Config, ConfigError, nearest};
use toml::de::{DeTable, DeValue};

/// Returns all valid sections and keys, with their default values.
pub(super) fn known() -> toml::Table {
    toml::Table::try_from(Config::default()).expect("the default configuration is a table of plain values")
}

/// Returns an error for every unknown key, in file order. Returns none for invalid TOML, which the parser
/// reports.
pub(super) fn unknown(file: &str, text: &str) -> Vec<ConfigError> {
    let Ok(table) = DeTable::parse(text) else { return Vec::new() };
    let known = known();
    let mut found = Vec::new();
    let mut add = |at: usize, key: String, hint: Option<String>| {
        let error = ConfigError::UnknownKey {
            location: format!("{file}:{}", text[..at].matches('\n').count() + 1),
            key,
            hint: hint.map(|near| format!("; did you mean {near:?}?")).unwrap_or_default(),
        };
        found.push((at, error));
    };
    for (section, value) in table.get_ref() {
        let name = section.get_ref().as_ref();
        let Some(keys) = known.get(name).and_then(toml::Value::as_table) else {
            add(section.span().start, name.to_owned(), suggest_section(name, &known));
            continue;
        };
        let DeValue::Table(entries) = value.get_ref() else { continue };
        for key in entries.keys().filter(|key| !keys.contains_key(key.get_ref().as_ref())) {
            let key_name = key.get_ref().as_ref();
            add(key.span().start, format!("{name}.{key_name}"), suggest_key(name, key_name, &known));
        }
    }
    found.sort_by_key(|(at, _)| *at);
    found.into_iter().map(|(_, error)| error).collect()
}

/// Returns `SECTION.KEY` for the first section that has a key of this name.
fn find_key(name: &str, known: &toml::Table) -> Option<String> {
    let (section, _) = known.iter().find(|(_, keys)| keys.get(name).is_some())?;
    Some(format!("{section}.{name}"))
}

/// Suggests a replacement for an unknown section: a key with that name, or a section with a similar name.
fn suggest_section(name: &str, known: &toml::Table) -> Option<String> {
    find_key(name, known).or_else(|| nearest(name, known.keys().map(String::as_str)).map(str::to_owned))
}

/// Suggests a replacement for an unknown key: the same key in another section, or a similar key in this
/// section.
pub(super) fn suggest_key(section: &str, key_name: &str, known: &toml::Table) -> Option<String> {
    find_key(key_name, known).or_else(|| {
        let keys = known.get(section)?.as_table()?.keys();
        nearest(key_name, keys.map(String::as_str)).map(|key| format!("{section}.{key}"))
    })
}

/// Returns the value of `SECTION.KEY`. Fails if the key is unknown.
pub(crate) fn value_of(config: &Config, key: &str) -> Result<serde_json::Value, ConfigError> {
    let (section, key_name) = key.split_once('.').unwrap_or(("", key));
    let all = serde_json::to_value(config).unwrap_or_default();
    all[section].get(key_name).cloned().ok_or_else(|| {
        let near = suggest_key(section, key_name, &known()).map(|near| format!("did you mean {near}?"));
        let advice = near.unwrap_or_else(|| "`nodetool config` lists all keys".to_owned());
        ConfigError::UnknownSetting { key: key.to_owned(), advice }
    })
}

/// Returns the keys, as `SECTION.KEY`, whose values differ between two configurations.
pub(crate) fn changed_keys(one: &Config, other: &Config) -> Vec<String> {
    let values = |config| serde_json::to_value(config).unwrap_or_default();
    let (one, other) = (values(one), values(other));
    let mut changed = Vec::new();
    for (section, keys) in one.as_object().into_iter().flatten() {
        let keys = keys.as_object().into_iter().flatten();
        let keys = keys.filter(|(key, value)| other[section][*key] != **value);
        changed.extend(keys.map(|(key, _)| format!("{section}.{key}")));
    }
    changed
}
