//! Planted bugs, which prove that the checkers detect real faults.
//!
//! They are injected where the simulator connects to a node: in client requests and responses (`edge`), in
//! internode messages (`wire`, `partitions`, `paxos`, `places`, `merging`, `claims`, `watch`, `indexes`, `moving`) and their handling (`handler`,
//! `updates`), and in the node's configuration and disk (`node`). The production code contains none of them.

mod claims;
pub mod edge;
pub(crate) mod handler;
mod indexes;
mod merging;
mod moving;
pub(crate) mod node;
mod partitions;
mod paxos;
mod places;
pub(crate) mod trees;
pub(crate) mod updates;
mod watch;
pub(crate) mod wire;

use crate::bug::Bug;
use crate::fault_kinds::KINDS;
use crate::options::{LONG_GC_GRACE_S, Protocols, SimOptions};
use crate::table_options::{SimClustering, SimConditions, SimFocus, SimIndexes, SimMerging, SimTableOptions};
use dunlin_check::oracle::TableMode;
use dunlin_testkit::network::NetworkConditions;
use dunlin_types::Consistency;
use dunlin_types::time::{MILLISECOND, SECOND};

/// Fault kinds that make replicas diverge.
const DIVERGENCE_FAULTS: &[&str] = &["one-way", "cut", "loss", "delay"];

/// Returns run options that are likely to expose the deliberately injected `bug`. A bug that needs specific
/// faults or consistency levels gets only those.
pub fn options(seed: u64, bug: Bug) -> SimOptions {
    let drawn = SimOptions::draw(seed, Some(bug));
    if let Some(options) = moving_options(&drawn, bug) {
        return options;
    }
    let under = |names: &[&str]| with_faults(&drawn, names);
    let one = || vec![(Consistency::One, 1)];
    match bug {
        Bug::HedgedLate => late_hedge_options(drawn),
        Bug::StallUnreported => under(&["hung-disk"]),
        Bug::ServesEarly => under(&["recreate"]),
        Bug::AckBeforeSync | Bug::ReplicaBuffers => under(&["power", "power-all"]),
        Bug::DataLossUnchecked => {
            SimOptions { extreme_changes: true, duration: 1000 * MILLISECOND, ..under(&[]) }
        }
        Bug::WitnessRejects | Bug::TruncatedNotReplanned | Bug::UndoFromOnePart => SimOptions {
            checks_availability: true,
            nodes: 4,
            replicas: [3, 0],
            duration: SECOND,
            ..under(&[])
        },
        Bug::JoinEarly => SimOptions { joiners: 2, ..under(&["join", "leave"]) },
        Bug::StreamingTruncated => {
            SimOptions { joiners: 2, gc_grace_s: LONG_GC_GRACE_S, buffered: 0.0, ..under(&["join"]) }
        }
        Bug::FormerOwnerForgotten => absent_member_options(&drawn),
        Bug::HalfLosesFloor => SimOptions { gc_grace_s: 0, ..drawn.focused_on_topology() },
        Bug::FenceIgnored => {
            SimOptions { joiners: 2, ..under(&["join", "leave", "cut", "one-way", "delay"]) }
        }
        Bug::ViewPerWorker => {
            SimOptions { joiners: 2, workers: 3..=4, ..under(&["join", "leave", "cut", "one-way", "delay"]) }
        }
        Bug::CellCleared => SimOptions { wants_rows: true, expiring: 0.0, ..under(DIVERGENCE_FAULTS) },
        Bug::AdmissionUnbounded => SimOptions { statements: 32, ..under(&["burst"]) },
        Bug::CallsUnbounded => {
            SimOptions { statements: 8192, internode_requests: 10, ..under(&["burst", "slow-disk"]) }
        }
        Bug::RestoreUndetected | Bug::ResyncSkipped => under(&["restore", "cut"]),
        // With many keys, the corrupt value is less likely to be overwritten before it is read.
        Bug::LogUnchecked => SimOptions { padding_max: 3000, keys: 64, ..under(&["flip-log"]) },
        Bug::RejectionAcknowledges => under(&["failed-sync", "full-disk"]),
        Bug::AfterIgnored => {
            SimOptions { write_levels: one(), read_levels: one(), ..under(DIVERGENCE_FAULTS) }
        }
        Bug::RepairNotAwaited => read_repair_options(drawn),
        Bug::ScanOmitsTombstones => SimOptions { scans: 0.3, ..under(DIVERGENCE_FAULTS) },
        Bug::RequestIdIgnored => SimOptions { gentle: true, repeated: 1.0, ..under(&["delay", "slow-node"]) },
        Bug::FallbackDropsWrite | Bug::HandedOffIgnored | Bug::BlindDeleteAcknowledged => {
            sloppy_options(drawn, bug)
        }
        Bug::UpsertSkipsRead => {
            SimOptions { mode: TableMode::Siblings, sloppy: false, ..under(DIVERGENCE_FAULTS) }
        }
        _ if places::BUGS.contains(&bug) => {
            SimOptions { sloppy: false, ..under(DIVERGENCE_FAULTS) }.focused_on_places()
        }
        _ if merging::BUGS.contains(&bug) || claims::BUGS.contains(&bug) => merging_options(drawn, bug),
        Bug::TimestampIgnored => SimOptions { mode: TableMode::LastWriteWins, ..drawn },
        Bug::NewerWriteIgnored | Bug::SupersededUnreported => SimOptions {
            mode: TableMode::LastWriteWins,
            gc_grace_s: LONG_GC_GRACE_S,
            ..under(&["clock-jump"])
        },
        _ if matches!(bug.oracle(), 18 | 25) && bug != Bug::SilentReplicaUnasked => index_options(drawn, bug),
        _ if bug.oracle() >= 22 => watch_options(drawn, bug),
        _ if bug.oracle() >= 19 => paxos_options(drawn, bug),
        _ => storage_options(drawn, bug),
    }
}

