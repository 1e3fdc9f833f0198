//! A replica's side of one step of an index query: the list of its candidates, and where the step ends.

use crate::scan_step::{RowVerdict, stored_key};
use bytes::Bytes;
use dunlin_peers::message::scan::{
    CandidateOutput, IndexCandidate, IndexStepReply, IndexStepRequest, ScanStepRequest,
};
use dunlin_peers::store::StoreError;
use dunlin_types::partition::key::{self, END};
use dunlin_types::{RecordBytes, TableDef, Token, TokenRange};
use std::ops::ControlFlow;
use xxhash_rust::xxh3::xxh3_128;

/// Number of keys that a short step may examine, whether or not they are candidates.
const SHORT_KEYS_MAX: u32 = 2 * IndexStepRequest::SHORT_CANDIDATES;
/// Number of bytes that a short step may examine.
const SHORT_BYTES_MAX: u32 = 128 << 10;

/// Builds the response to a step from the records that a store finds. Does not allocate for each record.
pub struct CandidateList<'a> {
    request: &'a IndexStepRequest,
    is_clustered: bool,
    /// Numbers of keys and bytes that may still be examined, and of candidates and bytes that may still be added.
    examine_left: (u32, usize),
    add_left: (u32, usize),
    last: (Token, Vec<u8>),
    is_full: bool,
    /// Keys, and the records to return.
    buffer: Vec<u8>,
    listed: Vec<ListedRow>,
    /// In a vector search, the score below which rows are left out.
    floor: Option<f64>,
}

struct ListedRow {
    token: Token,
    digest: [u8; 16],
    score: Option<u64>,
    verdict: Option<RowVerdict>,
    /// End offsets of the key and the record in the buffer.
    ends: (usize, usize),
}

impl<'a> CandidateList<'a> {
    /// Starts a step. A short one examines so little that it can run on a worker.
    pub fn new(table: &TableDef, request: &'a IndexStepRequest, is_short: bool) -> CandidateList<'a> {
        let (keys, bytes) = if is_short {
            (SHORT_KEYS_MAX, SHORT_BYTES_MAX)
        } else {
            (ScanStepRequest::RECORDS_MAX, ScanStepRequest::BYTES_MAX)
        };
        CandidateList {
            request,
            is_clustered: table.is_clustered(),
            examine_left: (keys, bytes as usize),
            add_left: (request.candidates, request.bytes.max(1) as usize),
            last: (Token(0), Vec::new()),
            is_full: false,
            buffer: Vec::new(),
            listed: Vec::new(),
            floor: None,
        }
    }

    /// Prepares for the rows of a vector search, whose number is already limited.
    pub fn set_floor(&mut self, floor: Option<f64>) {
        self.floor = floor;
        self.add_left.0 = IndexStepRequest::CANDIDATES_MAX;
    }

    /// Moves on to the next key, whose record has `bytes` bytes and need not be a candidate. Breaks if the step
    /// ends before it, which it never does at the first key.
    pub fn advance(&mut self, token: Token, key: &[u8], bytes: usize) -> ControlFlow<()> {
        self.is_full = [self.examine_left, self.add_left].iter().any(|left| left.0 == 0 || left.1 == 0);
        if self.is_full {
            // This saves the step that would look for further candidates in the partition.
            if self.is_clustered
                && let Some((prefix, _)) = key::split(&self.last.1)
                && !key.starts_with(prefix)
            {
                self.last.1 = [prefix, &[END]].concat();
            }
            return ControlFlow::Break(());
        }
        self.examine_left = (self.examine_left.0 - 1, self.examine_left.1.saturating_sub(key.len() + bytes));
        self.last.0 = token;
        key.clone_into(&mut self.last.1);
        ControlFlow::Continue(())
    }

    /// Lists the record of the current key, or before it the static row of its partition. Only a row that a
    /// vector index has found has a `score`. `filter` is called only if more than the digest was requested.
    pub fn add(
        &mut self,
        key: &[u8],
        record: &[u8],
        score: Option<f64>,
        filter: impl FnOnce() -> RowVerdict,
    ) {
        let token = self.last.0;
        let verdict = self.request.data_tokens.overlaps(TokenRange::single(token)).then(filter);
        self.add_left.0 = self.add_left.0.saturating_sub((key == self.last.1).into());
        self.add_left.1 = self.add_left.1.saturating_sub(key.len() + record.len());
        self.buffer.extend_from_slice(key);
        let key_end = self.buffer.len();
        if matches!(verdict, Some(RowVerdict::Return | RowVerdict::ReturnWithRows)) {
            self.buffer.extend_from_slice(record);
        }
        let digest = xxh3_128(record).to_le_bytes();
        let score = score.map(f64::to_bits);
        self.listed.push(ListedRow { token, digest, score, verdict, ends: (key_end, self.buffer.len()) });
    }

    /// Returns the response.
    ///
    /// # Errors
    ///
    /// Fails if a key has an invalid length.
    pub fn finish(self, is_built: bool) -> Result<IndexStepReply, StoreError> {
        let buffer = Bytes::from(self.buffer);
        let mut start = 0;
        let mut candidates = Vec::with_capacity(self.listed.len());
        for ListedRow { token, digest, score, verdict, ends: (middle, end) } in self.listed {
            let output = match verdict {
                None => CandidateOutput::Digest,
                Some(RowVerdict::Skip) => CandidateOutput::Skipped,
                Some(RowVerdict::Count) => CandidateOutput::Counted,
                Some(RowVerdict::Return | RowVerdict::ReturnWithRows) => {
                    CandidateOutput::Record(RecordBytes::new(buffer.slice(middle..end)))
                }
            };
            let key = stored_key(buffer.slice(start..middle))?;
            candidates.push(IndexCandidate { token, key, digest, score, output });
            start = end;
        }

        let end = if self.is_full { Some((self.last.0, stored_key(self.last.1.into())?)) } else { None };
        Ok(IndexStepReply { candidates, end, is_built, floor: self.floor.map(f64::to_bits) })
    }
}
