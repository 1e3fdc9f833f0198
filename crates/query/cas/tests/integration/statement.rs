//! A minimal language of conditional statements on the wide table.

use bytes::Bytes;
use dunlin_cas::{CasDecision, CasEvaluator, CasInput, CasOutcome, CasReads, CasRequest};
use dunlin_cas::{PaxosStats, Proposer, acceptor};
use dunlin_replication::coordinator::GetRequest;
use dunlin_testcluster::wide_table::{delete, set, suffix};
use dunlin_testcluster::{RequestTestCluster, TestClusterNode, key};
use dunlin_transport::codec;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::partition::key::prefix;
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::paxos::{Ballot, PaxosScope, register_key};
use dunlin_types::record::PaxosRecord;
use dunlin_types::schema::{ColumnKind, ColumnType, Columns, SortOrder};
use dunlin_types::{
    ClusterError, ConflictMode, Consistency, Durability, ErrorCode, HostId, KeyRef, Micros, Record,
    RecordBytes, SerialConsistency, TableDef, TableId,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A statement on column 1 in the partition `p`.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum NumberStatement {
    /// Sets a row to 1 if it has no value. Otherwise the result is that value.
    Insert(u16),
    /// Adds 1 to a row. Fails unless it is a number or absent.
    Increment(u16),
    /// Deletes all rows, and sets one to 1.
    Reset(u16),
    /// Deletes all rows of a `last_write_wins` table, and reads only the first.
    Clear,
    /// Panics if it is evaluated.
    Forbidden,
}

struct NumberEvaluator;

impl CasEvaluator for NumberEvaluator {
    fn evaluate(&self, input: CasInput<'_>) -> Result<CasDecision, Box<ClusterError>> {
        let value = |row| {
            let Some(Record::Bundle(rows)) = input.current else { return None };
            let row = rows.get(&suffix(row))?.combined_row(input.now).unwrap();
            row.cell(1, input.now)?.data.clone()
        };
        let changes = match codec::decode(input.statement).unwrap() {
            NumberStatement::Insert(row) => match value(row) {
                Some(value) => return Ok(CasDecision::Reject(value)),
                None => vec![set(row, 1, "1")],
            },
            NumberStatement::Increment(row) => {
                let old = value(row).map_or(Ok(0), |text| str::from_utf8(&text).unwrap().parse::<u32>());
                let old = old.map_err(|_| ClusterError::new(ErrorCode::Invalid, "not a number"))?;
                vec![set(row, 1, &(old + 1).to_string())]
            }
            NumberStatement::Reset(row) => vec![delete(0..u16::MAX), set(row, 1, "1")],
            NumberStatement::Clear => vec![ChangeKind::DeleteRange(KeyRange::rows()).into()],
            NumberStatement::Forbidden => panic!("the statement was evaluated"),
        };
        Ok(CasDecision::Apply(changes.into()))
    }

    /// Reports the value of the first row.
    fn report(&self, input: CasInput<'_>) -> Option<Bytes> {
        let Some(Record::Bundle(rows)) = input.current else { return None };
        rows.get(&suffix(0))?.combined_row(input.now).unwrap().cell(1, input.now)?.data.clone()
    }
}

/// A cluster whose nodes are proposers and acceptors.
pub struct CasCluster {
    inner: RequestTestCluster,
    pub proposers: Vec<Arc<Proposer>>,
}

impl std::ops::Deref for CasCluster {
    type Target = RequestTestCluster;

    fn deref(&self) -> &RequestTestCluster {
        &self.inner
    }
}

impl std::ops::DerefMut for CasCluster {
    fn deref_mut(&mut self) -> &mut RequestTestCluster {
        &mut self.inner
    }
}

/// Makes a node serve Paxos requests, and returns its proposer.
pub fn add_proposer(node: &TestClusterNode) -> Arc<Proposer> {
    let proposer = Proposer::new(node.coordinator.clone(), Arc::new(NumberEvaluator));
    node.handler.add_receivers(|receivers| {
        receivers.vote = acceptor::start;
        receivers.close_ballots = acceptor::close_ballots;
        receivers.propose = proposer.clone();
    });
    proposer
}

impl CasCluster {
    /// Adds the wide table with its Paxos table.
    pub fn new(cluster: RequestTestCluster, conflicts: ConflictMode) -> CasCluster {
        let mut cluster = cluster.with_wide_table(conflicts);
        let table = TableDef {
            has_paxos_table: true,
            name: "numbers".into(),
            id: TableId(10),
            ..TableDef::clone(&cluster.rows)
        };
        cluster.publish_rows_table(table, 0..cluster.nodes.len());
        CasCluster { proposers: cluster.nodes.iter().map(add_proposer).collect(), inner: cluster }
    }

    /// Like [`CasCluster::new`], with a table of counters. Its shards have their own registers, but write one cell.
    pub fn with_counters(cluster: RequestTestCluster) -> CasCluster {
        let mut cluster = CasCluster::new(cluster, ConflictMode::LastWriteWins);
        let columns = Columns::new([
            ("p", ColumnType::Text, ColumnKind::PartitionKey),
            ("c", ColumnType::Text, ColumnKind::Clustering(SortOrder::Ascending)),
            ("n", ColumnType::Counter, ColumnKind::Regular),
        ]);
        let table = TableDef::new(TableId(11), "ks", "counts", columns.unwrap(), ConflictMode::LastWriteWins);
        let nodes = 0..cluster.nodes.len();
        cluster.publish_rows_table(TableDef { has_paxos_table: true, ..table }, nodes);
        cluster
    }

    /// Returns the replicas of the partition in the order in which they are asked to propose.
    pub fn proposer_order<const N: usize>(&self) -> [usize; N] {
        self.proposers_of(b"p")
    }

    pub fn proposers_of<const N: usize>(&self, partition: &[u8]) -> [usize; N] {
        let (view, token) =
            (self.nodes[0].views.load(), self.layout.token(&self.rows, &prefix(partition).unwrap()));
        let hosts = view.replicas(view.table(self.rows.id).unwrap(), token).hosts;
        std::array::from_fn(|at| self.nodes.iter().position(|node| node.host == hosts[at]).unwrap())
    }

    pub fn conditional(&self, statement: NumberStatement) -> CasRequest {
        let rows = match statement {
            NumberStatement::Insert(row) | NumberStatement::Increment(row) => KeyRange::single(&suffix(row)),
            NumberStatement::Reset(_) => KeyRange::rows(),
            NumberStatement::Clear | NumberStatement::Forbidden => KeyRange::single(&suffix(0)),
        };
        let deleted = matches!(statement, NumberStatement::Clear).then(KeyRange::rows).into_iter().collect();
        let statement = codec::encode(&statement);
        CasRequest {
            table: Arc::clone(&self.rows),
            partition: key("p"),
            reads: CasReads { rows: [rows].into(), any_row: false, deleted },
            fingerprint: xxhash_rust::xxh3::xxh3_128(&statement).to_le_bytes(),
            statement,
            shard_deletions: None,
            request_id: None,
            serial: SerialConsistency::Serial,
            consistency: Consistency::Quorum,
            wants_report: false,
            timeout: Duration::from_secs(2),
        }
    }

    pub async fn cas(&self, node: usize, request: CasRequest) -> Result<CasOutcome, Box<ClusterError>> {
        Box::pin(self.proposers[node].compare_and_set(request)).await
    }

    /// Executes a statement that must not fail.
    pub async fn decide(&self, node: usize, statement: NumberStatement) -> CasOutcome {
        self.cas(node, self.conditional(statement)).await.unwrap()
    }

    /// Makes every replica reject the partition's ballots up to `round`, as a floor does.
    pub async fn promise_everywhere(&self, round: Micros) {
        let promise = PaxosRecord::promise(Ballot { round: round.0, host: HostId([u8::MAX; 16]) });
        let record = RecordBytes::from_record(&Record::Paxos(promise));
        let (key, token) = (
            register_key(b"p", &PaxosScope::Global).state(),
            self.layout.token(&self.rows, &prefix(b"p").unwrap()),
        );
        for node in &self.nodes {
            let at = KeyRef::new(self.rows.id.paxos(), token, &key);
            node.core.local.merge(at, &record, Durability::Synced).await.unwrap();
        }
    }

    /// Reads a slice of the partition at SERIAL.
    pub async fn serial_slice(&self, node: usize, slice: Slice) -> Option<Record> {
        let read = self.read(&prefix(b"p").unwrap(), Consistency::Quorum);
        let read = GetRequest { table: Arc::clone(&self.rows), slice: Some(slice), ..read };
        let found = Box::pin(self.proposers[node].get_serial(&read, SerialConsistency::Serial)).await;
        found.unwrap().record.map(|record| record.decode().unwrap())
    }

    pub async fn serial_texts(&self, node: usize) -> Vec<String> {
        let found = self.serial_slice(node, Slice::new([KeyRange::rows()].into())).await;
        found.iter().flat_map(|record| self.texts(record)).collect()
    }

    /// Returns the sum of a counter over all nodes.
    pub fn paxos_total(&self, counter: impl Fn(&PaxosStats) -> &AtomicU64) -> u64 {
        self.proposers.iter().map(|proposer| counter(&proposer.stats).load(Ordering::Relaxed)).sum()
    }
}
