//! Sends sorted records to the nodes of a running cluster, in batches and in parallel. The node that gets a batch has
//! its owners ingest it.

#![allow(
    clippy::disallowed_methods,
    reason = "I/O boundary: the CLI reads real files and sleeps in real time"
)]

use crate::options::AdminOptions;
use crate::sort::{LoadPosition, SortPass, SortSpace, unwrap_record};
use anyhow::Context;
use bytes::Bytes;
use dunlin_admin::{
    InfoResponse, LoadBatch, LoadParams, LoadResponse, LoadTargetParams, LoadTargetResponse, endpoint as api,
    missed_rows_warning,
};
use dunlin_admin_client::{AdminClient, InvalidAdminRequest};
use dunlin_ring::Partitioner;
use dunlin_storage::EngineError;
use dunlin_storage::archive::SortedRecords;
use dunlin_storage::fs::Fs;
use dunlin_terminal::{ProgressReporter, errln};
use dunlin_transport::codec;
use dunlin_types::{Consistency, KeyspaceDef, Micros, PartitionerKey, TableDef, Token};
use futures::future::join_all;
use futures::{StreamExt, stream};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Size in bytes of a pass from which it is sent to several nodes.
const PARALLEL_FROM_BYTES: u64 = 4 << 20;
/// Maximum number of nodes that get batches. Each has one batch at a time.
const NODES_MAX: usize = 16;
/// How long a failing batch is retried.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between two attempts to send a batch.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval between two checkpoints.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// A connection that carries one batch at a time.
struct BatchConnection {
    client: AdminClient,
    /// Admin address of its node, unless that is the named one.
    peer: Option<String>,
    /// Whether a failure has moved it to the named node.
    is_diverted: bool,
}

/// Loads records into one table, a [pass](SortPass) at a time.
pub struct BulkLoader<'a> {
    /// Keyspace of the table.
    pub keyspace: KeyspaceDef,
    /// The destination table.
    pub table: TableDef,
    /// The cluster's confirmed time when the loader was created.
    pub time: Micros,
    /// Whether the table had rows then.
    pub holds_rows: bool,
    partitioner: (Partitioner, PartitionerKey),
    /// The node that the operator has named.
    node: &'a AdminOptions,
    info: InfoResponse,
    /// Admin addresses of the others.
    peers: Vec<String>,
    /// The request for the table's definition.
    target: LoadTargetParams,
    space: &'a SortSpace,
    keys_sent: Cell<u64>,
    has_fallen_back: Cell<bool>,
    has_missed: Cell<bool>,
    /// Time at which a failed request was last reported.
    failure_reported: Cell<Option<Instant>>,
}

impl<'a> BulkLoader<'a> {
    /// Asks `node` about a table, which is given as `KEYSPACE.TABLE`, and will be written at `level`.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond, rejects the admin token, or does not know the table.
    pub async fn new(
        node: &'a AdminOptions,
        table: &str,
        level: Consistency,
        space: &'a SortSpace,
    ) -> anyhow::Result<BulkLoader<'a>> {
        let mut client = node.connect().await?;
        let info = client.call(api::Info, &()).await?.read()?;
        let request = LoadTargetParams { table: table.to_owned(), consistency: Some(level.to_string()) };
        let LoadTargetResponse { holds_rows, time_us, nodes, target } =
            load_target(&mut client, &request).await?;
        let (partitioner, secret, keyspace, table) = codec::decode(&Bytes::from(target))
            .context("cannot decode the table's definition: use the `dunlin` of the nodes' version")?;

