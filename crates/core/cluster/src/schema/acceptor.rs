//! Paxos acceptor for changes of the schema and the ring: stores this node's votes and the committed schema in `system/schema`.
//!
//! Members agree on each change by running Paxos on a single register whose next value is derived from the
//! previous one (CASPaxos, Rystsov 2018). A proposer picks a ballot and requests two votes from all members:
//! first a *promise* to reject lower ballots and to report the last accepted value, then an *accept* of the
//! value derived from the latest of those reports. A value accepted by a majority is *chosen* (committed),
//! and every later chosen value includes it. The rules are those of [`dunlin_paxos`]; see
//! `design/decisions/schema.md`.
//!
//! The file has a format header followed by one checksummed line per entry. Each entry is fsynced before the
//! response is sent. The file is rewritten when it grows large.

use dunlin_paxos::acceptor::Promise;
use dunlin_paxos::{Ballot, Preempted};
use dunlin_ring::LayoutChain;
use dunlin_storage::file_digests;
use dunlin_storage::fs::{Fs, OpenMode, read_file, replace_file};
use dunlin_storage::state_file::{self, corrupt};
use dunlin_types::schema::{Schema, SchemaStamp};
use dunlin_types::{ClusterId, HostId};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;

/// Path of the file.
pub(crate) const FILE: &str = "system/schema";
const HEAD: &str = "dunlin schema 2\n";
/// Rewrite threshold: the file is rewritten once the appended entries exceed both this size and the size of
/// its initial schema.
const REWRITE_THRESHOLD_BYTES: u64 = 256 << 10;
/// Number of hexadecimal digits in a line's checksum.
const SUM_DIGITS: usize = 32;

/// Returns the lowest round of a ballot in an epoch of the ring. The epoch is the upper half of a round, so a vote in one
/// epoch rejects all ballots of the earlier ones.
pub(crate) fn first_round(epoch: u64) -> u64 {
    (epoch << 32) + 1
}

/// Returns the epoch of the ring that a ballot belongs to.
pub(crate) fn epoch_of(ballot: Ballot) -> u64 {
    ballot.round >> 32
}

/// Paxos prepare or accept request for a change of the schema or the ring.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    /// Host id of the proposer.
    pub from: HostId,
    /// Cluster id of the proposer.
    pub cluster: Option<ClusterId>,
    /// Ballot of this attempt. It includes the epoch, which determines the voters.
    pub ballot: Ballot,
    /// Committed schema version to which the deltas in `proposal` and in the response are relative.
    pub base: SchemaStamp,
    /// Value to accept, or `None` for a prepare request.
    pub proposal: Option<SchemaProposal>,
}

/// Value proposed in a Paxos accept request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SchemaProposal {
    /// Schema changes since the request's base version.
    #[serde(with = "schema_json")]
    pub delta: Schema,
    /// The chain of the next epoch, if the proposal is a decision on the ring. `delta` is then empty.
    pub chain: Option<LayoutChain>,
    /// Ballot that is promised along with the accept, so that the same proposer's next change can skip the
    /// prepare phase.
    pub next: Ballot,
}

/// An acceptor's response to a [`VoteRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Vote {
    /// The acceptor promises to reject lower ballots.
    Promised {
        /// Ballot of the latest schema that the acceptor has accepted or knows to be committed.
        latest: Ballot,
        /// Version of the acceptor's latest schema.
        version: SchemaStamp,
        /// Changes in the acceptor's latest schema since the request's base version.
        #[serde(with = "schema_json")]
        delta: Schema,
        /// The chain of that proposal, if it is a decision on the ring.
        chain: Option<LayoutChain>,
    },
    /// The acceptor has accepted the proposal.
    Accepted,
    /// Rejected: the acceptor has already promised the contained ballot, which is at least as high.
    Preempted(Ballot),
    /// Rejected: the acceptor lacks the schema version that the proposal is a delta from; contains the
    /// version that it has.
    Behind(SchemaStamp),
    /// Rejected: the acceptor knows that the ballot's epoch has ended.
    LaterEpoch,
}

