//! Names of the kinds of fault, by which a run's options enable them.

/// Names of all fault kinds, as used in reports. [`SimOptions::fault_kinds`](crate::options::SimOptions::fault_kinds) indexes into this list.
pub const KINDS: [&str; 40] = [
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
];

/// Index of `worker-ports`, the last of [`KINDS`]. These faults are drawn from random streams of their own, so
/// that a seed's other options and faults do not depend on its workers.
pub(crate) const WORKER_PORTS: usize = KINDS.len() - 1;

/// Fault kinds that destroy fsynced data. Within a run they all target the same one or two machines
/// ([`SimOptions::data_loss_machines`](crate::options::SimOptions::data_loss_machines)), because data lost on every replica cannot be recovered.
pub(crate) const DATA_LOSS_KINDS: [&str; 8] =
    ["remove", "wipe", "replace", "restore", "rollback", "rollback-part", "flip-log", "flip-table"];
