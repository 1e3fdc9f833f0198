//! The check that keeps the driver on the cluster that the operator has named.
//!
//! The driver connects to the addresses that nodes advertise. Behind a tunnel, these may belong to another cluster,
//! even to the other side of the migration. Cassandra has no cluster id, so the members' host ids take its place. The
//! driver cannot run a query on a connection before using it, so a separate session asks just before each is opened.

#![allow(elided_lifetimes_in_paths, reason = "async_trait needs the exact signature of the driver's trait")]

use anyhow::{Context, Result, anyhow, ensure};
use async_trait::async_trait;
use scylla::client::PoolSize;
use scylla::client::session_builder::SessionBuilder;
use scylla::cluster::metadata::Peer;
use scylla::errors::TranslationError;
use scylla::policies::address_translator::{AddressTranslator, UntranslatedPeer};
use scylla::policies::host_filter::HostFilter;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::lookup_host;
use uuid::Uuid;

const DEFAULT_PORT: u16 = 9042;
/// Time within which a node must accept the login and report its host id.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(10);

/// An address translator that lets the driver connect only to the nodes that were members at the first contact.
pub(crate) struct MemberCheck {
    /// The login and TLS settings, without a contact node.
    settings: SessionBuilder,
    /// The address that the operator has given.
    pub contact: SocketAddr,
    /// The node at that address.
    named: IdentifiedNode,
}

impl MemberCheck {
    /// Asks the node at `HOST[:PORT]` for the members of its cluster. Fails if no address of the host responds.
    pub async fn new(settings: SessionBuilder, host: &str) -> Result<MemberCheck> {
        let addresses: Vec<_> = match lookup_host(host).await {
            Ok(addresses) => addresses.collect(),
            Err(_) => lookup_host((host, DEFAULT_PORT)).await?.collect(),
        };

        let mut failure = anyhow!("the name has no address");
        for contact in addresses {
            match identify(&settings, contact).await {
                Ok(named) => return Ok(MemberCheck { settings, contact, named }),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn check(&self, address: SocketAddr) -> Result<()> {
        let node = identify(&self.settings, address).await?;
        ensure!(
            self.named.members.contains(&node.host_id),
            "{address} belongs to another cluster, or to a new node"
        );
        Ok(())
    }
}

#[async_trait]
impl AddressTranslator for MemberCheck {
    async fn translate_address(&self, peer: &UntranslatedPeer) -> Result<SocketAddr, TranslationError> {
        let address =
            if peer.host_id() == self.named.host_id { self.contact } else { peer.untranslated_address() };
        self.check(address)
            .await
            .map_err(|error| TranslationError::IoError(Arc::new(io::Error::other(error))))?;
        Ok(address)
    }
}

/// A node's host id, and those of all members of its cluster.
struct IdentifiedNode {
    host_id: Uuid,
    members: BTreeSet<Uuid>,
}

/// Asks the node at `address` for its identity, without connecting to any other address.
async fn identify(settings: &SessionBuilder, address: SocketAddr) -> Result<IdentifiedNode> {
    let policy = Arc::new(SingleAddress { address, accepted: OnceLock::new() });
    let builder = settings
        .clone()
        .known_node_addr(address)
        .pool_size(PoolSize::PerHost(NonZeroUsize::MIN))
        .host_filter(policy.clone())
        .address_translator(policy);

    let ask = async {
        let session = builder.build().await?;
        let local = session.query_unpaged("SELECT host_id FROM system.local", ()).await?;
        let (host_id,) = local.into_rows_result()?.first_row::<(Uuid,)>()?;
        let cluster = session.get_cluster_state();
        let members = cluster.get_nodes_info().iter().map(|node| node.host_id).chain([host_id]).collect();
        Ok(IdentifiedNode { host_id, members })
    };
    let response = tokio::time::timeout(IDENTIFY_TIMEOUT, ask).await.ok();
    response.context("no response; give the port for drivers, which is usually 9042")?
}

/// The policies of a session that has a connection pool for one arbitrary member, and opens it at `address`.
struct SingleAddress {
    address: SocketAddr,
    accepted: OnceLock<Uuid>,
}

impl HostFilter for SingleAddress {
    fn accept(&self, peer: &Peer) -> bool {
        *self.accepted.get_or_init(|| peer.host_id) == peer.host_id
    }
}

#[async_trait]
impl AddressTranslator for SingleAddress {
    async fn translate_address(&self, _: &UntranslatedPeer) -> Result<SocketAddr, TranslationError> {
        Ok(self.address)
    }
}
