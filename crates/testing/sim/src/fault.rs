//! Fault plan of a run: the kind, time and target of each fault.

use crate::bug::Bug;
use crate::fault_kinds::{DATA_LOSS_KINDS, GRAY_FAILURES, KINDS, WORKER_PORTS};
use crate::options::SimOptions;
use crate::random::RandomPurpose;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};

/// Fault kinds that release a node's name for reuse.
const FREES_NAMES: [&str; 4] = ["leave", "remove", "wipe", "replace"];

/// Time for which a restarted node stays isolated: its wait for the others, and 4 s in which it serves.
const LONE_ISOLATION: Nanos = 14 * SECOND;

const HOUR_MS: u64 = 3_600_000;
/// Limits of the offsets of wrong clocks. Two of them add up to less than the longest grace period.
const FAR_OFFSETS_MS: [u64; 3] = [30_000, HOUR_MS, 48 * HOUR_MS];

#[allow(missing_docs, reason = "the fields are self-explanatory; their types give the units")]
/// Fault that can be injected into a run. Machines are numbered from 0, and `lasts` is the time until the
/// fault is reverted.
#[derive(Clone, Debug, PartialEq)]
pub enum SimFault {
    /// Power loss on one machine: writes that were not fsynced may be lost.
    Power { machine: u32, lasts: Nanos },
    /// The node's process is killed; the operating system keeps running.
    Kill { machine: u32, lasts: Nanos },
    /// Power loss on all machines.
    PowerAll { lasts: Nanos },
    /// The node is stopped cleanly and restarted.
    CleanRestart { machine: u32, lasts: Nanos },
    /// Power loss at one of the next file operations.
    PowerAtOperation { machine: u32, operations_max: u64 },
    /// The next fsyncs fail; the process is restarted a little later.
    FailedSync { machine: u32, syncs: u32, lasts: Nanos },
    /// Every fsync is slow.
    SlowDisk { machine: u32, cost: Nanos, lasts: Nanos },
    /// No disk work completes, while the node's workers continue.
    HungDisk { machine: u32, lasts: Nanos },
    /// The disk has only `room` bytes of free space.
    FullDisk { machine: u32, room: u64, lasts: Nanos },
    /// Network partition into two groups, selected by the bit mask `group`, which repeats every 32 machines.
    Split { group: u32, lasts: Nanos },
    /// Messages from one machine to another are blocked in that direction only.
    OneWay { from: u32, to: u32, lasts: Nanos },
    /// Messages between two machines are blocked in both directions.
    Cut { a: u32, b: u32, lasts: Nanos },
    /// All messages to and from a machine are blocked.
    Isolate { machine: u32, lasts: Nanos },
    /// A firewall drops the requests to all ports of a machine except the main one, and with `responses` also
    /// the responses to them.
    WorkerPorts { machine: u32, responses: bool, lasts: Nanos },
    /// Packet loss on all links of a machine.
    Loss { machine: u32, percent: u64, lasts: Nanos },
    /// Extra latency on all links of a machine.
    Delay { machine: u32, delay: Nanos, lasts: Nanos },
    /// The machines in the bit mask `group` share one link to the others, with this bandwidth in each direction.
    ThinLink { group: u32, bytes_per_second: u64, lasts: Nanos },
    /// Every task poll on a machine is slow.
    SlowNode { machine: u32, cost: Nanos, lasts: Nanos },
    /// All tasks of a machine are suspended.
    Pause { machine: u32, lasts: Nanos },
    /// A machine is paused again and again, and runs in between.
    Stutter { machine: u32, paused: Nanos, running: Nanos, lasts: Nanos },
    /// A machine's wall clock jumps.
    ClockJump { machine: u32, micros: i64 },
    /// All wall clocks jump by the same amount, and are corrected later.
    ClockAll { micros: i64, lasts: Nanos },
    /// The node's process is killed, and its wall clock is wrong when it restarts.
    ClockAtStart { machine: u32, micros: i64, lasts: Nanos },
    /// A machine's clocks run fast or slow.
    ClockDrift { machine: u32, ppm: i64 },
    /// A new node joins.
    Join { machine: u32 },
    /// An operator doubles the vnodes.
    DoubleVnodes { machine: u32 },
    /// A node is decommissioned.
    Leave { machine: u32 },
    /// A machine and its disk are lost permanently; an operator removes its node from the cluster.
    Remove { machine: u32 },
    /// A machine restarts with an empty disk; an operator removes its old node.
    Wipe { machine: u32 },
    /// A machine loses its disk; a new node, on the same or another machine, replaces the old node.
    Replace { machine: u32, by: u32 },
    /// A snapshot is taken; later the node is stopped, restored from the snapshot and restarted.
    Restore { machine: u32, after: Nanos, lasts: Nanos },
    /// The disks of the machines in the bit mask are copied, while running or stopped, and later put back
    /// without the marker file that tells a node that it was restored. With `everyone`, the whole cluster is
    /// stopped for the rollback.
    Rollback { machines: u32, stopped: bool, everyone: bool, after: Nanos, lasts: Nanos },
    /// A machine's disk is copied, and later one part of it is put back, selected by the random `number`: a table's
    /// directory or manifest, the catalog, or a file in `system/`.
    RollbackPart { machine: u32, number: u64, after: Nanos, lasts: Nanos },
    /// Every node is stopped cleanly and restarted in an order derived from `order`.
    RestartAll { order: u64, lasts: Nanos },
    /// The process is killed, and a commit log bit flips or a table loses a file; an operator runs an offline
    /// scrub.
    FlipLog { machine: u32, power: bool, lasts: Nanos },
    /// A bit of an SSTable flips; an operator scrubs it some time later.
    FlipTable { machine: u32, lasts: Nanos },
    /// Schema change selected by the random `number`: table options change, another table is created or
    /// dropped, or the replication factor is temporarily reduced by one.
    Schema { number: u64 },
    /// A table is dropped and recreated while a machine is down. With `isolate`, the machine is isolated for
    /// a while after it restarts.
    Recreate { machine: u32, isolate: bool, lasts: Nanos },
    /// Hints are held back while tombstones are purged, and are delivered after `gc_grace_seconds` has been raised.
    Grace { lasts: Nanos },
    /// An operator flushes and compacts all tables on the machines in the bit mask.
    Compact { machines: u32 },
    /// A node restarts at a different address.
    Move { machine: u32, lasts: Nanos },
    /// Duplicate node: a second process starts with a node's name and certificate and an empty data
    /// directory.
    DuplicateNode { machine: u32, lasts: Nanos },
    /// An operator aborts a pending cluster change, or the next one to appear. The change is requested again
    /// later.
    Abort { number: u64, lasts: Nanos },
    /// A large number of statements reach one node at the same time.
    Burst { machine: u32, statements: u64 },
}

