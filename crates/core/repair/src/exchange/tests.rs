//! Tests of repair exchanges between two in-memory replicas, including the messages they send.

mod cache;
mod collisions;
mod deletions;
mod labels;
mod partitions;

use super::initiator::{
    Exchange, ExchangePeer, RangeDiff, RangeDiffBatch, RangeRepairResult, RepairError, RepairOutcome,
};
use super::respond::{RepairClusterInfo, Responder};
use crate::merkle::read::RepairReader;
use crate::merkle::tree::RecordHasher;
use crate::merkle::tree_cache::TreeCache;
use dunlin_peers::config::RepairConfig;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::repair::{
    KeySlice, RangeRoot, RangeSums, RepairPurpose, RepairRequest, RepairResponse,
};
use dunlin_peers::store::ReplicaStore;
use dunlin_peers::store::local::LocalReplica;
use dunlin_peers::store::observer::RangeObserver;
use dunlin_ranges::RangeEvent;
use dunlin_ranges::Ranges;
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_ring::LayoutStamp;
use dunlin_testcluster::FaultyStore;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::time::time_of;
use dunlin_testkit::{InstantRuntime, run};
use dunlin_transport::codec;
use dunlin_types::record::LwwRecord;
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::{
    Durability, HlcClock, HostId, Key, KeyRef, Micros, PartitionerKey, Record, RecordBytes, RecordValue,
    TableId, Token, TokenRange,
};
use parking_lot::Mutex;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const TABLE: TableId = TableId(1);

struct FixedClusterInfo {
    version: u64,
}

impl RepairClusterInfo for FixedClusterInfo {
    fn newest_layout(&self) -> LayoutStamp {
        LayoutStamp { version: self.version, digest: 0 }
    }
    fn tables(&self) -> Vec<TableId> {
        vec![TABLE]
    }
    fn owns(&self, _: TableId, token: Token) -> bool {
        token != NOT_OWNED
    }
    fn adopts_horizons(&self, _: TableId, _: Token) -> bool {
        true
    }
    fn is_vnode(&self, _: TokenRange) -> bool {
        true
    }
    fn partitioner(&self) -> Option<PartitionerKey> {
        Some(PARTITIONER)
    }
}

const PARTITIONER: PartitionerKey = PartitionerKey([5; 16]);
const INITIATOR: HostId = HostId([9; 16]);
const NOT_OWNED: Token = Token(u64::MAX);

struct RepairTestNode {
    runtime: Arc<InstantRuntime>,
    store: Arc<FaultyStore>,
    reader: RepairReader,
    responder: Responder,
    is_clustered: bool,
    /// Stands for the host id, in the choice of a leader.
    rank: u8,
    ranges: Arc<Ranges>,
    /// Total size of the requests that this node received and the responses it sent.
    bytes: AtomicU64,
    /// Runs when the first `Store` request arrives.
    on_store: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl RepairTestNode {
    fn new(page_records: usize) -> RepairTestNode {
        let instant = Arc::new(InstantRuntime::default());
        let runtime: SharedRuntime = instant.clone();
        let store = Arc::new(FaultyStore::new(runtime.clone()));
        let local = LocalReplica::new(store.clone(), runtime.clone(), Arc::new(HlcClock::default()));
        let trees = Arc::new(TreeCache::new(1 << 16));
        store.observe_tables(trees.clone());
        let ranges = Arc::new(Ranges::default());
        store.observe(Arc::new(RangeObserver::new(ranges.clone(), None)));
        let reader = RepairReader {
            time: time_of(runtime.clone()),
            unfinished: Arc::default(),
            ranges: ranges.clone(),
            hints: HintStore::open(
                Arc::new(MemFs::new()),
                runtime.clone(),
                time_of(runtime.clone()),
                HintConfig::default(),
            )
            .unwrap(),
            runtime,
            local,
            trees,
            foreground: Arc::default(),
            config: RepairConfig {
                page_records,
                page_bytes: 1 << 20,
                chunk_bits: 4,
                ..RepairConfig::default()
            },
            records_read: Arc::default(),
        };
        let responder = Responder::new(reader.clone(), Arc::new(FixedClusterInfo { version: 5 }));
        RepairTestNode {
            runtime: instant,
            store,
            reader,
            responder,
            is_clustered: false,
            rank: 0,
            ranges,
            bytes: AtomicU64::new(0),
            on_store: Mutex::default(),
        }
    }

    fn put(&self, token: u64, key: u32, written: u64) {
        let value = RecordValue {
            written: Micros(written),
            expires: None,
            data: Some(written.to_be_bytes().to_vec().into()),
        };
        let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
        let key = Key::new(key.to_be_bytes().to_vec()).unwrap();
        run(self.store.merge(
            KeyRef::new(TABLE, Token(token), &key),
            &RecordBytes::from_record(&record).checked().unwrap(),
            Durability::Synced,
        ))
        .unwrap();
    }

    fn delete(&self, token: u64, key: u32, written: u64) {
        let value = RecordValue { written: Micros(written), expires: None, data: None };
        let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
        let key = Key::new(key.to_be_bytes().to_vec()).unwrap();
        run(self.store.merge(
            KeyRef::new(TABLE, Token(token), &key),
            &RecordBytes::from_record(&record).checked().unwrap(),
            Durability::Synced,
        ))
        .unwrap();
    }

    /// Sets the purge horizon, as if tombstones written before `before` had been purged.
    fn purged(&self, before: u64) {
        self.ranges.apply(TABLE, RangeEvent::HorizonInherited(RANGE, Micros(before)));
    }

    fn contents(&self) -> BTreeMap<(Token, Key), Record> {
        self.store.contents(TABLE)
    }
}

/// In-process connection to a node that responds immediately; records the requests and their size.
struct DirectPeer<'a> {
    node: &'a RepairTestNode,
    asked: Mutex<Vec<&'static str>>,
}