/// Like [`options`], for the bugs in documents and in counters that need no majority.
fn merging_options(drawn: SimOptions, bug: Bug) -> SimOptions {
    let has_counts = bug.oracle() == 20;
    let merging = Some(SimMerging { has_documents: !has_counts, has_counts, is_alone: true });
    let options = SimOptions { merging, sloppy: false, ..drawn.focused_on_merging() };
    match bug {
        // Only a write brings back the increments that a node has lost.
        Bug::RunContinuedAfterRestart => SimOptions {
            focus: Some(SimFocus { request_fault_percent: 1, withholds_hints: true, topology_change: None }),
            write_levels: vec![(Consistency::Quorum, 1)],
            read_levels: vec![(Consistency::One, 1)],
            gc_grace_s: 0,
            repair_interval_s: 20,
            think_time: 20 * MILLISECOND,
            duration: 16 * SECOND,
            ..with_faults(&options, &["hung-disk"])
        },
        _ if claims::BUGS.contains(&bug) => {
            let is_crash = bug == Bug::RequestIdsNotLogged;
            let request_fault_percent = if is_crash { 0 } else { 30 };
            SimOptions {
                focus: Some(SimFocus {
                    request_fault_percent,
                    withholds_hints: false,
                    topology_change: None,
                }),
                write_levels: vec![(Consistency::Quorum, 1)],
                replicas: if is_crash { [1, 0] } else { options.replicas },
                faults: if is_crash { 12 } else { options.faults },
                gc_grace_s: LONG_GC_GRACE_S,
                think_time: 20 * MILLISECOND,
                ..with_faults(&options, if is_crash { &["kill"] } else { &["isolate", "cut"] })
            }
        }
        _ => with_faults(&options, &["isolate", "split"]),
    }
}

/// Returns options with a sloppy quorum and a single replica, so that no other replica can mask the bug.
fn sloppy_options(drawn: SimOptions, bug: Bug) -> SimOptions {
    let partitioned = with_faults(&drawn, &["isolate", "split"]);
    let options = match bug {
        Bug::FallbackDropsWrite => SimOptions { gc_grace_s: LONG_GC_GRACE_S, ..partitioned },
        Bug::HandedOffIgnored => with_fast_purge(partitioned),
        _ => SimOptions { mode: TableMode::Siblings, ..drawn.focused_on_availability() },
    };
    SimOptions { replicas: [1, 0], sloppy: true, ..options }
}

/// Returns options under which nodes join while a member is absent, and tombstones are purged before it returns.
fn absent_member_options(drawn: &SimOptions) -> SimOptions {
    let options = with_fast_purge(with_faults(drawn, &["join", "isolate", "kill"]));
    SimOptions { nodes: 5, joiners: 2, expiring: 0.0, ..options }
}

