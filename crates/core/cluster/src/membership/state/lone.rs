//! Lone nodes: members that serve with their stored ring and schema, because they reach too few others after a start
//! (invariant L8; `design/decisions/lone-nodes.md`).
//!
//! The startup sync continues meanwhile, and the node stops being lone when that completes.

use super::MembershipState;
use super::lone_state::LoneStart;
use dunlin_gossip::key;
use dunlin_types::runtime::Runtime;
use dunlin_types::{HostId, MonoTime};
use std::time::Duration;

/// Time for which a starting member looks for the others before it serves without them.
const WAIT: Duration = Duration::from_secs(10);
/// Longest interval between two checks that counts towards [`WAIT`]. A suspended process has contacted nobody.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

impl MembershipState {
    /// Returns whether a node, which may be this one, gossips that it is lone.
    pub(crate) fn is_lone(&self, host: HostId) -> bool {
        self.gossip.value(host, key::LONE).is_some_and(|value| !value.is_empty())
    }

    /// Decides whether this member may serve although its startup sync is incomplete. The error explains why not.
    pub(super) fn check_lone_start(&mut self, now: MonoTime) -> Result<(), String> {
        let checked = self.lone.checked.replace(now).unwrap_or(now);
        self.lone.waited += now.since(checked).min(INTERVAL_MAX);

        // Checked again while the node is lone, because another lone node may send it a newer schema or ring.
        if let Some(reason) = self.reason_to_wait() {
            return Err(format!("It does not serve without them, because {reason}"));
        }

        let me = self.me();
        let mut peers = self.members().map(|member| member.host).filter(|host| *host != me);
        let is_syncing = self.startup_sync.serving_member_since.is_some()
            || peers.any(|host| self.gossip.is_up(host) && !self.agrees_on(host, key::SCHEMA_DIGEST));
        if self.lone.is_lone || (self.lone.waited >= WAIT && !is_syncing) {
            return Ok(());
        }
        Err(format!("After {} s it serves without them", WAIT.as_secs()))
    }

    fn reason_to_wait(&self) -> Option<&'static str> {
        if self.ranges.is_everything_lost() {
            return Some("its data was restored or rolled back");
        }
        if self.chain.as_ref().is_some_and(|chain| chain.newest().removed.contains(&self.me())) {
            return Some("it is being removed");
        }

        match self.lone.setting {
            LoneStart::Wait => Some("node.lone_start is \"wait\""),
            LoneStart::Auto if self.lone.has_superuser || self.schema.requires_logins() => {
                Some("a password may have been revoked (see node.lone_start)")
            }
            LoneStart::Auto | LoneStart::Serve => None,
        }
    }

    /// Records and gossips whether this node is lone. Returns whether that has changed.
    pub(super) fn set_lone(&mut self, is_lone: bool, runtime: &dyn Runtime) -> bool {
        if std::mem::replace(&mut self.lone.is_lone, is_lone) == is_lone {
            return false;
        }

        if is_lone {
            tracing::warn!("serving without a majority of the members, with the stored schema and ring");
            runtime.event("serving_as_lone_node", self.me().short(), 0);

            // Invariant V1: after a rollback, this generation may have been used or closed, and no peer can say so.
            if self.lone.actor_salt == 0 {
                self.lone.actor_salt = ((runtime.random() >> 32) as u32).max(1);
            }
        } else {
            tracing::info!("no longer serving as a lone node");
        }

        self.gossip.set(key::LONE, if is_lone { "true" } else { "" })
    }
}
