//! Has all nodes restore a table in parallel. Each reads its [slices](crate::slices) from the backup store, so the
//! command reads only the footers of the SSTables.

#![allow(
    clippy::disallowed_methods,
    reason = "I/O boundary: the CLI reads real files and sleeps in real time"
)]

use crate::bulk::{BulkLoader, CHECKPOINT_INTERVAL, RETRY_DELAY, RETRY_TIMEOUT};
use crate::options::{AdminOptions, RestoreOptions};
use crate::slices::SliceQueue;
use crate::store::BackupStore;
use anyhow::Context;
use dunlin_admin::{BackupSlice, LoadFilesResponse, LoadParams, endpoint as api, slice_count};
use dunlin_admin_client::{AdminClient, InvalidAdminRequest, POLL_EVERY};
use dunlin_storage::EngineError;
use dunlin_storage::snapshot::{SstFile, SstOutline};
use dunlin_terminal::{ProgressReporter, errln};
use dunlin_types::display::format_count;
use dunlin_types::{Token, TokenRange};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Instant;

/// Number of threads that read footers. Each read of object storage takes a round trip.
const OUTLINE_THREADS: usize = 32;
/// Context of every error in reading the SSTables of a backup.
pub const UNREADABLE: &str = "cannot read the whole backup: `dunlin backup verify` lists all problems, and --partial restores the readable data";

/// Warns that `--partial` has skipped the data of an SSTable between two tokens.
pub fn warn_of_corruption(table: &str, path: &str, first: &str, last: &str) {
    errln!("{path} is corrupt: rows or tombstones of {table} with tokens {first} to {last} may be missing");
}

/// The restore of one table by the nodes.
pub struct ParallelRestore<'a> {
    pub store: &'a BackupStore,
    pub options: &'a RestoreOptions,
    pub loader: &'a BulkLoader<'a>,
    pub request: &'a LoadParams,
    /// Names of the nodes that have failed to read this backup. They get no slice.
    pub unable: &'a RefCell<BTreeSet<String>>,
}

/// Reason why a job takes no further slice.
enum JobEnd {
    /// All slices have been written.
    Finished,
    /// Its node cannot read the backup.
    Unable,
    /// Its requests have failed for [`RETRY_TIMEOUT`].
    Failing(anyhow::Error),
    /// No node can complete the restore.
    Rejected(anyhow::Error),
}