/// Returns options under which writes are forwarded while one replica is silent.
fn late_hedge_options(drawn: SimOptions) -> SimOptions {
    let paused = with_faults(&drawn.focused_on_availability(), &["pause"]);
    SimOptions { mode: TableMode::Siblings, nodes: 4, replicas: [3, 0], faults: 1, ..paused }
}

/// Like [`options`], for the bugs in streaming, bulk load and relayed writes; `None` for any other bug.
fn moving_options(drawn: &SimOptions, bug: Bug) -> Option<SimOptions> {
    let quiet = SimOptions {
        joiners: 0,
        vnodes: 16,
        sloppy: false,
        gc_grace_s: LONG_GC_GRACE_S,
        ..with_faults(drawn, &[])
    };
    let moving = SimOptions {
        moves_data: true,
        nodes: 4,
        replicas: [3, 0],
        repair_interval_s: 20,
        duration: SECOND,
        ..quiet.clone()
    };
    let relaying = SimOptions {
        nodes: 6,
        replicas: [3, 3],
        write_levels: vec![(Consistency::EachQuorum, 1)],
        read_levels: vec![(Consistency::LocalQuorum, 1)],
        buffered: 0.0,
        duration: 10 * SECOND,
        ..quiet
    };
    Some(match bug {
        Bug::GatherSkipped
        | Bug::ExportOmitsTombstones
        | Bug::IngestsCorruptBlock
        | Bug::IngestedFileUnindexed
        | Bug::RejectedPageSkipped
        | Bug::ResumeSkipsPiece
        | Bug::IngestDropsPage
        | Bug::IngestionUnreported
        | Bug::LoadRetryNewTime => moving,
        Bug::HorizonNotInherited => SimOptions { repair_interval_s: 5, ..moving },
        Bug::RelayNotAwaited => SimOptions { nodes: 6, replicas: [3, 3], ..moving },
        Bug::RelayAcknowledgesForAll => relaying,
        Bug::RelayHidesFailures => SimOptions {
            focus: Some(SimFocus { request_fault_percent: 50, ..SimFocus::default() }),
            ..relaying
        },
        Bug::CenterHintReachesOne => SimOptions {
            hints_only: true,
            repair_interval_s: 0,
            internode_requests: 16_384,
            write_levels: vec![(Consistency::LocalQuorum, 1)],
            keys: 200,
            ..with_faults(&relaying, &["split"])
        },
        _ => return None,
    })
}

/// Like [`options`], for the bugs in a replica's storage.
fn storage_options(drawn: SimOptions, bug: Bug) -> SimOptions {
    let under = |names: &[&str]| with_faults(&drawn, names);
    match bug {
        Bug::ReplicaReadsOnWorker => under(&["compact", "clean-restart"]),
        Bug::VisibleBeforeSync => busy_replica(under(&["power-all", "power-at-operation", "slow-disk"])),
        Bug::UpdateKeepsStaleRead | Bug::UpdateSkipsQueue => {
            SimOptions { keys: 4, ..busy_replica(under(&["delay"])) }
        }
        Bug::PurgedEarly => SimOptions {
            replicas: [3, 0],
            gc_grace_s: 0,
            purge_margin_s: 1,
            sloppy: false,
            expiring: 0.0,
            keys: 30,
            write_levels: vec![(Consistency::One, 1)],
            ..under(&["isolate", "split", "compact"])
        },
        Bug::RollbackUndetected => with_fast_purge(under(&["rollback", "compact"])),
        // Large values make the commit log release the segments from which a start would replay the later writes. A
        // read at ONE then shows a superseded value, before repair has replaced it.
        Bug::OlderTableTrusted => SimOptions {
            mode: TableMode::Siblings,
            nodes: 3,
            replicas: [3, 0],
            sloppy: false,
            write_levels: vec![(Consistency::All, 1)],
            read_levels: vec![(Consistency::One, 1)],
            padding_max: 3000,
            buffered: 0.0,
            repair_interval_s: 20,
            clients: 6,
            think_time: 50 * MILLISECOND,
            keys: 30,
            keys_change_every: 60 * SECOND,
            duration: 20 * SECOND,
            faults: 5,
            ..under(&["rollback-part"])
        },
        Bug::CheckpointBeforeSync => SimOptions {
            replicas: [3, 0],
            buffered: 1.0,
            repair_interval_s: 5,
            ..with_trees(under(&["power", "power-all"]))
        },
        Bug::LoneClockConfirmed => {
            SimOptions { faults: 1, duration: 40 * SECOND, ..under(&["clock-at-start"]) }
        }
        Bug::StepBelievedAtOnce => with_fast_purge(under(&["clock-all"])),
        Bug::EpochNotRaised => {
            SimOptions { replicas: [3, 0], repair_interval_s: 2, ..with_trees(under(&["power"])) }
        }
        // Hints expire, so that only repair makes the replicas converge.
        Bug::SumsAlwaysEqual | Bug::LabelAdoptedUnchecked | Bug::ChangesOmitted => SimOptions {
            replicas: [3, 0],
            gc_grace_s: 0,
            sloppy: false,
            repair_interval_s: 5,
            ..with_trees(under(&["isolate"]))
        },
        Bug::TrimDropsExpiry => expiring_element_options(under(&["compact"])),
        Bug::LiveColumnTrimmed => {
            SimOptions { mode: TableMode::LastWriteWins, keys: 64, ..under(&["compact"]) }
        }
        _ => partition_options(drawn, bug),
    }
}

