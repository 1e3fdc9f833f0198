//! Tracking of failed membership requests, used to explain why this node cannot reach its cluster.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Maximum number of addresses for which a failure is recorded.
const FAILURES_MAX: usize = 1024;

/// Reason why a membership request failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ContactFailure {
    /// No response arrived; contains the transport error.
    Unreachable(String),
    /// The peer rejected this node; contains the peer's reason.
    Rejected(String),
}

impl std::fmt::Display for ContactFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ContactFailure::Unreachable(reason) => f.write_str(reason),
            ContactFailure::Rejected(reason) => write!(f, "the peer rejects this node: {reason}"),
        }
    }
}

/// Failure of the most recent request to each address. A successful request clears the entry.
#[derive(Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<SocketAddr, ContactFailure>>);

impl Contacts {
    pub(crate) fn record(&self, address: SocketAddr, failure: Option<ContactFailure>) {
        let mut failures = self.0.lock();
        match failure {
            None => drop(failures.remove(&address)),
            Some(_) if failures.len() >= FAILURES_MAX && !failures.contains_key(&address) => {}
            Some(failure) => drop(failures.insert(address, failure)),
        }
    }

    pub(crate) fn failure(&self, address: SocketAddr) -> Option<ContactFailure> {
        self.0.lock().get(&address).cloned()
    }
}
