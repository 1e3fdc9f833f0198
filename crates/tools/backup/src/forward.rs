//! Point-in-time restore: finds the archived commit log chunks that lead from a backup to a target time, and
//! detects missing ones.

use crate::archive::bundles;
use crate::catalog::BackupPart;
use crate::output::format_time;
use crate::store::BackupStore;
use anyhow::{Context, bail};
use dunlin_admin::SnapshotMetadata;
use dunlin_storage::archive::ArchiveChunk;
use dunlin_storage::fs::read_file;
use dunlin_terminal::ProgressReporter;
use std::collections::BTreeMap;

/// Target time that means: roll forward to the end of the archived commit logs.
pub const LATEST: u64 = u64::MAX;
/// Maximum interval between two commit log chunks of a running node, with or without writes, in microseconds.
const PAUSE_US_MAX: u64 = 2_000_000;
/// Maximum time, in microseconds, by which a member's commit log may end before the others' in a restore to
/// [`LATEST`]. Longer than the upload interval of `dunlin backup archive`.
const LAG_US_MAX: u64 = 300_000_000;

/// Plan for rolling a backup forward to a target time: the commit logs to replay and the resulting schema.
#[derive(Default)]
pub struct RollForward {
    until_us: u64,
    /// The newest schema that any node had reported by the restore's target time.
    pub schema: Newest<Option<String>>,
    /// Snapshot metadata with the member list of the newest ring layout that any node had reported by the
    /// restore's target time.
    members: Newest<u64>,
    /// Commit log coverage of every node that was a member between the backup and the target time, by host
    /// id.
    pub logs: BTreeMap<String, LogCoverage>,
}

/// Keeps, of the cluster metadata that nodes recorded in their snapshots and commit logs, the one with the
/// highest schema or ring version `V`. A partitioned node keeps reporting an old version, so report time only
/// breaks ties.
#[derive(Default)]
pub struct Newest<V> {
    pub origin: SnapshotMetadata,
    rank: (V, u64),
}

impl<V: Ord> Newest<V> {
    fn offer(&mut self, origin: &SnapshotMetadata, version: V, reported_us: u64) {
        let rank = (version, reported_us);
        if rank >= self.rank {
            *self = Newest { origin: origin.clone(), rank };
        }
    }
}

/// Coverage of one node's archived commit log: the time range that a restore needs and the chunks that were
/// found.
#[derive(Clone, Default)]
pub struct LogCoverage {
    pub node: String,
    /// Time after which the restore needs this node's commit log, in microseconds since the Unix epoch.
    pub after_us: u64,
    /// Time up to which the log has no missing chunks, apart from `gaps`.
    covered_us: u64,
    /// Amount by which `covered_us` is ahead of the clock. End times never fall, so it is zero unless the clocks were
    /// set back.
    ahead_us: u64,
    /// End time of the last chunk to read, if an earlier read has selected the chunks.
    last_us: Option<u64>,
    /// End time of the last chunk that will be replayed.
    pub reached_us: u64,
    /// Wrapping sum of the end times of the selected chunks, used to detect changes between two reads of the
    /// log.
    fingerprint: u64,
    gaps: Vec<(u64, u64)>,
    /// Start and end of a long interval without archived commit log chunks that spans the restore's target
    /// time; writes made before the target time may be in later chunks.
    pause: Option<(u64, u64)>,
    /// Error messages for archived commit log files and chunks that could not be read.
    pub read_errors: Vec<String>,
}

/// Returns the time after which a backup needs the commit log of `host`. For a host that joined after the
/// backup, this is the earliest such time of any node's snapshot.
pub fn needed_after(parts: &[BackupPart], host: &str) -> u64 {
    let own = parts.iter().filter(|part| part.of.host_id == host).map(BackupPart::needs_log_after).min();
    let earliest = |part: &BackupPart| part.needs_log_after().min(part.completed_us());
    own.or(parts.iter().map(earliest).min()).unwrap_or_default()
}

