//! Reading the partitions that a statement names, with bounded concurrency.

use super::cursor::{ReadPosition, invalid_page_token};
use super::page::ResultPage;
use super::partition::PartitionReader;
use super::scan::token_of;
use crate::error::QueryError;
use crate::yield_budget::KeyYieldBudget;
use dunlin_types::Key;
use futures::future::{pending, select};
use futures::stream::{FuturesOrdered, StreamExt};
use std::collections::VecDeque;
use std::pin::pin;

/// Fills the page from the partitions `keys`, in that order. Returns where it stopped, unless at the end.
pub(super) async fn read(
    page: &mut ResultPage<'_>,
    keys: &[Key],
    from: Option<ReadPosition>,
) -> Result<Option<ReadPosition>, QueryError> {
    let (services, request, clock) = (page.services, page.request, page.clock);
    let filtered = filter_by_token(page, keys)?;
    let mut keys = filtered.as_deref().unwrap_or(keys);
    let mut last = None;
    if let Some(from) = from {
        let is_resumed = |key| request.table.storage_key(key, &[]).is_ok_and(|key| key == from.key);
        keys = &keys[keys.iter().position(is_resumed).ok_or_else(invalid_page_token)? + 1..];
        last.insert(PartitionReader::resume(request, from)).fill(page).await?;
    }
    let rows = page.wanted();
    let yield_budget = &KeyYieldBudget::default();
    let prefetch = |index: usize| async move {
        yield_budget.consume(&**services.runtime()).await;
        let reader = PartitionReader::of_key(request, &keys[index])?;
        if request.serial().is_some() {
            return Ok((reader, None));
        }
        let record = reader.fetch(services, rows.min(reader.wanted()), clock.remaining(services)).await?;
        Ok((reader, Some(record)))
    };
    let mut waiting = 0..keys.len();
    let mut running = FuturesOrdered::new();
    let mut ready = VecDeque::new();
    let mut unread = keys.len();
    while unread > 0 && last.as_ref().is_none_or(PartitionReader::is_done) && page.next_timeout()?.is_some() {
        let free = services.settings.keys_in_parallel - running.len() - ready.len();
        running.extend(waiting.by_ref().take(free).map(prefetch));
        let fetched = if ready.is_empty() { running.next().await } else { ready.pop_front() };
        let Some((reader, record)) = page.unless_timed_out(fetched.transpose())?.flatten() else { break };
        unread -= 1;
        let reader = last.insert(reader);
        if let Some(record) = record {
            reader.add(page, record.as_ref())?;
        }
        if !reader.is_done() {
            // The running prefetches must be polled while the rest is read, or they might time out.
            let collect = async {
                while let Some(fetched) = running.next().await {
                    ready.push_back(fetched);
                }
                pending::<Result<(), QueryError>>().await
            };
            select(pin!(reader.fill(page)), pin!(collect)).await.factor_first().0?;
        }
    }
    Ok(last.filter(|last| unread > 0 || !last.is_done()).map(|last| last.position()))
}

/// Returns the keys that satisfy the statement's conditions on `TOKEN`; `None` if it has no such conditions.
fn filter_by_token(page: &ResultPage<'_>, keys: &[Key]) -> Result<Option<Vec<Key>>, QueryError> {
    let Some(bounds) = &page.request.token_filter else { return Ok(None) };
    let layout = page.services.view().read_layout().cloned().ok_or_else(QueryError::no_cluster)?;
    let token = |key: &Key| token_of(&layout, &page.request.table, key);
    let range = bounds.tokens(token);
    Ok(Some(
        keys.iter().filter(|key| range.is_some_and(|range| range.contains(token(key)))).cloned().collect(),
    ))
}
