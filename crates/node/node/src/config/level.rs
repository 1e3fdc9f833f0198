//! Parser for `log.level`. It is strict, so that a misspelt level cannot silently disable logging.

use super::{ConfigError, nearest};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;

const LEVELS: [(&str, LevelFilter); 7] = [
    ("off", LevelFilter::OFF),
    ("error", LevelFilter::ERROR),
    ("warn", LevelFilter::WARN),
    ("warning", LevelFilter::WARN),
    ("info", LevelFilter::INFO),
    ("debug", LevelFilter::DEBUG),
    ("trace", LevelFilter::TRACE),
];
const LEVEL_NAMES: &str = "off, error, warn, info, debug or trace";

/// Log targets that can have their own level: the node's crates and the dependencies that log.
const LOG_TARGETS: &[&str] = &[
    "dunlin_admin",
    "dunlin_cas",
    "dunlin_cluster",
    "dunlin_cql",
    "dunlin_frontend",
    "dunlin_gossip",
    "dunlin_local_replica",
    "dunlin_native",
    "dunlin_node",
    "dunlin_peers",
    "dunlin_planner",
    "dunlin_query",
    "dunlin_ranges",
    "dunlin_repair",
    "dunlin_replication",
    "dunlin_ring",
    "dunlin_server",
    "dunlin_storage",
    "dunlin_transport",
    "dunlin_types",
    "dunlin_watch",
    "quinn",
    "quinn_proto",
    "quinn_udp",
    "rustls",
];

/// Parses a default level followed by comma-separated per-target levels, such as `info,dunlin_gossip=debug`.
/// The error message lists the allowed values.
pub fn parse_log_levels(text: &str) -> Result<Targets, ConfigError> {
    let mut directives = text.split(',').map(str::trim);
    let all = directives.next().unwrap_or_default();
    if all.contains('=') {
        return Err(invalid(format!("the default level must come first, as in \"info,{all}\"")));
    }

    let mut targets = Targets::new().with_default(level(all)?);
    for directive in directives {
        let Some((part, wanted)) = directive.split_once('=') else {
            return Err(invalid(format!(
                "{directive:?} is not of the form TARGET=LEVEL, as in \"info,dunlin_gossip=debug\""
            )));
        };

        if !LOG_TARGETS.contains(&part) {
            let hint =
                nearest(part, LOG_TARGETS.iter().copied()).map(|near| format!("did you mean {near}? "));
            let hint = hint.unwrap_or_default();
            return Err(invalid(format!(
                "unknown log target {part:?}; {hint}Valid targets are {}",
                LOG_TARGETS.join(", ")
            )));
        }
        targets = targets.with_target(part, level(wanted)?);
    }
    Ok(targets)
}

fn level(text: &str) -> Result<LevelFilter, ConfigError> {
    let known = LEVELS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    let unknown = || invalid(format!("{text:?} is not a log level: use {LEVEL_NAMES}"));
    known.map(|(_, level)| level).ok_or_else(unknown)
}

fn invalid(message: String) -> ConfigError {
    ConfigError::at("log.level", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    #[test]
    fn levels_are_parsed_or_rejected() {
        let shows =
            |text: &str, part: &str, level: Level| parse_log_levels(text).unwrap().would_enable(part, &level);
        assert!(shows("warning", "dunlin_server::process", Level::WARN));
        assert!(!shows("WARN", "dunlin_server::process", Level::INFO));
        assert!(!shows("off", "dunlin_server::process", Level::ERROR));
        let mixed = "info, dunlin_gossip=debug,quinn=off";
        assert!(shows(mixed, "dunlin_gossip::detector", Level::DEBUG));
        assert!(!shows(mixed, "dunlin_server", Level::DEBUG) && shows(mixed, "dunlin_server", Level::INFO));
        assert!(!shows(mixed, "quinn::endpoint", Level::ERROR));
        for (text, said) in [
            ("", "off, error, warn, info, debug or trace"),
            ("inof", "\"inof\" is not a log level"),
            ("3", "is not a log level"),
            ("info,", "not of the form TARGET=LEVEL"),
            ("info,debug", "not of the form TARGET=LEVEL"),
            ("info,dunlin_gosip=debug", "did you mean dunlin_gossip?"),
            ("info,dunlin_gossip=verbose", "\"verbose\" is not a log level"),
            ("dunlin_gossip=debug", "\"info,dunlin_gossip=debug\""),
        ] {
            let error = parse_log_levels(text).unwrap_err().to_string();
            assert!(error.contains(said), "{text:?}: {error}");
        }
    }

    #[test]
    fn every_node_crate_is_a_log_target() {
        let manifest: toml::Table = include_str!("../../Cargo.toml").parse().unwrap();
        let ours =
            manifest["dependencies"].as_table().unwrap().keys().filter(|name| name.starts_with("dunlin-"));
        for name in ours.map(String::as_str).chain(["dunlin-node", "dunlin-server"]) {
            assert!(LOG_TARGETS.contains(&name.replace('-', "_").as_str()), "{name}");
        }
    }
}
