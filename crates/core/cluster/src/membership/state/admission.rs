//! Peer identity checks: each node name and each address may belong to only one node.

use super::MembershipState;
use crate::error::ExchangeError;
use dunlin_types::HostId;
use std::net::SocketAddr;

/// A known node whose name or address may conflict with a peer's.
struct IdentityHolder<'a> {
    host: HostId,
    name: &'a str,
    address: Option<SocketAddr>,
    up: bool,
}

impl MembershipState {
    /// Checks that `host` is not already known under a different node name.
    pub(crate) fn check_name(&self, host: HostId, name: &str) -> Result<(), ExchangeError> {
        match self.name_ref(host) {
            known if known.is_empty() || known == name => Ok(()),
            known => ExchangeError::conflict(format!(
                "host id {host} belongs to node {known:?}, the certificate names {name:?}"
            )),
        }
    }

    /// Checks whether a peer may communicate with this cluster. Fails, with a remedy in the message, if the
    /// name in its certificate or its advertised address belongs to another node.
    pub(crate) fn admit(
        &self,
        from: HostId,
        name: &str,
        address: Option<SocketAddr>,
    ) -> Result<(), ExchangeError> {
        self.admit_replacing(None, from, name, address)
    }

    /// Like `admit`, but a new node may have the name or address of the dead member that `replaces` names.
    pub(crate) fn admit_replacing(
        &self,
        replaces: Option<&str>,
        from: HostId,
        name: &str,
        address: Option<SocketAddr>,
    ) -> Result<(), ExchangeError> {
        let replaced = match replaces.zip(address) {
            Some((dead, address)) => self.check_replacement(dead, from, address)?,
            None => None,
        };
        self.check_name(from, name)?;

        let is_member = self.members().any(|member| member.host == from);
        // A member already owns its name, so without an address (most messages) there is nothing more to
        // check.
        if from == self.me() || (is_member && address.is_none()) {
            return Ok(());
        }

        let replaced = replaced.or_else(|| self.chain.as_ref()?.replacement_target(from));
        let is_replacement = replaced.is_some();
        if let Some(address) = address {
            self.check_loopback(name, address)?;
        }

        let others = |holder: &IdentityHolder<'_>| holder.host != from && Some(holder.host) != replaced;
        for holder in self.holders().into_iter().filter(others) {
            let IdentityHolder { host, name: held, address: at, up } = holder;
            if held == name && !is_member {
                let location = at.map(|at| format!(" at {at}")).unwrap_or_default();
                // If the new node has the old node's address, the old node cannot still be running there.
                let up = up && (address.is_none() || address != at);
                return ExchangeError::conflict(if up {
                    format!(
                        "node name {name:?} is already used by a live node{location} ({host}): node names \
                         must be unique; give this node its own name and certificate"
                    )
                } else {
                    format!(
                        "the cluster already has a member {name:?}{location} ({host}), which is down: if \
                         this is that node with its data lost, start it with --replace {name} or run \
                         `nodetool replace {name}` on it to replace the member"
                    )
                });
            }

            // A member or replacement may take the address of a down node, which will announce its new
            // address.
            if address.is_some() && address == at && (up || !(is_member || is_replacement)) {
                let address = at.map(|at| at.to_string()).unwrap_or_default();
                return ExchangeError::conflict(if up {
                    format!(
                        "address {address} is already used by live node {held}: set internode.advertise (or \
                         internode.address) of {name} to its own address"
                    )
                } else {
                    format!(
                        "address {address} belongs to member {held}, which is down: start {name} with \
                         --replace {held} to replace that member, or give it another address \
                         (internode.advertise)"
                    )
                });
            }
        }
        Ok(())
    }

    /// Checks that both or neither of this node and the node `name` at `address` have a loopback address.
    fn check_loopback(&self, name: &str, address: SocketAddr) -> Result<(), ExchangeError> {
        let own = self.member.internode.ip().is_loopback();
        if address.ip().is_loopback() == own {
            return Ok(());
        }

        let (loopback, other) =
            if own { (self.member.internode, address) } else { (address, self.member.internode) };
        ExchangeError::conflict(format!(
            "{loopback} is a loopback address and is unreachable from {other}: configure {} with an \
             address that other nodes can reach (internode.address or internode.advertise)",
            if own { &self.member.name } else { name }
        ))
    }

    /// Lists the names and addresses in use: those of this node, all members and all other live peers.
    fn holders(&self) -> Vec<IdentityHolder<'_>> {
        let me = &self.member;
        let own = IdentityHolder { host: me.host, name: &me.name, address: Some(me.internode), up: true };
        let members = self.members().filter(|member| member.host != me.host).map(|member| IdentityHolder {
            host: member.host,
            name: &member.name,
            address: self.address(member.host).or(Some(member.internode)),
            up: self.gossip.is_up(member.host),
        });
        let others = self.gossip.peers().filter(|peer| peer.up).map(|peer| IdentityHolder {
            host: peer.host,
            name: self.name_ref(peer.host),
            address: peer.state.address,
            up: true,
        });
        [own].into_iter().chain(members).chain(others).collect()
    }

    /// Returns whether every member that this node reaches has confirmed that its data directory was not rolled back.
    pub(crate) fn is_rollback_checked(&self) -> bool {
        let is_checked =
            |host| host == self.me() || self.rollback.is_verified(host) || !self.is_reachable(host);
        self.members().all(|member| is_checked(member.host))
    }
}
