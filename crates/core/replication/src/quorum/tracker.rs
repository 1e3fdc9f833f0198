//! I/O-free response trackers: decide whether a consistency level is met, whether replicas differ, and which
//! need repair.

use dunlin_peers::levels::QuorumRequirement;
use dunlin_peers::mask::Mask;
use dunlin_peers::message::RecordDigest;
use dunlin_peers::read_digest::ReadHasher;
use dunlin_types::RecordBytes;
use smallvec::SmallVec;

/// Progress of a request towards its consistency level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuorumProgress {
    /// The consistency level is not met yet, but still can be.
    Pending,
    /// Every quorum requirement is met.
    Enough,
    /// Too many replicas have failed for the level to be met.
    Impossible,
}

/// Counts replica successes and failures against the requirements of a consistency level.
#[derive(Clone, Debug)]
pub struct QuorumTally<'a> {
    needs: &'a [QuorumRequirement],
    done: Mask,
    failed: Mask,
}

impl<'a> QuorumTally<'a> {
    /// Creates a tally with no responses.
    pub fn new(needs: &'a [QuorumRequirement]) -> QuorumTally<'a> {
        QuorumTally { needs, done: Mask::EMPTY, failed: Mask::EMPTY }
    }

    /// Records the success or failure of replica `index`, in place of any earlier result.
    pub fn record(&mut self, index: usize, is_success: bool) {
        self.reopen(index);
        if is_success {
            self.done.insert(index);
        } else {
            self.failed.insert(index);
        }
    }

    /// Clears the result of replica `index`, which is being queried again.
    pub fn reopen(&mut self, index: usize) {
        self.done.remove(index);
        self.failed.remove(index);
    }

    /// Returns the replicas that succeeded.
    pub fn done(&self) -> Mask {
        self.done
    }

    /// Returns the replicas that failed.
    pub fn failed(&self) -> Mask {
        self.failed
    }

    /// Returns whether the level is met, still pending or no longer achievable.
    #[inline]
    pub fn progress(&self) -> QuorumProgress {
        assert!(!self.done.intersects(self.failed), "a replica cannot have both succeeded and failed");
        let mut progress = QuorumProgress::Enough;
        for need in self.needs {
            if !need.is_met_by(self.done) {
                progress = QuorumProgress::Pending;
                if !need.is_met_by(!self.failed) {
                    return QuorumProgress::Impossible;
                }
            }
        }
        progress
    }

    /// Returns whether `replicas` alone could meet every requirement.
    #[inline]
    pub fn possible_with(&self, replicas: Mask) -> bool {
        self.needs.iter().all(|need| need.is_met_by(replicas))
    }

    /// Returns (required, received) for the requirement that `replicas` are furthest from meeting, for error
    /// messages.
    pub fn shortfall(&self, replicas: Mask) -> (u32, u32) {
        let short =
            |need: &QuorumRequirement| i64::from(need.required) - i64::from(count_members(need, replicas));
        let worst = self.needs.iter().max_by_key(|need| short(need));
        worst.map_or((0, 0), |need| (need.required, count_members(need, replicas)))
    }

    /// Picks replicas from `candidates`, in the given order, until they and the replicas that already
    /// succeeded meet every requirement. Candidates that would not help are skipped.
    pub fn choose(&self, candidates: impl IntoIterator<Item = usize>) -> Mask {
        let mut chosen = Mask::EMPTY;
        for index in candidates {
            let useful = |need: &QuorumRequirement| {
                need.members.contains(index) && !need.is_met_by(self.done | chosen)
            };
            if !(self.done | chosen).contains(index) && self.needs.iter().any(useful) {
                chosen.insert(index);
            }
        }
        chosen
    }
}

fn count_members(need: &QuorumRequirement, replicas: Mask) -> u32 {
    (need.members & replicas).count()
}

/// Successful response of a replica to a read.
#[derive(Clone, PartialEq, Debug)]
pub enum ReadReply {
    /// The replica's full record, or `None` if it has none.
    Record(Option<RecordBytes>),
    /// Digest of the replica's record.
    Digest(RecordDigest),
}

/// Next action of a read, given the replies so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadStep {
    /// Wait for more replies.
    Wait,
    /// Enough replicas replied, all agree, and at least one sent the full record.
    Agreed,
    /// Enough replicas replied, but the replicas in this bit set sent only digests and must be asked for
    /// their full records.
    Fetch(Mask),
    /// Enough replicas sent full records, and they differ: merge and repair.
    Differ,
    /// The consistency level can no longer be met.
    Impossible,
}

