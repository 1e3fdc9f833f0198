//! State of one simulated machine.

use super::Site;
use crate::disk::SimDisk;
use crate::native::SimClientPort;
use crate::random::RandomPurpose;
use dunlin_cluster::JoinMode;
use dunlin_node::Node;
use dunlin_repair::merkle::tree_cache::TreeCache;
use dunlin_testkit::executor::{MachineId, SimWorld};
use dunlin_types::random::SeededRng;
use parking_lot::Mutex;
use std::sync::Arc;

pub(super) struct Machine {
    pub host: MachineId,
    pub disk: SimDisk,
    /// Running node, with its process number (which changes at each restart) and the in-memory client port
    /// of each worker.
    pub node: Mutex<Option<(u32, Arc<Node>, Arc<[Arc<SimClientPort>]>)>>,
    /// Random stream for the number of workers at each start.
    pub worker_rng: Mutex<SeededRng>,
    /// Whether the machine is currently supposed to run a node.
    pub active: Mutex<bool>,
    /// Whether the machine's node was asked to decommission.
    pub leaving: Mutex<bool>,
    /// Whether the machine is out of service and must not start a node.
    pub retired: Mutex<bool>,
    /// Whether the machine has ever lost fsynced data.
    pub lost_data: Mutex<bool>,
    /// Whether the machine needs an offline scrub before the next start.
    pub needs_offline_scrub: Mutex<bool>,
    /// Whether the node's SSTables still need an online scrub.
    pub needs_scrub: Mutex<bool>,
    /// Whether a fault has ever corrupted an SSTable on this machine.
    pub had_corrupt_sstable: Mutex<bool>,
    /// Whether the simulator has cleaned up after the machine's last process, including dropping disk writes
    /// that its crash lost.
    pub reaped: Mutex<bool>,
    /// Whether an operator aborted the node's join request.
    pub join_aborted: Mutex<bool>,
    /// Whether the machine has been upgraded, in a run with an upgrade.
    pub is_upgraded: Mutex<bool>,
    /// Number of times the disk was replaced with an empty one.
    pub wipes: Mutex<u32>,
    /// Number of times the machine's address has changed.
    pub moves: Mutex<u8>,
    /// How the node enters the cluster when it starts, for example by joining or by replacing a dead member.
    pub entry: Mutex<JoinMode>,
    /// Override for the node's data center, rack and weight.
    pub site: Mutex<Option<Site>>,
    /// Merkle trees of the last process that was inspected.
    pub trees: Mutex<Option<Arc<TreeCache>>>,
}

impl Machine {
    pub fn new(world: &Arc<SimWorld>, number: u32) -> Machine {
        let host = world.add_host();
        debug_assert_eq!(host.0, number + 1, "host 0 must be the test driver's machine");
        Machine {
            host,
            disk: SimDisk::new(world, host),
            node: Mutex::default(),
            worker_rng: Mutex::new(SeededRng::new(world.seed(), RandomPurpose::Workers(number))),
            active: Mutex::new(false),
            leaving: Mutex::new(false),
            retired: Mutex::new(false),
            lost_data: Mutex::new(false),
            needs_offline_scrub: Mutex::new(false),
            needs_scrub: Mutex::new(false),
            had_corrupt_sstable: Mutex::new(false),
            reaped: Mutex::new(true),
            join_aborted: Mutex::new(false),
            is_upgraded: Mutex::new(false),
            wipes: Mutex::new(0),
            moves: Mutex::new(0),
            entry: Mutex::default(),
            site: Mutex::default(),
            trees: Mutex::default(),
        }
    }
}