/// Serialises a schema within a message as JSON text. Column types nest, and unlike the binary decoder, the JSON
/// parser limits its recursion.
pub(crate) mod schema_json {
    use dunlin_types::schema::Schema;
    use serde::{Deserialize, Deserializer, Serializer, de, ser};

    pub(crate) fn serialize<S: Serializer>(schema: &Schema, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&serde_json::to_string(schema).map_err(ser::Error::custom)?)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Schema, D::Error> {
        serde_json::from_str(&String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

/// One line of the Paxos log `system/schema`: a promise, an accepted proposal or a committed change.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum AcceptorEntry {
    Promise(Ballot),
    /// An accepted proposal. `news` is a delta on the committed schema.
    Accept {
        ballot: Ballot,
        next: Ballot,
        news: Schema,
        chain: Option<LayoutChain>,
    },
    /// A committed change. `news` is a delta on the previously committed schema.
    Choose {
        ballot: Ballot,
        news: Schema,
    },
}

#[derive(Clone, Debug, Default)]
struct SchemaVotes {
    promised: Ballot,
    accepted: Ballot,
    proposal: Arc<Schema>,
    proposed_chain: Option<LayoutChain>,
    chosen: Ballot,
    schema: Arc<Schema>,
}

/// Durable Paxos acceptor for schema changes, backed by `system/schema`. Its methods block on disk I/O.
pub(crate) struct SchemaAcceptor {
    fs: Arc<dyn Fs>,
    votes: SchemaVotes,
    /// Lengths in bytes of (the file, its first entry). `None` if the on-disk content is unknown and the file
    /// must be rewritten.
    written: Option<(u64, u64)>,
}

impl SchemaVotes {
    fn apply(&mut self, entry: &AcceptorEntry) {
        let with = |schema: &Schema, news: &Schema| {
            let mut all = schema.clone();
            all.merge(news);
            Arc::new(all)
        };
        match entry {
            AcceptorEntry::Promise(ballot) => self.promised = *ballot,
            AcceptorEntry::Accept { ballot, next, news, chain } => {
                self.proposed_chain.clone_from(chain);
                self.promised = *next;
                self.accepted = *ballot;
                self.proposal = with(&self.schema, news);
            }
            AcceptorEntry::Choose { ballot, news } => {
                self.chosen = self.chosen.max(*ballot);
                self.schema = with(&self.schema, news);
            }
        }
    }

    /// Returns whether the accepted proposal may still be chosen in `epoch`, or has been without this node's knowledge.
    /// One of an earlier epoch is either part of the schema with which `epoch` began, or void.
    fn is_open(&self, epoch: u64) -> bool {
        self.accepted > self.chosen && epoch_of(self.accepted) >= epoch
    }

    /// Returns the response to a prepare request of `epoch`: the accepted proposal if it is open, or else the committed
    /// schema.
    fn promise(&self, epoch: u64, base: SchemaStamp) -> Vote {
        let (latest, schema, chain) = if self.is_open(epoch) {
            (self.accepted, &self.proposal, self.proposed_chain.clone())
        } else {
            (self.chosen, &self.schema, None)
        };
        Vote::Promised { latest, version: schema.version(), delta: schema.since(base), chain }
    }

    /// Returns the content that the file's digest covers: the version of the committed schema, if there is one. The
    /// bytes of the file would not do, because a crash can tear its last entry.
    fn digested(&self) -> Option<Vec<u8>> {
        let version =
            Some(self.schema.version()).filter(|version| *version != Schema::default().version())?;
        Some(serde_json::to_vec(&version).expect("plain values always serialise to JSON"))
    }

    /// Returns the two entries that reproduce this state in a rewritten file.
    fn to_entries(&self) -> [AcceptorEntry; 2] {
        let news = self.proposal.since(self.schema.version());
        let chain = self.proposed_chain.clone();
        [
            AcceptorEntry::Choose { ballot: self.chosen, news: (*self.schema).clone() },
            AcceptorEntry::Accept { ballot: self.accepted, next: self.promised, news, chain },
        ]
    }
}

fn encode_entry(entry: &AcceptorEntry) -> Vec<u8> {
    let json =
        serde_json::to_string(entry).expect("a schema serialises to JSON: all its map keys are strings");
    let sum = data_encoding::HEXLOWER.encode(&state_file::checksum(json.as_bytes()));
    format!("{sum} {json}\n").into_bytes()
}

fn decode_entry(line: &[u8]) -> Option<AcceptorEntry> {
    let (sum, json) = line.split_at_checked(SUM_DIGITS)?;
    let json = json.strip_prefix(b" ")?.strip_suffix(b"\n")?;
    let is_valid = data_encoding::HEXLOWER.decode(sum).is_ok_and(|sum| sum == state_file::checksum(json));
    if is_valid { serde_json::from_slice(json).ok() } else { None }
}

impl SchemaAcceptor {
    /// Loads the acceptor state from `system/schema`. An unreadable final entry (other than the first) is
    /// treated as a write torn by a crash and ignored.
    pub(crate) fn open(fs: Arc<dyn Fs>) -> io::Result<SchemaAcceptor> {
        let mut acceptor = SchemaAcceptor { fs, votes: SchemaVotes::default(), written: None };
        let bytes = match read_file(&*acceptor.fs, FILE) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(acceptor),
            Err(error) => return Err(error),
        };

        let steps = bytes.strip_prefix(HEAD.as_bytes()).ok_or_else(|| corrupt(FILE, "unknown format"))?;
        let lines: Vec<&[u8]> = steps.split_inclusive(|b| *b == b'\n').collect();
        for (number, line) in lines.iter().enumerate() {
            match decode_entry(line) {
                Some(step) => acceptor.votes.apply(&step),
                // The first entry is written by an atomic file replacement, so a crash cannot tear it.
                None if number > 0 && number + 1 == lines.len() => {
                    tracing::info!(line = number + 2, "ignoring an interrupted write at the end of {FILE}");
                    return Ok(acceptor);
                }
                None => {
                    return Err(corrupt(FILE, &format!("line {} does not match its checksum", number + 2)));
                }
            }
        }
        if lines.is_empty() {
            return Err(corrupt(FILE, "the file is truncated"));
        }

        // `written` stays `None`, which forces a rewrite before any append: after a failed fsync in the
        // previous run, the page cache may show data that is not on disk.
        Ok(acceptor)
    }

    /// Deletes the schema file, discarding all Paxos votes and the committed schema.
    pub(crate) fn reset(&mut self) -> io::Result<()> {
        let fs = &*self.fs;
        file_digests::change(fs, FILE, None, || match fs.remove(FILE) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => fs.sync_dir(state_file::DIR),
        })?;
        *self = SchemaAcceptor::open(self.fs.clone())?;
        Ok(())
    }

