//! The buggify points of the production code.

/// Names of all buggify points (hooks that force rare paths) in the production code, so that a report can
/// list those that never triggered. A name is hashed with the seed to decide whether its point is active, so
/// renaming a point changes the run of a seed.
pub const BUGGIFY_POINTS: [&str; 40] = [
    // Replaces the dots of logged batches with a version vector entry although there are few.
    "batch_dots_replaced_early",
    // Replays a logged batch without waiting for its coordinator to remove it.
    "batch_replayed_early",
    // Responds to a digest read with a digest even if the record is small.
    "digest_of_short",
    // Forwards a write although this node is a replica.
    "forward_although_replica",
    // Sends each page of a restored or loaded batch in a request of its own.
    "ingest_short_request",
    // Gives up a Paxos ballot between two rounds.
    "paxos_ballot_abandoned",
    // Tries the next proposer while the first one is still working.
    "paxos_early_failover",
    // Prefers the last proposer of a partition instead of the first.
    "paxos_last_proposer",
    // Sends a Paxos request to a quorum only, as a busy node does.
    "paxos_thrifty_round",
    // Proposes a new ring layout although a member is down or has not received the change.
    "propose_early",
    // Delays proposing a new ring layout.
    "propose_late",
    // Splits a deleted range however small its record is.
    "ranges_split_early",
    // Sends the speculative read immediately.
    "read_early_speculation",
    // Reverses the order in which replicas are read.
    "read_order_reversed",
    // Calls the other replicas of a data centre while their relay is still working.
    "relay_early_failover",
    // Has a relay respond without waiting for the other replicas.
    "relay_no_wait",
    // Compares differing Merkle leaves by their sums although their changes are known.
    "repair_reads_leaves",
    // Limits a batch of a restore to three records.
    "restore_short_batch",
    // Cuts a restore from snapshots into a slice for each member, however small it is.
    "restore_small_slices",
    // Limits each part of a step of a scan to three records.
    "scan_short_step",
    // Merges a step of a scan on the coordinator without comparing digests first.
    "scan_unfiltered",
    // Sizes the steps of a scan by a random estimate of the table's density.
    "scan_wrong_density",
    // Delays applying a committed schema.
    "schema_applied_late",
    // Yields after every row that a read adds to its page.
    "select_pauses",
    // Limits a gossip digest to four nodes.
    "small_digests",
    // Delays broadcasting a ring change.
    "spread_late",
    // Delays handling the remaining replica responses of a write.
    "spread_linger_delay",
    // Delays a write, as if compaction were behind.
    "store_delays_write",
    // Slows a commit log fsync.
    "store_slow_sync",
    // Stalls a commit log fsync.
    "store_stuck_sync",
    // Rejects the start of an ingestion, as if compaction were behind.
    "store_ingest_overloaded",
    // Finds a table's changes by a scan although its index of changes has them.
    "store_scans_changes",
    // Delays an update after its record was read from disk.
    "store_slow_pin",
    // Treats the record of an update as not in memory.
    "store_update_misses",
    // Asks the source of a copy to pull from no other owner.
    "stream_no_gather",
    // Ingests a copied file before it is full.
    "stream_short_file",
    // Delays reporting that streaming has finished.
    "synced_late",
    // Builds the Merkle trees of a table that is small enough to be compared without them.
    "trees_for_small",
    // Reads only two changes from each replica in a round of a poll.
    "watch_short_page",
    // Stores and sends a write without the other siblings, however small they are.
    "write_alone",
];
