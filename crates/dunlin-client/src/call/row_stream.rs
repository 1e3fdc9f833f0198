//! The rows of a paged read as a stream.

use crate::error::ClientError;
use crate::row::CqlKey;
use crate::tokens::{Context, PageToken};
use crate::value::CqlValue;
use futures::Stream;
use futures::future::BoxFuture;
use std::fmt;
use std::pin::Pin;
use std::task::{Poll, ready};

/// One row of a scan: a key and one of its values. `T` is [`CqlRow`](crate::CqlRow) if the scan selected
/// columns.
#[derive(Debug, Clone, PartialEq)]
pub struct ScanRow<T = CqlValue> {
    /// The row's primary key. For a partition that has only static values, it is the partition key alone.
    pub key: CqlKey,
    /// The row's value. Each sibling of a key is a separate row.
    pub value: T,
    /// The key's causal context (see [`super::GetResult::context`]), if requested with
    /// [`super::ScanCall::contexts`].
    pub context: Option<Context>,
}

#[derive(Debug)]
pub(super) struct FetchedPage<T> {
    pub rows: Vec<ScanRow<T>>,
    pub next: Option<PageToken>,
}

type PageFuture<T> = BoxFuture<'static, Result<FetchedPage<T>, ClientError>>;

/// Fetches the page of a token, or the first page.
type FetchPage<T> = Box<dyn Fn(Option<PageToken>) -> PageFuture<T> + Send>;

/// The rows of a [`super::ScanCall`] as a [`Stream`]. It buffers at most one page and fetches the next when that is
/// consumed. The stream ends after an error. Dropping it cancels any fetch in progress.
#[must_use = "a row stream does nothing until it is polled"]
pub struct RowStream<T = CqlValue> {
    fetch: FetchPage<T>,
    buffered: std::vec::IntoIter<ScanRow<T>>,
    /// Token of the page that follows the buffered rows.
    page: Option<PageToken>,
    /// No page follows the buffered rows.
    ended: bool,
    fetching: Option<PageFuture<T>>,
}

impl<T: Unpin + 'static> RowStream<T> {
    /// Creates a stream that starts at `page`, or an empty one if `ended` is set.
    pub(super) fn new(fetch: FetchPage<T>, page: Option<PageToken>, ended: bool) -> RowStream<T> {
        RowStream { fetch, buffered: Vec::new().into_iter(), page, ended, fetching: None }
    }

    /// Returns the next row, or `None` at the end of the scan. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<ScanRow<T>, ClientError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the token for resuming after the current page, or `None` at the end of the table. Consume the
    /// current page first, or its remaining rows are skipped. After an error, the token retries the failed
    /// page.
    pub fn page(&self) -> Option<&PageToken> {
        self.page.as_ref()
    }
}

impl<T: Unpin + 'static> Stream for RowStream<T> {
    type Item = Result<ScanRow<T>, ClientError>;

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> Poll<Option<Result<ScanRow<T>, ClientError>>> {
        let rows = self.get_mut();
        loop {
            if let Some(row) = rows.buffered.next() {
                return Poll::Ready(Some(Ok(row)));
            }
            if rows.ended {
                return Poll::Ready(None);
            }
            let fetching = rows.fetching.get_or_insert_with(|| (rows.fetch)(rows.page.clone()));
            let fetched = ready!(fetching.as_mut().poll(context));
            rows.fetching = None;
            match fetched {
                Ok(page) => {
                    rows.ended = page.next.is_none();
                    (rows.buffered, rows.page) = (page.rows.into_iter(), page.next);
                }
                Err(error) => {
                    rows.ended = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

impl<T> fmt::Debug for RowStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowStream")
            .field("buffered", &self.buffered.len())
            .field("page", &self.page)
            .finish_non_exhaustive()
    }
}