impl SimFault {
    /// Returns whether this fault makes a wall clock inaccurate.
    pub fn skews_clocks(&self) -> bool {
        matches!(
            self,
            SimFault::ClockJump { .. }
                | SimFault::ClockAll { .. }
                | SimFault::ClockAtStart { .. }
                | SimFault::ClockDrift { .. }
        )
    }
}

/// Fault with the time at which it is injected.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannedFault {
    /// Injection time, relative to the start of the workload.
    pub at: Nanos,
    /// Fault to inject.
    pub fault: SimFault,
}

/// Generates the fault plan of a run from its options, sorted by time.
pub fn plan(options: &SimOptions) -> Vec<PlannedFault> {
    let mut planned = if options.checks_liveness {
        plan_long_faults(options)
    } else {
        [plan_random_faults(options), plan_worker_ports(options), plan_gray_failures(options)].concat()
    };
    planned.extend(plan_doubling(options));
    if options.merging.is_some_and(|tables| tables.is_alone) {
        planned.iter_mut().for_each(bring_forward);
        planned.extend(plan_lost_syncs(options));
    }
    planned.sort_by_key(|planned| planned.at);
    planned
}

/// Moves a fault into the first half of a very short run. Older data is then put back in time, and the rest of the run
/// can repair and purge.
fn bring_forward(planned: &mut PlannedFault) {
    planned.at /= 2;
    if let SimFault::Restore { after, .. } | SimFault::Rollback { after, .. } = &mut planned.fault {
        *after /= 3;
    }
}

