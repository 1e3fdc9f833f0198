//! Shows the configuration in effect, and changes what is reloadable: settings, the log level and certificates.

use crate::admin::AdminError;
use crate::config::{reload_key, reloadable_keys, value_of, with_value};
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

/// Handles `setlogginglevel`.
pub(super) fn set_logging_level(LevelParams { level }: LevelParams) -> Result<LoggingLevel, AdminError> {
    let was = crate::observability::log::set_level(&level)
        .map_err(|error| AdminError::BadRequest(format!("{error:#}")))?;
    tracing::info!(from = was, to = level, "log level changed by an operator");
    Ok(LoggingLevel { level, was })
}

/// Handles `disablelogins`.
pub(super) async fn disable_logins(node: &Node) -> Result<LoginStatus, AdminError> {
    dunlin_node::logins::disable(node).await.map_err(AdminError::Conflict)?;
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