impl RollForward {
    /// Scans the archived commit logs from the backup up to `until_us`. `schema` must be the newest schema in
    /// `parts`.
    ///
    /// # Errors
    ///
    /// Fails if the backup is newer than `until_us`, the archive cannot be listed, or a chunk's schema cannot
    /// be decoded.
    pub fn find(
        store: &BackupStore,
        parts: &[BackupPart],
        schema: &SnapshotMetadata,
        until_us: u64,
    ) -> anyhow::Result<RollForward> {
        let completed_us = parts.iter().map(BackupPart::completed_us).max();
        if let Some(completed_us) = completed_us.filter(|completed_us| *completed_us > until_us) {
            bail!(
                "the backup contains writes up to {}, after the requested time: restore an earlier backup",
                format_time(completed_us + 999_999)
            );
        }

        let log = |node: &str, after_us, covered_us| LogCoverage {
            node: node.to_owned(),
            after_us,
            covered_us,
            reached_us: after_us,
            ..LogCoverage::default()
        };
        let of_part = |part: &BackupPart| {
            let after_us = part.needs_log_after();
            let ahead_us = after_us.saturating_sub(part.completed_us());
            (part.of.host_id.clone(), LogCoverage { ahead_us, ..log(&part.of.node, after_us, after_us) })
        };
        let mut unread: BTreeMap<String, LogCoverage> = parts.iter().map(of_part).collect();

        let mut forward = RollForward { until_us, ..RollForward::default() };
        forward.record_metadata(schema, 0);
        while let Some((host, mut found)) = unread.pop_first() {
            found.read(store, &host, until_us, &mut |chunk| {
                if chunk.metadata.is_empty() {
                    return Ok(());
                }
                let reported: SnapshotMetadata = serde_json::from_slice(&chunk.metadata)
                    .context("cannot decode the schema in the commit log archive")?;
                // A node that joined after the backup must have a commit log that starts before it was first
                // reported as a member.
                for member in reported
                    .members
                    .iter()
                    .filter(|m| m.host_id != host && !forward.logs.contains_key(&m.host_id))
                {
                    unread.entry(member.host_id.clone()).or_insert_with(|| {
                        log(&member.name, needed_after(parts, &member.host_id), chunk.wall.0)
                    });
                }

                if reported.cluster_id == schema.cluster_id {
                    forward.record_metadata(&reported, chunk.until.0);
                }
                Ok(())
            })?;
            forward.logs.insert(host, found);
        }
        Ok(forward)
    }

    fn record_metadata(&mut self, origin: &SnapshotMetadata, reported_us: u64) {
        self.schema.offer(origin, origin.schema_version.clone(), reported_us);
        self.members.offer(origin, origin.layout_version, reported_us);
    }

    /// Returns one message for each node with chunks to replay, which says when they end.
    pub fn log_ends(&self) -> impl Iterator<Item = String> {
        let logs = self.logs.values().filter(|log| !log.is_empty());
        logs.map(|log| format!("{}: commit log up to {}", log.node, format_time(log.reached_wall_us())))
    }

