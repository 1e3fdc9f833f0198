//! Simulated cluster: machines that each have a disk and clocks, and may be running a node.

mod abort;
mod addresses;
mod clocks;
mod convergence;
mod corruption;
mod duplicate_node;
mod expiry;
mod forwards;
mod inject;
mod inspect;
mod machine;
mod moved;
mod outage;
mod paxos_state;
mod request_faults;
mod restart;
mod rollback;
mod site;
mod startup;
mod stored;
mod stored_indexes;
mod topology;
mod upgrade;

pub use convergence::{ConvergedRecords, NotConverged};
pub(crate) use outage::{OUTAGES, Outage};
pub(crate) use rollback::SERVED_ROLLED_BACK;
pub use site::Site;

use crate::bug::Bug;
use crate::disk::SimDisk;
use crate::fault::SimFault;
use crate::native::SimClientPort;
use crate::options::SimOptions;
use crate::oracle::ForwardedWrite;
use crate::random::RandomPurpose;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_node::Node;
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::executor::{MachineId, SimWorld};
use dunlin_testkit::network::Network;
use dunlin_types::random::SeededRng;
use dunlin_types::time::Nanos;
use dunlin_types::{HostId, Key, TableId};
use machine::Machine;
use parking_lot::Mutex;
use std::sync::Arc;

/// Simulated cluster of numbered machines. The first ones are the seed nodes, and the last one is a spare.
pub struct SimCluster {
    /// Simulated world that runs the machines.
    pub world: Arc<SimWorld>,
    /// Simulated network between the machines.
    pub network: Arc<Network>,
    /// Parameters of the run.
    pub options: SimOptions,
    machines: Vec<Machine>,
    /// Random stream for the workers that clients connect to.
    connection_rng: Mutex<SeededRng>,
    /// Violations found by inspecting the nodes' internal state rather than the clients' history.
    violations: Mutex<Vec<Violation>>,
    layouts: Mutex<inspect::LayoutTracker>,
    /// See [`SimCluster::forwards_since`].
    forwards: Mutex<Vec<RecordedForward>>,
    /// Time at which all faults ended; later node failures are violations.
    healed: Mutex<Option<Nanos>>,
    /// Periods during which a node ran on a rolled-back disk without knowing it; see
    /// [`SimCluster::undetected_rollbacks`].
    undetected_rollbacks: Mutex<Vec<std::ops::Range<Nanos>>>,
    /// See [`SimCluster::wrong_time`].
    wrong_time: Mutex<Option<std::ops::Range<Nanos>>>,
    /// Lowest and highest offset from true time that a fault has given a clock, in microseconds.
    clock_offsets: Mutex<(i64, i64)>,
    /// Number of times that a fault has changed the clock of some machine.
    clock_changes: Mutex<u32>,
    /// Callback that injects the faults that consist of CQL statements, such as schema changes and request
    /// bursts.
    statement_fault_handler: Mutex<Option<StatementFaultHandler>>,
}

/// Callback that injects faults made of CQL statements, such as schema changes; see
/// [`SimCluster::set_statement_fault_handler`].
pub type StatementFaultHandler = Box<dyn Fn(&SimFault) + Send>;

/// Handle to a running node and its location in the simulation.
#[derive(Clone)]
pub struct RunningNode {
    /// The running node.
    pub node: Arc<Node>,
    /// Machine that the node runs on.
    pub host: MachineId,
    /// Number of the node's process on that machine.
    pub process: u32,
    /// Client port of each worker.
    ports: Arc<[Arc<SimClientPort>]>,
}

impl RunningNode {
    /// Returns whether this node knows that `member` has yet to resynchronise ranges that it has lost or gained. Until
    /// then, the member is no replica of them (invariants R2 and L13).
    pub(crate) fn awaits_resync_of(&self, member: HostId) -> bool {
        self.node.view().missed.gains.contains_key(&member)
            || (self.node.host() == member && !self.node.ranges.is_all_trusted())
    }
}

/// A forwarded write, with the machine that sent it and the key of its first row.
struct RecordedForward {
    sender: u32,
    key: Key,
    write: ForwardedWrite,
}

