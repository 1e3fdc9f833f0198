//! A client of `WATCH` that keeps a copy of the `rows` table.

use dunlin_testcluster::wide_table::set;
use dunlin_testcluster::{RequestTestCluster, TestClusterNode};
use dunlin_types::watch::WatchScope;
use dunlin_types::{ClusterError, Consistency, Key, TokenRange};
use dunlin_watch::{WatchCoordinator, WatchEvent, WatchPage, WatchRequest, WatchStart};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub struct TestWatcher {
    pub request: WatchRequest,
    /// Coordinator of the next poll.
    pub node: usize,
    pub deliveries: usize,
    pub resets: usize,
    rows: BTreeMap<Key, Vec<String>>,
}

impl TestWatcher {
    pub fn new(cluster: &WatchCluster, limit: u32) -> TestWatcher {
        let request = WatchRequest {
            table: cluster.rows.clone(),
            scope: WatchScope::Tokens(TokenRange::ALL),
            since: WatchStart::Beginning,
            limit,
            wait: Duration::ZERO,
            consistency: Consistency::Quorum,
            timeout: Duration::from_secs(2),
            round_position: |_, position, _| position.clone(),
        };
        TestWatcher { request, node: 0, deliveries: 0, resets: 0, rows: BTreeMap::new() }
    }

    /// Polls without applying the page.
    pub async fn peek(&self, cluster: &WatchCluster) -> Result<WatchPage, Box<ClusterError>> {
        dunlin_types::runtime::boxed(cluster.watches[self.node].poll(self.request.clone()))
            .await
            .map(Arc::unwrap_or_clone)
    }

    /// Applies one page, and returns whether the watcher has caught up.
    pub async fn poll(&mut self, cluster: &WatchCluster) -> bool {
        let (page, before) = (self.peek(cluster).await.unwrap(), self.deliveries);
        for event in page.events {
            match event {
                WatchEvent::Reset => (self.rows, self.resets) = (BTreeMap::new(), self.resets + 1),
                WatchEvent::Row { key, record } => {
                    self.deliveries += 1;
                    self.rows.insert(key, cluster.texts(&record.decode().unwrap()));
                }
                WatchEvent::Clear { partition, bounds } => self.rows.retain(|key, _| {
                    !key.as_bytes().strip_prefix(partition.as_bytes()).is_some_and(|row| bounds.contains(row))
                }),
            }
        }
        assert!(self.deliveries - before <= self.request.limit as usize);
        self.request.since = WatchStart::Token(page.token);
        page.is_caught_up
    }

    /// Polls until the watcher has caught up, and returns its [texts](Self::texts).
    pub async fn catch_up(&mut self, cluster: &WatchCluster) -> Vec<String> {
        for _ in 0..1000 {
            if self.poll(cluster).await {
                return self.texts();
            }
        }
        panic!("the watcher does not catch up");
    }

    /// Returns the sorted values of the copy.
    pub fn texts(&self) -> Vec<String> {
        let mut texts: Vec<_> = self.rows.values().flatten().cloned().collect();
        texts.sort();
        texts
    }
}

/// A cluster whose nodes serve `WATCH`.
pub struct WatchCluster {
    inner: RequestTestCluster,
    pub watches: Vec<Arc<WatchCoordinator>>,
}

impl std::ops::Deref for WatchCluster {
    type Target = RequestTestCluster;

    fn deref(&self) -> &RequestTestCluster {
        &self.inner
    }
}

impl std::ops::DerefMut for WatchCluster {
    fn deref_mut(&mut self) -> &mut RequestTestCluster {
        &mut self.inner
    }
}

impl WatchCluster {
    pub fn new(cluster: RequestTestCluster) -> WatchCluster {
        let add_watch = |node: &TestClusterNode| {
            let watch = WatchCoordinator::new(node.coordinator.clone());
            node.handler.add_receivers(|receivers| receivers.watch = watch.replica.clone());
            watch
        };
        WatchCluster { watches: cluster.nodes.iter().map(add_watch).collect(), inner: cluster }
    }

    /// Writes one row to each of the numbered partitions.
    pub async fn fill(&self, partitions: Range<usize>) {
        for name in partitions.map(|number| number.to_string()) {
            self.put(0, self.mutate(&name, [set(0, 1, &name)])).await.unwrap();
        }
    }
}
