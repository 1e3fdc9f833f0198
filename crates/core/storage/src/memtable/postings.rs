//! A memtable's secondary indexes: ordered sets of (term, token, key), or for vectors lists of codes.
//!
//! Invariant R6: every term of an entry has a posting. A write removes the postings of the terms that it
//! overwrites, except in rows with large collections. Codes are never removed.

use super::RwLock;
use super::shard::Shard;
use crate::codes::CodeWriter;
use crate::cursor::SeekPosition;
use crate::terms::{TermExtractor, TermRange, term_prefix};
use dunlin_types::{Token, TokenRange};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of token bits that select a stripe. A lookup searches every stripe, so there are fewer than shards.
const STRIPE_BITS: u32 = 3;
/// Size in bytes above which a write does not read a row with operands, so that adding an element to a collection
/// takes constant time.
const COMPARED_BYTES_MAX: usize = 2048;
/// Maximum number of postings that a lookup of a range of terms sorts. With more, it scans the memtable.
const RANGE_POSTINGS_MAX: usize = 2048;
/// Estimated memory of a posting without its key and the rest of its term, assuming that nodes are two thirds full on average.
const POSTING_BYTES: usize = size_of::<MemtablePosting>() * 3 / 2 + 8;
/// Estimated memory of a row of a vector index without its key and codes, assuming that the list is two thirds full.
const ROW_BYTES: usize = size_of::<(Token, Box<[u8]>)>() * 3 / 2 + 8;

/// A term as its [prefix](term_prefix) and the remaining bytes, so that most comparisons follow no pointer. It sorts as
/// terms do, except that short ones are equal if they differ only in trailing zeros.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SplitTerm(u64, u64, Box<[u8]>);

impl SplitTerm {
    fn new(term: &[u8]) -> SplitTerm {
        let prefix = term_prefix(term).to_be_bytes();
        let half = |number: usize| u64::from_be_bytes(prefix.as_chunks().0[number]);
        SplitTerm(half(0), half(1), term.get(prefix.len()..).unwrap_or_default().into())
    }

    /// Returns the estimated memory of a posting of this term, in bytes.
    fn posting_bytes(&self, key: &[u8]) -> usize {
        POSTING_BYTES + self.2.len() + key.len()
    }
}

type MemtablePosting = (SplitTerm, Token, Box<[u8]>);

/// The terms of one record, sorted and distinct.
#[derive(Default, PartialEq, Eq)]
pub(super) struct RecordTerms(SmallVec<SplitTerm, 2>);

impl RecordTerms {
    fn without(&self, other: &RecordTerms) -> impl Iterator<Item = &SplitTerm> {
        self.0.iter().filter(|term| other.0.binary_search(term).is_err())
    }
}

#[derive(Default)]
pub(super) struct PostingStripe {
    postings: BTreeSet<MemtablePosting>,
    /// The codes of a vector index, and the rows that they name by number.
    pub(super) codes: CodeWriter,
    pub(super) rows: Vec<(Token, Box<[u8]>)>,
    bytes: usize,
    /// Highest value of `bytes` so far, because the size of a memtable never decreases.
    peak_bytes: usize,
}

/// One secondary index of a memtable.
pub(super) struct MemtableIndex {
    pub(super) extractor: Arc<dyn TermExtractor>,
    /// Lock order: after the shard.
    stripes: [RwLock<PostingStripe>; 1 << STRIPE_BITS],
}

impl MemtableIndex {
    pub(super) fn new(extractor: Arc<dyn TermExtractor>) -> MemtableIndex {
        MemtableIndex { extractor, stripes: Default::default() }
    }

    pub(super) fn stripe(&self, token: Token) -> &RwLock<PostingStripe> {
        &self.stripes[usize::from(token.0.to_be_bytes()[0] >> (u8::BITS - STRIPE_BITS))]
    }

    pub(super) fn terms(&self, key: &[u8], record: &[u8]) -> RecordTerms {
        let mut terms = SmallVec::new();
        self.extractor.terms(key, record, &mut |term| terms.push(SplitTerm::new(term)));
        terms.sort_unstable();
        terms.dedup();
        RecordTerms(terms)
    }