/// Like [`options`], for the bugs in partitions, batches and collections. Returns `drawn` for any other bug.
fn partition_options(drawn: SimOptions, bug: Bug) -> SimOptions {
    let under = |table, names: &[&str]| SimOptions {
        table,
        mode: TableMode::LastWriteWins,
        replicas: [3, 0],
        nodes: 4,
        sloppy: false,
        ..with_faults(&drawn, names)
    };
    let rows = |width, range_deletes| SimTableOptions {
        clustering: Some(SimClustering { width, range_deletes, ..SimClustering::draw(drawn.seed) }),
        ..drawn.table
    };
    let batches = SimTableOptions { atomic_batches: true, ..drawn.table };
    let reinserts = SimTableOptions { reinserts: true, ..drawn.table };
    match bug {
        Bug::CutIgnored | Bug::PageRepeatsRow => under(rows(12, 0.0), &[]),
        Bug::SliceOmitsRangeTombstones => under(rows(6, 0.2), DIVERGENCE_FAULTS),
        Bug::SliceRepairNotAwaited => SimOptions {
            write_levels: vec![(Consistency::One, 1)],
            read_levels: vec![(Consistency::Quorum, 1)],
            // Hints expire, so that reads are the first to repair.
            gc_grace_s: 0,
            repair_interval_s: 20,
            think_time: 50 * MILLISECOND,
            ..under(rows(32, 0.0), &["isolate", "split"])
        },
        Bug::ChunkSumsEqual | Bug::ChunkRepairSendsAll => {
            SimOptions { repair_interval_s: 5, ..under(rows(32, 0.0), &[]) }
        }
        Bug::BundleTruncated => under(batches, &[]),
        Bug::BatchNotLogged => SimOptions { replicas: [1, 0], ..under(batches, &["kill"]) },
        Bug::LateRangeTombstonesUnsent => {
            SimOptions { clients: 0, ..with_fast_purge(under(reinserts, &["isolate", "kill"])) }
        }
        Bug::HintAgeFromSchema => {
            SimOptions { clients: 0, faults: 4, ..with_fast_purge(under(reinserts, &["grace"])) }
        }
        Bug::OldCellsKept => SimOptions {
            clients: 0,
            faults: 20,
            ..with_fast_purge(under(reinserts, &["restore", "compact"]))
        },
        _ if matches!(bug.oracle(), 17 | 18) => collection_options(under(drawn.table, &["cut", "loss"])),
        _ => drawn,
    }
}

