//! Tests that each planted bug is detected by its designated oracle.
//!
//! Each bug is tried with seeds starting at 1, as `dunlin-sim planted` does. Bugs that need many seeds are
//! left to that subcommand.

use dunlin_sim::bug::Bug;
use dunlin_sim::cli::run_all;
use dunlin_sim::planted;
use dunlin_sim::planted::edge::rewrite_statement;
use dunlin_sim::run::SimPlan;
use std::collections::BTreeSet;

/// Maximum number of seeds tried per bug; these bugs are typically caught within the first ten.
const SEEDS_MAX: u64 = 60;

fn assert_caught(bug: Bug) {
    let oracle = bug.oracle();
    let mut caught = false;
    let mut others = BTreeSet::new();
    let plan = |seed| SimPlan::from_options(planted::options(seed, bug));
    run_all(1..=SEEDS_MAX, 1, plan, |_, report| {
        for violation in &report.violations {
            caught |= violation.rule.oracle() == oracle;
            others.insert(violation.rule);
        }
        !caught
    });
    assert!(
        caught,
        "oracle {oracle} did not detect {bug} within {SEEDS_MAX} seeds; violated rules: {others:?}"
    );
}

#[test]
fn detects_collapsed_siblings() {
    assert_caught(Bug::SiblingsCollapse);
}

#[test]
fn detects_leaked_task() {
    assert_caught(Bug::TaskLeaked);
}

macro_rules! caught {
    ($($name:ident: $bug:expr,)*) => {
        $(#[test]
        #[ignore = "slow: run by `cargo xtask check`"]
        fn $name() {
            assert_caught($bug);
        })*
    };
}