/// Collects and compares the replies of one read.
#[derive(Clone, Debug, Default)]
pub struct ReadTracker {
    replies: SmallVec<(usize, ReadReply), 3>,
    hasher: ReadHasher,
}

impl ReadTracker {
    /// Creates a tracker for a read whose replicas compute their digests with `hasher`.
    #[inline]
    pub fn new(hasher: ReadHasher) -> ReadTracker {
        ReadTracker { replies: SmallVec::new(), hasher }
    }

    /// Records a replica's reply, replacing any earlier reply from it.
    pub fn add_reply(&mut self, index: usize, reply: ReadReply) {
        self.discard(index);
        self.replies.push((index, reply));
    }

    /// Discards a replica's reply, because it has failed since or its full record is being requested.
    pub fn discard(&mut self, index: usize) {
        self.replies.retain(|r| r.0 != index);
    }

    /// Returns the next action of the read. The successes in `tally` must be the replicas that have a reply here.
    pub fn step(&self, tally: &QuorumTally<'_>) -> ReadStep {
        debug_assert_eq!(
            self.replies.iter().map(|(index, _)| *index).collect::<Mask>(),
            tally.done(),
            "invariant L1: exactly the replicas whose replies are merged count towards the level"
        );

        match tally.progress() {
            QuorumProgress::Pending => return ReadStep::Wait,
            QuorumProgress::Impossible => return ReadStep::Impossible,
            QuorumProgress::Enough => {}
        }

        let same = self.all_same();
        let mut fetch = self.digest_only();
        let has_record = self.replies.iter().any(|r| matches!(r.1, ReadReply::Record(_)));
        match (same, has_record) {
            (true, true) => return ReadStep::Agreed,
            // All digests agree, so one full record is enough.
            (true, false) => fetch = Mask::from_iter(fetch.first()),
            (false, _) => {}
        }
        if fetch.is_empty() { ReadStep::Differ } else { ReadStep::Fetch(fetch) }
    }

    /// Returns whether all replies stand for the same record.
    pub(crate) fn all_same(&self) -> bool {
        let Some(((_, first), rest)) = self.replies.split_first() else { return true };
        if rest.is_empty() {
            return true;
        }

        // Full records are compared directly, which avoids hashing them.
        if let ReadReply::Record(first) = first
            && rest.iter().all(|(_, reply)| matches!(reply, ReadReply::Record(_)))
        {
            return rest
                .iter()
                .all(|(_, reply)| matches!(reply, ReadReply::Record(record) if record == first));
        }
        let first = first.digest(&self.hasher);
        rest.iter().all(|(_, reply)| reply.digest(&self.hasher) == first)
    }

    /// Merges all full records received; identical records are validated only once.
    ///
    /// # Errors
    ///
    /// Returns the index of a replica whose record cannot be decoded.
    pub fn merged(&self) -> Result<Option<RecordBytes>, usize> {
        let mut merged: Option<RecordBytes> = None;
        for (index, reply) in &self.replies {
            let ReadReply::Record(Some(copy)) = reply else { continue };
            let joined = match &mut merged {
                Some(merged) => merged.join(copy),
                None => merged.insert(copy.clone()).check(),
            };
            joined.map_err(|_| *index)?;
        }
        Ok(merged)
    }

    /// Returns the full records received.
    pub(crate) fn records(&self) -> impl Iterator<Item = &RecordBytes> {
        self.replies.iter().filter_map(|(_, reply)| match reply {
            ReadReply::Record(record) => record.as_ref(),
            ReadReply::Digest(_) => None,
        })
    }

    /// Returns the replicas that sent only a digest.
    pub fn digest_only(&self) -> Mask {
        self.replies.iter().filter(|r| matches!(r.1, ReadReply::Digest(_))).map(|r| r.0).collect()
    }

    /// Returns each replica that replied with less than `merged`, and the part that it lacks.
    pub fn missing(&self, merged: &RecordBytes) -> Vec<(usize, RecordBytes)> {
        let parts = self.replies.iter().filter_map(|(index, reply)| {
            let copy = if let ReadReply::Record(copy) = reply { copy.as_ref() } else { None };
            Some((*index, merged.missing_from(copy)?))
        });
        let mut parts: Vec<_> = parts.collect();
        parts.sort_unstable_by_key(|(index, _)| *index);
        parts
    }
}

impl ReadReply {
    fn digest(&self, hasher: &ReadHasher) -> RecordDigest {
        match self {
            ReadReply::Digest(digest) => *digest,
            ReadReply::Record(record) => record.as_ref().map(|record| hasher.digest(record)),
        }
    }
}