/// Like [`options`], for the bugs in Paxos.
fn paxos_options(drawn: SimOptions, bug: Bug) -> SimOptions {
    const PROPOSER_FAULTS: &[&str] = &["kill", "isolate", "cut", "one-way"];
    let needs_reads = matches!(bug, Bug::QuickReadIgnoresPromise | Bug::PaxosStatePurgedEarly);
    let needs_quiet = matches!(bug, Bug::ChangeAppliedAfterPurge | Bug::PaxosStateNotTransferred);
    let table = SimConditions {
        has_registers: bug.oracle() == 19,
        has_counters: bug.oracle() == 20,
        has_main_table: false,
        is_clustered: true,
        clients: 6,
        think_time: 100 * MILLISECOND,
        read_percent: if needs_reads { 70 } else { 30 },
        retry_percent: if needs_reads { 0 } else { 80 },
        request_fault_percent: if needs_quiet { 0 } else { 55 },
        topology_change: None,
        waits_for_purge: false,
    };
    let base = SimOptions {
        conditions: Some(table),
        clients_use: Protocols::Text,
        nodes: 3,
        replicas: [3, 0],
        duration: 12 * SECOND,
        faults: 3,
        buggify: false,
        workers: 1..=1,
        network_conditions: NetworkConditions::default(),
        ..drawn.with_only_conditions()
    };
    let under = |names: &[&str]| with_faults(&base, names);
    match bug {
        Bug::ReceiptIgnored | Bug::IncrementRepeated => SimOptions { duration: 2 * SECOND, ..under(&[]) },
        // Both proposers must decide the increment, so the first is delayed and does not fail.
        Bug::HedgeGetsNewId => {
            let table = SimConditions { retry_percent: 0, request_fault_percent: 0, ..table };
            SimOptions { conditions: Some(table), duration: 4 * SECOND, buggify: true, ..under(&["delay"]) }
        }
        // Most reads are then coordinated by nodes without a vote of their own.
        Bug::QuickReadIgnoresPromise => SimOptions { nodes: 5, ..under(&[]) },
        Bug::PaxosStateNotTransferred => SimOptions { replicas: [1, 0], joiners: 2, ..under(&["join"]) },
        Bug::LostReplicaVotes => SimOptions { faults: 8, ..under(&["restore", "flip-log", "flip-table"]) },
        Bug::ChangeAppliedAfterPurge => SimOptions { duration: 18 * SECOND, ..with_fast_purge(under(&[])) },
        Bug::ShardsShareRegister => SimOptions { nodes: 6, replicas: [3, 3], ..under(PROPOSER_FAULTS) },
        _ => under(PROPOSER_FAULTS),
    }
}

/// Adjusts run options for a short run at QUORUM with one replica, for whose bugs no other can make up.
fn single_replica(drawn: SimOptions) -> SimOptions {
    SimOptions {
        focus: Some(SimFocus::default()),
        mode: TableMode::Siblings,
        nodes: 4,
        joiners: 2,
        replicas: [1, 0],
        vnodes: 16,
        clients: 3,
        think_time: 50 * MILLISECOND,
        keys_change_every: 2 * SECOND,
        write_levels: vec![(Consistency::Quorum, 1)],
        read_levels: vec![(Consistency::Quorum, 1)],
        gc_grace_s: LONG_GC_GRACE_S,
        repair_interval_s: 5,
        duration: 10 * SECOND,
        faults: 4,
        sloppy: false,
        buggify: false,
        workers: 1..=1,
        ..drawn
    }
}

/// Adjusts run options so that many writes reach only one replica, and quorum reads come in pairs.
fn read_repair_options(drawn: SimOptions) -> SimOptions {
    SimOptions {
        focus: Some(SimFocus { request_fault_percent: 50, ..SimFocus::default() }),
        mode: TableMode::LastWriteWins,
        nodes: 5,
        joiners: 0,
        replicas: [3, 0],
        write_levels: vec![(Consistency::One, 1)],
        double_reads: 1.0,
        ..with_faults(&single_replica(drawn), &[])
    }
}

/// Like [`options`], for the bugs in indexes.
fn index_options(drawn: SimOptions, bug: Bug) -> SimOptions {
    let indexes = |change_interval| Some(SimIndexes { is_initial: true, change_interval });
    let base = SimOptions {
        indexes: indexes(100 * SECOND),
        mode: TableMode::LastWriteWins,
        joiners: 0,
        duration: 4 * SECOND,
        think_time: 10 * MILLISECOND,
        keys: 12,
        network_conditions: NetworkConditions { delay_max: 3 * MILLISECOND, ..drawn.network_conditions },
        ..with_faults(&single_replica(drawn), &[])
    };
    // Rejected writes leave replicas stale.
    let focus = Some(SimFocus { request_fault_percent: 25, ..SimFocus::default() });
    let diverging = SimOptions { focus, replicas: [3, 0], ..base.clone() };
    match bug {
        Bug::SilentIndexReplicaUnasked => SimOptions { nodes: 3, ..diverging },
        Bug::AllPredicatesAtReplica => {
            let options =
                SimOptions { nodes: 5, think_time: MILLISECOND, repair_interval_s: 20, ..diverging };
            SimOptions { clients: 0, duration: 8 * SECOND, ..options.with_collections() }
        }
        // Both replicas of a search must be stale in their best rows.
        Bug::VectorFloorUnreported => {
            SimOptions { nodes: 3, clients: 0, duration: 20 * SECOND, repair_interval_s: 20, ..diverging }
        }
        Bug::MissingIndexMeansEmpty => SimOptions { indexes: indexes(SECOND / 4), cold_data: true, ..base },
        _ => base,
    }
}

