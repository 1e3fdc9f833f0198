//! One check of running nodes: creates a table, runs the workload, reads the final state and checks the
//! history.

use super::client::{WorkloadClient, texts};
use super::nodes::{ClusterUnderTest, interrupted, wall_ms, write_file};
use super::record::{Note, RunRecord};
use super::report::CheckReport;
use super::state::{CheckOptions, CheckRun};
use crate::oracle::{CheckAssumptions, FinalValues, KeyId, Rule, Violation};
use crate::workload::key_text;
use anyhow::{Context, bail};
use dunlin_types::Consistency;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Time allowed for writes in flight, including hints, to arrive before the final reads.
const QUIESCE_TIME: Nanos = 5 * SECOND;
/// Delay before a failed final read is retried.
const RETRY_DELAY: Nanos = 200 * MILLISECOND;
/// Maximum number of concurrent final reads.
const FINAL_READ_CONCURRENCY: usize = 16;

impl CheckRun {
    /// Creates a uniquely named keyspace and table for the check.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace or table cannot be created.
    pub async fn create(nodes: ClusterUnderTest, options: CheckOptions) -> anyhow::Result<CheckRun> {
        let keyspace = format!("check_{}", wall_ms());
        let conflicts = options.mode.name();
        let replication =
            format!("{{'class': 'SimpleStrategy', 'replication_factor': {}}}", options.replicas);
        let statements = [
            format!("CREATE KEYSPACE {keyspace} WITH replication = {replication}"),
            format!("CREATE TABLE {keyspace}.t (k text PRIMARY KEY, v text) WITH conflicts = '{conflicts}'"),
        ];
        for statement in statements {
            nodes.at_most_once.execute(&statement).await.with_context(|| statement.clone())?;
        }
        let table = format!("{keyspace}.t").parse()?;
        Ok(CheckRun { nodes, options, table, history: Default::default(), failures: Default::default() })
    }

    /// Runs the workload, checks its history, and saves the history if a file is given. Drops the keyspace,
    /// also on Ctrl-C, unless a violation was found.
    ///
    /// Each step is public, so that `dunlin-sim check` can add workloads of its own.
    ///
    /// # Errors
    ///
    /// Fails if interrupted, or if the history cannot be saved.
    pub async fn run_and_check(&self, history: Option<&Path>) -> anyhow::Result<CheckReport> {
        let run = async {
            self.run_clients(self.nodes.now() + self.options.duration).await;
            let deadline = self.quiesce().await;
            self.last_reads(deadline).await
        };
        let end = self.unless_interrupted(run).await?;
        let record = self.record(end, Vec::new());
        let mut report = CheckReport::of(&record);
        self.report_failures(&record, &mut report);
        let saved = history.map_or(Ok(()), |file| write_file(file, |out| record.save(out)));
        self.clean_up_if_passed(&mut report).await;
        saved.map(|()| report)
    }

    /// Runs `work`, but stops it and drops the keyspace on Ctrl-C or SIGTERM.
    ///
    /// # Errors
    ///
    /// Fails if interrupted.
    pub async fn unless_interrupted<T>(&self, work: impl Future<Output = T>) -> anyhow::Result<T> {
        let signal = tokio::select! {
            biased;
            signal = interrupted() => signal,
            done = work => return Ok(done),
        };
        self.clean_up().await?;
        signal?;
        bail!("interrupted: the history was not checked")
    }

    /// Adds the clients' failures to the report, and a violation if the run could not show anything.
    pub fn report_failures(&self, record: &RunRecord, report: &mut CheckReport) {
        report.failures = self.failures.lock().clone();
        let mut unhealed =
            |message| report.violations.push(Violation { rule: Rule::NOT_HEALED, message }.to_string());
        if let (None, Some(reason)) = (&record.end, record.notes.last()) {
            let seconds = self.options.recovery_timeout / SECOND;
            unhealed(format!("not every key could be read at ALL within {seconds} s: {}", reason.text));
        }
        if report.writes_acknowledged == 0 {
            unhealed("no write was acknowledged, so there is nothing to check".to_owned());
        }
    }

    /// Drops the keyspace unless the report has a violation, and notes in it a table that remains.
    pub async fn clean_up_if_passed(&self, report: &mut CheckReport) {
        if !report.passed() {
            report.table_left = Some(self.table.to_string());
        } else if let Err(error) = self.clean_up().await {
            // A fault may still be active, which is no reason to lose the verdict.
            report.failures.insert(format!("{error:#}"), 1);
            report.table_left = Some(self.table.to_string());
        }
    }

    /// Runs the clients until the time `until`.
    pub async fn run_clients(&self, until: Nanos) {
        join_all((0..self.options.clients).map(|number| WorkloadClient::new(self, number).run(until))).await;
    }

    /// Waits for the writes in flight, and returns the deadline of the final reads.
    pub async fn quiesce(&self) -> Nanos {
        self.nodes.sleep(QUIESCE_TIME).await;
        self.nodes.now() + self.options.recovery_timeout
    }

    /// Returns the record of the run. If the final reads failed, their error becomes the last note.
    pub fn record(&self, end: anyhow::Result<FinalValues>, mut notes: Vec<Note>) -> RunRecord {
        notes.extend(end.as_ref().err().map(|error| Note { at: self.nodes.now(), text: error.to_string() }));
        let terms = CheckAssumptions {
            mode: self.options.mode,
            copies: [self.options.replicas, 0],
            disks_lost: self.options.disks_lost,
            sloppy: false,
            clocks_apart: 0,
            in_real_time: self.options.disks_lost == 0,
            fixed_replicas: false,
        };
        RunRecord { terms, history: self.history.lock().clone(), end: end.ok(), notes }
    }

    /// Drops the keyspace that was created for this consistency check.
    async fn clean_up(&self) -> anyhow::Result<()> {
        let statement = format!("DROP KEYSPACE {}", self.keyspace());
        self.nodes.at_most_once.execute(&statement).await.map(drop).context(statement)
    }

    /// Reads the final values of every key at ALL.
    ///
    /// # Errors
    ///
    /// Fails with a key that could not be read by `deadline`, and the reason.
    pub async fn last_reads(&self, deadline: Nanos) -> anyhow::Result<FinalValues> {
        let keys: BTreeSet<KeyId> = self.history.lock().writes.iter().map(|write| write.key).collect();
        let reads = keys.into_iter().map(|key| self.last_read(key, deadline));
        let reads: Vec<_> = stream::iter(reads).buffer_unordered(FINAL_READ_CONCURRENCY).collect().await;
        reads.into_iter().collect()
    }

    async fn last_read(&self, key: KeyId, deadline: Nanos) -> anyhow::Result<(KeyId, Vec<String>)> {
        loop {
            let get = self.nodes.at_most_once.get(&self.table, key_text(key)).consistency(Consistency::All);
            match get.timeout(Duration::from_secs(10)).await {
                Ok(found) => return Ok((key, texts(&found.values))),
                Err(error) if self.nodes.now() > deadline => bail!("{}: {error}", key_text(key)),
                Err(error) => self.count_failure(&error),
            }
            self.nodes.sleep(RETRY_DELAY).await;
        }
    }
}
