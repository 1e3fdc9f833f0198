//! The state of one request id on one node: the write's version, and which attempt may give it one. Free of I/O.
//!
//! The state changes by [`RequestEvent`]s, which are logged, so that a restart rebuilds it (invariant V21).

use dunlin_peers::message::WriteMark;
use dunlin_peers::message::claim::{AttemptId, Claim};
use dunlin_types::Hlc;
use serde::{Deserialize, Serialize};

/// Number of this node's attempts of one write for which it remembers that they were not offered.
const UNOFFERED_MAX: usize = 8;

/// A change of a [`RequestState`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RequestEvent {
    /// This node has sent or applied the write with this version, which may still fail here.
    Applied(WriteMark),
    /// This replica has durably stored the write.
    Stored {
        /// Its version.
        mark: WriteMark,
        /// For `last_write_wins`: an equal or later timestamp that the replica already had.
        later: Option<Hlc>,
    },
    /// This replica has granted a claim.
    Granted(Claim),
    /// This node refuses the offers of an attempt.
    Revoked(AttemptId),
    /// This replica is about to store an offered version or, with `None`, has certainly failed to.
    Offered(Option<WriteMark>),
}

/// The version of a write, as far as one node knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CachedId {
    /// The write has this version, if the stored record covers it.
    Applied(WriteMark),
    /// The `last_write_wins` write has not taken effect here, because of a later timestamp.
    Superseded,
    /// An offer of the write is being stored.
    Storing,
    /// Another write of the key with the same id has this version, if the stored record covers it.
    Reused(WriteMark),
}

/// State of one write.
#[derive(Debug, Default)]
pub struct RequestState {
    mark: Option<WriteMark>,
    /// Whether this replica has durably stored that version.
    is_stored: bool,
    /// For a `last_write_wins` write that has not taken effect here: the later timestamp that the replica had
    /// when the write first arrived.
    superseded_by: Option<Hlc>,
    /// Boxed, because most writes have it only while they run.
    attempts: Option<Box<Attempts>>,
}

/// State of the attempts of one write.
#[derive(Debug, Default, PartialEq)]
struct Attempts {
    granted: Option<Claim>,
    /// The latest revoked attempt of each coordinator. Its earlier ones count as revoked too.
    revoked: Vec<AttemptId>,
    offered: Option<WriteMark>,
    /// Whether only the offers that are being stored now can have stored the `offered` version. Not logged.
    is_tentative: bool,
    /// Number of offers with this write that are being stored. Not logged.
    storing: u32,
    /// Attempts of this process of which no replica can have accepted an offer. Not logged.
    unoffered: Vec<AttemptId>,
}

impl RequestState {
    /// Returns the version of the write, unless the node knows of none.
    pub fn version(&self) -> Option<CachedId> {
        match self.attempts.as_deref() {
            Some(Attempts { storing: 1.., .. }) => Some(CachedId::Storing),
            Some(Attempts { offered: Some(mark), .. }) => Some(CachedId::Applied(*mark)),
            _ if self.superseded_by.is_some() => Some(CachedId::Superseded),
            _ => self.mark.map(CachedId::Applied),
        }
    }

    /// Returns whether this replica has stored this version, and no attempt is under way.
    pub fn has_stored(&self, mark: WriteMark) -> bool {
        let is_settled = |attempts: &Attempts| attempts.granted.is_none() && attempts.offered.is_none();
        self.is_stored && self.mark == Some(mark) && self.attempts.as_deref().is_none_or(is_settled)
    }

    /// Returns the claim that this replica has granted, until it has stored the write.
    pub fn granted(&self) -> Option<&Claim> {
        self.attempts.as_ref()?.granted.as_ref()
    }

    /// Returns whether this node refuses the offers of an attempt.
    pub fn is_revoked(&self, attempt: AttemptId) -> bool {
        let mut revoked = self.attempts.iter().flat_map(|attempts| &attempts.revoked);
        revoked.any(|latest| latest.actor == attempt.actor && latest.counter >= attempt.counter)
    }

