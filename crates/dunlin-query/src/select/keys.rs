//! Reading the partitions that a statement names, with bounded concurrency.

use super::cursor::{ReadPosition, invalid_page_token};
use super::page::ResultPage;
use super::partition::PartitionReader;
use super::source::address_of;
use crate::error::QueryError;
use crate::yield_budget::KeyYieldBudget;
use dunlin_types::Key;
use futures::stream::StreamExt;

/// Fills the page from the partitions `keys`, in that order. Returns where it stopped, unless at the end.
pub(super) async fn read(
    page: &mut ResultPage<'_>,
    mut keys: &[Key],
    from: Option<ReadPosition>,
) -> Result<Option<ReadPosition>, QueryError> {
    let (services, request, clock) = (page.services, page.request, page.clock);
    let mut last = None;
    if let Some(from) = from {
        let is_resumed = |key| address_of(&request.table, key).is_ok_and(|key| key == from.key);
        keys = &keys[keys.iter().position(is_resumed).ok_or_else(invalid_page_token)? + 1..];
        last.insert(PartitionReader::resume(request, from)).fill(page).await?;
    }
    let (rows, yield_budget) = (page.wanted(), &KeyYieldBudget::default());
    let prefetch = |index: usize| async move {
        yield_budget.consume(&**services.runtime()).await;
        let reader = PartitionReader::of_key(request, &keys[index])?;
        let record = reader.prefetch(services, rows, clock.remaining(services)).await?;
        Ok((reader, record))
    };
    let mut prefetched =
        futures::stream::iter(0..keys.len()).map(prefetch).buffered(services.settings.keys_in_parallel);
    let mut unread = keys.len();
    while unread > 0 && last.as_ref().is_none_or(PartitionReader::is_done) && page.next_timeout()?.is_some() {
        let fetched = prefetched.next().await.transpose();
        let Some((reader, record)) = page.unless_timed_out(fetched)?.flatten() else { break };
        unread -= 1;
        let reader = last.insert(reader);
        reader.add(page, record.as_ref())?;
        if !reader.is_done() {
            // The prefetches would not be polled while the rest is read, and might time out.
            let rest = keys.len() - unread..keys.len();
            prefetched = futures::stream::iter(rest).map(prefetch).buffered(1);
            reader.fill(page).await?;
        }
    }
    Ok(last.filter(|last| unread > 0 || !last.is_done()).map(|last| last.position()))
}
