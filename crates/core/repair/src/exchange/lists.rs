//! The initiator's comparison of token ranges: within wide partitions by chunks, and then by lists of summaries.

use super::diff::RecordListDiff;
use super::initiator::{Exchange, RangeDiffBatch, RepairError};
use crate::merkle::chunk_scan::ChunkScan;
use crate::merkle::read::{CONCURRENT_SLICES, ListBudget};
use crate::merkle::tree::HashSum;
use dunlin_peers::message::repair::{
    ChunkSummary, KeySlice, KeySummary, RepairRequest, RepairResponse, SLICES_MAX, TokenTail,
};
use dunlin_types::{Key, Micros, Position, Token, TokenRange};
use std::collections::{BTreeSet, VecDeque};

/// Parts of a table that may differ, and have yet to be compared.
#[derive(Default)]
pub(super) struct PendingSlices {
    /// Slices to list.
    slices: VecDeque<KeySlice>,
    /// Wide partitions, whose chunks are compared first.
    wide: Vec<TokenTail>,
    /// Tokens of the caller's choice. Each is removed if one of its records differs.
    pub(super) equal: BTreeSet<Token>,
}

impl PendingSlices {
    /// Adds a token range, in which the ascending tokens `wide` are wide partitions.
    pub(super) fn add(&mut self, mut tokens: TokenRange, wide: &[Token], horizon: Micros) {
        for &token in wide {
            debug_assert!(tokens.contains(token), "the slices must cover the range exactly once");
            self.wide.push(TokenTail { token, after: None, horizon });
            if tokens.first < token {
                self.slices.push_back(KeySlice::of_range(
                    TokenRange { last: Token(token.0 - 1), ..tokens },
                    horizon,
                ));
            }
            if token == tokens.last {
                return;
            }
            tokens.first = Token(token.0 + 1);
        }
        self.slices.push_back(KeySlice::of_range(tokens, horizon));
    }

    /// Puts back the part of a slice that follows `cut`, which lies in a wide partition if `is_wide` is set.
    fn resume(&mut self, slice: KeySlice, (token, key): Position, is_wide: bool) {
        let KeySlice { tokens, horizon, .. } = slice;
        if !is_wide {
            let tokens = TokenRange { first: token, ..tokens };
            return self.slices.push_front(KeySlice { tokens, after: Some((token, key)), ..slice });
        }
        self.wide.push(TokenTail { token, after: Some(key), horizon });
        if token < tokens.last {
            self.slices
                .push_front(KeySlice::of_range(TokenRange { first: Token(token.0 + 1), ..tokens }, horizon));
        }
    }
}