    /// Returns whether the committed schema is the one that this node last wrote.
    pub(crate) fn matches_digest(&self) -> io::Result<bool> {
        file_digests::matches(&*self.fs, FILE, self.votes.digested().as_deref())
    }

    /// Makes the committed schema the only one that matches its digest.
    pub(crate) fn accept_digest(&self) -> io::Result<()> {
        file_digests::change(&*self.fs, FILE, self.votes.digested().as_deref(), || Ok(()))
    }

    /// Returns the committed schema.
    pub(crate) fn schema(&self) -> &Arc<Schema> {
        &self.votes.schema
    }

    /// Returns the ballot under which the schema is known to be committed.
    pub(crate) fn ballot(&self) -> Ballot {
        self.votes.chosen
    }

    /// Returns the ballot of an accepted proposal whose outcome this node does not know, given its `epoch`. The change
    /// may already have been reported to a client as committed.
    pub(crate) fn undecided_vote(&self, epoch: u64) -> Option<Ballot> {
        let SchemaVotes { accepted, proposal, proposed_chain, schema, .. } = &self.votes;
        let is_change = proposed_chain.is_some() || proposal.version() != schema.version();
        (is_change && self.votes.is_open(epoch)).then_some(*accepted)
    }

    /// Returns the epoch that the accepted proposal would start, or zero if it is no open decision on the ring.
    pub(crate) fn accepted_epoch(&self) -> u64 {
        self.votes.proposed_chain.as_ref().filter(|_| self.votes.is_open(0)).map_or(0, LayoutChain::epoch)
    }