        Ok(BulkLoader {
            keyspace,
            table,
            time: Micros(time_us),
            holds_rows,
            partitioner: (partitioner, secret),
            node,
            info,
            peers: nodes,
            target: request,
            space,
            keys_sent: Cell::new(0),
            has_fallen_back: Cell::new(false),
            has_missed: Cell::new(false),
            failure_reported: Cell::new(None),
        })
    }

    /// Returns the id of the destination cluster.
    pub fn cluster_id(&self) -> &str {
        self.info.cluster_id.as_deref().unwrap_or_default()
    }

    /// Returns the number of keys that have been written.
    pub fn keys_sent(&self) -> u64 {
        self.keys_sent.get()
    }

    /// Begins to sort the pass at `position`.
    ///
    /// # Errors
    ///
    /// Fails if the files of the previous pass cannot be removed.
    pub fn begin_pass(&self, position: LoadPosition) -> anyhow::Result<SortPass<'_>> {
        SortPass::begin(self.space, &self.table, self.partitioner, position)
    }

    /// Sends the records of a pass, and returns the position of the next pass, if there is one. Calls `save` with the
    /// position from which to resume: from time to time, after a failure, and before a next pass.
    ///
    /// # Errors
    ///
    /// Fails if the temporary files cannot be read, the nodes keep rejecting a batch, or `save` fails.
    pub async fn send(
        &self,
        pass: SortPass<'_>,
        request: &LoadParams,
        save: &mut dyn FnMut(LoadPosition) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<LoadPosition>> {
        let (records, mut position, bytes) = pass.finish();
        // Only now, because a node closes a connection that is idle for long.
        let clients = self.connect(bytes >= PARALLEL_FROM_BYTES).await?;
        let in_flight = clients.len();
        let idle = &RefCell::new(clients);

        let (batches, mut ready) = mpsc::channel(1);
        let fs = Arc::clone(&self.space.fs);
        let from = Token(position.token);
        let reader = std::thread::Builder::new().name("load".to_owned());
        let reader = reader.spawn(move || read_batches(&*fs, records, from, &batches))?;

        let send = |batch: LoadBatch| async move {
            let mut client = idle.borrow_mut().pop_front().expect("each batch in flight has a client");
            let sent = self.send_batch(&mut client, request, batch.body.into()).await;
            idle.borrow_mut().push_back(client);
            sent.map(|()| batch.token)
        };
        // The results keep the order of the batches, so the position passes none that is missing.
        let mut results = stream::poll_fn(|context| ready.poll_recv(context)).map(send).buffered(in_flight);

        let mut saved = Instant::now();
        let mut progress = ProgressReporter::start();
        while let Some(result) = results.next().await {
            let token = result.inspect_err(|_| _ = save(position))?;
            position.token = token;
            let text = format!("{}: sending, {} keys", request.table, self.keys_sent());
            progress.show(&text, Some(token as f64 / u64::MAX as f64));
            if saved.elapsed() >= CHECKPOINT_INTERVAL {
                save(position)?;
                saved = Instant::now();
            }
        }

        // The channel also closes when the reader fails.
        reader.join().map_err(|_| anyhow::anyhow!("the reader thread panicked"))??;
        let next = position.to.map(|from| LoadPosition {
            pass: position.pass.saturating_add(1),
            from,
            to: None,
            token: 0,
        });
        next.map(save).transpose().map(|_| next)
    }

    /// Connects to the named node and, with `in_parallel`, to the others that accept batches.
    async fn connect(&self, in_parallel: bool) -> anyhow::Result<VecDeque<BatchConnection>> {
        let to_named = |client: AdminClient| BatchConnection { client, peer: None, is_diverted: false };
        let first = to_named(self.node.connect().await?);
        let info = &self.info;
        if !in_parallel {
            return Ok([first].into());
        }
        let try_peer = |address: String| self.connect_peer(address);
        let peers = join_all(self.peers.iter().take(NODES_MAX - 1).cloned().map(try_peer)).await;
        let mut clients: BTreeMap<_, _> = peers.into_iter().flatten().collect();
        clients.insert(info.name.clone(), first);
        let mut clients: VecDeque<_> = clients.into_values().collect();
        if clients.len() == 1 {
            if !self.peers.is_empty() {
                errln!(
                    "only {} gets batches: no other node is reachable at its admin address and accepts the token",
                    info.name
                );
            }
            clients.push_back(to_named(self.node.connect().await?));
        }
        Ok(clients)
    }

    /// Returns the named node and, with `others`, those that accept batches, by their names.
    pub(crate) async fn reachable_nodes(&self, others: bool) -> BTreeMap<String, AdminOptions> {
        let peers = self.peers.iter().filter(|_| others).map(|address| self.connect_peer(address.clone()));
        let address = |(name, to): (String, BatchConnection)| {
            (name, AdminOptions { host: to.peer, ..self.node.clone() })
        };
        let mut nodes: BTreeMap<_, _> = join_all(peers).await.into_iter().flatten().map(address).collect();
        nodes.insert(self.info.name.clone(), self.node.clone());
        if others && nodes.len() <= self.peers.len() {
            let names = Vec::from_iter(nodes.keys().cloned()).join(", ");
            errln!(
                "the backup is read only by {names}: no other node is reachable at its admin address and accepts the token"
            );
        }
        nodes
    }

    /// Connects to another node, and returns its name too. Returns `None` unless it accepts batches.
    async fn connect_peer(&self, address: String) -> Option<(String, BatchConnection)> {
        let options = AdminOptions { host: Some(address), ..self.node.clone() };
        let mut client = options.connect().await.ok()?;
        // The name is asked for, because an advertised loopback address may lead to a different member.
        let peer = client.call(api::Info, &()).await.ok()?.read().ok()?;
        load_target(&mut client, &self.target).await.ok()?;
        Some((peer.name, BatchConnection { client, peer: options.host, is_diverted: false }))
    }

    /// Sends a batch, and repeats it through the named node for up to `RETRY_TIMEOUT`, because a node may be briefly
    /// down or overloaded. The next batch tries the connection's own node again.
    async fn send_batch(
        &self,
        connection: &mut BatchConnection,
        request: &LoadParams,
        body: Bytes,
    ) -> anyhow::Result<()> {
        if connection.is_diverted
            && let Some(address) = connection.peer.clone()
            && let Some((_, own)) = self.connect_peer(address).await
        {
            *connection = own;
        }

        let mut until = None;
        let response = loop {
            // Resending is safe even if the batch was applied, because records keep their versions.
            let error = match connection.client.upload(api::Load, request, body.clone()).await {
                Ok(reply) => break reply.read()?,
                Err(error) => error,
            };

            let until = *until.get_or_insert_with(|| Instant::now() + RETRY_TIMEOUT);
            if error.is::<InvalidAdminRequest>() {
                return Err(error);
            }
            if Instant::now() >= until {
                // The reason why there is no new connection says more than the failure of the old one.
                return Err(self.node.connect().await.err().unwrap_or(error));
            }

            self.report_failure(&error);
            tokio::time::sleep(RETRY_DELAY).await;
            if let Ok(connected) = self.node.connect().await {
                (connection.client, connection.is_diverted) = (connected, true);
            }
        };

        self.record_response(response);
        Ok(())
    }

    /// Counts the records that a node has written, and reports its warnings once.
    pub(crate) fn record_response(&self, LoadResponse { records, fallback, missed }: LoadResponse) {
        let table = &self.target.table;
        self.keys_sent.set(self.keys_sent() + records as u64);
        if let Some(reason) = fallback
            && !self.has_fallen_back.replace(true)
        {
            errln!("{table}: rows are written one by one, which is slower: {reason}");
        }
        if let Some(reason) = missed
            && !self.has_missed.replace(true)
        {
            errln!("{table}: {}", missed_rows_warning(&reason));
        }
    }

    /// Says why a request is about to be repeated, at most once in `RETRY_TIMEOUT`.
    pub(crate) fn report_failure(&self, error: &anyhow::Error) {
        if self.failure_reported.get().is_none_or(|at| at.elapsed() >= RETRY_TIMEOUT) {
            self.failure_reported.set(Some(Instant::now()));
            errln!("{}: retrying for up to {} s: {error:#}", self.target.table, RETRY_TIMEOUT.as_secs());
        }
    }
}

async fn load_target(
    client: &mut AdminClient,
    request: &LoadTargetParams,
) -> anyhow::Result<LoadTargetResponse> {
    // As an upload, because the search for a row may pass many tombstones.
    client.upload(api::LoadTarget, request, Bytes::new()).await?.read()
}

/// Reads the sorted records, starting at token `from`, and sends them to the channel in batches.
fn read_batches(
    fs: &dyn Fs,
    records: SortedRecords,
    from: Token,
    batches: &mpsc::Sender<LoadBatch>,
) -> anyhow::Result<()> {
    let mut batch = LoadBatch::default();
    // A closed channel means that sending has failed, which reports its own error.
    let gone = |_| EngineError::Interrupted;

    let read = records.visit(fs, from, &mut |token, key, record| {
        if batch.is_full(token) {
            batches.blocking_send(std::mem::take(&mut batch)).map_err(gone)?;
        }
        batch.push(token, key, unwrap_record(record)?);
        Ok(())
    });
    read.context("cannot read the temporary files")?;

    if batch.count > 0 {
        batches.blocking_send(batch).map_err(gone)?;
    }
    Ok(())
}
