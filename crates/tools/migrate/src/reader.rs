//! Reads the rows of a table part from either cluster.

use crate::connection::{DriverSession, InvalidRequest, RawParameter};
use crate::part::{CellLayout, RowVersions, TablePart, TimedRow, expiry_of, quoted_names, where_equal};
use anyhow::{Context, Result};
use bytes::Bytes;
use dunlin_cql::syntax::name::Quoted;
use scylla::deserialize::row::ColumnIterator;
use scylla::response::PagingState;
use scylla::response::query_result::QueryRowsResult;
use scylla::statement::prepared::PreparedStatement;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Instant;

/// Cassandra limits a page only by its rows, so their number is adapted to give pages of about this size.
const PAGE_BYTES: usize = 2 << 20;
const FIRST_PAGE_ROWS: usize = 8;

pub(crate) struct PartPage {
    pub rows: Vec<RowVersions>,
    /// Number of rows that the server returned, including those that belong to the table's other part.
    pub scanned: usize,
    /// `None` on the last page.
    pub paging_state: Option<Vec<u8>>,
}

pub(crate) struct PartReader<'a> {
    pub cluster: &'a DriverSession,
    pub part: &'a TablePart,
    /// Number of [`sibling_selectors`], whose results end each row.
    sibling_selectors: usize,
    /// Whether the result before those is the TTL of the row.
    has_row_ttl: bool,
    by_key: PreparedStatement,
    /// For a compact table, by the length of the key. Such a row is the first of those that start with its key.
    by_short_key: BTreeMap<usize, PreparedStatement>,
    by_tokens: PreparedStatement,
    page_rows: Cell<usize>,
}

impl<'a> PartReader<'a> {
    pub async fn prepare(cluster: &'a DriverSession, part: &'a TablePart) -> Result<PartReader<'a>> {
        let row_ttl = known_selector(cluster, part, "row_ttl").await?;
        let last = sibling_selectors(cluster, part).await?;
        let select = part.select(&[row_ttl.as_slice(), &last].concat());
        let has_element_times =
            part.columns.iter().any(|column| column.has_times && column.layout != CellLayout::Single);
        let by_key = match cluster.prepare(&format!("{select} {}", part.where_key())).await {
            Err(error) if has_element_times && error.is::<InvalidRequest>() => {
                Err(error.context("a source other than Cassandra 5.0 or later needs --without-element-times"))
            }
            result => result,
        };
        let by_key = by_key.with_context(|| format!("cannot read {part}"))?;

        let mut by_short_key = BTreeMap::new();
        for length in part.key_length_min()..part.key().len() {
            let text = format!("{select} {} LIMIT 1", where_equal(&part.key()[..length]));
            by_short_key.insert(length, cluster.prepare(&text).await?);
        }

        let token = format!("token({})", quoted_names(part.table.partition_key()).join(", "));
        let by_tokens = cluster.prepare(&format!("{select} WHERE {token} >= ? AND {token} <= ?")).await?;