impl Exchange<'_> {
    /// Compares all that is pending, and transfers the records that differ.
    pub(super) async fn compare_pending(
        &self,
        pending: &mut PendingSlices,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        self.compare_lists(pending, true, ranges).await?;
        for tail in std::mem::take(&mut pending.wide) {
            self.compare_chunks(tail, pending, ranges).await?;
        }
        self.compare_lists(pending, false, ranges).await
    }

    /// Compares the chunks of a wide partition, and adds the slices that differ to `pending`.
    ///
    /// Sums are compared between the boundaries that both replicas have. One lacks a boundary if it lacks that
    /// row, or has larger chunks.
    async fn compare_chunks(
        &self,
        tail: TokenTail,
        pending: &mut PendingSlices,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let mut scan = ChunkScan::new(self.reader, self.hasher, self.table, tail.clone());
        let mut unlisted = tail.clone();
        let mut uncompared = tail;
        let mut mine = scan.next().await?;
        let mut my_sum = mine.read.sum;
        let mut their_sum = HashSum::default();

        loop {
            for ChunkSummary { last, sum } in self.peer_chunks(&mut unlisted).await? {
                their_sum = their_sum + HashSum::from_digest(sum);
                while ends_before(mine.last.as_ref(), last.as_ref()) {
                    mine = scan.next().await?;
                    my_sum = my_sum + mine.read.sum;
                }
                if mine.last != last {
                    continue;
                }
                if std::mem::take(&mut my_sum) != std::mem::take(&mut their_sum) {
                    pending.slices.push_back(KeySlice::of_token(uncompared.clone(), last.clone()));
                }
                uncompared.after = last;
            }

            // Listing as the slices accumulate bounds their memory, however wide the partition is.
            if pending.slices.len() >= SLICES_MAX {
                self.compare_lists(pending, false, ranges).await?;
            }
            if unlisted.after.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns the peer's first chunks of `tail`, and sets the start of `tail` to the end of the last of them.
    async fn peer_chunks(&self, tail: &mut TokenTail) -> Result<Vec<ChunkSummary>, RepairError> {
        let request = RepairRequest::Chunks { table: self.table, purpose: self.purpose, tail: tail.clone() };
        let RepairResponse::Chunks(chunks) = self.peer.request(request).await? else {
            return Err(RepairError::Protocol("wrong response type for Chunks"));
        };
        let ends = tail.after.iter().map(Some).chain(chunks.iter().map(|chunk| chunk.last.as_ref()));
        let ascends = ends.is_sorted_by(|a, b| ends_before(*a, *b));
        let last = chunks.last().filter(|_| ascends);
        tail.after.clone_from(
            &last.ok_or(RepairError::Protocol("a list of chunks is empty or out of order"))?.last,
        );
        Ok(chunks)
    }

    /// Lists all pending slices on both replicas, and transfers the records that differ. With `defers_wide`, the
    /// rest of a partition that turns out to be wide on the peer is left to a comparison of chunks.
    async fn compare_lists(
        &self,
        pending: &mut PendingSlices,
        defers_wide: bool,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        while !pending.slices.is_empty() {
            let (lists, mut cut) = self.peer_lists(&pending.slices).await?;
            let listed: Vec<KeySlice> = pending.slices.drain(..lists.len()).collect();

            let mut found = RecordListDiff::default();
            let mut short = Vec::new().into_iter();
            for (index, theirs) in lists.iter().enumerate() {
                if index.is_multiple_of(CONCURRENT_SLICES) {
                    let next = &listed[index..listed.len().min(index + CONCURRENT_SLICES)];
                    short = self.reader.short_lists(self.table, next).await?.into_iter();
                }
                let mut slice = listed[index].clone();
                // The peer stops at its size limit, so only the last list can be truncated.
                if let Some(cut) = cut.take_if(|_| index + 1 == lists.len()) {
                    // A truncation point that does not advance would make this loop run forever.
                    if !slice.tokens.contains(cut.0) || slice.after.as_ref() >= Some(&cut) {
                        return Err(RepairError::Protocol(
                            "a truncated record list has an invalid end position",
                        ));
                    }
                    let rows = theirs.iter().rev().take_while(|listed| listed.token == cut.0).count();
                    let is_wide = rows == theirs.len() || rows as u64 >= self.reader.wide_records();
                    pending.resume(slice.clone(), cut.clone(), defers_wide && is_wide);
                    slice.upto = Some(cut);
                }
                match short.next().flatten().filter(|_| slice.upto.is_none()) {
                    Some(mine) => found.add(mine, theirs),
                    None => self.compare_slice(slice, theirs, &mut found, pending, ranges).await?,
                }
                if found.is_full() {
                    self.transfer(std::mem::take(&mut found), pending, ranges).await?;
                }
            }

            self.transfer(found, pending, ranges).await?;
        }
        Ok(())
    }

    /// Returns the peer's lists of at least one of the first slices, and the position after which the last list
    /// was truncated.
    async fn peer_lists(
        &self,
        slices: &VecDeque<KeySlice>,
    ) -> Result<(Vec<Vec<KeySummary>>, Option<Position>), RepairError> {
        let table = self.table;
        let purpose = self.purpose;
        let mut budget = ListBudget::MESSAGE;
        let fits = |slice: &&KeySlice| {
            for (_, key) in slice.after.iter().chain(&slice.upto) {
                budget.spend(Some(key));
            }
            !budget.is_spent()
        };
        let asked: Vec<KeySlice> = slices.iter().take(SLICES_MAX).take_while(fits).cloned().collect();

        let count = asked.len();
        let request = RepairRequest::List { table, purpose, slices: asked };
        let RepairResponse::Lists { lists, cut } = self.peer.request(request).await? else {
            return Err(RepairError::Protocol("wrong response type for List"));
        };
        // An empty response would make no progress, and extra lists would have no slice to match.
        if lists.is_empty() || lists.len() > count {
            return Err(RepairError::Protocol("wrong number of lists in the response to List"));
        }
        Ok((lists, cut))
    }

    /// Compares the local records of a slice with the peer's list. Local records are listed in bounded pieces.
    async fn compare_slice(
        &self,
        mut slice: KeySlice,
        mut theirs: &[KeySummary],
        found: &mut RecordListDiff,
        pending: &mut PendingSlices,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        loop {
            let mut budget = ListBudget::MESSAGE;
            let (mine, cut) = self.reader.list(self.table, slice.clone(), &mut budget).await?;
            let until = cut.as_ref().map_or(theirs.len(), |(token, key)| {
                theirs.partition_point(|other| (other.token, &other.key) <= (*token, key))
            });
            let (piece, rest) = theirs.split_at(until);
            found.add(mine, piece);
            if cut.is_none() {
                return Ok(());
            }
            if found.is_full() {
                self.transfer(std::mem::take(found), pending, ranges).await?;
            }
            theirs = rest;
            slice.after = cut;
        }
    }

    /// Transfers differing records, and notes that their tokens were not equal.
    async fn transfer(
        &self,
        found: RecordListDiff,
        pending: &mut PendingSlices,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let theirs = found.theirs.iter().map(|(token, _)| token);
        for token in theirs.chain(found.mine.iter().map(|(token, ..)| token)) {
            pending.equal.remove(token);
        }
        self.reconcile(found, ranges).await
    }
}

/// Compares the upper bounds of two chunks; `None` is the end of the token.
fn ends_before(first: Option<&Key>, second: Option<&Key>) -> bool {
    (first.is_none(), first) < (second.is_none(), second)
}
