//! File descriptor budget: raises the process limit to the maximum and rejects clients when descriptors run
//! low.
//!
//! The commit log and tables have priority, then other nodes and the admin port, so a share of the
//! descriptors is never given to clients. The kernel assigns the lowest free number, so a new connection's
//! descriptor number shows how many are in use.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::os::fd::{AsFd, AsRawFd};

/// One in this many descriptors is reserved for uses other than clients.
const RESERVED_DIVISOR: u64 = 4;
/// Maximum number of reserved descriptors.
const RESERVED_MAX: u64 = 4096;
/// Soft limit if there is no hard limit. That is the default on macOS, which may reject more (`OPEN_MAX`).
const DEFAULT_LIMIT: u64 = 10_240;

/// Raises the soft file descriptor limit to the hard limit.
pub fn raise_descriptors() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(DEFAULT_LIMIT);
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::warn!(%error, limit = current, "failed to raise the file descriptor limit");
    }
}

/// Raises the file descriptor limit, then caps `connections` at the number of descriptors available to
/// clients.
pub fn cap_client_connections(connections: &mut usize) {
    raise_descriptors();
    let limit = limit();
    let left = usize::try_from(for_clients(limit)).unwrap_or(usize::MAX);
    if *connections > left {
        tracing::warn!(
            "limits.connections is {connections}, but the process is limited to {limit} file descriptors, \
             so only {left} clients are accepted; raise the hard limit (ulimit -Hn, or LimitNOFILE= in the \
             service unit)"
        );
        *connections = left;
    }
}

/// Returns whether so few descriptors remain that this client connection must be closed.
pub(crate) fn are_nearly_exhausted(connection: &impl AsFd) -> bool {
    u64::try_from(connection.as_fd().as_raw_fd()).is_ok_and(|number| number >= for_clients(limit()))
}

/// Returns the maximum number of connections of each HTTP port: a quarter of the reserved descriptors.
pub fn admin_connections_max() -> usize {
    let limit = limit();
    usize::try_from((limit - for_clients(limit)) / 4).unwrap_or(usize::MAX)
}

/// Returns the number of descriptors that SSTables may keep open: half of the share that is reserved under a low limit.
pub fn sstable_descriptors_max() -> u64 {
    limit() / RESERVED_DIVISOR / 2
}

/// Returns the process's soft file descriptor limit.
fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn for_clients(limit: u64) -> u64 {
    limit - (limit / RESERVED_DIVISOR).min(RESERVED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_storage_and_peers() {
        for (limit, clients) in [(0, 0), (128, 96), (1024, 768), (1 << 20, (1 << 20) - 4096)] {
            assert_eq!(for_clients(limit), clients);
        }
    }
}
