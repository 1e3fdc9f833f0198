//! Reloadable configuration keys, which `nodetool config set` or SIGHUP can change while the node runs.
//!
//! Effective values are read back from the components that use them, so a value is shown only once it has
//! been applied.

use crate::observability::log;
use dunlin_node::Node;
use dunlin_node::config::{Config, Size};
use std::time::Duration;

/// Reloadable keys, each with the function that applies its value.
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
    ("tracing.probability", |node, new| {
        node.main().clients.settings.trace_probability.set(new.tracing.probability)
    }),
    // This fails only if the node does not control the process's log.
    ("log.level", |_, new| drop(log::set_level(&new.log.level))),
];

/// Returns the names of the reloadable keys.
pub(crate) fn keys() -> impl Iterator<Item = &'static str> {
    RELOADABLE.iter().map(|(key, _)| *key)
}

/// Returns `config` with the reloadable keys set to the values currently in effect.
pub(crate) fn effective_config(node: &Node, mut config: Config) -> Config {
    config.storage.compaction_bytes_per_second = Size(node.store.compaction_rate());
    config.replication.read_timeout_ms = node.main().clients.settings.read_timeout.get().as_millis() as u64;
    config.replication.write_timeout_ms = node.main().clients.settings.write_timeout.get().as_millis() as u64;
    config.replication.hints_window_s = node.hints.config.window.get().as_secs();
    config.replication.hints_target_size_max = Size(node.hints.config.target_bytes_max.get());
    config.replication.hints_rate = Size(node.hints.config.rate_bytes.get());
    config.repair.interval_s = node.repairer.interval().as_secs();
    config.tracing.probability = node.main().clients.settings.trace_probability.get();
    config.log = log::current_config().unwrap_or(config.log);
    config
}

/// Applies one key of a valid configuration. Returns false if the key is not reloadable.
pub(crate) fn apply(node: &Node, key: &str, new: &Config) -> bool {
    let Some((_, set)) = RELOADABLE.iter().find(|(live, _)| *live == key) else { return false };
    set(node, new);
    tracing::info!(key, value = %crate::config::value_of(new, key).unwrap_or_default(), "setting changed");
    true
}
