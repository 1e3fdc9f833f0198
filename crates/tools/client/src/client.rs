//! The cluster-level client.

use crate::call::{
    BatchCall, ClusteringBounds, ConditionalCall, ExecuteCall, GetCall, GetResult, KeyChange, MultiGetCall,
    ScanCall, UpdateCall, WatchCall, WriteKeyCall,
};
use crate::dispatch::Dispatch;
use crate::error::ClientError;
use crate::row::{CqlKey, CqlRow};
use crate::schema::TableSchema;
use crate::value::CqlValue;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::term::Operator;
use std::fmt::Display;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

/// A client for a Dunlin cluster. Clones share all state, so use one client per process.
///
/// Each call is a builder: set its options, then await it.
///
/// ```
/// # use dunlin_client::Consistency;
/// # use std::time::Duration;
/// # dunlin_tests::doctest::with_client(async |client, table| {
/// client.put(&table, "session-7", "logged in").ttl(Duration::from_secs(3600)).await?;
/// let found = client.get(&table, "session-7").consistency(Consistency::One).await?;
/// assert_eq!(found.values, ["logged in"]);
/// # Ok(()) });
/// ```
///
/// **Load balancing.** Calls go round-robin to the healthy nodes; of two candidates, the one with fewer
/// statements in flight is chosen. A node that failed is avoided for a while. Calls are pipelined over a few
/// shared connections per node.
///
/// **Retries.** A statement of [`Client::execute`] that modifies data or schema is retried only if it was
/// certainly not applied: no node was reached, or the node replied that it is not ready or overloaded, with
/// `applied=no`. Reads are also retried when a connection breaks, replicas fail or a node does not respond.
/// So are the writes of [`Client::put`], [`Client::delete`] and [`Client::batch`], because they carry a
/// request id that nodes use for deduplication. A retry goes to the next node after the delay that the
/// previous node requested, and never after the timeout. If any attempt leaves it unknown whether a write was
/// applied, the returned error says so. Otherwise it is the last one that a node replied with, if any did.
///
/// Conditional writes and counter increments get a request id also in [`Client::execute`]
/// ([`crate::ExactlyOnceStatement`]), and are never applied twice. Their retries end after [`crate::RETRY_WINDOW`].
/// An increment in a `siblings` table is retried only if it was certainly not applied: see [`Client::increment`].
///
/// **Data centres.** A call at a local level goes only to nodes in the data centre of the first contact node, or of the
/// next one if that cannot be reached at the first such call.
///
/// **Cancellation.** Dropping a call only discards its reply: a statement that was already sent may still be
/// applied, and its reply is never delivered to another call.
#[derive(Debug, Clone)]
pub struct Client {
    dispatch: Arc<Dispatch>,
}

impl Client {
    pub(crate) fn from_dispatch(dispatch: Dispatch) -> Client {
        Client { dispatch: Arc::new(dispatch) }
    }

    /// Returns the addresses of the nodes in use: the contact nodes and those discovered since.
    pub fn nodes(&self) -> Vec<String> {
        self.dispatch.cluster.addresses()
    }

    /// Reads the row with this primary key, which is a tuple if it has several columns. For a table with several
    /// value columns, finish the call with [`GetCall::columns`] or [`GetCall::all_columns`].
    ///
    /// # Examples
    ///
    /// ```
    /// # dunlin_tests::doctest::with_client(async |client, table| {
    /// assert!(client.get(&table, "alice").await?.values.is_empty());
    ///
    /// client.put(&table, "alice", "3 apples").await?;
    /// let found = client.get(&table, "alice").await?;
    /// // There would be several values after concurrent writes.
    /// assert_eq!(found.values, ["3 apples"]);
    /// # Ok(()) });
    /// ```
    pub fn get<'a>(&'a self, table: &'a TableName, key: impl Into<CqlKey>) -> GetCall<'a> {
        GetCall::new(&self.dispatch, table, key.into())
    }