    /// Returns the highest promised or committed ballot. Lower ballots are rejected.
    pub(crate) fn promised(&self) -> Ballot {
        self.votes.promised.max(self.votes.chosen)
    }

    /// Votes on a Paxos prepare or accept request, returning only once the vote is durable. The caller must
    /// check that the ballot's epoch is its own.
    pub(crate) fn vote(&mut self, request: &VoteRequest) -> io::Result<Vote> {
        let VoteRequest { ballot, base, .. } = *request;
        let promise = Promise(self.promised());
        let Some(proposal) = &request.proposal else {
            if let Err(Preempted(promised)) = promise.check_prepare(ballot) {
                return Ok(Vote::Preempted(promised));
            }
            self.write(AcceptorEntry::Promise(ballot))?;
            assert!(self.written.is_some(), "invariant D4: a promise is durable before it is sent");
            return Ok(self.votes.promise(epoch_of(ballot), base));
        };

        // `next` replaces the promise, so it must not be lower.
        if proposal.next < ballot {
            let reason = "the next ballot of a schema proposal is lower than its own";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        if proposal.chain.as_ref().is_some_and(|chain| chain.epoch() != epoch_of(ballot) + 1) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the proposed ring does not start the next epoch",
            ));
        }
        if let Err(Preempted(promised)) = promise.check_accept(ballot) {
            return Ok(Vote::Preempted(promised));
        }

        let version = self.votes.schema.version();
        // Merging a delta onto an older schema would omit the changes in between.
        if version < base {
            return Ok(Vote::Behind(version));
        }

        let SchemaProposal { delta: news, chain, next } = proposal.clone();
        self.write(AcceptorEntry::Accept { ballot, next, news, chain })?;
        assert!(
            self.written.is_some() && self.votes.accepted == ballot,
            "invariant D4: a vote is durable before it is sent"
        );
        Ok(Vote::Accepted)
    }

    /// Durably records a schema delta that was committed under `ballot` or a later one.
    pub(crate) fn commit(&mut self, ballot: Ballot, news: &Schema) -> io::Result<()> {
        self.write(AcceptorEntry::Choose { ballot, news: news.clone() })
    }

    fn write(&mut self, step: AcceptorEntry) -> io::Result<()> {
        // Change a copy, so that a failed write leaves no vote in memory that is not on disk.
        let mut votes = self.votes.clone();
        votes.apply(&step);
        assert!(votes.promised >= self.votes.promised, "invariant L6: a promise is never lowered");

        // Take `written` so that it stays `None` on failure: the end of the file is then unknown.
        let written =
            self.written.take().filter(|(end, first)| *end < first + REWRITE_THRESHOLD_BYTES.max(*first));
        let fs = &*self.fs;
        let write = || match written {
            Some((end, first)) => {
                let line = encode_entry(&step);
                fs.open(FILE, OpenMode::Write)?.write_synced_at(end, &line)?;
                Ok((end + line.len() as u64, first))
            }
            None => {
                let steps = votes.to_entries().map(|step| encode_entry(&step));
                let bytes = [HEAD.as_bytes(), &steps.concat()].concat();
                replace_file(fs, FILE, &bytes)?;
                Ok((bytes.len() as u64, steps[0].len() as u64))
            }
        };

        self.written = Some(file_digests::change(fs, FILE, votes.digested().as_deref(), write)?);
        self.votes = votes;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