        Ok(PartReader {
            cluster,
            part,
            sibling_selectors: last.len(),
            has_row_ttl: row_ttl.is_some(),
            by_key,
            by_short_key,
            by_tokens,
            page_rows: Cell::new(FIRST_PAGE_ROWS),
        })
    }

    /// Reads a row that has a live version.
    pub async fn get(&self, key: &[Bytes]) -> Result<Option<RowVersions>> {
        Ok(self.get_even_if_deleted(key).await?.filter(|row| !row.versions.is_empty()))
    }

    /// Reads a row, whose only sibling may be its deletion.
    pub async fn get_even_if_deleted(&self, key: &[Bytes]) -> Result<Option<RowVersions>> {
        let key: Vec<_> = key.iter().cloned().map(RawParameter::Value).collect();
        let statement = self.by_short_key.get(&key.len()).unwrap_or(&self.by_key);
        let result = self.cluster.retry(|| self.cluster.session.execute_unpaged(statement, &key)).await?;
        Ok(self.decode(&result.into_rows_result()?)?.pop().filter(|row| row.key.len() == key.len()))
    }

    /// Reads a row by a key that this cluster may reject. It then has no such row.
    pub async fn get_if_valid(&self, key: &[Bytes]) -> Result<Option<RowVersions>> {
        match self.get(key).await {
            Err(error) if error.is::<InvalidRequest>() => Ok(None),
            result => result,
        }
    }

    /// Reads the next page, of at most `rows_max` rows, between two inclusive tokens.
    pub async fn page(
        &self,
        tokens: (i64, i64),
        paging_state: Option<Vec<u8>>,
        rows_max: usize,
    ) -> Result<PartPage> {
        let state = paging_state.map_or_else(PagingState::start, PagingState::new_from_raw_bytes);
        let request = || async {
            let mut statement = self.by_tokens.clone();
            let rows = self.page_rows.get().clamp(1, rows_max);
            statement.set_page_size(i32::try_from(rows).unwrap_or(i32::MAX));
            let response = self.cluster.session.execute_single_page(&statement, tokens, state.clone()).await;
            // A smaller page may stay within the server's limits on time and tombstones.
            self.page_rows.set(if response.is_ok() { rows * 2 } else { rows / 4 });
            response
        };
        let (result, next) = self.cluster.retry(request).await?;
        let result = result.into_rows_result()?;

        match result.rows_bytes_size().checked_div(result.rows_num()) {
            Some(row_bytes) => self.page_rows.update(|rows| rows.min(PAGE_BYTES / row_bytes.max(1))),
            // An empty page says nothing about the size of rows.
            None => self.page_rows.update(|rows| rows / 2),
        }

        let next = next.into_paging_control_flow().continue_value();
        let paging_state = next.and_then(|state| Some(state.as_bytes_slice()?.to_vec()));
        Ok(PartPage { rows: self.decode(&result)?, scanned: result.rows_num(), paging_state })
    }

    /// Decodes a page. The siblings of a row are consecutive results with one context, and no page separates them.
    fn decode(&self, result: &QueryRowsResult) -> Result<Vec<RowVersions>> {
        let now = Instant::now();
        let mut rows: Vec<RowVersions> = Vec::new();
        for row in result.rows::<ColumnIterator<'_, '_>>()? {
            let results = row?.map(|column| Ok(column?.slice.map(|slice| slice.to_bytes())));
            let mut results: Vec<_> = results.collect::<Result<_>>()?;
            let mut last =
                results.split_off(results.len().saturating_sub(self.sibling_selectors)).into_iter();
            let context = last.next().flatten().unwrap_or_default();
            let is_deletion = last.next().flatten().is_some_and(|flag| flag[..] == [1]);
            let ttl = results.pop_if(|_| self.has_row_ttl);
            let Some(mut version) = self.part.decode(results, now)? else { continue };
            version.expiry = ttl.map(|ttl| expiry_of(ttl, now)).transpose()?;

            // A token is valid for one key only, whereas equal keys can differ in their bytes, as `1.5` and `1.50` do.
            let mut row =
                rows.pop_if(|row| !context.is_empty() && row.context == context).unwrap_or_else(|| {
                    RowVersions {
                        key: version.key.clone(),
                        versions: Vec::new(),
                        has_deletion: false,
                        context,
                    }
                });
            row.has_deletion |= is_deletion;
            row.versions.extend((!is_deletion).then_some(version));
            rows.push(row);
        }

        for row in &mut rows {
            row.versions.sort_by_cached_key(write_times);
        }
        Ok(rows)
    }
}

/// Returns the write times of a sibling, the latest first. They order siblings even if those share their latest cell.
fn write_times(version: &TimedRow) -> Vec<i64> {
    let mut times: Vec<_> = version.cells().map(|cell| cell.written).collect();
    times.sort_unstable_by(|a, b| b.cmp(a));
    times
}

/// Returns the selectors that make a cluster show every sibling: the context, and then whether the sibling is a
/// deletion. Static rows have no such sibling, and a cluster that rejects `DELETED` shows it to no client.
async fn sibling_selectors(cluster: &DriverSession, part: &TablePart) -> Result<Vec<String>> {
    let columns = if part.is_static { part.values() } else { part.key() };
    let Some(column) = columns.first().filter(|_| part.keeps_siblings()) else { return Ok(Vec::new()) };
    let context = format!("context({})", Quoted(&column.name));
    Ok(std::iter::once(context).chain(known_selector(cluster, part, "deleted").await?).collect())
}

/// Returns the selector that calls one of Dunlin's functions of a regular row, unless the cluster lacks that function.
async fn known_selector(cluster: &DriverSession, part: &TablePart, function: &str) -> Result<Option<String>> {
    let is_known = !part.is_static && cluster.has_row_function(function).await?;
    Ok(is_known.then(|| format!("{function}({})", Quoted(&part.key()[0].name))))
}