impl SimCluster {
    /// Creates the machines of a cluster without starting any node.
    pub fn new(world: Arc<SimWorld>, options: SimOptions) -> Arc<SimCluster> {
        let network = Network::new(world.clone(), options.network_conditions);
        if options.planted == Some(Bug::TaskLeaked) {
            world.leak_tasks("hints");
        }
        let spare = options.nodes + options.joiners;
        let machines: Vec<Machine> = (0..=spare).map(|number| Machine::new(&world, number)).collect();
        // Normal startup never runs a node on the spare machine; see `start_duplicate_node`.
        *machines[spare as usize].retired.lock() = true;
        Arc::new(SimCluster {
            connection_rng: Mutex::new(SeededRng::new(world.seed(), RandomPurpose::Connections)),
            world,
            network,
            options,
            machines,
            violations: Mutex::default(),
            layouts: Mutex::default(),
            forwards: Mutex::default(),
            healed: Mutex::new(None),
            undetected_rollbacks: Mutex::default(),
            wrong_time: Mutex::default(),
            clock_offsets: Mutex::default(),
            clock_changes: Mutex::default(),
            statement_fault_handler: Mutex::default(),
        })
    }

    /// Sets the callback that injects faults made of CQL statements, such as schema changes and request
    /// bursts.
    pub fn set_statement_fault_handler(&self, handler: StatementFaultHandler) {
        *self.statement_fault_handler.lock() = Some(handler);
    }

    fn run_statement_fault(&self, fault: &SimFault) {
        if let Some(handler) = &*self.statement_fault_handler.lock() {
            handler(fault);
        }
    }

    /// Returns the number of machines, including the spare.
    pub fn len(&self) -> u32 {
        self.machines.len() as u32
    }

    /// Returns whether the cluster has no machines, which is never the case.
    pub fn is_empty(&self) -> bool {
        self.machines.is_empty()
    }

    fn machine(&self, number: u32) -> &Machine {
        &self.machines[number as usize]
    }

    /// Returns the machine with the given number.
    pub fn host(&self, number: u32) -> MachineId {
        self.machine(number).host
    }

    /// Returns the disk of a machine.
    pub fn disk(&self, number: u32) -> &SimDisk {
        &self.machine(number).disk
    }

    /// Returns the node running on a machine, if any.
    pub fn running(&self, number: u32) -> Option<RunningNode> {
        let machine = self.machine(number);
        let (process, node, ports) = machine.node.lock().clone()?;
        self.world.is_running(machine.host, process).then_some(RunningNode {
            node,
            host: machine.host,
            process,
            ports,
        })
    }

    /// Returns whether a machine runs a node that serves clients, and is not lone.
    pub fn is_ready(&self, number: u32) -> bool {
        self.running(number)
            .is_some_and(|running| running.node.readiness.summary().is_none() && !running.node.view().is_lone)
    }

    /// Returns the machines that serve clients, except those that are `avoided`.
    pub(crate) fn ready_machines(&self, avoided: &[u32]) -> Vec<u32> {
        (0..self.len()).filter(|number| self.is_ready(*number) && !avoided.contains(number)).collect()
    }

    /// Returns the client port of a random worker of a node.
    pub(crate) fn pick_port(&self, running: &RunningNode) -> Arc<SimClientPort> {
        running.ports[self.connection_rng.lock().below(running.ports.len() as u64) as usize].clone()
    }

    /// Returns the process number (a per-machine restart counter) that the next process on a machine will
    /// have.
    pub fn next_process(&self, number: u32) -> u32 {
        self.world.next_process(self.host(number))
    }

    /// Returns all running nodes.
    pub fn running_all(&self) -> Vec<RunningNode> {
        (0..self.len()).filter_map(|number| self.running(number)).collect()
    }

    /// Returns the numbers of the machines that are supposed to run a node.
    pub fn active_machines(&self) -> Vec<u32> {
        (0..self.len()).filter(|number| *self.machine(*number).active.lock()).collect()
    }

    /// Returns whether every active machine runs a node, and every member of a layout sees all members as up.
    pub(crate) fn are_members_up(&self) -> bool {
        let sees_all = |running: RunningNode| {
            let view = running.node.view();
            let mut members = view.layouts.iter().flat_map(|layout| layout.members.iter());
            !view.layouts.iter().any(|layout| layout.contains(view.me))
                || members.all(|member| view.is_alive(member.host))
        };
        self.active_machines().into_iter().all(|machine| self.running(machine).is_some_and(sees_all))
    }

