//! Messages between nodes for gossip, ring and schema propagation, and rollback detection. They use the
//! transport's `Gossip` lane.

use crate::rollback::runs::{ProcessHistory, RunProgress};
use crate::schema::acceptor::{Vote, VoteRequest, schema_json};
use dunlin_gossip::{Ack, Delta, Syn, SynAck};
use dunlin_paxos::Ballot;
use dunlin_ring::LayoutChain;
use dunlin_transport::codec;
use dunlin_types::cluster_time::TimeMarks;
use dunlin_types::schema::{Schema, SchemaStamp};
use dunlin_types::{ClusterId, HostId, Micros};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// A membership request or response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MembershipMessage {
    /// Opens a gossip exchange. The response is `SynAck`.
    Syn(Syn),
    /// Response to `Syn`, with the sender's clock.
    SynAck(SynAck, ClockSample),
    /// Completes a gossip exchange or announces a shutdown. The response is `Done`.
    Ack(Ack),
    /// The sender's chain, if it has a cluster. The response holds the receiver's after merging the two, so this
    /// one message serves to discover a cluster and to push and pull topology changes. A node without a cluster
    /// responds to every member's message with `Done`.
    Chain(ChainMessage),
    /// Delta of the sender's committed schema. The response is another `Schema`, sent after the receiver has
    /// applied the delta.
    Schema(SchemaMessage),
    /// Requests a Paxos vote on a change of the schema or the ring. The response is `Voted`.
    Vote(VoteRequest),
    /// Response to `Vote`, sent once the vote is durable, and whether the voter was rolled back.
    Voted(Vote, bool),
    /// Asks for the latest epoch of the ring that the receiver has saved or voted for. The response is `Epoch`.
    AskEpoch,
    /// Response to `AskEpoch`, with the sender's host id.
    Epoch(HostId, u64),
    /// Empty response.
    Done,
    /// The request was rejected.
    Rejected(MembershipRejection),
    /// Handshake that detects a rollback. The response is another `History`.
    History(HistoryMessage),
    /// The sender's host id and durable commit log position, which the receiver stores to detect a later
    /// rollback of the sender's data directory. The response is another `Progress`.
    Progress(HostId, RunProgress),
}

/// Reading of the sender's clock in a [`MembershipMessage::SynAck`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ClockSample {
    /// Its uncorrected wall clock.
    pub wall: Micros,
    /// Its confirmed time without any recent forward step; `None` if it has none yet.
    pub lowest: Option<Micros>,
    /// The marks of the steady time that it knows.
    pub marks: TimeMarks,
}

/// Payload of [`MembershipMessage::History`], the handshake that detects a rollback.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HistoryMessage {
    /// Host id of the sender.
    pub from: HostId,
    /// Cluster id of the sender.
    pub cluster: Option<ClusterId>,
    /// Each start of the sender's process that its data directory records, with the commit log position
    /// reached.
    pub history: ProcessHistory,
    /// Commit log positions that other nodes, including the receiver, are known to have reached, by host id.
    pub reports: Vec<(HostId, Vec<RunProgress>)>,
}

/// Payload of [`MembershipMessage::Chain`]: a node's chain or, if it has no cluster, the state of its search for
/// one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChainMessage {
    /// Host id of the sender.
    pub from: HostId,
    /// Cluster name of the sender.
    pub cluster_name: String,
    /// Internode address of the sender.
    pub address: SocketAddr,
    /// The sender's chain, or `None` if it has no cluster.
    pub chain: Option<LayoutChain>,
    /// Addresses that the sender queries for cluster discovery. Empty once it has a cluster.
    pub seeds: Vec<SocketAddr>,
    /// Node that the sender nominates to bootstrap the cluster.
    pub nominee: Option<HostId>,
    /// Name or host id of the dead member that the sender wants to replace. Set only while the sender has no
    /// cluster.
    pub replaces: Option<String>,
}

/// Payload of [`MembershipMessage::Rejected`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MembershipRejection {
    /// Reason for the rejection, with a remedy.
    pub reason: String,
    /// Cluster id of the rejecting node.
    pub cluster: Option<ClusterId>,
    /// Cluster name of the rejecting node.
    pub cluster_name: String,
}

/// Payload of [`MembershipMessage::Schema`]: a delta of the sender's committed schema.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SchemaMessage {
    /// Host id of the sender.
    pub from: HostId,
    /// Cluster id of the sender.
    pub cluster: Option<ClusterId>,
    /// The sender's epoch of the ring. The receiver must have saved it before it applies the schema.
    pub epoch: u64,
    /// Paxos ballot under which the sender's schema is known to be committed.
    pub ballot: Ballot,
    /// Version of the sender's schema.
    pub version: SchemaStamp,
    /// Schema version that the sender believes the receiver has. With the version of the empty schema, each side sends
    /// its whole schema.
    pub base: SchemaStamp,
    /// Changes in the sender's schema since `base`.
    #[serde(with = "schema_json")]
    pub delta: Schema,
    /// In a response: whether the sender has accepted a proposal whose outcome it does not know yet, or lacks the
    /// schema of its epoch.
    pub undecided_vote: bool,
}

impl MembershipMessage {
    /// Returns whether the message comes from a member of a cluster with the given name.
    pub(crate) fn is_from_cluster(&self, name: &str) -> bool {
        match self {
            MembershipMessage::Syn(Syn { header, .. }) | MembershipMessage::Ack(Ack { header, .. }) => {
                header.cluster.is_some() && header.cluster_name == name
            }
            MembershipMessage::Chain(message) => message.chain.is_some() && message.cluster_name == name,
            MembershipMessage::Schema(message) => message.cluster.is_some(),
            _ => false,
        }
    }

    /// Encodes the message for the transport.
    pub fn encode(&self) -> bytes::Bytes {
        codec::encode(self)
    }

    /// Decodes a message received from the transport.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid membership message.
    pub fn decode(bytes: &bytes::Bytes) -> Result<MembershipMessage, codec::CodecError> {
        codec::decode(bytes)
    }
}

/// Returns the text value that node `from` gossips under key `name` in `delta`.
pub(crate) fn gossiped_value(delta: &Delta, from: HostId, name: &str) -> Option<String> {
    let own = delta.nodes.iter().find(|node| node.host == from)?;
    let (_, _, value) = own.values.iter().find(|(other, ..)| other == name)?;
    String::from_utf8(value.to_vec()).ok()
}

/// Parses the protocol revision that a node gossips. Defaults to 1, because a node that was not seen since
/// startup may run any build.
pub fn announced_revision(value: Option<&str>) -> u32 {
    value.and_then(|value| value.parse().ok()).unwrap_or(1)
}