/// If disks may hang, cuts the power of a machine whose disk does, once for every 5 s of the run. It loses the writes that it
/// has sent meanwhile.
fn plan_lost_syncs(options: &SimOptions) -> Vec<PlannedFault> {
    let count = if options.has_fault("hung-disk") { (options.duration / (5 * SECOND)).max(1) } else { 0 };
    let pair = |number: u64| {
        let (machine, at) = (number as u32 % options.nodes, SECOND / 2 + number * 3 * SECOND);
        [
            PlannedFault { at, fault: SimFault::HungDisk { machine, lasts: SECOND / 2 } },
            PlannedFault { at: at + SECOND * 2 / 5, fault: SimFault::Power { machine, lasts: SECOND } },
        ]
    };
    (0..count).flat_map(pair).collect()
}

fn plan_random_faults(options: &SimOptions) -> Vec<PlannedFault> {
    let mut rng = SeededRng::new(options.seed, RandomPurpose::Faults);
    let mut planned: Vec<PlannedFault> = Vec::new();
    let kinds: Vec<usize> = options.fault_kinds.iter().copied().filter(|kind| *kind < WORKER_PORTS).collect();
    let (mut joined, mut left) = (0, false);
    let first = rng.below(u64::from(options.nodes)) as u32;
    let second = (first + 1 + rng.below(u64::from(options.nodes) - 1) as u32) % options.nodes;
    let data_loss_targets = &[first, second][..options.data_loss_machines as usize];
    for number in 0..options.faults {
        if kinds.is_empty() {
            break;
        }
        let required = options.topology_change().filter(|_| number == 0);
        let (at, kind) = match required {
            Some(kind) => (rng.between(SECOND, options.duration / 2), kind),
            None => (rng.below(options.duration), KINDS[rng.pick(&kinds)]),
        };
        let fault = draw(options, kind, data_loss_targets, &mut rng);
        match fault {
            // Data lost from a disk can only be recovered from other replicas.
            _ if DATA_LOSS_KINDS.contains(&kind) && options.replication_factor().min(options.nodes) < 2 => {
                continue;
            }
            // Once a name is released, a duplicate node could legitimately claim it.
            SimFault::DuplicateNode { .. } if FREES_NAMES.iter().any(|kind| options.has_fault(kind)) => {
                continue;
            }
            SimFault::Join { .. } if joined == options.joiners => continue,
            SimFault::Join { .. } => {
                planned.push(PlannedFault { at, fault: SimFault::Join { machine: options.nodes + joined } });
                joined += 1;
            }
            SimFault::Replace { .. } if left => continue,
            SimFault::Replace { machine, .. } => {
                let elsewhere = joined < options.joiners && rng.chance(0.5);
                let by = if elsewhere { options.nodes + joined } else { machine };
                joined += u32::from(elsewhere);
                left = true;
                planned.push(PlannedFault { at, fault: SimFault::Replace { machine, by } });
            }
            // Allow wiping a second machine if a majority, and enough nodes for every replica, remain
            // meanwhile.
            SimFault::Wipe { machine }
                if options.nodes > options.replication_factor().max(3) + 1
                    && wiped(&planned).is_some_and(|other| other != machine) =>
            {
                planned.push(PlannedFault { at, fault });
            }
            // Enough nodes must remain for every replica.
            SimFault::Leave { .. } | SimFault::Remove { .. } | SimFault::Wipe { .. }
                if left || options.nodes <= options.replication_factor().max(3) =>
            {
                continue;
            }
            fault => {
                left |=
                    matches!(fault, SimFault::Leave { .. } | SimFault::Remove { .. } | SimFault::Wipe { .. });
                planned.push(PlannedFault { at, fault });
            }
        }
    }
    for planned in &mut planned {
        fit_partial_rollback(planned, options.duration);
    }
    planned.extend(plan_lone_restart(options, &planned));
    planned
}

