//! The interface between the benchmark and a store, and the workloads.

use crate::generator::Exchange;
use anyhow::Result;
use std::net::SocketAddr;

/// Number of the servers of each store.
pub(super) const SERVERS: usize = 3;
/// Number of the connections of a workload that has more than one.
pub(super) const CLIENTS: usize = 64;

/// Running servers. Dropping them stops them.
pub(super) trait Store {
    fn pids(&self) -> Vec<u32>;

    /// Returns the ways in which a client might best run a workload. Any workload can use the first.
    fn routes(&self, workload: StoreWorkload) -> Result<Vec<Route>>;
}

/// One way to run a workload.
pub(super) struct Route {
    pub name: &'static str,
    /// The servers over which the connections are spread.
    pub addresses: Vec<SocketAddr>,
    /// Encodes the put of a key and a value, or the get that must find the value. A key needs no escapes.
    pub encode: fn(&str, &[u8]) -> Exchange,
}

/// A size of values, and the limits that go with it.
#[derive(Clone, Copy)]
pub(super) struct ValueSize {
    /// The part of a workload's label that names the size.
    label: &'static str,
    pub bytes: usize,
    /// Number of keys, a multiple of [`CLIENTS`].
    pub keys: usize,
    /// Number of times that one measurement may overwrite a key. It bounds the use of disk and memory.
    pub overwrites_max: usize,
    /// Number of the connections that create the keys.
    pub fill_clients: usize,
}

pub(super) const SIZES: [ValueSize; 2] = [
    ValueSize { label: "", bytes: 100, keys: 50 * CLIENTS, overwrites_max: 500, fill_clients: CLIENTS },
    ValueSize { label: " of 1 MB", bytes: 1_000_000, keys: CLIENTS, overwrites_max: 3, fill_clients: 4 },
];

/// Puts or gets from a number of connections, each with one request in flight.
#[derive(Clone, Copy)]
pub(super) struct StoreWorkload {
    pub is_put: bool,
    pub size: ValueSize,
    pub clients: usize,
}

impl StoreWorkload {
    /// Returns the workloads of one size, in the order in which they run.
    pub(super) fn of_size(size: ValueSize) -> [StoreWorkload; 4] {
        let kinds = [(true, CLIENTS), (false, CLIENTS), (true, 1), (false, 1)];
        kinds.map(|(is_put, clients)| StoreWorkload { is_put, size, clients })
    }

    /// Returns the name in tables, such as "put of 1 MB, 1 client".
    pub(super) fn label(self) -> String {
        let request = if self.is_put { "put" } else { "get" };
        format!("{request}{}{}", self.size.label, if self.clients == 1 { ", 1 client" } else { "" })
    }
}