caught! {
    detects_ack_before_fsync: Bug::AckBeforeSync,
    detects_change_that_drops_the_last_replica: Bug::DataLossUnchecked,
    detects_disabled_hints_and_repair: Bug::HintsAndRepairOff,
    detects_write_acknowledged_one_replica_short: Bug::WriteQuorumShort,
    detects_read_from_only_one_replica: Bug::ReadOneOnly,
    detects_replica_overwriting_siblings: Bug::ReplicaOverwrites,
    detects_ignored_context: Bug::ContextIgnored,
    detects_duplicated_write: Bug::WriteDuplicated,
    detects_context_that_covers_too_much: Bug::ContextTooWide,
    detects_reused_dots: Bug::DotsReused,
    detects_purging_after_a_step_of_all_clocks: Bug::StepBelievedAtOnce,
    detects_lone_node_that_trusts_any_clock: Bug::LoneClockConfirmed,
    detects_hint_that_outlives_a_purge: Bug::HintAgeFromSchema,
    detects_purge_that_passes_a_counted_hint: Bug::HandedOffIgnored,
    detects_unnoticed_rollback: Bug::RollbackUndetected,
    detects_unnoticed_older_table: Bug::OlderTableTrusted,
    detects_deletion_acknowledged_without_an_owner: Bug::BlindDeleteAcknowledged,
    detects_upsert_that_skips_its_read: Bug::UpsertSkipsRead,
    detects_reordered_pipelined_statements: Bug::PipelineUnordered,
    detects_update_that_keeps_a_stale_read: Bug::UpdateKeepsStaleRead,
    detects_update_that_skips_the_queue: Bug::UpdateSkipsQueue,
    detects_read_repair_dropping_a_value: Bug::RepairDropsValue,
    detects_ignored_after_token: Bug::AfterIgnored,
    detects_ignored_timestamp: Bug::TimestampIgnored,
    detects_false_not_applied_error: Bug::UnknownReportedRejected,
    detects_tree_checkpoint_before_fsync: Bug::CheckpointBeforeSync,
    detects_tree_checkpoint_that_outlives_its_data: Bug::EpochNotRaised,
    detects_repair_sending_equal_records: Bug::RepairSendsAll,
    detects_unchecked_commit_log_corruption: Bug::LogUnchecked,
    detects_serving_before_schema_is_known: Bug::ServesEarly,
    detects_write_that_clears_another_cell: Bug::CellCleared,
    detects_partial_write_that_is_sent_alone: Bug::PartialSentAlone,
    detects_partial_write_that_joins_its_context: Bug::PartialJoinsContext,
    detects_inherited_cells: Bug::CellsInherited,
    detects_removal_that_leaves_the_members_below_it: Bug::RemovalLeavesMembers,
    detects_removal_that_takes_unseen_members: Bug::RemovalTakesUnseen,
    detects_patch_applied_as_a_put: Bug::PatchAppliedAsPut,
    detects_run_continued_after_a_restart: Bug::RunContinuedAfterRestart,
    detects_deletion_without_offsets: Bug::OffsetsOmitted,
    detects_claim_without_a_quorum: Bug::SilenceGrantsClaim,
    detects_second_claim: Bug::HeldClaimIgnored,
    detects_write_stored_before_it_is_accepted: Bug::StoredBeforeAccepted,
    detects_takeover_without_revocation: Bug::TakenOverUnrevoked,
    detects_two_complete_layouts_of_one_version: Bug::BootstrapSkipsSeeds,
    detects_new_owner_missing_records: Bug::StreamingTruncated,
    detects_statements_over_the_limit: Bug::AdmissionUnbounded,
    detects_internode_requests_over_the_limit: Bug::CallsUnbounded,
    detects_disk_read_on_a_worker: Bug::ReplicaReadsOnWorker,
    detects_request_that_waits_for_a_silent_replica: Bug::HedgedLate,
    detects_unreported_stall: Bug::StallUnreported,
    detects_worker_with_an_outdated_ring: Bug::ViewPerWorker,
    detects_new_owner_that_fails_a_quorum: Bug::WitnessRejects,
    detects_statement_that_fails_at_a_truncation: Bug::TruncatedNotReplanned,
    detects_undo_from_one_snapshot: Bug::UndoFromOnePart,
    detects_short_read_of_a_slice: Bug::CutIgnored,
    detects_slice_without_range_tombstones: Bug::SliceOmitsRangeTombstones,
    detects_old_cells_after_a_restore: Bug::OldCellsKept,
    detects_unrepaired_chunk: Bug::ChunkSumsEqual,
    detects_row_repeated_on_the_next_page: Bug::PageRepeatsRow,
    detects_torn_batch: Bug::BundleTruncated,
    detects_incomplete_logged_batch: Bug::BatchNotLogged,
    detects_fold_of_a_stale_copy: Bug::FoldedWithoutProof,
    detects_element_below_a_floor: Bug::FloorIgnored,
    detects_filter_on_one_replica_only: Bug::SilentReplicaUnasked,
    detects_broken_promise: Bug::PromiseBroken,
    detects_dropped_pending_change: Bug::PendingDropped,
    detects_pending_change_that_is_not_stored: Bug::PendingNotStored,
    detects_statement_decided_twice: Bug::ReceiptIgnored,
    detects_paxos_state_left_on_the_former_owner: Bug::PaxosStateNotTransferred,
    detects_repeated_increment: Bug::IncrementRepeated,
    detects_hedged_increment_with_a_new_id: Bug::HedgeGetsNewId,
    detects_cursor_that_passes_undelivered_changes: Bug::CursorAhead,
    detects_unreported_purge: Bug::PurgeUnreported,
    detects_poll_that_is_not_woken: Bug::PollNotWoken,
    detects_change_delivered_from_a_minority: Bug::WatchRepairsNothing,
    detects_needless_reset: Bug::ResetAfterRestart,
    detects_candidate_of_one_replica_only: Bug::SilentIndexReplicaUnasked,
    detects_limit_applied_to_candidates: Bug::LimitBeforeJoin,
    detects_unbuilt_index_treated_as_empty: Bug::MissingIndexMeansEmpty,
    detects_candidate_from_one_sstable: Bug::CandidateFromOneSource,
    detects_vector_search_that_is_not_repeated: Bug::VectorFloorUnreported,
    detects_postings_of_deleted_rows: Bug::DeletedRowsIndexed,
    detects_source_that_pulls_from_no_other_owner: Bug::GatherSkipped,
    detects_pages_without_tombstones: Bug::ExportOmitsTombstones,
    detects_ingested_corrupt_block: Bug::IngestsCorruptBlock,
    detects_skipped_page: Bug::RejectedPageSkipped,
    detects_horizon_that_is_not_inherited: Bug::HorizonNotInherited,
    detects_half_of_a_vnode_without_its_floor: Bug::HalfLosesFloor,
    detects_unindexed_ingested_file: Bug::IngestedFileUnindexed,
    detects_load_without_its_last_page: Bug::IngestDropsPage,
    detects_load_that_no_watcher_receives: Bug::IngestionUnreported,
    detects_repeated_load_that_hides_a_write: Bug::LoadRetryNewTime,
    detects_relay_that_passes_nothing_on: Bug::RelayAcknowledgesForAll,
    detects_relay_that_hides_failures: Bug::RelayHidesFailures,
    detects_copy_from_an_empty_relay: Bug::RelayNotAwaited,
    detects_hint_that_reaches_only_the_relay: Bug::CenterHintReachesOne,
    detects_differing_sums_taken_for_equal: Bug::SumsAlwaysEqual,
    detects_label_adopted_despite_differing_sums: Bug::LabelAdoptedUnchecked,
    detects_omitted_changes_of_a_leaf: Bug::ChangesOmitted,
    detects_purge_that_forgets_a_former_owner: Bug::FormerOwnerForgotten,
    detects_trimmed_value_without_expiry: Bug::TrimDropsExpiry,
    detects_trimmed_live_column: Bug::LiveColumnTrimmed,
}

const WRITE: &str =
    "INSERT INTO t (k, v) VALUES ('k', 'v') USING CONSISTENCY QUORUM AND TIMESTAMP 5 AND TTL 1;";

#[test]
fn only_the_targeted_clause_is_rewritten() {
    let untimed = WRITE.replace(" AND TIMESTAMP 5", "");
    assert_eq!(rewrite_statement(Bug::TimestampIgnored, WRITE, true, 3, 7), untimed);
    assert_eq!(rewrite_statement(Bug::NewerWriteIgnored, WRITE, true, 3, 7), WRITE);
    let stamped = untimed.replace("QUORUM", "QUORUM AND TIMESTAMP 7");
    assert_eq!(rewrite_statement(Bug::NewerWriteIgnored, &untimed, true, 3, 7), stamped);
    assert_eq!(rewrite_statement(Bug::WriteQuorumShort, WRITE, true, 3, 7), WRITE.replace("QUORUM", "ONE"));
    assert_eq!(rewrite_statement(Bug::WriteQuorumShort, WRITE, true, 1, 7), WRITE);
    assert_eq!(rewrite_statement(Bug::ReadOneOnly, WRITE, true, 3, 7), WRITE);
}