/// Isolates a node until well after its restart, so that it serves as a lone node. Other partitions are rarely long
/// enough for that.
fn plan_lone_restart(options: &SimOptions, planned: &[PlannedFault]) -> Option<PlannedFault> {
    let isolation = |planned: &PlannedFault| {
        let (machine, after, downtime) = match planned.fault {
            SimFault::Kill { machine, lasts }
            | SimFault::Power { machine, lasts }
            | SimFault::CleanRestart { machine, lasts }
            | SimFault::ClockAtStart { machine, lasts, .. } => (machine, 0, lasts),
            SimFault::Rollback { machines, after, lasts, .. } => (machines.checked_ilog2()?, after, lasts),
            _ => return None,
        };
        let at = planned.at + after;
        let lasts = downtime + LONE_ISOLATION;
        (at + lasts <= options.duration)
            .then_some(PlannedFault { at, fault: SimFault::Isolate { machine, lasts } })
    };

    let is_enabled = options.has_fault("isolate") || options.planted == Some(Bug::LoneClockConfirmed);
    planned.iter().find_map(isolation).filter(|_| is_enabled && !options.gentle)
}

/// Doubles the vnodes in a third of the runs that have joins.
fn plan_doubling(options: &SimOptions) -> Option<PlannedFault> {
    let mut rng = SeededRng::new(options.seed, RandomPurpose::Doubling);
    let is_enabled = options.has_fault("join") && options.faults > 0 && options.planted.is_none();
    (is_enabled && rng.below(3) == 0).then(|| {
        let (at, machine) = (rng.below(options.duration), rng.below(u64::from(options.nodes)) as u32);
        PlannedFault { at, fault: SimFault::DoubleVnodes { machine } }
    })
}

/// Moves a partial rollback, so that its part is put back within `duration`.
fn fit_partial_rollback(planned: &mut PlannedFault, duration: Nanos) {
    if let SimFault::RollbackPart { after, .. } = &mut planned.fault {
        *after = (*after).min(duration * 2 / 3);
        planned.at %= duration - *after;
    }
}

/// Generates up to three faults that block worker ports, if the run has this kind of fault.
fn plan_worker_ports(options: &SimOptions) -> Vec<PlannedFault> {
    let mut rng = SeededRng::new(options.seed, RandomPurpose::WorkerPorts);
    let is_enabled = options.fault_kinds.contains(&WORKER_PORTS) && *options.workers.end() > 1;
    let count = if is_enabled { rng.between(1, 4).min(options.faults) } else { 0 };
    let draw = |_| {
        let (at, machine) = (rng.below(options.duration), rng.below(u64::from(options.nodes)) as u32);
        let (responses, lasts) = (rng.chance(0.5), rng.below(options.duration));
        PlannedFault { at, fault: SimFault::WorkerPorts { machine, responses, lasts } }
    };
    (0..count).map(draw).collect()
}

/// Generates at most one fault for each kind of gray failure that the run has.
fn plan_gray_failures(options: &SimOptions) -> Vec<PlannedFault> {
    let mut rng = SeededRng::new(options.seed, RandomPurpose::GrayFailures);
    let mut planned = Vec::new();
    for kind in GRAY_FAILURES.filter(|kind| options.fault_kinds.contains(kind)) {
        if options.faults > 0 && rng.chance(0.5) {
            let (at, lasts) = (rng.below(options.duration), rng.below(options.duration / 2));
            planned.push(PlannedFault {
                at,
                fault: draw_lasting(options, KINDS[kind], lasts.min(options.duration - at), &mut rng),
            });
        }
    }
    planned
}