    /// Reads several keys concurrently and independently. Results are in the order of the keys, and a failed
    /// read does not affect the others.
    pub fn multi_get<'a, K: Into<CqlKey>>(
        &'a self,
        table: &'a TableName,
        keys: impl IntoIterator<Item = K>,
    ) -> MultiGetCall<'a> {
        MultiGetCall::new(self.get(table, CqlKey::default()), keys.into_iter().map(Into::into).collect())
    }

    /// Writes a value. Without a causal context, it supersedes the values that the coordinating replica
    /// stores. To change a value without losing concurrent writes, use [`Client::update`].
    pub fn put<'a>(
        &'a self,
        table: &'a TableName,
        key: impl Into<CqlKey>,
        value: impl Into<CqlValue>,
    ) -> WriteKeyCall<'a> {
        WriteKeyCall::new(&self.dispatch, table, key.into(), KeyChange::Value(value.into()))
    }

    /// Reads a key, and replaces exactly the values that were read with the result of `merge`. A concurrent write
    /// remains as a sibling, which the next update merges.
    ///
    /// `merge` is called once, with all siblings; a missing key has none. If it returns `None` or [`CqlValue::Null`],
    /// the values are deleted. The table must keep siblings, and have one value column.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_client::GetResult;
    /// # use std::collections::BTreeSet;
    /// # dunlin_tests::doctest::with_client(async |client, table| {
    /// client.put(&table, "cart", "eggs").await?;
    ///
    /// let add_milk = |cart: &GetResult| {
    ///     let siblings = cart.values.iter().filter_map(|value| value.as_str());
    ///     let items: BTreeSet<_> = siblings.flat_map(|value| value.split(',')).chain(["milk"]).collect();
    ///     Vec::from_iter(items).join(",")
    /// };
    /// client.update(&table, "cart", add_milk).await?;
    /// assert_eq!(client.get(&table, "cart").await?.values, ["eggs,milk"]);
    /// # Ok(()) });
    /// ```
    pub fn update<'a, V: Into<CqlValue>, F: FnOnce(&GetResult) -> V>(
        &'a self,
        table: &'a TableName,
        key: impl Into<CqlKey>,
        merge: F,
    ) -> UpdateCall<'a, F> {
        UpdateCall::new(&self.dispatch, table, key.into(), merge)
    }

    /// Applies a JSON merge patch (RFC 7396) to a document, and creates that if it is missing: objects are merged, `null`
    /// removes a member, and anything else replaces it. Concurrent changes of different members all stay. `json` is a
    /// text, or a value that displays as JSON.
    ///
    /// The other calls read and write a document as JSON text, or one [member](WriteKeyCall::member) of it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_client::TableName;
    /// # dunlin_tests::doctest::with_client(async |client, _| {
    /// let docs: TableName = "dunlin.docs".parse()?;
    /// client.patch(&docs, "alice", r#"{"cart": {"milk": 1, "tea": 1}}"#).await?;
    /// client.put(&docs, "alice", "2").member("/cart/milk").await?;
    /// client.delete(&docs, "alice").member("/cart/tea").await?;
    /// assert_eq!(client.get(&docs, "alice").member("/cart").await?.values, [r#"{"milk":2}"#]);
    /// # Ok(()) });
    /// ```
    pub fn patch<'a>(
        &'a self,
        table: &'a TableName,
        key: impl Into<CqlKey>,
        json: impl Display,
    ) -> WriteKeyCall<'a> {
        WriteKeyCall::new(&self.dispatch, table, key.into(), KeyChange::Patch(json.to_string()))
    }

    /// Gives all values of a key a new time to live, without sending them. Zero removes the expiry. It is a
    /// conditional write, which is not applied if the key does not exist.
    pub fn renew<'a>(
        &'a self,
        table: &'a TableName,
        key: impl Into<CqlKey>,
        ttl: Duration,
    ) -> ConditionalCall<'a> {
        WriteKeyCall::new(&self.dispatch, table, key.into(), KeyChange::Renew).ttl(ttl).if_exists()
    }

    /// Writes the cells of `row`, and leaves the key's other cells unchanged. If all cells are static, the
    /// partition key is enough.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_client::{CqlRow, TableName};
    /// # dunlin_tests::doctest::with_client(async |client, _| {
    /// client.execute("CREATE TABLE dunlin.users (name text PRIMARY KEY, city text, age int)").await?;
    /// let users: TableName = "dunlin.users".parse()?;
    /// client.put_row(&users, "alice", CqlRow::new().set("city", "Oslo").set("age", 31)).await?;
    ///
    /// let found = client.get(&users, "alice").columns(["age"]).await?;
    /// assert_eq!(found.value().and_then(|row| row.get("age")?.as_i64()), Some(31));
    /// # Ok(()) });
    /// ```
    pub fn put_row<'a>(
        &'a self,
        table: &'a TableName,
        key: impl Into<CqlKey>,
        row: CqlRow,
    ) -> WriteKeyCall<'a> {
        WriteKeyCall::new(&self.dispatch, table, key.into(), KeyChange::Row(row))
    }

    /// Adds elements to a set, entries to a map, or values to the end of a list. The column must not be frozen.
    /// Concurrent additions merge.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_client::TableName;
    /// # dunlin_tests::doctest::with_client(async |client, _| {
    /// client.execute("CREATE TABLE dunlin.carts (owner text PRIMARY KEY, items set<text>)").await?;
    /// let carts: TableName = "dunlin.carts".parse()?;
    /// client.add_elements(&carts, "alice", "items", ["milk", "eggs"]).await?;
    /// client.remove_elements(&carts, "alice", "items", ["eggs"]).await?;
    ///
    /// let items: Vec<String> = client.get(&carts, "alice").await?.values[0].to()?;
    /// assert_eq!(items, ["milk"]);
    /// # Ok(()) });
    /// ```
    pub fn add_elements<'a>(
        &'a self,
        table: &'a TableName,
        key: impl Into<CqlKey>,
        column: &str,
        elements: impl Into<CqlValue>,
    ) -> WriteKeyCall<'a> {
        let change = KeyChange::Elements(column.to_owned(), Operator::Add, elements.into());
        WriteKeyCall::new(&self.dispatch, table, key.into(), change)
    }

    /// Removes elements from a set, keys from a map, or all occurrences of values from a list. The column must not
    /// be frozen.
    pub fn remove_elements<'a>(
        &'a self,
        table: &'a TableName,
        key: impl Into<CqlKey>,
        column: &str,
        elements: impl Into<CqlValue>,
    ) -> WriteKeyCall<'a> {
        let change = KeyChange::Elements(column.to_owned(), Operator::Subtract, elements.into());
        WriteKeyCall::new(&self.dispatch, table, key.into(), change)
    }

    /// Adds `amount`, which may be negative, to a counter. If the call succeeds, it has counted exactly once. With a
    /// condition, it adds to a column of any other numeric type.
    ///
    /// In a `siblings` table, such as `dunlin.counts`, an attempt that [may have been applied](ClientError::maybe_applied)
    /// ends the call, because a retry across a partition would count twice. To retry anyway, repeat the call with the
    /// same [request id](WriteKeyCall::request). It then counts once if it reaches a replica that remembers the first.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_client::TableName;
    /// # dunlin_tests::doctest::with_client(async |client, _| {
    /// let counts: TableName = "dunlin.counts".parse()?;
    /// client.increment(&counts, "views", "value", 3).await?;
    /// assert_eq!(client.get(&counts, "views").await?.values[0].as_i64(), Some(3));
    /// # Ok(()) });
    /// ```
    pub fn increment<'a>(
        &'a self,
        table: &'a TableName,
        key: impl Into<CqlKey>,
        column: &str,
        amount: i64,
    ) -> WriteKeyCall<'a> {
        WriteKeyCall::new(&self.dispatch, table, key.into(), KeyChange::Increment(column.to_owned(), amount))
    }

    /// Deletes a key. Without a causal context, it supersedes the values that the coordinating replica
    /// stores.
    pub fn delete<'a>(&'a self, table: &'a TableName, key: impl Into<CqlKey>) -> WriteKeyCall<'a> {
        WriteKeyCall::new(&self.dispatch, table, key.into(), KeyChange::Delete)
    }

    /// Deletes all rows whose primary key starts with `prefix`: a partition key, optionally followed by clustering
    /// values. Deleting a whole partition also deletes its static values. The call is retried only if it was
    /// certainly not applied.
    pub fn delete_all<'a>(&'a self, table: &'a TableName, prefix: impl Into<CqlKey>) -> WriteKeyCall<'a> {
        self.delete_range::<CqlValue>(table, prefix, ..)
    }

    /// Like [`Client::delete_all`], but deletes only the rows whose next clustering value is in `range`.
    pub fn delete_range<'a, V: Into<CqlValue> + Clone>(
        &'a self,
        table: &'a TableName,
        prefix: impl Into<CqlKey>,
        range: impl RangeBounds<V>,
    ) -> WriteKeyCall<'a> {
        let change = KeyChange::DeleteRange(ClusteringBounds::new(range));
        WriteKeyCall::new(&self.dispatch, table, prefix.into(), change)
    }

    /// Executes several writes concurrently, each with its own result. A batch is not a transaction. Writes
    /// to the same key run in order.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # dunlin_tests::doctest::with_client(async |client, table| {
    /// let writes = [
    ///     client.put(&table, "a", "1"),
    ///     client.put(&table, "b", "2").ttl(Duration::from_secs(60)),
    ///     client.delete(&table, "c"),
    /// ];
    /// let receipts = client.batch(writes).await.into_result()?;
    /// assert_eq!(receipts.len(), 3);
    /// assert_eq!(client.get(&table, "b").await?.values, ["2"]);
    /// # Ok(()) });
    /// ```
    pub fn batch<'a>(&'a self, writes: impl IntoIterator<Item = WriteKeyCall<'a>>) -> BatchCall<'a> {
        BatchCall::new(&self.dispatch, writes.into_iter().collect())
    }

    /// Scans a whole table or a token range, page by page. For a table with several value columns, finish the
    /// call with [`ScanCall::columns`] or [`ScanCall::all_columns`].
    ///
    /// # Examples
    ///
    /// ```
    /// # dunlin_tests::doctest::with_client(async |client, table| {
    /// client.put(&table, "a", "1").await?;
    /// client.put(&table, "b", "2").await?;
    ///
    /// let mut found = Vec::new();
    /// let mut rows = client.scan(&table).limit(1000).rows();
    /// while let Some(row) = rows.next().await {
    ///     let row = row?;
    ///     found.push(format!("{} = {}", row.key, row.value));
    /// }
    /// // Rows arrive in token order.
    /// found.sort();
    /// assert_eq!(found, ["a = 1", "b = 2"]);
    /// # Ok(()) });
    /// ```
    pub fn scan(&self, table: &TableName) -> ScanCall {
        ScanCall::new(&self.dispatch, table, None)
    }

    /// Reads the rows whose primary key starts with `prefix`: a partition key, optionally followed by clustering
    /// values. Only one page is in memory at a time, however wide the partition is.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_client::TableName;
    /// # dunlin_tests::doctest::with_client(async |client, _| {
    /// client.execute("CREATE TABLE dunlin.chat (room text, seq int, body text, PRIMARY KEY (room, seq))").await?;
    /// let chat: TableName = "dunlin.chat".parse()?;
    /// for (seq, body) in [(1, "a"), (2, "b"), (3, "c"), (4, "d")] {
    ///     client.put(&chat, ("lobby", seq), body).await?;
    /// }
    /// client.delete_range(&chat, "lobby", ..=1).await?;
    ///
    /// let mut found = Vec::new();
    /// let mut rows = client.slice(&chat, "lobby").range(..4).reversed().rows();
    /// while let Some(row) = rows.next().await {
    ///     found.push(row?.value);
    /// }
    /// assert_eq!(found, ["c", "b"]);
    /// # Ok(()) });
    /// ```
    pub fn slice(&self, table: &TableName, prefix: impl Into<CqlKey>) -> ScanCall {
        ScanCall::new(&self.dispatch, table, Some(prefix.into()))
    }

    /// Follows the changes of a table, or of some of its rows.
    ///
    /// After a row changes, the stream delivers that state or a later one, at least once. **Versions in between may be
    /// skipped**, and different rows arrive in no particular order. The expiry of a TTL is not a change: each
    /// row says when it expires.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_client::{TableChange, WatchUpdate};
    /// # dunlin_tests::doctest::with_client(async |client, table| {
    /// client.put(&table, "motd", "hello").await?;
    ///
    /// let mut motd = None;
    /// let mut updates = client.watch(&table).key("motd").stream();
    /// while let Some(update) = updates.next().await {
    ///     let WatchUpdate::Batch(batch) = update? else { continue };
    ///     for change in batch.changes {
    ///         motd = match change {
    ///             TableChange::Row { values, .. } => Some(values[0].get_as::<String>("value")?),
    ///             TableChange::Reset | TableChange::Delete { .. } | TableChange::Clear { .. } => None,
    ///         };
    ///     }
    ///     if batch.is_caught_up {
    ///         break;
    ///     }
    /// }
    /// assert_eq!(motd.as_deref(), Some("hello"));
    /// # Ok(()) });
    /// ```
    pub fn watch(&self, table: &TableName) -> WatchCall {
        WatchCall::new(&self.dispatch, table)
    }

    /// Executes one raw statement. Session statements (`USE`, `CONSISTENCY`, ...) are rejected, because
    /// connections are shared.
    ///
    /// A SELECT returns its first page that has rows, or its last page. The timeout applies to each page. An
    /// aggregate or a filter has a connection to itself and, unless a timeout was set,
    /// [`crate::LONG_QUERY_TIMEOUT`]. Dropping the call cancels it. A WATCH is a single poll, also on its own
    /// connection, and its `WAIT` is added to the timeout.
    ///
    /// # Examples
    ///
    /// ```
    /// # dunlin_tests::doctest::with_client(async |client, _| {
    /// client.execute("CREATE TABLE dunlin.visits (page text PRIMARY KEY, n bigint)").await?;
    /// client.execute("INSERT INTO dunlin.visits (page, n) VALUES ('home', 7)").await?;
    ///
    /// let reply = client.execute("SELECT page, n FROM dunlin.visits LIMIT 10").await?;
    /// let cells: Vec<Option<&str>> = reply.rows[0].iter().map(|cell| cell.as_deref()).collect();
    /// assert_eq!(cells, [Some("home"), Some("7")]);
    /// # Ok(()) });
    /// ```
    pub fn execute<'a>(&'a self, statement: &'a str) -> ExecuteCall<'a> {
        ExecuteCall::new(&self.dispatch, statement)
    }

    /// Returns a table's columns and conflict mode.
    ///
    /// The client caches them for up to ten seconds, and refreshes them when a call does not match them. Reads
    /// of all columns may omit a column that another client added within that time.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, has unsupported column types, or cannot be looked up on any node.
    pub async fn schema(&self, table: &TableName) -> Result<Arc<TableSchema>, ClientError> {
        self.dispatch.schema(table, self.dispatch.deadline(None)).await
    }
}