    /// Applies an event that was logged.
    pub fn apply(&mut self, event: RequestEvent) {
        match event {
            RequestEvent::Applied(mark) => {
                self.is_stored &= self.mark == Some(mark);
                (self.mark, self.superseded_by) = (Some(mark), None);
            }
            RequestEvent::Stored { mark, later } => {
                // Only the timestamp found by the write's first attempt is kept: a value that arrived afterwards is
                // concurrent with the write and may supersede it.
                let first = later.and_then(|by| self.mark.map_or(Some(by), |_| self.superseded_by));
                self.superseded_by = first.filter(|first| mark.time().is_some_and(|at| at <= *first));
                (self.mark, self.is_stored) = (Some(mark), true);
                if self.attempts.is_some() {
                    self.change(|attempts| {
                        (attempts.granted, attempts.offered, attempts.is_tentative) = (None, None, false);
                    });
                }
            }
            RequestEvent::Granted(claim) => self.change(|attempts| attempts.granted = Some(claim)),
            RequestEvent::Revoked(attempt) if self.is_revoked(attempt) => {}
            RequestEvent::Revoked(attempt) => self.change(|attempts| {
                attempts.revoked.retain(|earlier| earlier.actor != attempt.actor);
                attempts.revoked.push(attempt);
            }),
            RequestEvent::Offered(mark) => {
                self.change(|attempts| (attempts.offered, attempts.is_tentative) = (mark, false));
            }
        }
    }

    /// Records whether it is certain that no replica has accepted an offer of this node's `attempt`, or will.
    pub fn set_unoffered(&mut self, attempt: AttemptId, is_unoffered: bool) {
        self.change(|Attempts { unoffered, .. }| {
            unoffered.retain(|other| *other != attempt);
            unoffered.extend(is_unoffered.then_some(attempt));
            unoffered.drain(..unoffered.len().saturating_sub(UNOFFERED_MAX));
        });
    }

    /// Returns what [`RequestState::set_unoffered`] has recorded, or `false` if that is forgotten.
    pub fn is_unoffered(&self, attempt: AttemptId) -> bool {
        self.attempts.as_ref().is_some_and(|attempts| attempts.unoffered.contains(&attempt))
    }

    /// Ends an attempt of this node. If it was not offered, its claim no longer keeps this replica from granting another.
    pub fn end_attempt(&mut self, attempt: AttemptId) {
        if self.is_unoffered(attempt) {
            self.change(|attempts| _ = attempts.granted.take_if(|claim| claim.attempt == attempt));
        }
    }

    /// Begins to store an offer. Until [`RequestState::end_storing`], no lookup concludes that the write is missing.
    pub fn begin_storing(&mut self) {
        self.change(|attempts| attempts.storing += 1);
    }

    /// Returns whether the replica has already logged that it is about to store this version.
    pub fn is_offered(&self, mark: WriteMark) -> bool {
        self.attempts.as_ref().is_some_and(|attempts| attempts.offered == Some(mark))
    }

    /// Records that the offered version was logged for an offer that is being stored, and for no earlier one.
    pub fn set_tentative(&mut self) {
        self.change(|attempts| attempts.is_tentative = true);
    }

    /// Ends the storing of an offer, which `may_be_stored` or certainly is not. Returns whether the offered version is
    /// now certainly not stored, so that it must be taken back.
    pub fn end_storing(&mut self, may_be_stored: bool) -> bool {
        self.change(|attempts| {
            attempts.storing = attempts.storing.saturating_sub(1);
            attempts.is_tentative &= !may_be_stored;
            attempts.is_tentative && attempts.storing == 0
        })
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Attempts) -> T) -> T {
        let result = change(self.attempts.get_or_insert_default());
        self.attempts.take_if(|attempts| **attempts == Attempts::default());
        result
    }
}