/// Generates the faults of a run that checks liveness. Most begin early, so that they overlap and are detected. The others
/// last to the end, so that a fallback may be away while the owners return and purge.
fn plan_long_faults(options: &SimOptions) -> Vec<PlannedFault> {
    let mut rng = SeededRng::new(options.seed, RandomPurpose::Faults);
    let duration = options.duration;
    let draw = |number| {
        let (at, end) = if number == 0 || rng.chance(0.6) {
            (rng.below(SECOND), rng.between(duration / 4, duration * 3 / 2).min(duration))
        } else {
            (rng.between(duration / 4, duration / 2), duration)
        };
        let kind = KINDS[rng.pick(&options.fault_kinds)];
        PlannedFault { at, fault: draw_lasting(options, kind, end - at, &mut rng) }
    };
    (0..options.faults).map(draw).collect()
}

/// Draws an outage or a gray failure of the given duration.
fn draw_lasting(options: &SimOptions, kind: &str, lasts: Nanos, rng: &mut SeededRng) -> SimFault {
    let machine = rng.below(u64::from(options.nodes)) as u32;
    // Neither side is empty.
    let group = rng.between(1, (1 << options.nodes) - 1) as u32;
    match kind {
        "hung-disk" => SimFault::HungDisk { machine, lasts },
        "stutter" => {
            let (paused, running) = (rng.between(100, 2000) * MILLISECOND, rng.between(5, 500) * MILLISECOND);
            SimFault::Stutter { machine, paused, running, lasts }
        }
        "thin-link" => SimFault::ThinLink { group, bytes_per_second: 4000 << rng.below(6), lasts },
        "split" => SimFault::Split { group, lasts },
        "cut" => SimFault::Cut { a: machine, b: (machine + 1) % options.nodes, lasts },
        "pause" => SimFault::Pause { machine, lasts },
        "power" => SimFault::Power { machine, lasts },
        _ => SimFault::Kill { machine, lasts },
    }
}

/// Returns the machine whose disk the fault plan erases, if the plan contains exactly one `Wipe` fault.
fn wiped(planned: &[PlannedFault]) -> Option<u32> {
    let mut machines = planned.iter().filter_map(|planned| match planned.fault {
        SimFault::Wipe { machine } => Some(machine),
        _ => None,
    });
    machines.next().filter(|_| machines.next().is_none())
}

fn draw_duration(rng: &mut SeededRng) -> Nanos {
    match rng.below(4) {
        0 => rng.between(10 * MILLISECOND, SECOND),
        1 => rng.between(SECOND, 15 * SECOND),
        _ => rng.between(SECOND / 2, 5 * SECOND),
    }
}

/// Draws a clock's offset in microseconds, in either direction, up to one of the given limits.
fn draw_offset(rng: &mut SeededRng, limits_ms: &[u64]) -> i64 {
    let far = rng.pick(limits_ms) * 1000;
    rng.below(2 * far) as i64 - far as i64
}

fn draw_clock_fault(kind: &str, machine: u32, lasts: Nanos, rng: &mut SeededRng) -> SimFault {
    match kind {
        "clock-jump" => SimFault::ClockJump { machine, micros: draw_offset(rng, &[100, 5000, HOUR_MS]) },
        "clock-all" => SimFault::ClockAll { micros: draw_offset(rng, &FAR_OFFSETS_MS), lasts },
        "clock-at-start" => {
            SimFault::ClockAtStart { machine, micros: draw_offset(rng, &FAR_OFFSETS_MS), lasts }
        }
        _ => SimFault::ClockDrift { machine, ppm: rng.below(100_000) as i64 - 50_000 },
    }
}

