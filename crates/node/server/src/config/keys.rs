//! Configuration keys: detection of unknown keys, with line numbers and suggestions, access by name, and reloading.

use crate::observability::log;
use dunlin_node::config::{Config, ConfigError, Size, nearest};
use dunlin_node::{Node, settings};
use std::time::Duration;
use toml::de::{DeTable, DeValue};

/// Returns all valid sections and keys, with their default values.
pub(super) fn known() -> toml::Table {
    toml::Table::try_from(Config::default()).expect("the default configuration is a table of plain values")
}

/// Returns the error for an unknown key, which may suggest a replacement.
pub(super) fn unknown_key(place: &str, key: &str, suggestion: Option<String>) -> ConfigError {
    let hint = suggestion.map(|near| format!("; did you mean {near}?")).unwrap_or_default();
    ConfigError::at(place, format!("unknown key {key:?}{hint}"))
}

/// Returns an error for every unknown key, in file order. Returns none for invalid TOML, which the parser
/// reports.
pub(super) fn unknown(file: &str, text: &str) -> Vec<ConfigError> {
    let Ok(table) = DeTable::parse(text) else { return Vec::new() };
    let known = known();
    let mut found = Vec::new();
    let mut add = |at: usize, key: String, hint: Option<String>| {
        let place = format!("{file}:{}", text[..at].matches('\n').count() + 1);
        found.push((at, unknown_key(&place, &key, hint.map(|near| format!("{near:?}")))));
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
        ConfigError(format!("unknown key {key}; {advice}"))
    })
}

/// Returns each key, as `SECTION.KEY`, with its value.
fn values(config: &Config) -> Vec<(String, serde_json::Value)> {
    let all = serde_json::to_value(config).unwrap_or_default();
    let mut values = Vec::new();
    for (section, keys) in all.as_object().into_iter().flatten() {
        let keys = keys.as_object().into_iter().flatten();
        values.extend(keys.map(|(key, value)| (format!("{section}.{key}"), value.clone())));
    }
    values
}

/// Returns the keys, as `SECTION.KEY`, whose values differ between two configurations.
pub(crate) fn changed_keys(one: &Config, other: &Config) -> Vec<String> {
    let pairs = values(one).into_iter().zip(values(other));
    pairs.filter(|(old, new)| old != new).map(|((key, _), _)| key).collect()
}

/// The keys that `nodetool config set` or SIGHUP can change while the node runs, each with the function that
/// applies its value.
const RELOADABLE: &[(&str, fn(&Node, &Config))] = &[
    ("storage.compaction_bytes_per_second", |node, new| {
        node.store.set_compaction_rate(new.storage.compaction_bytes_per_second.0);
    }),
    ("replication.read_timeout_ms", |node, new| {
        node.main().clients.settings.read_timeout.set(Duration::from_millis(new.replication.read_timeout_ms));
    }),
    ("replication.write_timeout_ms", |node, new| {
        node.main()
            .clients
            .settings
            .write_timeout
            .set(Duration::from_millis(new.replication.write_timeout_ms));
    }),
    ("replication.hints_window_s", |node, new| {
        node.hints.config.window.set(Duration::from_secs(new.replication.hints_window_s));
    }),
    ("replication.hints_target_size_max", |node, new| {
        node.hints.config.target_bytes_max.set(new.replication.hints_target_size_max.0);
    }),
    ("replication.hints_rate", |node, new| {
        node.hints.config.rate_bytes.set(new.replication.hints_rate.0);
    }),
    ("repair.interval_s", |node, new| {
        node.repairer.set_interval(Duration::from_secs(new.repair.interval_s));
    }),
    ("repair.stream_rate", |node, new| {
        node.repairer.core().node.config.repair.stream_rate.set(new.repair.stream_rate.0);
    }),
    ("repair.stream_rate_min", |node, new| {
        node.repairer.core().node.config.repair.stream_rate_min.set(new.repair.stream_rate_min.0);
    }),
    ("tracing.probability", |node, new| {
        node.main().clients.settings.trace_probability.set(new.tracing.probability)
    }),
    ("audit.categories", set_audit_filter),
    ("audit.keyspaces", set_audit_filter),
    ("audit.roles", set_audit_filter),
    ("audit.slow_query_ms", |node, new| {
        node.main().clients.settings.slow_query.set(Duration::from_millis(new.audit.slow_query_ms));
    }),
    // This fails only if the node does not control the process's log.
    ("log.level", |_, new| drop(log::set_level(&new.log.level))),
];

fn set_audit_filter(node: &Node, new: &Config) {
    node.main().clients.audit.set_filter(settings::audit_filter(new));
}

/// Returns the names of the reloadable keys.
pub(crate) fn reloadable_keys() -> impl Iterator<Item = &'static str> {
    RELOADABLE.iter().map(|(key, _)| *key)
}

/// Returns `config` with the reloadable keys set to the values currently in effect. They are read back from the
/// components that use them, so a value is shown only once it has been applied.
#[expect(clippy::cast_possible_truncation, reason = "the duration fits in 64 bits")]
pub(crate) fn effective_config(node: &Node, mut config: Config) -> Config {
    config.storage.compaction_bytes_per_second = Size(node.store.compaction_rate());
    config.replication.read_timeout_ms = node.main().clients.settings.read_timeout.get().as_millis() as u64;
    config.replication.write_timeout_ms = node.main().clients.settings.write_timeout.get().as_millis() as u64;
    config.replication.hints_window_s = node.hints.config.window.get().as_secs();
    config.replication.hints_target_size_max = Size(node.hints.config.target_bytes_max.get());
    config.replication.hints_rate = Size(node.hints.config.rate_bytes.get());
    config.repair.interval_s = node.repairer.interval().as_secs();
    config.repair.stream_rate = Size(node.repairer.core().node.config.repair.stream_rate.get());
    config.repair.stream_rate_min = Size(node.repairer.core().node.config.repair.stream_rate_min.get());
    config.tracing.probability = node.main().clients.settings.trace_probability.get();
    let audit = node.main().clients.audit.filter();
    config.audit.categories.clone_from(&audit.categories);
    config.audit.keyspaces.clone_from(&audit.keyspaces);
    config.audit.roles.clone_from(&audit.roles);
    config.audit.slow_query_ms = node.main().clients.settings.slow_query.get().as_millis() as u64;
    config.log = log::current_config().unwrap_or(config.log);
    config
}

/// Returns each key, as `SECTION.KEY`, with the value in effect. Values other than strings are in JSON.
pub(crate) fn effective_values(node: &Node) -> Vec<(String, String)> {
    let all = values(&effective_config(node, node.config.clone())).into_iter();
    all.map(|(key, value)| (key, value.as_str().map_or_else(|| value.to_string(), str::to_owned))).collect()
}

/// Applies one key of a valid configuration. Returns false if the key is not reloadable.
pub(crate) fn reload_key(node: &Node, key: &str, new: &Config) -> bool {
    let Some((_, set)) = RELOADABLE.iter().find(|(live, _)| *live == key) else { return false };
    set(node, new);
    tracing::info!(key, value = %value_of(new, key).unwrap_or_default(), "setting changed");
    true
}
