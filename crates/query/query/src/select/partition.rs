//! The progress of a read in one partition, and the requests for its next rows. Without clustering columns, a partition
//! is a single row.

use super::cursor::ReadPosition;
use crate::context_token::BadToken;
use crate::error::QueryError;
use crate::services::ClientServices;
use dunlin_planner::operation::{Partitions, SelectOperation};
use dunlin_replication::coordinator::GetRequest;
use dunlin_replication::message::scan::ScanSource;
use dunlin_types::partition::{Cut, KeyRange, KeyRanges, Slice, key};
use dunlin_types::{Context, ErrorCode, Key, RecordBytes, TableDef, Token};
use std::sync::Arc;
use std::time::Duration;

pub(super) enum PartitionProgress {
    NotStarted,
    UpTo(Cut),
    Done,
}

/// State of a statement's read of one partition.
pub(super) struct PartitionReader<'a> {
    pub request: &'a SelectOperation,
    token: Token,
    /// Key of the partition or, with clustering columns, its prefix.
    pub key: Key,
    pub progress: PartitionProgress,
    /// Number of rows returned from the partition, on all pages.
    pub returned: u64,
    /// Number of fallbacks that answered the last fetch.
    pub fallbacks: u32,
}

impl<'a> PartitionReader<'a> {
    pub fn new(request: &'a SelectOperation, token: Token, key: Key) -> PartitionReader<'a> {
        PartitionReader {
            request,
            token,
            key,
            progress: PartitionProgress::NotStarted,
            returned: 0,
            fallbacks: 0,
        }
    }

    /// Creates the reader of a partition that the statement names.
    #[inline]
    pub fn of_key(request: &'a SelectOperation, partition: &Key) -> Result<PartitionReader<'a>, QueryError> {
        let key = request.table.storage_key(partition, &[]).map_err(key_too_long)?;
        Ok(PartitionReader::new(request, Token(0), key))
    }

    /// Creates the reader of the partition in which the previous page ended.
    pub fn resume(
        request: &'a SelectOperation,
        ReadPosition { token, key, within }: ReadPosition,
    ) -> PartitionReader<'a> {
        let cut = if request.reversed { Cut::From } else { Cut::Before };
        let (progress, returned) = within
            .map_or((PartitionProgress::Done, 0), |(at, rows)| (PartitionProgress::UpTo(cut(at)), rows));
        PartitionReader { request, token, key, progress, returned, fallbacks: 0 }
    }

    pub fn is_done(&self) -> bool {
        matches!(self.progress, PartitionProgress::Done) || self.wanted() == 0
    }

    /// Returns whether a slice has been read, and more remain.
    pub fn is_partly_read(&self) -> bool {
        matches!(self.progress, PartitionProgress::UpTo(_))
    }

    /// Returns the position from which [`PartitionReader::resume`] continues.
    pub fn position(&self) -> ReadPosition {
        let within = match &self.progress {
            PartitionProgress::UpTo(Cut::Before(at) | Cut::From(at)) => Some(at.clone()),
            PartitionProgress::NotStarted if self.request.reversed => Some(KeyRange::rows().end),
            PartitionProgress::NotStarted => Some(KeyRange::rows().start),
            PartitionProgress::Done => None,
        };
        ReadPosition {
            token: self.token,
            key: self.key.clone(),
            within: within.map(|at| (at, self.returned)),
        }
    }

    /// Returns the number of rows that the partition may still contribute.
    pub fn wanted(&self) -> u64 {
        let request = self.request;
        let sorted_limit = request.limit.filter(|_| request.sorts_partitions && !request.is_total());
        let limits = [request.per_partition_limit, request.distinct.then_some(1), sorted_limit];
        limits.into_iter().flatten().min().unwrap_or(u64::MAX).saturating_sub(self.returned)
    }

    /// Reads a slice of up to `rows` of the remaining rows, to be passed to [`Self::add`].
    pub async fn fetch(
        &mut self,
        services: &ClientServices,
        rows: u64,
        timeout: Duration,
    ) -> Result<Option<RecordBytes>, QueryError> {
        let get = self.get_request(services, rows, timeout)?;
        let outcome = services.coordinator.get(&get).await?;
        self.fallbacks = outcome.fallbacks;
        Ok(outcome.record)
    }

    /// Returns the request for up to `rows` of the remaining rows.
    #[inline(always)]
    pub fn get_request(
        &self,
        services: &ClientServices,
        rows: u64,
        timeout: Duration,
    ) -> Result<GetRequest, QueryError> {
        let SelectOperation { table, reversed, consistency, after, is_strict, partitions, .. } = self.request;
        let rows = u32::try_from(rows).unwrap_or(u32::MAX).clamp(1, Slice::ROWS_MAX);
        Ok(GetRequest {
            table: Arc::clone(table),
            key: self.key.clone(),
            slice: table.is_clustered().then(|| Slice {
                reversed: *reversed,
                rows,
                ..Slice::new(self.ranges())
            }),
            consistency: consistency.without_paxos(),
            timeout,
            after: after.as_ref().map(|token| self.open_context(services, token)).transpose()?,
            // A scan or an index query also reads by key, and must not mix what owners and fallbacks have.
            is_strict: *is_strict
                || consistency.serial().is_some()
                || !matches!(partitions, Partitions::Keys(_)),
        })
    }

    /// Returns the remaining rows as the source of a step.
    pub fn scan_source(&self, services: &ClientServices) -> Result<ScanSource, QueryError> {
        let token = services
            .view()
            .read_layout()
            .ok_or_else(QueryError::no_cluster)?
            .token(&self.request.table, &self.key);
        Ok(ScanSource::Partition {
            token,
            prefix: self.key.clone(),
            ranges: self.ranges(),
            reversed: self.request.reversed,
        })
    }

    fn ranges(&self) -> KeyRanges {
        match &self.progress {
            PartitionProgress::UpTo(cut) => cut.remaining(&self.request.rows),
            _ => self.request.rows.iter().cloned().collect(),
        }
    }

    /// Returns the key suffix of the row that a single-row statement names.
    pub fn single_row(&self) -> &[u8] {
        self.request.rows.first().map_or(&[], |range| &range.start)
    }

    fn open_context(&self, services: &ClientServices, token: &str) -> Result<Context, QueryError> {
        let key = Key::new([self.key.as_bytes(), self.single_row()].concat()).map_err(key_too_long)?;
        match services.tokens().ok_or_else(QueryError::no_cluster)?.open(&self.request.table, &key, token) {
            // The `TRUNCATE` has deleted all that the token covers, and every read reflects it.
            Err(BadToken::Truncated) => Ok(Context::new()),
            opened => Ok(opened?),
        }
    }
}

/// Splits a storage key into prefix and suffix. Without clustering columns, the whole key is the prefix.
pub(crate) fn split<'a>(table: &TableDef, key: &'a Key) -> (&'a [u8], &'a [u8]) {
    let key = key.as_bytes();
    if table.is_clustered() { key::split(key).unwrap_or_default() } else { (key, &[]) }
}

pub(crate) fn key_too_long(error: impl std::fmt::Display) -> QueryError {
    QueryError::not_applied(ErrorCode::TooLarge, error.to_string())
}