fn draw(options: &SimOptions, kind: &str, data_loss_targets: &[u32], rng: &mut SeededRng) -> SimFault {
    let machines = u64::from(options.nodes);
    let machine = match rng.below(machines) as u32 {
        _ if DATA_LOSS_KINDS.contains(&kind) => rng.pick(data_loss_targets),
        // Skew only one machine's clock, so that the other nodes outvote it.
        _ if options.gentle && kind == "clock-jump" => data_loss_targets[0],
        any => any,
    };
    let other = (machine + 1 + rng.below(machines - 1) as u32) % options.nodes;
    // A short run would end before most restores.
    let speedup = if options.focus.is_some() { 4 } else { 1 };
    let lasts = draw_duration(rng) / speedup.min(2);
    match kind {
        "power" => SimFault::Power { machine, lasts },
        "kill" => SimFault::Kill { machine, lasts },
        "power-all" => SimFault::PowerAll { lasts: lasts.min(3 * SECOND) },
        "clean-restart" => SimFault::CleanRestart { machine, lasts },
        "power-at-operation" => {
            SimFault::PowerAtOperation { machine, operations_max: rng.pick(&[5, 50, 500]) }
        }
        "failed-sync" => SimFault::FailedSync { machine, syncs: rng.between(1, 3) as u32, lasts },
        "slow-disk" => SimFault::SlowDisk { machine, cost: rng.between(1, 400) * MILLISECOND, lasts },
        "full-disk" => SimFault::FullDisk { machine, room: rng.below(100_000), lasts },
        // With two data centers, often partition one from the other.
        "split" if options.replicas[1] > 0 && rng.chance(0.5) => {
            SimFault::Split { group: 0x5555_5555, lasts }
        }
        "split" => SimFault::Split { group: rng.random() as u32, lasts },
        "one-way" => SimFault::OneWay { from: machine, to: other, lasts },
        "cut" => SimFault::Cut { a: machine, b: other, lasts },
        "isolate" => SimFault::Isolate { machine, lasts },
        "loss" => SimFault::Loss { machine, percent: rng.between(5, 60), lasts },
        "delay" => SimFault::Delay { machine, delay: rng.between(20, 800) * MILLISECOND, lasts },
        "slow-node" => {
            let cost = rng.between(20, 3000) * 1000;
            SimFault::SlowNode { machine, cost, lasts }
        }
        "pause" => SimFault::Pause { machine, lasts },
        _ if kind.starts_with("clock-") => draw_clock_fault(kind, machine, lasts, rng),
        "join" => SimFault::Join { machine },
        "leave" => SimFault::Leave { machine },
        "remove" => SimFault::Remove { machine },
        "wipe" => SimFault::Wipe { machine },
        "replace" => SimFault::Replace { machine, by: machine },
        "restore" | "rollback" | "rollback-part" => {
            draw_rollback(kind, machine, data_loss_targets, (speedup, lasts), rng)
        }
        "restart-all" => SimFault::RestartAll { order: rng.random(), lasts: lasts.min(3 * SECOND) },
        "flip-log" => SimFault::FlipLog { machine, power: rng.chance(0.5), lasts },
        "flip-table" => SimFault::FlipTable { machine, lasts },
        "schema" => SimFault::Schema { number: if options.has_main_table() { rng.below(5) } else { 4 } },
        "grace" => SimFault::Grace { lasts: lasts + 6 * SECOND },
        "move" => SimFault::Move { machine, lasts },
        "abort" => SimFault::Abort { number: rng.random(), lasts },
        "duplicate-node" => SimFault::DuplicateNode { machine, lasts },
        "compact" => SimFault::Compact { machines: rng.random() as u32 | rng.random() as u32 },
        "recreate" => SimFault::Recreate { machine, isolate: rng.chance(0.4), lasts: lasts + 4 * SECOND },
        _ => SimFault::Burst { machine, statements: rng.between(50, 400) },
    }
}

/// Draws a fault that puts older data back on a machine.
fn draw_rollback(
    kind: &str,
    machine: u32,
    data_loss_targets: &[u32],
    (speedup, lasts): (u64, Nanos),
    rng: &mut SeededRng,
) -> SimFault {
    match kind {
        "restore" => {
            SimFault::Restore { machine, after: rng.between(SECOND / 2, 15 * SECOND) / speedup, lasts }
        }
        "rollback" => SimFault::Rollback {
            machines: 1 << machine | 1 << rng.pick(data_loss_targets),
            stopped: rng.chance(0.3),
            everyone: rng.chance(0.3),
            after: rng.between(10 * MILLISECOND, 20 * SECOND) / speedup,
            lasts: lasts.min(3 * SECOND),
        },
        _ => SimFault::RollbackPart {
            machine,
            number: rng.random(),
            after: rng.between(SECOND, 20 * SECOND) / speedup,
            lasts: lasts.min(3 * SECOND),
        },
    }
}
