//! Data loss checks for topology changes: runs [`dunlin_ring::data_loss`] against this node's schema and
//! formats the results for operators.

use crate::schema::keyspaces_with_tables;
use dunlin_ring::{
    BlockedChange, ChangeSubject, DataLoss, LayoutChain, LayoutDigest, StagedChange, Staging, describe_losses,
};
use dunlin_types::HostId;
use dunlin_types::schema::Schema;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A staged topology change that is blocked because it would lose data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockedChangeReport {
    /// Node or keyspace that the change concerns.
    pub subject: ChangeSubject,
    /// Operator message with the losses, their remedies and the command that accepts them.
    pub reason: String,
}

impl BlockedChangeReport {
    /// Builds the operator's message for a topology change that is held back because it would lose data.
    pub fn new(
        chain: &LayoutChain,
        BlockedChange { subject, losses }: &BlockedChange,
    ) -> BlockedChangeReport {
        let flag = accept_flag(losses);
        let command = match subject {
            ChangeSubject::Keyspace(name) => format!("use DROP KEYSPACE {name}"),
            ChangeSubject::Host(host) => {
                let name = chain.newest().member(*host).or(chain.completed().member(*host));
                let name = name.map_or_else(|| host.to_string(), |member| member.name.clone());
                match chain.staging().change(*host) {
                    Some(StagedChange::Join(node)) => format!("run `nodetool join {flag}` on {}", node.name),
                    Some(StagedChange::Replace(_)) => {
                        format!("run `nodetool replace {name} {flag}` on the new node")
                    }
                    Some(StagedChange::Leave) => format!("run `nodetool decommission {flag}` on {name}"),
                    _ => format!("run `nodetool removenode {name} {flag}`"),
                }
            }
        };

        let reason = format!("{}. To accept the data loss, {command}", describe_losses(losses));
        BlockedChangeReport { subject: subject.clone(), reason }
    }
}

/// Returns the `nodetool` option that accepts the given data losses.
pub fn accept_flag(losses: &[DataLoss]) -> String {
    let names: BTreeSet<&str> = losses.iter().map(|loss| loss.keyspace.as_str()).collect();
    format!("--accept-data-loss {}", names.into_iter().collect::<Vec<_>>().join(","))
}

/// Cache of data loss check results, keyed by their inputs. Needed because a blocked change may stay staged
/// for days, and the state is re-evaluated after every message.
#[derive(Default)]
pub(crate) struct LossCheck {
    /// Requested topology changes that are held back because they would lose data.
    pub(crate) blocked: Vec<BlockedChangeReport>,
    /// Newest ring layout and staged changes that `blocked` was computed from.
    pub(crate) blocked_for: Option<(LayoutDigest, Arc<Staging>)>,
    /// The nodes that the changes wait for, with the digest of the chain and the usable hosts that they were computed from.
    awaited: Option<(AwaitedInputs, BTreeSet<HostId>)>,
}

type AwaitedInputs = ([u8; 32], BTreeSet<HostId>);

impl LossCheck {
    /// Has the results computed again, because the schema has changed. Its version need not have.
    pub(crate) fn invalidate(&mut self) {
        (self.blocked_for, self.awaited) = (None, None);
    }

    /// Returns [`LayoutChain::waits_for`], which is computed only if its inputs have changed.
    pub(crate) fn waits_for(
        &mut self,
        chain: &LayoutChain,
        live: BTreeSet<HostId>,
        schema: &Schema,
    ) -> BTreeSet<HostId> {
        let inputs = (chain.digest(), live);
        self.awaited.take_if(|(known, _)| *known != inputs);
        let compute = || {
            let awaited = chain.waits_for(&inputs.1, &keyspaces_with_tables(schema));
            (inputs, awaited)
        };
        self.awaited.get_or_insert_with(compute).1.clone()
    }
}