impl ExchangePeer for DirectPeer<'_> {
    fn batch_bytes(&self) -> u64 {
        u64::MAX
    }

    fn request(&self, request: RepairRequest) -> BoxFuture<'_, Result<RepairResponse, RepairError>> {
        self.asked.lock().push(match &request {
            RepairRequest::Sums { .. } => "sums",
            RepairRequest::List { .. } => "list",
            RepairRequest::Fetch { .. } => "fetch",
            RepairRequest::Store { .. } => "store",
            _ => "tree",
        });
        if matches!(request, RepairRequest::Store { .. })
            && let Some(hook) = self.node.on_store.lock().take()
        {
            hook();
        }
        Box::pin(async move {
            let request_bytes = codec::encode(&request).len();
            let response = self.node.responder.handle(INITIATOR, request).await;
            let bytes = request_bytes + codec::encode(&response).len();
            self.node.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            match response {
                RepairResponse::Rejected(rejection) => Err(RepairError::Rejected(rejection)),
                response => Ok(response),
            }
        })
    }
}

fn exchange(
    a: &RepairTestNode,
    b: &RepairTestNode,
    range: TokenRange,
    purpose: RepairPurpose,
) -> (Result<RepairOutcome, RepairError>, Vec<&'static str>) {
    exchange_all(a, b, &[range], purpose)
}

/// Compares the roots of `ranges`, and exchanges those that differ in one batch.
fn exchange_all(
    a: &RepairTestNode,
    b: &RepairTestNode,
    ranges: &[TokenRange],
    purpose: RepairPurpose,
) -> (Result<RepairOutcome, RepairError>, Vec<&'static str>) {
    let peer = DirectPeer { node: b, asked: Mutex::default() };
    let outcome = run(async {
        let hasher = RecordHasher::new(PARTITIONER);
        let horizon = Micros(0);
        let mut roots = Vec::new();
        for &range in ranges {
            let root = a.reader.tree(&hasher, TABLE, range, horizon).await?.0.root();
            roots.push(RangeRoot { range, horizon, root: Some(root) });
        }
        let request =
            RepairRequest::Roots { layout: 5, table: TABLE, purpose, exchange: 1, ranges: roots.clone() };
        let RepairResponse::Differ { compared, differing, .. } = peer.request(request).await? else {
            return Err(RepairError::Protocol("invalid response to Roots"));
        };
        assert_eq!(compared as usize, ranges.len());
        let mut batch = RangeDiffBatch::default();
        for theirs in differing {
            let mine = roots[theirs.index as usize];
            let done = RangeRepairResult::new(mine.range, false);
            batch.0.insert(mine.range.first, RangeDiff { mine, theirs, done });
        }
        Exchange {
            reader: &a.reader,
            hasher: &hasher,
            peer: &peer,
            host: HostId([b.rank; 16]),
            is_higher: a.rank > b.rank,
            table: TABLE,
            purpose,
            is_clustered: a.is_clustered,
            lacking: None,
        }
        .run(&mut batch)
        .await?;
        let mut total = RepairOutcome::default();
        for differs in batch.0.values() {
            total.add(differs.done.outcome);
        }
        Ok(total)
    });
    (outcome, peer.asked.into_inner())
}