/// Like [`options`], for the bugs in `WATCH`.
fn watch_options(drawn: SimOptions, bug: Bug) -> SimOptions {
    let base = SimOptions { watchers: 4, ..single_replica(drawn) };
    let under = |names: &[&str]| with_faults(&base, names);
    match bug {
        Bug::RepairUnreported | Bug::NewOwnerReadFromNow => under(&["join", "leave"]),
        Bug::EpochIgnored => SimOptions { replicas: [2, 0], ..under(&["restore", "rollback"]) },
        Bug::PurgeUnreported => SimOptions {
            gc_grace_s: 0,
            purge_margin_s: 1,
            repair_interval_s: 2,
            mode: TableMode::LastWriteWins,
            ..under(&[])
        },
        // A poll must find a write on only one replica, and a read must then ask the other two. With many keys, few
        // writes are repaired by a read before that poll, and scans read all keys after it. A coordinator still repairs
        // its own replica, so more nodes have none.
        Bug::WatchRepairsNothing => SimOptions {
            focus: Some(SimFocus { request_fault_percent: 50, withholds_hints: true, topology_change: None }),
            nodes: 5,
            replicas: [3, 0],
            write_levels: vec![(Consistency::One, 1)],
            clients: 6,
            keys: 30,
            scans: 0.1,
            duration: 4 * SECOND,
            network_conditions: NetworkConditions { delay_max: 3 * MILLISECOND, ..base.network_conditions },
            ..under(&[])
        },
        Bug::ResetAfterRestart => under(&["kill"]),
        _ => SimOptions { faults: 0, ..under(&[]) },
    }
}

/// Adjusts run options so that only collections are used, and replicas that missed writes stay stale for seconds.
fn collection_options(options: SimOptions) -> SimOptions {
    let options = SimOptions {
        nodes: 3,
        faults: 12,
        think_time: 20 * MILLISECOND,
        wants_rows: false,
        ..with_fast_purge(options)
    };
    SimOptions { clients: 0, duration: options.duration, ..options.with_collections() }
}

/// Adjusts run options so that elements of collections expire and are trimmed, and repair is too rare to let them be purged.
fn expiring_element_options(options: SimOptions) -> SimOptions {
    let options = SimOptions { mode: TableMode::LastWriteWins, faults: 12, ..with_fast_purge(options) };
    SimOptions { expiring: 0.5, repair_interval_s: 20, ..options.with_collections() }
}

/// Adjusts run options so that only the named kinds of fault are injected.
fn with_faults(options: &SimOptions, names: &[&str]) -> SimOptions {
    SimOptions {
        fault_kinds: (0..KINDS.len()).filter(|kind| names.contains(&KINDS[*kind])).collect(),
        gentle: false,
        hints_only: false,
        ..options.clone()
    }
}

/// Adjusts run options so that the main table is soon too large to be repaired without Merkle trees.
fn with_trees(options: SimOptions) -> SimOptions {
    SimOptions { keys: 200, clients: 6, think_time: 50 * MILLISECOND, ..options }
}

/// Adjusts run options so that tombstones are purged within seconds.
fn with_fast_purge(options: SimOptions) -> SimOptions {
    SimOptions {
        replicas: [3, 0],
        gc_grace_s: 0,
        purge_margin_s: 1,
        repair_interval_s: 2,
        sloppy: false,
        keys: 30,
        duration: 40 * SECOND,
        ..options
    }
}

/// Adjusts run options so that many clients read and write a single replica during frequent faults.
fn busy_replica(options: SimOptions) -> SimOptions {
    SimOptions {
        replicas: [1, 0],
        mode: TableMode::Siblings,
        read_levels: vec![(Consistency::One, 1)],
        write_levels: vec![(Consistency::One, 1)],
        buffered: 0.0,
        expiring: 0.0,
        clients: 12,
        think_time: 20 * MILLISECOND,
        faults: 20,
        ..options
    }
}