    /// Returns one message for each gap, unreadable chunk or missing stretch in the commit logs.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let last_us = self.logs.values().map(LogCoverage::reached_wall_us).max().unwrap_or_default();
        for (host, log) in &self.logs {
            let LogCoverage { node, gaps, pause, read_errors, .. } = log;
            let (covered_us, reached_us) = (log.covered_wall_us(), log.reached_wall_us());

            let gap = |(from, to): &(u64, u64)| {
                format!(
                    "the commit log of {node} has a gap from {} to {}",
                    format_time(*from),
                    format_time(*to)
                )
            };
            problems.extend(read_errors.iter().cloned().chain(gaps.iter().map(gap)));
            problems.extend(pause.map(|(from, to)| {
                let (from, to) = (format_time(from), format_time(to));
                format!(
                    "{node} archived nothing from {from} to {to}: writes in that interval are treated as \
                     made at its end"
                )
            }));

            if covered_us >= self.until_us {
                continue;
            }
            if log.is_empty() {
                problems.push(format!(
                    "no archived commit log for {node}: check storage.archive and `dunlin backup archive`"
                ));
            } else if (self.until_us != LATEST || last_us - reached_us > LAG_US_MAX)
                && self.members.origin.members.iter().any(|member| member.host_id == *host)
            {
                problems.push(format!("the commit log of {node} ends at {}", format_time(covered_us)));
            }
        }
        problems
    }

    /// Passes each commit log chunk that [`RollForward::find`] selected to `visit`, ignoring chunks archived
    /// since.
    ///
    /// # Errors
    ///
    /// Fails if the archive cannot be listed, `visit` fails, or the selected chunks have changed since the
    /// scan.
    pub fn replay(
        &self,
        store: &BackupStore,
        visit: &mut dyn FnMut(&ArchiveChunk) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for (host, found) in &self.logs {
            let last_us = Some(found.reached_us);
            let mut again =
                LogCoverage { reached_us: found.after_us, last_us, fingerprint: 0, ..found.clone() };
            again.read(store, host, LATEST, visit)?;
            if again.fingerprint != found.fingerprint {
                bail!(
                    "the archived commit log of {} changed while it was being read: run this command again",
                    found.node
                );
            }
        }
        Ok(())
    }
}

impl LogCoverage {
    fn is_empty(&self) -> bool {
        self.reached_us == self.after_us
    }

    /// Returns the time by the clock up to which the log has no missing chunks, apart from `gaps`.
    fn covered_wall_us(&self) -> u64 {
        self.covered_us.saturating_sub(self.ahead_us)
    }

    fn reached_wall_us(&self) -> u64 {
        self.reached_us.min(self.covered_wall_us())
    }

    /// Passes each archived commit log chunk of `host` between `reached_us` and `until_us` to `visit` once,
    /// recording gaps and read errors.
    fn read(
        &mut self,
        store: &BackupStore,
        host: &str,
        until_us: u64,
        visit: &mut dyn FnMut(&ArchiveChunk) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut progress = ProgressReporter::start();
        for bundle in bundles(store, host)? {
            if bundle.last_us <= self.reached_us {
                continue;
            }

            progress.show(&format!("commit log of {}: {}", self.node, format_time(bundle.first_us)), None);
            let file = match read_file(&*store.fs, &bundle.path) {
                Ok(file) => file,
                Err(error) => {
                    self.read_errors.push(format!("cannot read {}: {error}", bundle.path));
                    continue;
                }
            };

            for chunk in ArchiveChunk::decode_all(&bundle.path, &file) {
                let chunk = match chunk {
                    // Bundles may overlap, so skip chunks that were already visited.
                    Ok(chunk) if chunk.until.0 <= self.reached_us => continue,
                    Ok(chunk) => chunk,
                    Err(error) => {
                        self.read_errors.push(error.to_string());
                        continue;
                    }
                };
                if self.last_us.is_some_and(|last_us| chunk.until.0 > last_us) {
                    return Ok(());
                }

                if chunk.since.0 > self.covered_us && self.covered_wall_us() < until_us {
                    self.gaps.push((self.covered_us, chunk.since.0));
                }
                let from_us = self.covered_us.max(chunk.since.0).saturating_sub(self.ahead_us);
                self.covered_us = self.covered_us.max(chunk.until.0);
                self.ahead_us = chunk.until.0.saturating_sub(chunk.wall.0);

                if chunk.wall.0 > until_us {
                    // Record the pause even if this chunk is empty: after the clock ran ahead, the writes are
                    // in later chunks.
                    if until_us.saturating_sub(from_us) > PAUSE_US_MAX {
                        self.pause = Some((from_us, chunk.wall.0));
                    }
                    return Ok(());
                }

                self.reached_us = chunk.until.0;
                self.fingerprint = self.fingerprint.wrapping_add(chunk.until.0);
                visit(&chunk)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
