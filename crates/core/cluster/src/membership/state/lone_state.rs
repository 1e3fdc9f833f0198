//! The setting and the state of a member that may serve as a [lone node](super::lone).

use dunlin_types::MonoTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Behaviour of a member that reaches too few others after a start (`node.lone_start`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LoneStart {
    /// It waits if logins are required, since a password may have been revoked, and serves otherwise.
    #[default]
    Auto,
    /// It serves with its stored schema.
    Serve,
    /// It waits for the others.
    Wait,
}

/// Progress of a starting member towards serving as a lone node.
#[derive(Debug, Default)]
pub(crate) struct LoneState {
    pub(super) setting: LoneStart,
    pub(super) has_superuser: bool,
    pub(super) waited: Duration,
    pub(super) checked: Option<MonoTime>,
    /// Whether this node serves although its startup sync is incomplete.
    pub(super) is_lone: bool,
    /// See [`dunlin_peers::view::View::actor_salt`].
    pub(super) actor_salt: u32,
}

impl LoneState {
    pub(crate) fn new(setting: LoneStart, has_superuser: bool) -> LoneState {
        LoneState { setting, has_superuser, ..LoneState::default() }
    }
}
