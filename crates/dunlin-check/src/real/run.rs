//! One check of running nodes: creates a table, runs the workload, reads the final state and checks the
//! history.

use super::client::{WorkloadClient, texts};
use super::nodes::{ClusterUnderTest, interrupted, save, wall_ms};
use super::record::{Note, RunRecord};
use super::report::CheckReport;
use super::serial_client::run_serial_clients;
use super::serial_statement::create_tables;
use super::state::{CheckOptions, CheckRun};
use crate::oracle::{CheckAssumptions, FinalValues, KeyId, Rule, TableMode, Violation};
use crate::workload::key_text;
use anyhow::Context;
use dunlin_client::TableName;
use dunlin_types::Consistency;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use futures::future::{join, join_all};
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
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
        let conflicts = match options.mode {
            TableMode::Siblings => "siblings",
            TableMode::LastWriteWins => "last_write_wins",
        };
        let replication =
            format!("{{'class': 'SimpleStrategy', 'replication_factor': {}}}", options.replicas);
        let plain = [
            format!("CREATE KEYSPACE {keyspace} WITH replication = {replication}"),
            format!("CREATE TABLE {keyspace}.t (k text PRIMARY KEY, v text) WITH conflicts = '{conflicts}'"),
        ];
        let serial = options.serial.map(|_| create_tables(&keyspace, conflicts));
        for statement in plain.into_iter().chain(serial.into_iter().flatten()) {
            nodes.at_most_once.execute(&statement).await.with_context(|| statement.clone())?;
        }
        let table = format!("{keyspace}.t").parse()?;
        let (history, serial, failures) = Default::default();
        Ok(CheckRun { nodes, options, table, history, serial, failures })
    }

    /// Returns the table that the check writes to.
    pub fn table(&self) -> &TableName {
        &self.table
    }

    /// Runs the workload, checks its history, and saves the history if a file is given. Drops the keyspace,
    /// also on Ctrl-C, unless a violation was found.
    ///
    /// # Errors
    ///
    /// Fails if interrupted, or if the history cannot be saved.
    pub async fn run_and_check(
        &self,
        notes: &Mutex<Vec<Note>>,
        history: Option<&Path>,
    ) -> anyhow::Result<CheckReport> {
        let record = tokio::select! {
            biased;
            signal = interrupted() => {
                self.clean_up().await?;
                signal?;
                anyhow::bail!("interrupted: the history was not checked");
            }
            record = self.run(notes) => record,
        };
        let mut report = CheckReport::of(&record, self.options.serial.map(|load| load.checker));
        report.failures = self.failures.lock().clone();
        let mut unhealed =
            |message| report.violations.push(Violation { rule: Rule::NotHealed, message }.to_string());
        if let (None, Some(reason)) = (&record.end, record.notes.last()) {
            let seconds = self.options.recovery_timeout / SECOND;
            unhealed(format!("not every key could be read at ALL within {seconds} s: {}", reason.text));
        }
        if report.writes_acknowledged == 0 {
            unhealed("no write was acknowledged, so there is nothing to check".to_owned());
        }
        if report.serial.as_ref().is_some_and(|serial| serial.applied == 0 || serial.increments == 0) {
            unhealed("no conditional statement was applied, or no counter was incremented".to_owned());
        }
        let saved = history.map_or(Ok(()), |file| save(&record, file));
        if !report.passed() {
            report.table_left = Some(self.table.to_string());
        } else if let Err(error) = self.clean_up().await {
            // A fault may still be active, which is no reason to lose the verdict.
            report.failures.insert(format!("{error:#}"), 1);
            report.table_left = Some(self.table.to_string());
        }
        saved.map(|()| report)
    }

    /// Runs the clients, waits for the cluster to quiesce, and reads every key at ALL.
    async fn run(&self, notes: &Mutex<Vec<Note>>) -> RunRecord {
        let until = self.nodes.now() + self.options.duration;
        let plain = (0..self.options.clients).map(|number| WorkloadClient::new(self, number).run(until));
        let serial_clients = self.options.serial.map_or(0, |load| load.clients);
        join(join_all(plain), run_serial_clients(self, serial_clients, until)).await;
        self.nodes.sleep(QUIESCE_TIME).await;
        let end = self.last_reads().await;
        let mut notes = notes.lock().clone();
        notes.extend(end.as_ref().err().map(|reason| Note { at: self.nodes.now(), text: reason.clone() }));
        let terms = CheckAssumptions {
            mode: self.options.mode,
            copies: [self.options.replicas, 0],
            disks_lost: self.options.disks_lost,
            sloppy: false,
            clocks_apart: 0,
            in_real_time: self.options.disks_lost == 0,
            fixed_replicas: false,
        };
        let (history, serial) = (self.history.lock().clone(), self.serial.lock().clone());
        RunRecord { terms, history, serial, end: end.ok(), notes }
    }

    /// Drops the keyspace that was created for this consistency check.
    async fn clean_up(&self) -> anyhow::Result<()> {
        let statement = format!("DROP KEYSPACE {}", self.keyspace());
        self.nodes.at_most_once.execute(&statement).await.map(drop).context(statement)
    }

    /// Reads the final values of every key and counter at ALL; the error names one that could not be read in
    /// time, and why.
    async fn last_reads(&self) -> Result<FinalValues, String> {
        let deadline = self.nodes.now() + self.options.recovery_timeout;
        let counters: BTreeSet<KeyId> = self.serial.lock().counters.iter().map(|op| op.counter).collect();
        for counter in counters {
            while let Err(error) = self.read_counter(counter, Consistency::All).await {
                if self.nodes.now() > deadline {
                    return Err(format!("counter {counter}: {error}"));
                }
                self.nodes.sleep(RETRY_DELAY).await;
            }
        }
        let keys: BTreeSet<KeyId> = self.history.lock().writes.iter().map(|write| write.key).collect();
        let reads = keys.into_iter().map(|key| self.last_read(key, deadline));
        let reads: Vec<_> = stream::iter(reads).buffer_unordered(FINAL_READ_CONCURRENCY).collect().await;
        reads.into_iter().collect()
    }

    async fn last_read(&self, key: KeyId, deadline: Nanos) -> Result<(KeyId, Vec<String>), String> {
        loop {
            let get = self.nodes.at_most_once.get(&self.table, key_text(key)).consistency(Consistency::All);
            match get.timeout(Duration::from_secs(10)).await {
                Ok(found) => return Ok((key, texts(&found.values))),
                Err(error) if self.nodes.now() > deadline => {
                    return Err(format!("{}: {error}", key_text(key)));
                }
                Err(error) => self.count_failure(&error),
            }
            self.nodes.sleep(RETRY_DELAY).await;
        }
    }
}
