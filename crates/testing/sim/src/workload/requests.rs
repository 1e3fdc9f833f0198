//! A client's requests to the main table: the choice of each one, and the reads and scans of single rows.

use super::client::SimClient;
use super::statement::{self, UsingClause};
use super::{RECONNECT, TIMEOUTS_MS};
use crate::cluster::RunningNode;
use crate::options::pick_level;
use dunlin_check::oracle::{HistoryRead, KeyId, ObservedContext, Rule, TableMode, Violation};

impl SimClient {
    /// Executes statements until the workload ends. Returns the violations detected in replies.
    pub async fn run(mut self) -> Vec<Violation> {
        loop {
            let pause = self.rng.heavy_tail(0, 7 * self.workload.options.think_time);
            self.cluster.world.sleep(pause).await;
            if self.workload.is_over() {
                return self.violations;
            }
            let Some(running) = self.node() else {
                self.cluster.world.sleep(RECONNECT).await;
                continue;
            };
            self.workload.enter();
            self.step(running).await;
            self.workload.leave();
        }
    }

    async fn step(&mut self, running: RunningNode) {
        let key = self.key();
        let contextual =
            self.workload.options.mode == TableMode::Siblings && !self.workload.row(key).is_static();
        let has_token = self.tokens.newest(key).is_some();
        if self.workload.options.indexes.is_some() && self.rng.chance(0.3) {
            let result = self.query_with_filter(running).await;
            self.violations.extend(result.err());
        } else if self.rng.chance(self.workload.options.scans) {
            self.scan(running).await;
        } else if self.rng.chance(self.workload.options.batches) {
            self.batch(running).await;
        } else if self.rng.chance(0.4) || (contextual && !has_token) {
            self.read(running, key).await;
            if self.rng.chance(self.workload.options.double_reads)
                && let Some(another) = self.node()
            {
                self.read(another, key).await;
            }
        } else {
            self.write(running, key).await;
        }
    }

    /// Executes one random read or write on a node, as part of a burst.
    pub async fn run_once(mut self, running: RunningNode) -> Vec<Violation> {
        let key = self.key();
        if self.rng.chance(0.8) {
            self.read(running, key).await
        } else {
            self.write(running, key).await
        }
        self.violations
    }

    async fn read(&mut self, running: RunningNode, key: KeyId) {
        let (options, row) = (&self.workload.options, self.workload.row(key));
        if let Some(clustering) = options.table.clustering
            && (row.is_static() || self.rng.chance(0.5))
        {
            let result = self.slice(running, clustering, key).await;
            return self.violations.extend(result.err());
        }
        let level = pick_level(&mut self.rng, &options.read_levels);
        let with_context = options.mode == TableMode::Siblings;
        let timeout_ms = self.rng.pick(&TIMEOUTS_MS);
        let after = self.tokens.newest(key).cloned();
        let after = after.filter(|_| self.rng.chance(0.15));
        let after_text = after.as_ref().map(|token| token.text.as_str());
        let using = UsingClause { after: after_text, ..UsingClause::plain(level, timeout_ms) };
        let (invoked, center) = (self.now(), self.data_center_of(&running));
        let text = statement::select(&row, with_context, &using);
        let reply = self.execute(running, &text).await;
        let completed = self.now();
        let level = statement::level_among_owners(level, reply.as_ref());
        let result = reply.as_ref().map_or(Ok(None), |reply| statement::read_result(reply, with_context));
        match result {
            Ok(Some((values, token))) => {
                if let Some(text) = token {
                    let shown = values.iter().filter_map(|v| dunlin_check::oracle::write_of(v)).collect();
                    self.tokens.remember(key, text, ObservedContext { shown, at: completed });
                }
                if values.len() > 1 {
                    self.cluster.world.trace_event("read returned siblings", &[]);
                }
                let after = after.map(|token| token.seen);
                let read = HistoryRead {
                    key,
                    level,
                    center,
                    invoked,
                    completed,
                    values,
                    after,
                    is_scan: false,
                    filter: None,
                };
                self.workload.with_history(|history| history.reads.push(read));
            }
            Ok(None) => {
                self.count_failure(reply.as_ref());
                self.workload.with_history(|history| history.reads_failed += 1);
            }
            Err(message) => self.violations.push(Violation { rule: Rule::NODE_HEALTH, message }),
        }
    }

    /// Scans the whole table. The scan counts as a read of every key written before it started.
    async fn scan(&mut self, running: RunningNode) {
        if let Some(clustering) = self.workload.options.table.clustering {
            let result = self.scan_partitions(running, clustering).await;
            return self.violations.extend(result.err());
        }
        let level = pick_level(&mut self.rng, &self.workload.options.read_levels);
        let timeout_ms = self.rng.pick(&TIMEOUTS_MS);
        let using = UsingClause::plain(level, timeout_ms);
        let (keys, center) = (self.workload.keys(), self.data_center_of(&running));
        let invoked = self.now();
        let reply = self.execute(running, &statement::scan(&using)).await;
        let completed = self.now();
        match reply.as_ref().map_or(Ok(None), statement::scan_result) {
            Ok(Some(mut shown)) => {
                self.cluster.world.trace_event("scan completed", &[]);
                let read = |key: KeyId, values: Vec<String>| {
                    let (after, is_scan, filter) = (None, true, None);
                    let read = HistoryRead {
                        key,
                        level,
                        center,
                        invoked,
                        completed,
                        values,
                        after,
                        is_scan,
                        filter,
                    };
                    self.workload.with_history(|history| history.reads.push(read));
                };
                for key in keys {
                    read(key, shown.remove(&key).unwrap_or_default());
                }
                for (key, values) in shown {
                    read(key, values);
                }
            }
            Ok(None) => self.count_failure(reply.as_ref()),
            Err(message) => self.violations.push(Violation { rule: Rule::NODE_HEALTH, message }),
        }
    }
}
