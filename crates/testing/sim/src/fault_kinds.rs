//! Names of the kinds of fault, by which a run's options enable them.

/// Names of all fault kinds, as used in reports. [`SimOptions::fault_kinds`](crate::options::SimOptions::fault_kinds) indexes into this list.
pub const KINDS: [&str; 43] = [
    "power",
    "kill",
    "power-all",
    "clean-restart",
    "power-at-operation",
    "failed-sync",
    "slow-disk",
    "full-disk",
    "split",
    "one-way",
    "cut",
    "isolate",
    "loss",
    "delay",
    "slow-node",
    "pause",
    "clock-jump",
    "clock-drift",
    "join",
    "leave",
    "remove",
    "wipe",
    "restore",
    "flip-log",
    "flip-table",
    "schema",
    "burst",
    "compact",
    "move",
    "duplicate-node",
    "recreate",
    "replace",
    "abort",
    "rollback",
    "restart-all",
    "clock-all",
    "clock-at-start",
    "grace",
    "rollback-part",
    "worker-ports",
    "hung-disk",
    "stutter",
    "thin-link",
];

/// Index of `worker-ports` in [`KINDS`]. These faults are drawn from random streams of their own, so
/// that a seed's other options and faults do not depend on its workers.
pub(crate) const WORKER_PORTS: usize = KINDS.len() - 4;

/// Indexes of the gray failures (Huang et al. 2017), under which a node still responds but does little work. They too
/// are drawn from random streams of their own.
pub(crate) const GRAY_FAILURES: std::ops::Range<usize> = WORKER_PORTS + 1..KINDS.len();

/// Fault kinds that destroy fsynced data. Within a run they all target the same one or two machines
/// ([`SimOptions::data_loss_machines`](crate::options::SimOptions::data_loss_machines)), because data lost on every replica cannot be recovered.
pub(crate) const DATA_LOSS_KINDS: [&str; 8] =
    ["remove", "wipe", "replace", "restore", "rollback", "rollback-part", "flip-log", "flip-table"];
