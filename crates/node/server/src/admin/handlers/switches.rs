//! Functions that an operator can disable until the next restart: the native protocol and automatic compaction.

use super::work;
use crate::admin::AdminError;
use dunlin_admin::{AutoCompactionStatus, BinaryStatus, SwitchParams, TableScope};
use dunlin_frontend::ClientPort;
use dunlin_node::Node;
use dunlin_types::TableId;
use std::sync::Weak;

/// Returns whether drivers can use this node.
pub(super) fn binary(node: &Node, port: &Weak<ClientPort>) -> BinaryStatus {
    let is_open = port.upgrade().is_some_and(|port| port.is_open());
    BinaryStatus { running: is_open && node.readiness.not_ready_reason().is_none() }
}

/// Opens or closes the port of the native protocol.
pub(super) fn set_binary(
    node: &Node,
    port: &Weak<ClientPort>,
    is_open: bool,
) -> Result<BinaryStatus, AdminError> {
    let absent =
        || AdminError::conflict("this node has no port for the native protocol: see client.cql_port");
    let done = port.upgrade().ok_or_else(absent)?.set_open(is_open);
    done.map_err(|error| AdminError::Failed(format!("cannot listen on client.cql_port: {error}")))?;
    tracing::info!(is_open, "an operator switched the port of the native protocol");
    Ok(binary(node, port))
}

/// Returns which of the selected tables are compacted automatically. May wait for the disk.
pub(super) fn auto_compaction(node: &Node, scope: &TableScope) -> Result<AutoCompactionStatus, AdminError> {
    let view = node.view();
    let all_disabled = node.store.engine().auto_compaction_disabled();
    let tables = work::tables(node, scope)?.into_iter().filter(|id| !view.is_paxos_table(*id));
    let (disabled, enabled): (Vec<_>, Vec<_>) = tables.partition(|id| all_disabled.contains(id));
    let names = |ids: Vec<TableId>| ids.into_iter().map(|id| view.name_of_table(id)).collect();
    Ok(AutoCompactionStatus { enabled: names(enabled), disabled: names(disabled) })
}

/// Enables or disables the automatic compaction of the selected tables. May wait for the disk.
pub(super) fn set_auto_compaction(
    node: &Node,
    params: &SwitchParams,
) -> Result<AutoCompactionStatus, AdminError> {
    node.store.engine().set_auto_compaction(&work::tables(node, &params.scope)?, !params.disable);
    tracing::info!(?params, "an operator switched automatic compaction");
    auto_compaction(node, &params.scope)
}

/// Returns a warning for each function that is disabled. May wait for the disk.
pub(super) fn reminders(node: &Node, port: &Weak<ClientPort>) -> Vec<String> {
    let mut lines = Vec::new();
    if port.upgrade().is_some_and(|port| !port.is_open()) {
        lines.push("this node refuses Cassandra drivers until `nodetool enablebinary`".to_owned());
    }
    if !node.store.engine().auto_compaction_disabled().is_empty() {
        lines.push(
            "automatic compaction is disabled on this node: see `nodetool statusautocompaction`".to_owned(),
        );
    }
    lines
}
