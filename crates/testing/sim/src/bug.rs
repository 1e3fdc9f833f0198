//! Catalogue of bugs that can be planted, each with the oracle (numbered correctness check) that must detect
//! it. [`crate::planted`] implements them.

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident => $oracle:literal,)*) => {
        /// Bug that can be deliberately injected into the simulated nodes, to prove that a correctness check
        /// (oracle) detects it.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $($(#[$doc])* $name,)*
        }

        impl Bug {
            /// All bugs that can be planted.
            pub const ALL: &[Bug] = &[$(Bug::$name,)*];

            /// Returns the number of the oracle (a check listed in `design/testing/simulation.md`) that must detect
            /// this bug; others may detect it too.
            pub fn oracle(self) -> u8 {
                match self {
                    $(Bug::$name => $oracle,)*
                }
            }
        }
    };
}

bugs! {
    /// A write is acknowledged before the commit log is fsynced.
    AckBeforeSync => 1,
    /// The last write of a batch is dropped.
    BatchTruncated => 1,
    /// A topology change proceeds although it drops the last replica of a range.
    DataLossUnchecked => 1,
    /// A write to one cell of a row clears another cell.
    CellCleared => 1,
    /// Nodes purge by the new time as soon as all clocks have stepped forward.
    StepBelievedAtOnce => 1,
    /// A lone node uses its clock however far ahead of its last saved time that is.
    LoneClockConfirmed => 1,
    /// A load that is sent again takes a new time, and hides the writes in between.
    LoadRetryNewTime => 1,
    /// Flushes and compactions remove the data of a column that was not dropped.
    LiveColumnTrimmed => 1,
    /// A write with an unknown outcome is reported as definitely not applied.
    UnknownReportedRejected => 2,
    /// Recovery does not verify the commit log's checksums.
    LogUnchecked => 2,
    /// A siblings table returns only one of several concurrent values, with a context that covers them all.
    SiblingsCollapse => 3,
    /// The causal context that a write returns covers siblings that its client never saw.
    ContextTooWide => 3,
    /// Replicas keep only the newest sibling of a write.
    ReplicaOverwrites => 3,
    /// Read repair keeps only the newest sibling.
    RepairDropsValue => 3,
    /// A write forwarded to a replica for coordination loses its causal context and supersedes all existing
    /// values.
    ForwardedAsUpsert => 3,
    /// A fallback replica acknowledges a write without storing it.
    FallbackDropsWrite => 3,
    /// Replicas purge without waiting for the counted hints of other members, and so have to discard those.
    HandedOffIgnored => 3,
    /// An update that waited for the disk uses the record as it was read, without the writes made since.
    UpdateKeepsStaleRead => 3,
    /// A write forwarded to a replica for coordination supersedes no existing values, whatever its causal
    /// context.
    ContextIgnored => 4,
    /// A server applies a write twice.
    WriteDuplicated => 4,
    /// A forwarded write is delivered twice.
    ForwardedTwice => 4,
    /// `USING REQUEST`, the request id that makes a retried write idempotent, is ignored.
    RequestIdIgnored => 4,
    /// A write without a context supersedes only the values stored on its coordinating replica.
    UpsertSkipsRead => 4,
    /// A write is acknowledged with one replica fewer than its consistency level requires.
    WriteQuorumShort => 5,
    /// A read queries one replica regardless of its consistency level.
    ReadOneOnly => 5,
    /// A node's write counter for version vectors (its dot counter) goes backwards, so two writes get the
    /// same version.
    DotsReused => 5,
    /// A node that gains a token range starts serving it without having received the range's data.
    JoinEarly => 5,
    /// A node does not know that its data was restored from a snapshot, and serves reads without first
    /// catching up.
    RestoreUndetected => 5,
    /// A node that lost data serves reads again without refetching that data from the other replicas.
    ResyncSkipped => 5,
    /// Only the coordinator fsyncs a write before acknowledging it.
    ReplicaBuffers => 5,
    /// A replica that does not respond to a write counts towards the consistency level.
    TimeoutAcknowledges => 5,
    /// A replica that rejects a write counts towards the consistency level.
    RejectionAcknowledges => 5,
    /// A relay acknowledges a write for all replicas of its data centre, without passing it on.
    RelayAcknowledgesForAll => 5,
    /// A relay reports its own response for the other replicas, whether they have failed or not.
    RelayHidesFailures => 5,
    /// A replica whose read fails is treated as not having the key.
    ReadErrorAsNotFound => 5,
    /// A forwarded write is downgraded to consistency level ONE.
    ForwardedAtOne => 5,
    /// Replicas omit the last record of a scan page.
    ScanEndsEarly => 5,
    /// A scan uses what the coordinator's own replica has filtered, whatever the other replicas hold.
    SilentReplicaUnasked => 18,
    /// Values without a time to live expire.
    ExpiresWithoutTtl => 5,
    /// A replica's page of a slice counts as complete although it stopped at a limit.
    CutIgnored => 5,
    /// A read returns although its read repairs are never sent.
    RepairNotAwaited => 6,
    /// A slice returns although its read repairs are never sent.
    SliceRepairNotAwaited => 6,
    /// A read can see data that has not been fsynced yet.
    VisibleBeforeSync => 6,
    /// `USING AFTER`, which makes a read include the writes of a given causal context, is ignored.
    AfterIgnored => 7,
    /// Pipelined statements on one key run concurrently.
    PipelineUnordered => 7,
    /// An update does not queue behind earlier updates of its key that wait for the disk.
    UpdateSkipsQueue => 7,
    /// Tombstones are purged by age alone, even if some replicas have not received them.
    PurgedEarly => 8,
    /// Tombstones are purged although a former owner that was absent has yet to hand over its older values.
    FormerOwnerForgotten => 8,
    /// A deletion without a context is acknowledged although no owner has told it what to delete.
    BlindDeleteAcknowledged => 8,
    /// The receiver of a hint does not learn its age, so only the sender's present grace period limits that.
    HintAgeFromSchema => 8,
    /// The startup handshake checks nothing, so a node does not detect that its disk was rolled back.
    RollbackUndetected => 8,
    /// A starting node accepts any manifest, so it does not detect that a table was replaced by an older copy.
    OlderTableTrusted => 8,
    /// A tombstone is not replicated beyond its coordinator.
    TombstonesNotReplicated => 8,
    /// A replica responds to a read of a deleted key as if the key had never existed.
    ReadOmitsTombstones => 8,
    /// Replicas omit tombstones from scans.
    ScanOmitsTombstones => 8,
    /// A trimmed value loses its expiry, so it may be purged before an absent replica has seen it expire.
    TrimDropsExpiry => 8,
    /// `USING TTL` is ignored.
    TtlIgnored => 8,
    /// A replica's page of a slice lacks the partition's range tombstones.
    SliceOmitsRangeTombstones => 8,
    /// A replica that refetches lost data keeps the old cells of a row that was deleted, purged and rewritten.
    OldCellsKept => 8,
    /// No hints are stored, and Merkle repair never runs.
    HintsAndRepairOff => 9,
    /// Merkle repair never detects a difference.
    RootsAlwaysEqual => 9,
    /// Merkle repair never detects a difference between the chunks of a wide partition.
    ChunkSumsEqual => 9,
    /// Repair does not send a range tombstone whose timestamp is decades old.
    LateRangeTombstonesUnsent => 9,
    /// A checkpoint of the Merkle trees is written before the commit log is fsynced.
    CheckpointBeforeSync => 9,
    /// Records are removed without the commit log, but the Merkle trees are saved as if they were there.
    EpochNotRaised => 9,
    /// The sums of Merkle leaves whose labels differ always seem equal.
    SumsAlwaysEqual => 9,
    /// A replica adopts the label of a Merkle leaf although the sums differ.
    LabelAdoptedUnchecked => 9,
    /// A responder reports no changes in a Merkle leaf since the last repair.
    ChangesOmitted => 9,
    /// The hint of a data centre is delivered only to the relay.
    CenterHintReachesOne => 10,
    /// Hints count as delivered without being sent.
    HintsUnsent => 10,
    /// A repair exchange sends every record of a Merkle leaf that differs.
    RepairSendsAll => 11,
    /// A repair exchange sends every row of a chunk that differs.
    ChunkRepairSendsAll => 11,
    /// A node serves clients as soon as it sees one other member, even with an outdated schema.
    ServesEarly => 12,
    /// A node bootstraps a new cluster without contacting its seeds.
    BootstrapSkipsSeeds => 12,
    /// Streaming a range to its new owner omits the last record of each page of blocks or listing of records.
    StreamingTruncated => 12,
    /// The source of a copy vouches for the other old owners without pulling from them.
    GatherSkipped => 12,
    /// Pages of blocks lack the tombstones.
    ExportOmitsTombstones => 12,
    /// A new owner ingests blocks in which a bit has flipped.
    IngestsCorruptBlock => 12,
    /// A page that its source has rejected counts as empty.
    RejectedPageSkipped => 12,
    /// A new owner that resumes after a restart takes the remaining pieces for copied.
    ResumeSkipsPiece => 12,
    /// A new owner does not inherit the purge horizons of its sources.
    HorizonNotInherited => 12,
    /// After a doubling of the vnodes, the second half of each loses its purge horizon and floor.
    HalfLosesFloor => 12,
    /// A node of a new data centre takes the ranges that its relay has not copied yet for empty.
    RelayNotAwaited => 12,
    /// An owner acknowledges a load without its last page.
    IngestDropsPage => 12,
    /// The secondary indexes of a streamed SSTable are empty.
    IngestedFileUnindexed => 18,
    /// A replica serves requests that were routed with an outdated version of the token ring.
    FenceIgnored => 12,
    /// Workers other than the main one have their own copy of the token ring, which is updated late.
    ViewPerWorker => 12,
    /// A new owner fails a read of a range that it may not serve, and does not vote while it is joining.
    WitnessRejects => 12,
    /// A statement during which its table is truncated fails with INVALID.
    TruncatedNotReplanned => 12,
    /// The undo of a `TRUNCATE` reads only the snapshot of the node that runs it.
    UndoFromOnePart => 8,
    /// `USING TIMESTAMP` is ignored.
    TimestampIgnored => 13,
    /// A `last_write_wins` write keeps its server-assigned timestamp, instead of getting a newer one,
    /// although a replica stores a later write.
    NewerWriteIgnored => 13,
    /// Replicas do not tell the coordinator of a `last_write_wins` write that they already store a later one.
    SupersededUnreported => 13,
    /// A stopping node leaves a task running.
    TaskLeaked => 14,
    /// A node admits more statements than its configured limit.
    AdmissionUnbounded => 14,
    /// A node admits more internode requests than its configured limit.
    CallsUnbounded => 14,
    /// A replica reads an SSTable on a worker, which then waits for the disk.
    ReplicaReadsOnWorker => 14,
    /// A node does not notice that its disk hangs.
    StallUnreported => 26,
    /// A request waits for a silent replica for seconds before it tries another.
    HedgedLate => 26,
    /// A page begins with the last row of the previous one.
    PageRepeatsRow => 15,
    /// Replicas apply only the first rows of a batch on one partition.
    BundleTruncated => 16,
    /// A logged batch is applied without being written to the batch log.
    BatchNotLogged => 16,
    /// A coordinator folds collections up to the present, from its own copy of the row alone.
    FoldedWithoutProof => 17,
    /// A replica acknowledges an element at or below the floor of its collection.
    FloorIgnored => 17,
    /// A partial write is sent without the other cells of the writes that it covers.
    PartialSentAlone => 17,
    /// A partial write adds its client's context to the record, like the write of a whole row.
    PartialJoinsContext => 17,
    /// A partial write takes over the cells that it has read, under its own dot.
    CellsInherited => 17,
    /// A write also removes the cells of its places that it has not seen, if they are older.
    RemovalByTime => 17,
    /// A renewal stores copies of the cells under its own dot.
    RenewalTakesDot => 17,
    /// The context that a write returns covers the cells of a conflict that its client has not seen.
    WholeContextReturned => 17,
    /// The removal of an object from a document leaves the members below it.
    RemovalLeavesMembers => 17,
    /// A removal from a document also takes the members that its context has not seen.
    RemovalTakesUnseen => 17,
    /// A merge patch replaces the whole document.
    PatchAppliedAsPut => 17,
    /// An acceptor votes for a proposal below its promise.
    PromiseBroken => 19,
    /// A new proposer omits the pending changes that it finds.
    PendingDropped => 19,
    /// A new proposer omits the committed changes that it finds.
    CommittedDropped => 19,
    /// An acceptor stores no pending changes after the first step of a ballot.
    PendingNotStored => 19,
    /// A retried conditional statement is evaluated again.
    ReceiptIgnored => 19,
    /// A serial read skips the proposer although a promise is above the closed proposal.
    QuickReadIgnoresPromise => 19,
    /// A new owner gets the rows of a range, but not its Paxos state.
    PaxosStateNotTransferred => 19,
    /// A replica that lost data votes, with empty state, before it is resynchronised.
    LostReplicaVotes => 19,
    /// Paxos state is purged by age, without repair.
    PaxosStatePurgedEarly => 19,
    /// A committed change is applied again after later tombstones have been purged.
    ChangeAppliedAfterPurge => 19,
    /// A retried increment is counted again.
    IncrementRepeated => 20,
    /// Each proposer that is tried gets an increment under another id.
    HedgeGetsNewId => 20,
    /// Remote acceptors keep one register for all shards of a counter.
    ShardsShareRegister => 20,
    /// A node that has restarted continues its earlier runs of increments, of which it may have lost the last.
    RunContinuedAfterRestart => 20,
    /// The deletion of a counter takes an ordinary dot, which the next increment of its node covers.
    DeletionDotInVector => 20,
    /// The deletion of a counter is a tombstone without offsets.
    OffsetsOmitted => 20,
    /// A replica that does not respond to a claim counts as having granted it.
    SilenceGrantsClaim => 20,
    /// A replica grants a claim although it has granted another.
    HeldClaimIgnored => 20,
    /// A coordinator stores a write with a request id although no other replica has accepted its offer.
    StoredBeforeAccepted => 20,
    /// A retry takes the place of an attempt without revoking it.
    TakenOverUnrevoked => 20,
    /// A node forgets its request ids in a crash.
    RequestIdsNotLogged => 20,
    /// A replica does not report to watchers the records that it got by repair or streaming.
    RepairUnreported => 22,
    /// A replica reports no changes to the watchers of a table that was loaded.
    IngestionUnreported => 22,
    /// A watcher reads the changes of a new owner from the present instead of from the beginning.
    NewOwnerReadFromNow => 22,
    /// A cursor passes changes that did not fit in the page.
    CursorAhead => 22,
    /// A replica whose data was restored continues from a cursor of its former commit log.
    EpochIgnored => 22,
    /// A replica does not report that it has purged a deletion after a watcher's cursor.
    PurgeUnreported => 22,
    /// A replica does not notify a waiting poll of a change.
    PollNotWoken => 22,
    /// A watcher gets a state that only a minority of the replicas stores.
    WatchRepairsNothing => 23,
    /// Every restart of a replica resets its watchers.
    ResetAfterRestart => 24,
    /// An index query does not ask a replica for the rows that only the coordinator's own replica has listed.
    SilentIndexReplicaUnasked => 18,
    /// A replica lists only the rows that meet all conditions of an index query.
    AllPredicatesAtReplica => 18,
    /// An index query ends when a replica has listed as many rows as are wanted, whether or not they are returned.
    LimitBeforeJoin => 18,
    /// A replica that has yet to build an index finds no rows in it.
    MissingIndexMeansEmpty => 18,
    /// A replica lists a row as one old SSTable has it, without merging the later versions.
    CandidateFromOneSource => 18,
    /// A replica does not report that it has left rows out of a vector search, so the search is not repeated.
    VectorFloorUnreported => 18,
    /// An index keeps a posting for every deleted row.
    DeletedRowsIndexed => 25,
}

impl Bug {
    /// Returns whether only a scripted test detects the bug, because random runs hardly ever have the history for it.
    pub fn needs_script(self) -> bool {
        self == Bug::DeletionDotInVector
    }

    /// Looks up a bug by its variant name, ignoring case.
    pub fn by_name(name: &str) -> Option<Bug> {
        Bug::ALL.iter().copied().find(|bug| bug.to_string().eq_ignore_ascii_case(name))
    }
}

impl std::fmt::Display for Bug {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}
