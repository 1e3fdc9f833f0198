//! The configuration in force, and changes of it.

use super::work::given;
use crate::admin::{AdminError, Params};
use crate::config::Config;
use crate::node::Node;
use crate::tuning;
use dunlin_admin::Setting;
use serde_json::{Value, json};

fn in_force(node: &Node) -> Config {
    tuning::in_force(node, node.config.clone())
}

fn setting(node: &Node, key: &str) -> Result<Setting, AdminError> {
    let value = in_force(node).value(key).map_err(AdminError::Wrong)?;
    Ok(Setting { key: key.to_owned(), value, was: None, live: tuning::keys().any(|live| live == key) })
}

/// All of it, or what `key=` names.
pub(super) fn show(node: &Node, params: &Params) -> Result<Value, AdminError> {
    Ok(match params.get("key") {
        Some(key) => json!(setting(node, key)?),
        None => json!(in_force(node)),
    })
}

/// Gives `key=` the `value=`, until SIGHUP or the next start.
pub(super) fn set(node: &Node, params: &Params) -> Result<Setting, AdminError> {
    let key = given(params, "key")?;
    let was = Some(setting(node, key)?.value);
    let new = in_force(node).with(key, given(params, "value")?).map_err(AdminError::Wrong)?;
    if !tuning::apply(node, key, &new) {
        let then = if key == "log.file" { "send SIGHUP" } else { "restart the node" };
        return Err(AdminError::Conflict(format!(
            "{key} was not changed: set it in the configuration file and {then}. These change at once: {}",
            tuning::keys().collect::<Vec<_>>().join(", ")
        )));
    }
    Ok(Setting { was, ..setting(node, key)? })
}