impl ParallelRestore<'_> {
    /// Restores the records of `files` from the token `from`. Calls `save` with the token from which to resume: from time
    /// to time, and before it stops early. Returns that token if the nodes cannot read the rest.
    ///
    /// # Errors
    ///
    /// Fails if a footer cannot be read, a node rejects the records, the requests to all nodes keep failing, or `save`
    /// fails.
    pub async fn run(
        &self,
        files: &[SstFile],
        from: Token,
        save: &mut dyn FnMut(Token) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<Token>> {
        // A path that is not UTF-8 cannot be sent.
        let Some(location) = self.store.location_for_nodes() else { return Ok(Some(from)) };
        let files = self.outlines(files)?;
        let bytes: u64 = files.iter().map(|(_, outline)| outline.bytes).sum();
        let mut nodes = self.loader.reachable_nodes(slice_count(bytes, usize::MAX) > 1).await;
        nodes.retain(|name, _| !self.unable.borrow().contains(name));

        let template = BackupSlice {
            location,
            key_id: self.store.key_id.clone(),
            files: Vec::new(),
            tokens: TokenRange { first: from, last: Token(u64::MAX) },
            from_key: Vec::new(),
            skip_corrupt: self.options.partial,
        };
        let queue =
            &RefCell::new(SliceQueue::new(template, files, nodes.len() * usize::from(self.options.jobs)));
        // In this order, every node gets a slice before any gets a second.
        let jobs =
            (0..self.options.jobs).flat_map(|_| &nodes).map(|(name, node)| self.job(name, node, queue));
        let mut jobs: FuturesUnordered<_> = jobs.collect();

        let mut failure = None;
        let mut saved = Instant::now();
        let mut progress = ProgressReporter::start();
        loop {
            let ended = tokio::time::timeout(POLL_EVERY, jobs.next()).await;
            let Some(reached) = queue.borrow().written_before() else { return Ok(None) };
            match ended {
                Ok(Some(JobEnd::Failing(error))) => failure = Some(error),
                Ok(Some(JobEnd::Rejected(error))) => return save(reached).and(Err(error)),
                Ok(None) => {
                    save(reached)?;
                    // The other nodes may still be able to write what the command reads.
                    let failure = failure.filter(|_| self.unable.borrow().is_empty());
                    return failure.map_or(Ok(Some(reached)), Err);
                }
                Ok(Some(JobEnd::Finished | JobEnd::Unable)) | Err(_) => {}
            }

            let readers = nodes.keys().filter(|name| !self.unable.borrow().contains(*name)).count();
            let (table, keys) = (&self.request.table, self.loader.keys_sent());
            let text = format!("{table}: restoring on {}, {keys} keys", format_count(readers as u64, "node"));
            progress.show(&text, Some(reached.0 as f64 / u64::MAX as f64));
            if saved.elapsed() >= CHECKPOINT_INTERVAL {
                save(reached)?;
                saved = Instant::now();
            }
        }
    }

    /// Reads the footers of the files. With `--partial`, leaves out the files whose footers are corrupt.
    fn outlines(&self, files: &[SstFile]) -> anyhow::Result<Vec<(SstFile, SstOutline)>> {
        let fs = &*self.store.fs;
        let outlines: Vec<_> = std::thread::scope(|scope| {
            let chunks = files.chunks(files.len().div_ceil(OUTLINE_THREADS).max(1));
            let read = |chunk| {
                scope.spawn(move || Vec::from_iter(<[SstFile]>::iter(chunk).map(|file| file.outline(fs))))
            };
            let threads: Vec<_> = chunks.map(read).collect();
            let joined = threads.into_iter().map(|thread| thread.join());
            joined
                .flat_map(|outlines| outlines.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });

        let mut readable = Vec::new();
        for (file, outline) in files.iter().zip(outlines) {
            match outline {
                Ok(outline) => readable.push((file.clone(), outline)),
                Err(error) if !self.options.partial || matches!(error, EngineError::Version { .. }) => {
                    return Err(error).context(UNREADABLE);
                }
                Err(_) => {
                    let [first, last] = [0, u64::MAX].map(|token| Token(token).signed().to_string());
                    warn_of_corruption(&self.request.table, &file.path, &first, &last);
                }
            }
        }
        Ok(readable)
    }

    /// Has one node restore one slice after another. A slice that fails goes to the next job that is free.
    async fn job(&self, name: &str, node: &AdminOptions, queue: &RefCell<SliceQueue>) -> JobEnd {
        let mut failing_since = None;
        let mut client = None;
        while !self.unable.borrow().contains(name) {
            let Some(slice) = queue.borrow_mut().take() else {
                if queue.borrow().written_before().is_none() {
                    return JobEnd::Finished;
                }
                // A node closes a connection that is idle for long.
                client = None;
                tokio::time::sleep(POLL_EVERY).await;
                continue;
            };

            let unchanged = Some((slice.tokens.first, slice.from_key.clone()));
            match self.send(node, &mut client, &slice).await {
                Ok(SliceOutcome::Written(next)) => {
                    queue.borrow_mut().release(slice, next);
                    failing_since = None;
                }
                Ok(SliceOutcome::Unreadable(reason)) => {
                    queue.borrow_mut().release(slice, unchanged);
                    if self.unable.borrow_mut().insert(name.to_owned()) {
                        errln!("{name} cannot read the backup: {reason}");
                    }
                }
                Err(error) => {
                    queue.borrow_mut().release(slice, unchanged);
                    if error.is::<InvalidAdminRequest>() {
                        return JobEnd::Rejected(error);
                    }
                    let error = error.context(format!("the request to {name} failed"));
                    if failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
                        return JobEnd::Failing(error);
                    }
                    self.loader.report_failure(&error);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
        JobEnd::Unable
    }

    /// Sends a slice over the connection in `idle`, or else a new one, which it leaves there if the request succeeds.
    async fn send(
        &self,
        node: &AdminOptions,
        idle: &mut Option<AdminClient>,
        slice: &BackupSlice,
    ) -> anyhow::Result<SliceOutcome> {
        let mut client = match idle.take() {
            Some(client) => client,
            None => node.connect().await?,
        };
        let reply = client.upload(api::LoadFiles, self.request, serde_json::to_vec(slice)?.into()).await?;
        let LoadFilesResponse { written, unreadable, next, skipped } = reply.read()?;
        *idle = Some(client);
        if let Some(reason) = unreadable {
            return Ok(SliceOutcome::Unreadable(reason));
        }

        let parse = |(token, key): (String, Vec<u8>)| {
            let token = token.parse().ok().map(Token).filter(|token| slice.tokens.contains(*token));
            token.map(|token| (token, key)).context("the response has a token outside the slice")
        };
        let next = next.map(parse).transpose()?;
        self.loader.record_response(written);
        for (path, first, last) in skipped {
            warn_of_corruption(&self.request.table, &path, &first, &last);
        }
        Ok(SliceOutcome::Written(next))
    }
}

/// The result of a node's work on a slice.
enum SliceOutcome {
    /// It has written the records, except those from this token and key.
    Written(Option<(Token, Vec<u8>)>),
    /// It cannot read the slice, for this reason.
    Unreadable(String),
}
