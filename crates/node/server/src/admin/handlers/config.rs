//! Shows the configuration in effect, and changes what is reloadable: settings, the log level and certificates.

use crate::admin::AdminError;
use crate::config::{reload_key, reloadable_keys, value_of, with_value};
use dunlin_admin::params::required;
use dunlin_admin::{
    CertificateEntry, CertificateList, LevelParams, LoggingLevel, LoginStatus, Setting, SettingChange,
};
use dunlin_node::Node;
use dunlin_node::config::Config;

pub(super) fn effective_config(node: &Node) -> Config {
    crate::config::effective_config(node, node.config.clone())
}

pub(super) fn setting(node: &Node, key: &str) -> Result<Setting, AdminError> {
    let value = value_of(&effective_config(node), key)?;
    Ok(Setting { key: key.to_owned(), value, was: None, live: reloadable_keys().any(|live| live == key) })
}

/// Sets a setting until the next SIGHUP or restart. Fails if the setting is not
/// reloadable.
pub(super) fn set(node: &Node, SettingChange { key, value }: &SettingChange) -> Result<Setting, AdminError> {
    let was = Some(setting(node, key)?.value);
    let new = with_value(&effective_config(node), key, value)?;
    if !reload_key(node, key, &new) {
        let remedy = if key == "log.file" { "send SIGHUP" } else { "restart the node" };
        return Err(AdminError::Conflict(format!(
            "{key} was not changed: set it in the configuration file and {remedy}. Keys that can be changed \
             at runtime: {}",
            reloadable_keys().collect::<Vec<_>>().join(", ")
        )));
    }
    Ok(Setting { was, ..setting(node, key)? })
}

/// The modules that do the work of Cassandra's logging components, and of its packages below `org.apache.cassandra`.
const LOGGERS: &[(&[&str], &[&str])] = &[
    (&["bootstrap", "ring", "dht", "locator"], &["dunlin_cluster", "dunlin_ring"]),
    (&["compaction", "db", "io"], &["dunlin_storage", "dunlin_local_replica"]),
    (&["repair", "streaming"], &["dunlin_repair"]),
    (&["cql", "cql3", "auth", "transport"], &["dunlin_frontend", "dunlin_query"]),
    (&["gms"], &["dunlin_cluster", "dunlin_gossip"]),
    (&["hints", "batchlog", "service"], &["dunlin_replication"]),
    (&["net"], &["dunlin_transport"]),
];

/// Returns the value of `log.level` that differs from `current` in the level of one logger.
fn with_level(current: &str, logger: &str, level: &str) -> String {
    let mut parts: Vec<String> = current.split(',').map(|part| part.trim().to_owned()).collect();
    if logger.eq_ignore_ascii_case("root") || logger == "org.apache.cassandra" {
        level.clone_into(&mut parts[0]);
        return parts.join(",");
    }
    let name = logger
        .strip_prefix("org.apache.cassandra.")
        .and_then(|rest| rest.split('.').next())
        .unwrap_or(logger);
    let known = LOGGERS.iter().find(|(names, _)| names.contains(&name));
    for module in known.map_or(vec![logger], |(_, modules)| modules.to_vec()) {
        parts.retain(|part| part.split('=').next() != Some(module));
        parts.push(format!("{module}={level}"));
    }
    parts.join(",")
}

/// Handles `setlogginglevel`.
pub(super) fn set_logging_level(node: &Node, params: LevelParams) -> Result<LoggingLevel, AdminError> {
    let level = match params.logger {
        Some(logger) => {
            let level = required(params.level, "level")?.to_lowercase();
            with_level(&effective_config(node).log.level, &logger, &level)
        }
        None => params.level.unwrap_or_else(|| node.config.log.level.clone()),
    };
    let was = crate::observability::log::set_level(&level)
        .map_err(|error| AdminError::BadRequest(format!("{error:#}")))?;
    tracing::info!(from = was, to = level, "log level changed by an operator");
    Ok(LoggingLevel { level, was })
}

/// Handles `disablelogins`.
pub(super) async fn disable_logins(node: &Node) -> Result<LoginStatus, AdminError> {
    dunlin_node::logins::disable(node).await.map_err(|error| {
        let kind = if error.may_have_applied() { AdminError::Failed } else { AdminError::Conflict };
        kind(error.message)
    })?;
    Ok(LoginStatus { requires_logins: false })
}

/// Handles `reloadcerts`: reloads the certificate files and lists the certificates now in effect.
pub(super) fn reload_certificates(node: &Node) -> Result<CertificateList, AdminError> {
    let loaded = node.certificates.reload().map_err(|reason| {
        AdminError::Failed(format!(
            "the new certificates cannot be used, so the current ones stay in effect: {reason}"
        ))
    })?;
    let certificates = loaded.certificates.iter().map(|certificate| CertificateEntry {
        file: certificate.validity.file.display().to_string(),
        holder: certificate.holder.name().to_owned(),
        valid_until: certificate.validity.until(),
    });
    Ok(CertificateList { certificates: certificates.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_node::config::parse_log_levels;

    #[test]
    fn a_logger_changes_only_the_level_of_its_modules() {
        let current = "info, dunlin_repair=warn";
        for (logger, expected) in [
            ("ROOT", "debug,dunlin_repair=warn"),
            ("streaming", "info,dunlin_repair=debug"),
            ("org.apache.cassandra.net.OutboundConnection", "info,dunlin_repair=warn,dunlin_transport=debug"),
            ("quinn", "info,dunlin_repair=warn,quinn=debug"),
        ] {
            assert_eq!(with_level(current, logger, "debug"), expected);
        }
        for (names, _) in LOGGERS {
            parse_log_levels(&with_level(current, names[0], "debug")).unwrap();
        }
    }
}