    /// Replaces an entry's postings atomically by those of `record`, and returns the growth in bytes.
    pub(super) fn replace(&self, token: Token, key: &[u8], old: &RecordTerms, record: &[u8]) -> u64 {
        if self.extractor.similarity().is_some() {
            return self.add_codes(token, key, old, record);
        }

        let new = &self.terms(key, record);
        if old == new {
            return 0;
        }

        let mut stripe = self.stripe(token).write();
        for term in old.without(new) {
            if stripe.postings.remove(&(term.clone(), token, key.into())) {
                stripe.bytes -= term.posting_bytes(key);
            }
        }
        for term in new.without(old) {
            if stripe.postings.insert((term.clone(), token, key.into())) {
                stripe.bytes += term.posting_bytes(key);
            }
        }

        // The size of a memtable never falls, so only growth beyond the peak counts.
        let grown = stripe.bytes.saturating_sub(stripe.peak_bytes);
        stripe.peak_bytes += grown;
        grown as u64
    }

    /// Adds the codes of the vectors in `record` that the entry did not have, and returns the growth in bytes.
    fn add_codes(&self, token: Token, key: &[u8], old: &RecordTerms, record: &[u8]) -> u64 {
        let mut stripe = self.stripe(token).write();
        let row = u32::try_from(stripe.rows.len()).expect("a memtable is flushed long before");
        let is_new = |term: &[u8]| old.0.is_empty() || !old.0.contains(&SplitTerm::new(term));
        let Some(bytes) = stripe.codes.push(&*self.extractor, (key, record), row, is_new) else { return 0 };
        stripe.rows.push((token, key.into()));
        (bytes + ROW_BYTES + key.len()) as u64
    }

    /// Returns, in order, the first `limit` keys from `from` on that are in its stripe and may have one of `terms`.
    /// Returns `None` if a range of terms has too many postings.
    pub(super) fn keys(
        &self,
        terms: &TermRange,
        from: &SeekPosition,
        limit: usize,
    ) -> Option<Vec<SeekPosition>> {
        let stripe = self.stripe(from.token).read();
        let between = |first: MemtablePosting, last: SplitTerm| {
            let postings = stripe.postings.range(first..).take_while(move |(term, ..)| *term <= last);
            postings.map(|(_, token, key)| (*token, &**key))
        };
        let copy = |(token, key)| SeekPosition::at(token, key);

        if terms.start() == terms.end() {
            let term = SplitTerm::new(terms.start());
            return Some(
                between((term.clone(), from.token, from.key[..].into()), term)
                    .take(limit)
                    .map(copy)
                    .collect(),
            );
        }

        // Postings are ordered by term, so all those of a range must be read to order them by key.
        let first = (SplitTerm::new(terms.start()), Token(0), Box::default());
        let mut postings = between(first, SplitTerm::new(terms.end()));
        let is_unread = |key: &(Token, &[u8])| *key >= (from.token, &from.key[..]);
        let mut keys: Vec<_> = postings.by_ref().take(RANGE_POSTINGS_MAX).filter(is_unread).collect();
        if postings.next().is_some() {
            return None;
        }
        keys.sort_unstable();
        keys.dedup();
        Some(keys.into_iter().take(limit).map(copy).collect())
    }
}

/// Returns all tokens of the stripe that has `token`.
pub(super) fn stripe_tokens(token: Token) -> TokenRange {
    let within = u64::MAX >> STRIPE_BITS;
    TokenRange { first: Token(token.0 & !within), last: Token(token.0 | within) }
}

/// Returns the first token of the stripe after that of `token`.
pub(super) fn next_stripe(token: Token) -> Option<Token> {
    stripe_tokens(token).last.0.checked_add(1).map(Token)
}

/// Returns the record of a key, unless it has operands and is too large to be merged by every write.
pub(super) fn comparable_record<'a>(shard: &'a Shard, token: Token, key: &[u8]) -> Option<&'a [u8]> {
    let (at, header) = shard.entries(token)?.find(key)?;
    let is_cheap = shard
        .arena
        .large(&header)
        .is_none_or(|large| !large.has_operands() || large.unmerged_bytes() <= COMPARED_BYTES_MAX);
    is_cheap.then(|| shard.arena.record(at, &header))
}
