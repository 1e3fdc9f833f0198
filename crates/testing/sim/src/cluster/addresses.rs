//! Machine addresses, seed lists and simulated name resolution.

use super::SimCluster;
use crate::options::SeedLists;
use dunlin_cluster::NameResolver;
use dunlin_testkit::executor::SimWorld;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::time::SECOND;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// Number of seed nodes; they are the first machines.
const SEEDS: u32 = 3;
/// Host name that resolves to all seeds; see [`SeedLists::OneName`].
const NAME: &str = "seeds:7000";
/// Simulated time before which the seed host name does not resolve.
const NAME_RESOLVES_AT: u64 = 2 * SECOND;

impl SimCluster {
    /// Returns the current address of a machine.
    pub fn address(&self, number: u32) -> SocketAddr {
        SocketAddr::from(([10, 0, *self.machine(number).moves.lock(), number as u8 + 1], 7000))
    }

    /// Returns the current seed addresses, with the machine's own first if it is a seed.
    fn seed_addresses(&self, number: u32) -> Vec<SocketAddr> {
        let count = SEEDS.min(self.options.nodes);
        (0..count).map(|at| self.address((number + at) % count)).collect()
    }

    /// Returns the seed list for the configuration of a machine's node.
    pub(super) fn seeds(&self, number: u32) -> Vec<String> {
        let own_first = self.seed_addresses(number);
        let list = match self.options.seed_lists {
            SeedLists::OneName => return vec![NAME.to_owned()],
            SeedLists::OwnFirst => own_first,
            SeedLists::Neighbours if number < SEEDS => own_first[1..2].to_vec(),
            SeedLists::Neighbours | SeedLists::Same => self.seed_addresses(0),
        };
        list.iter().map(ToString::to_string).collect()
    }

    /// Returns the name resolver for a machine.
    pub(super) fn resolver(self: &Arc<Self>, number: u32) -> Arc<dyn NameResolver> {
        Arc::new(SimResolver { cluster: Arc::downgrade(self), world: self.world.clone(), number })
    }

    /// Stops a node that is not ready if no other node is left at any of its seed addresses, so that it restarts
    /// with the current ones. The members may not know its address, and would then never contact it.
    pub(super) fn stop_node_without_seeds(&self, number: u32) {
        let Some(running) = self.running(number) else { return };
        let seeds = &running.node.config.cluster.seeds;
        let is_seed = |other: &u32| *other != number && seeds.contains(&self.address(*other).to_string());
        let is_waiting = !self.is_ready(number);
        if is_waiting && *seeds != self.seeds(number) && !self.active_machines().iter().any(is_seed) {
            drop(running);
            self.crash(number, false);
        }
    }

    /// Crashes a node and restarts it at a different address after `lasts`.
    pub(super) fn change_address(self: &Arc<Self>, number: u32, lasts: u64) {
        if self.crash(number, false) {
            *self.machine(number).moves.lock() += 1;
            self.start_later(number, lasts);
        }
    }
}

struct SimResolver {
    cluster: std::sync::Weak<SimCluster>,
    world: Arc<SimWorld>,
    number: u32,
}

impl NameResolver for SimResolver {
    fn addresses(&self, name: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let known = name == NAME && self.world.now() >= NAME_RESOLVES_AT;
        let found = self.cluster.upgrade().filter(|_| known).map(|c| c.seed_addresses(self.number));
        Box::pin(std::future::ready(found.ok_or_else(|| io::Error::other("no such name"))))
    }
}