/// Returns tokens distributed over the range like hash values.
fn scattered_token(i: u32) -> u64 {
    u64::from(i).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 8
}

const RANGE: TokenRange = TokenRange { first: Token(0), last: Token((1 << 56) - 1) };

#[test]
fn equal_replicas_need_one_request() {
    let (a, b) = (RepairTestNode::new(100), RepairTestNode::new(7));
    for i in 0..2000 {
        a.put(scattered_token(i), i, 1);
        b.put(scattered_token(i), i, 1);
    }
    let (outcome, requests) = exchange(&a, &b, RANGE, RepairPurpose::Repair);
    assert_eq!((outcome, requests), (Ok(RepairOutcome::default()), vec!["tree"]));
}

#[test]
fn only_the_differing_record_is_transferred() {
    let (a, b) = (RepairTestNode::new(500), RepairTestNode::new(500));
    for i in 0..20_000 {
        a.put(scattered_token(i), i, 1);
        b.put(scattered_token(i), i, 1);
    }
    b.put(scattered_token(77), 77, 2);
    let (outcome, requests) = exchange(&a, &b, RANGE, RepairPurpose::Repair);
    let outcome = outcome.unwrap();
    assert_eq!((outcome.leaves_differing, outcome.records_sent, outcome.records_received), (1, 0, 1));
    assert_eq!(requests, ["tree", "tree", "tree", "tree", "sums", "list", "fetch"]);
    assert_eq!(a.contents(), b.contents());
}

#[test]
fn record_is_not_sent_if_its_range_is_lost_while_it_is_read() {
    for sender in 0..2 {
        let replicas = || {
            let nodes = [RepairTestNode::new(100), RepairTestNode::new(100)];
            nodes[sender].put(7, 1, 2);
            nodes[1 - sender].put(7, 1, 1);
            nodes[sender].store.scan_ms.store(100, Ordering::SeqCst);
            nodes[sender].store.read_ms.store(100, Ordering::SeqCst);
            nodes
        };
        // The sender's last wait in an exchange is for the record that it sends.
        let nodes = replicas();
        exchange(&nodes[0], &nodes[1], RANGE, RepairPurpose::Repair).0.unwrap();
        let last_wait = nodes[sender].runtime.waits.load(Ordering::Relaxed);
        let nodes = replicas();
        let store = nodes[sender].store.clone();
        let lose = move || store.needs_resync.store(true, Ordering::SeqCst);
        nodes[sender].runtime.at.lock().insert(last_wait, Box::new(lose));
        assert!(exchange(&nodes[0], &nodes[1], RANGE, RepairPurpose::Repair).0.is_err(), "sender {sender}");
        assert_ne!(nodes[0].contents(), nodes[1].contents(), "sender {sender}");
    }
}

#[test]
fn each_difference_costs_a_bounded_number_of_bytes() {
    for differing in [1, 10, 100] {
        let (a, b) = (RepairTestNode::new(500), RepairTestNode::new(500));
        for i in 0..20_000 {
            a.put(scattered_token(i), i, 1);
            b.put(scattered_token(i), i, if i % (20_000 / differing) == 0 { 2 } else { 1 });
        }
        let outcome = exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
        assert_eq!(outcome.records_received, u64::from(differing));
        let bytes = b.bytes.load(Ordering::Relaxed) / u64::from(differing);
        assert!(bytes <= 8_000, "{bytes} bytes for each of {differing} differences");
    }
}