    /// Takes a machine out of service, so that no node is started on it.
    fn retire_machine(&self, number: u32) {
        *self.machine(number).active.lock() = false;
        *self.machine(number).retired.lock() = true;
    }

    /// Returns the number of machines that have lost fsynced data.
    pub fn disks_lost(&self) -> usize {
        self.machines.iter().filter(|machine| *machine.lost_data.lock()).count()
    }

    /// Ends a machine's process and disconnects it from the network. With `power`, the disk also suffers a
    /// power loss.
    fn reap(&self, number: u32, power: bool) {
        let machine = self.machine(number);
        self.world.end_process(machine.host);
        self.network.host_down(machine.host);
        if power || machine.disk.fs().is_stopped() {
            machine.disk.lose_power();
        } else {
            machine.disk.lose_process();
        }
        let node = machine.node.lock().take();
        drop(node);
        *machine.reaped.lock() = true;
    }

    /// Crashes a machine's process, with a power loss if `power` is set. Returns whether a process was
    /// running.
    pub fn crash(&self, number: u32, power: bool) -> bool {
        let is_up = self.world.is_up(self.host(number));
        if is_up {
            self.reap(number, power);
        }
        is_up
    }

    /// Brings a stopped node's disk back into service, dropping unsynced data, if a scheduled power loss
    /// struck while the simulated operator was working on it.
    fn end_power_loss(&self, machine: u32) {
        if self.disk(machine).fs().is_stopped() {
            self.disk(machine).lose_power();
        }
    }

    /// Flushes and compacts one or all tables of a node, like `nodetool flush` followed by `nodetool compact`.
    pub fn compact(&self, machine: u32, table: Option<TableId>) {
        let Some(running) = self.running(machine) else { return };
        let engine = running.node.store.engine();
        let compact = || engine.flush(table).and_then(|()| engine.compact(table));
        match self.check_expiries_around(&running.node, table, compact) {
            Ok(()) => self.world.trace_event("compacted", &[u64::from(machine)]),
            Err(error) => tracing::info!(machine, %error, "flush or compaction failed"),
        }
    }

    /// Runs `undo` after a delay, unless the faults have ended by then.
    fn schedule_unless_healed(
        self: &Arc<Self>,
        after: Nanos,
        undo: impl FnOnce(&Arc<SimCluster>) + Send + 'static,
    ) {
        let cluster = self.clone();
        self.world.after(after, move || {
            // Healing has already reverted every fault.
            if !cluster.is_healed() {
                undo(&cluster);
            }
        });
    }

    /// Marks the end of all faults; later node failures count as violations.
    fn set_healed(&self) {
        *self.healed.lock() = Some(self.world.now());
    }

    /// Returns whether the fault injection phase has ended.
    pub fn is_healed(&self) -> bool {
        self.healed_at().is_some()
    }

    /// Returns the time at which the fault injection phase ended, if it has.
    pub fn healed_at(&self) -> Option<Nanos> {
        *self.healed.lock()
    }

    fn report_unhealthy_node(&self, message: String) {
        self.report_violation(Rule::NODE_HEALTH, message);
    }

    fn report_violation(&self, rule: Rule, message: String) {
        let mut violations = self.violations.lock();
        // Cap the reports per rule, because periodic inspection repeats the same finding.
        if violations.iter().filter(|before| before.rule == rule).count() < 5 {
            violations.push(Violation { rule, message });
        }
    }

    /// Removes and returns the violations detected by observing the nodes.
    pub fn take_violations(&self) -> Vec<Violation> {
        std::mem::take(&mut self.violations.lock())
    }

    /// Returns a violation for each distinct file operation that a worker has waited for.
    pub fn disk_waits_on_workers(&self) -> Vec<Violation> {
        self.machines.iter().flat_map(|machine| machine.disk.waits_on_workers()).collect()
    }

    /// Returns whether replicas may have moved to other nodes: a node has held a ring layout with other
    /// members, data centers, racks or weights since the workload's table was created.
    pub fn replicas_may_have_moved(&self) -> bool {
        self.layouts.lock().has_changed
    }

    /// Drops all nodes and tasks, breaking the reference cycles of the simulation.
    pub fn close(&self) {
        *self.statement_fault_handler.lock() = None;
        for machine in &self.machines {
            let node = machine.node.lock().take();
            drop(node);
        }
        self.world.close();
    }
}
