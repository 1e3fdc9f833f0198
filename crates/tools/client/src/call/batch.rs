//! Batches of independent writes.

use super::write::{WriteKeyCall, WriteReceipt};
use crate::dispatch::{CONCURRENCY_MAX, CallDeadline, Dispatch};
use crate::error::ClientError;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::future::IntoFuture;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// A batch of independent writes, created by [`crate::Client::batch`].
///
/// Each write keeps its own options and request id and is retried separately. After a write fails, later
/// writes to the same key are not sent ([`ClientError::NotSent`]).
#[derive(Debug, Clone)]
#[must_use = "a batch does nothing until it is awaited"]
pub struct BatchCall<'a> {
    dispatch: &'a Arc<Dispatch>,
    writes: Vec<WriteKeyCall<'a>>,
    timeout: Option<Duration>,
}

impl<'a> BatchCall<'a> {
    pub(crate) fn new(dispatch: &'a Arc<Dispatch>, writes: Vec<WriteKeyCall<'a>>) -> BatchCall<'a> {
        BatchCall { dispatch, writes, timeout: None }
    }

    /// Adds a write to the batch.
    pub fn push(&mut self, write: WriteKeyCall<'a>) {
        self.writes.push(write);
    }

    /// Overrides the client's timeout. It applies to the batch as a whole.
    pub fn timeout(mut self, timeout: Duration) -> BatchCall<'a> {
        self.timeout = Some(timeout);
        self
    }
}

impl<'a> IntoFuture for BatchCall<'a> {
    type Output = BatchResults;
    type IntoFuture = BoxFuture<'a, BatchResults>;

    fn into_future(self) -> Self::IntoFuture {
        let deadline = self.dispatch.deadline(self.timeout);
        let mut by_key: BTreeMap<_, Vec<(usize, WriteKeyCall<'a>)>> = BTreeMap::new();
        let paths: BTreeSet<_> = self.writes.iter().map(WriteKeyCall::path).collect();
        for (index, write) in self.writes.into_iter().enumerate() {
            // A write joins the group of the widest range deletion that may cover it.
            let path = write.path();
            let widest = (0..=path.len()).find_map(|length| paths.get(&path[..length]));
            by_key.entry(widest).or_default().push((index, write));
        }
        let run_group = |group| -> BoxFuture<'a, _> { Box::pin(run_sequentially(group, deadline)) };
        let groups: Vec<_> = by_key.into_values().map(run_group).collect();
        Box::pin(async move {
            let groups: Vec<_> = stream::iter(groups).buffer_unordered(CONCURRENCY_MAX).collect().await;
            let mut all: Vec<_> = groups.into_iter().flatten().collect();
            all.sort_by_key(|(index, _)| *index);
            BatchResults(all.into_iter().map(|(_, outcome)| outcome).collect())
        })
    }
}

async fn run_sequentially(
    writes: Vec<(usize, WriteKeyCall<'_>)>,
    deadline: CallDeadline,
) -> Vec<(usize, Result<WriteReceipt, ClientError>)> {
    let mut outcomes = Vec::with_capacity(writes.len());
    let mut failed = false;
    for (index, write) in writes {
        let outcome = if failed { Err(ClientError::NotSent) } else { write.run_until(deadline).await };
        failed |= outcome.is_err();
        outcomes.push((index, outcome));
    }
    outcomes
}

/// The result of each write of a batch, in the order in which the writes were added.
#[derive(Debug)]
#[must_use = "individual writes may have failed: check the results or call into_result"]
pub struct BatchResults(Vec<Result<WriteReceipt, ClientError>>);

impl BatchResults {
    /// Returns the results of all writes if none failed.
    ///
    /// # Errors
    ///
    /// Returns the first error. Other writes of the batch may still have been applied.
    pub fn into_result(self) -> Result<Vec<WriteReceipt>, ClientError> {
        self.0.into_iter().collect()
    }
}

impl Deref for BatchResults {
    type Target = [Result<WriteReceipt, ClientError>];

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl IntoIterator for BatchResults {
    type Item = Result<WriteReceipt, ClientError>;
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
