//! The state that Paxos stores and exchanges. The rules that change it are in the `dunlin-paxos` crate.

mod changes;
mod key;
mod receipt;
pub(crate) mod record;
mod register;

pub use changes::PartitionChanges;
pub use key::{PaxosScope, ReceiptId, RegisterKey, register_key};
pub use receipt::{Receipt, ReceiptOutcome};
pub use record::{PaxosRecord, PaxosView, RawChanges};
pub use register::{AcceptorState, Ballot, ChangeSet, Proposal};