#[test]
fn small_ranges_share_their_messages() {
    let (a, b) = (RepairTestNode::new(512), RepairTestNode::new(512));
    let ranges: Vec<TokenRange> =
        (0..200u64).map(|i| TokenRange { first: Token(i << 40), last: Token(((i + 1) << 40) - 1) }).collect();
    for (i, range) in (0u32..).zip(&ranges) {
        let (one, other) = if i % 2 == 0 { (&a, &b) } else { (&b, &a) };
        one.put(range.first.0 + 5, i, 1);
        other.put(range.last.0, i + 1000, 1);
        if i % 10 == 0 {
            a.put(range.first.0 + 9, i + 2000, 2);
            b.put(range.first.0 + 9, i + 2000, 3);
        }
    }
    let (outcome, requests) = exchange_all(&a, &b, &ranges, RepairPurpose::Repair);
    let outcome = outcome.unwrap();
    assert_eq!((outcome.leaves_differing, outcome.records_differing), (200, 420));
    assert_eq!((outcome.records_received, outcome.records_sent), (220, 200));
    assert_eq!(requests, ["tree", "sums", "list", "fetch", "store"]);
    assert_eq!(a.contents(), b.contents());
}

#[test]
fn empty_replica_receives_everything_in_either_direction() {
    for (from_a, direction) in
        [(false, RepairPurpose::Repair), (true, RepairPurpose::Repair), (false, RepairPurpose::Transfer)]
    {
        let (a, b) = (RepairTestNode::new(300), RepairTestNode::new(300));
        for i in 0..10_000 {
            if from_a { &a } else { &b }.put(scattered_token(i), i, 1);
        }
        let outcome = exchange(&a, &b, RANGE, direction).0.unwrap();
        assert_eq!(outcome.records_sent + outcome.records_received, 10_000);
        assert_eq!(a.contents(), b.contents());
        assert!(outcome.bytes > 10_000 * 32);
    }
}

#[test]
fn transfer_only_pulls() {
    let (a, b) = (RepairTestNode::new(100), RepairTestNode::new(100));
    a.put(1, 1, 1);
    b.put(2, 2, 1);
    let outcome = exchange(&a, &b, RANGE, RepairPurpose::Transfer).0.unwrap();
    assert_eq!((outcome.records_sent, outcome.records_received), (0, 1));
    assert_eq!((a.contents().len(), b.contents().len()), (2, 1));
}

#[test]
fn keys_with_the_same_token_are_distinguished() {
    for page in [1, 2, 100] {
        let (a, b) = (RepairTestNode::new(page), RepairTestNode::new(page));
        for key in 0..5 {
            a.put(9, key, 1);
            b.put(9, key, 1);
        }
        a.put(9, 10, 1);
        b.put(9, 11, 1);
        b.put(9, 3, 2);
        let outcome = exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
        assert_eq!((outcome.records_sent, outcome.records_received), (1, 2));
        assert_eq!(a.contents(), b.contents());
    }
}

#[test]
fn peer_rejects_records_it_does_not_own() {
    let (a, b) = (RepairTestNode::new(10), RepairTestNode::new(10));
    a.put(NOT_OWNED.0, 1, 1);
    exchange(&a, &b, TokenRange::ALL, RepairPurpose::Repair).0.unwrap();
    assert!(b.contents().is_empty());
}

#[test]
fn invalid_or_oversized_requests_are_rejected() {
    let node = RepairTestNode::new(10);
    let whole = TokenRange::ALL;
    let (horizon, purpose) = (Micros(0), RepairPurpose::Repair);
    let roots = |layout, range| RepairRequest::Roots {
        layout,
        table: TABLE,
        purpose,
        exchange: 1,
        ranges: vec![RangeRoot { range, horizon, root: Some([0; 16]) }],
    };
    let nodes = |level, down, parent| RepairRequest::Nodes {
        table: TABLE,
        range: whole,
        horizon,
        level,
        down,
        parents: vec![parent],
    };
    let sums = |level, nodes: &[u32]| {
        let nodes = nodes.iter().map(|node| (*node, None)).collect();
        let ranges = vec![RangeSums { range: whole, horizon, level, leads: false, nodes }];
        RepairRequest::Sums { table: TABLE, purpose, ranges }
    };
    let backwards = TokenRange { first: Token(2), last: Token(1) };
    let requests = [
        RepairRequest::Tables { layout: 6 },
        roots(6, whole),
        roots(0, backwards),
        RepairRequest::Roots {
            layout: 0,
            table: TABLE,
            purpose,
            exchange: 1,
            ranges: vec![RangeRoot { range: whole, horizon, root: Some([0; 16]) }; 1000],
        },
        RepairRequest::List { table: TABLE, purpose, slices: vec![KeySlice::of_range(whole, horizon); 1000] },
        RepairRequest::Fetch {
            table: TABLE,
            purpose,
            wanted: vec![(Token(0), Key::new("k").unwrap()); 1000],
            bytes: 1,
        },
        nodes(255, 255, u32::MAX),
        sums(255, &[0]),
        sums(1, &[2]),
        sums(1, &[2, 0]),
        sums(10, &Vec::from_iter(0..1000)),
    ];
    for request in requests {
        assert!(matches!(run(node.responder.handle(INITIATOR, request)), RepairResponse::Rejected(_)));
    }
    let behind = run(node.responder.handle(INITIATOR, RepairRequest::Tables { layout: 6 }));
    assert_eq!(
        behind,
        RepairResponse::Rejected(ReplicaRejection::Behind(LayoutStamp { version: 5, digest: 0 }))
    );
    for i in 0..100 {
        node.put(u64::from(i).wrapping_mul(0x9e37_79b9_7f4a_7c15), i, 1);
    }
    let cases: [(u8, u8, u32, bool); 5] =
        [(0, 3, 0, true), (3, 1, 0, false), (0, 1, 1, false), (2, 1, 3, true), (2, 1, u32::MAX, false)];
    for (level, down, parent, fine) in cases {
        let response = run(node.responder.handle(INITIATOR, nodes(level, down, parent)));
        assert_eq!(matches!(response, RepairResponse::Nodes(_)), fine, "level {level} parent {parent}");
    }
}

#[test]
fn unchanged_leaves_are_not_read_again() {
    let (a, b) = (RepairTestNode::new(100), RepairTestNode::new(100));
    for i in 0..5000 {
        a.put(scattered_token(i), i, 1);
        b.put(scattered_token(i), i, 1);
    }
    exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
    let scanned = || a.store.scanned.load(Ordering::Relaxed) + b.store.scanned.load(Ordering::Relaxed);
    let before = scanned();
    exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
    assert_eq!(scanned() - before, 0);
    b.put(scattered_token(7), 7, 2);
    let outcome = exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
    assert_eq!((outcome.leaves_differing, outcome.records_differing), (1, 1));
    let read = scanned() - before;
    assert!((1..200).contains(&read), "{read} records read for one leaf");
    assert_eq!(a.contents(), b.contents());
}

#[test]
fn preview_transfers_nothing() {
    let (a, b) = (RepairTestNode::new(100), RepairTestNode::new(100));
    a.put(1, 1, 1);
    a.put(3, 3, 1);
    b.put(2, 2, 1);
    b.put(3, 3, 2);
    let outcome = exchange(&a, &b, RANGE, RepairPurpose::Preview).0.unwrap();
    assert_eq!(outcome.records_differing, 3);
    assert_eq!(outcome.records_sent + outcome.records_received + outcome.bytes, 0);
    assert_eq!((a.contents().len(), b.contents().len()), (2, 2));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn replicas_converge_and_only_differences_are_transferred(
        shared in 0u32..400,
        mine in prop::collection::btree_map(0u32..600, 1u64..4, 0..40),
        theirs in prop::collection::btree_map(0u32..600, 1u64..4, 0..40),
        page in 1usize..50,
    ) {
        let (a, b) = (RepairTestNode::new(page), RepairTestNode::new(page + 3));
        for i in 0..shared {
            a.put(scattered_token(i), i, 2);
            b.put(scattered_token(i), i, 2);
        }
        for (&i, &written) in &mine {
            a.put(scattered_token(i), i, written);
        }
        for (&i, &written) in &theirs {
            b.put(scattered_token(i), i, written);
        }
        let (before_a, before_b) = (a.contents(), b.contents());
        let keys: BTreeSet<_> = before_a.keys().chain(before_b.keys()).collect();
        let differing = keys.into_iter().filter(|k| before_a.get(*k) != before_b.get(*k)).count() as u64;
        let outcome = exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
        let after = a.contents();
        prop_assert_eq!(&after, &b.contents());
        prop_assert!(outcome.records_sent <= differing && outcome.records_received <= differing, "{outcome:?} of {differing}");
        for (key, record) in before_a.iter().chain(&before_b) {
            let mut merged = record.clone();
            merged.merge(&after[key]);
            prop_assert_eq!(&merged, &after[key], "nothing is lost");
        }
        prop_assert_eq!(exchange(&b, &a, RANGE, RepairPurpose::Repair).0.unwrap(), RepairOutcome::default());
    }
}
