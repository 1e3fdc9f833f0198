//! Fuzz targets for every decoder of data from disk, network or users. No decoder may panic on any input, and
//! accepted input must round-trip.

// The paths are explicit because `tests/tests/integration/fuzz.rs` also includes this file.
#[path = "changes.rs"]
mod changes;
#[path = "http.rs"]
mod http;
#[path = "ingest.rs"]
mod ingest;
#[path = "native.rs"]
mod native;
#[path = "paxos.rs"]
mod paxos;
#[path = "segments.rs"]
mod segments;
#[path = "support.rs"]
mod support;
#[path = "values.rs"]
mod values;
#[path = "watch.rs"]
mod watch;

use bytes::Bytes;
use dunlin_cluster::message::MembershipMessage;
use dunlin_cql::Splitter;
use dunlin_cql::text::reply::{CqlReply, ReplyReader};
use dunlin_cql::value::{value_bytes, value_literal_from_text, value_text};
use dunlin_peers::message::claim::{Claim, ClaimRequest, ClaimStep, Offer};
use dunlin_peers::message::hints::Hint;
use dunlin_peers::message::relay::RelayRequest;
use dunlin_peers::message::scan::{
    IndexStepRequest, ScanBatch, ScanFilter, ScanPart, ScanPartReply, ScanSource, ScanStepReply,
    ScanStepRequest,
};
use dunlin_peers::message::{
    Envelope, IdempotentWrite, MergeReason, MergeRequest, ReadRequest, ReplicaReadKind, ReplicaRequest,
    ReplicaResponse, RequestIdLookup, ScanReplicaRequest, WaitLimit, WriteMark,
};
use dunlin_planner::operation::SchemaChange;
use dunlin_planner::{Operation, SessionState};
use dunlin_repair::merkle::tree_cache::TreeCache;
use dunlin_replication::framing::put_frame;
use dunlin_replication::hints::segment::{HEADER_BYTES, header, read_hints};
use dunlin_ring::{ClusterFacts, Fence, LayoutChain};
use dunlin_storage::{TableObserver, fuzzing};
use dunlin_testkit::engine_fuzzing;
use dunlin_testkit::fs::MemFs;
use dunlin_types::filter::{ColumnFilter, Comparison, IndexPredicate, ValueTest};
use dunlin_types::partition::{KeyRange, KeyRanges};
use dunlin_types::paxos::{PaxosScope, Proposal, ReceiptId};
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::{LwwRecord, PartitionChanges, PaxosRecord, Receipt, ReceiptOutcome, SiblingSet};
use dunlin_types::schema::{ColumnType, IndexId, Schema};
use dunlin_types::{
    Actor, CheckedRecord, Context, Dot, Durability, Generation, HostId, Key, KeyAddress, KeyRef, Micros,
    Record, RecordBytes, RecordValue, TableId, Token, TokenRange,
};
use dunlin_watch::token::{fuzz_watch_token, watch_token_seeds};
use std::sync::LazyLock;

/// A fuzz target with its seed inputs.
pub struct FuzzTarget {
    /// Name of the target's binary and corpus.
    pub name: &'static str,
    /// Runs the target on one input; must not panic.
    pub run: fn(&[u8]),
    /// Returns valid inputs that seed the corpus.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "sst_block", run: fuzzing::sstable::block, seeds: || sst_piece(0) },
    FuzzTarget { name: "sst_index", run: fuzzing::sstable::index, seeds: || sst_piece(1) },
    FuzzTarget { name: "sst_filter", run: fuzzing::sstable::filter, seeds: || sst_piece(2) },
    FuzzTarget { name: "sst_part", run: fuzzing::sstable::part, seeds: || sst_piece(3) },
    FuzzTarget { name: "sst_footer", run: fuzzing::sstable::footer, seeds: || sst_piece(4) },
    FuzzTarget {
        name: "sst_file",
        run: |data| fuzzing::sstable::file(&MemFs::new(), data),
        seeds: || files(".sst"),
    },
    FuzzTarget { name: "log_frame", run: fuzzing::log_frame, seeds: || files(".log") },
    FuzzTarget { name: "log_segment", run: engine_fuzzing::log_segment, seeds: || files(".log") },
    FuzzTarget { name: "catalog", run: engine_fuzzing::catalog, seeds: || files("catalog") },
    FuzzTarget { name: "manifest", run: engine_fuzzing::table_manifest, seeds: || files(".manifest") },
    FuzzTarget {
        name: "record",
        run: record,
        seeds: || records().iter().chain([&paxos_state()]).map(|r| r.to_bytes().to_vec()).collect(),
    },
    FuzzTarget { name: "hint_segment", run: hint_segment, seeds: hint_seeds },
    FuzzTarget { name: "tree_checkpoint", run: tree_checkpoint, seeds: tree_checkpoint_seeds },
    FuzzTarget {
        name: "layout_chain",
        run: layout_chain,
        seeds: || vec![include_bytes!("../../../crates/core/ring/tests/golden/chain").to_vec()],
    },
    FuzzTarget { name: "replica_message", run: replica_message, seeds: message_seeds },
    FuzzTarget { name: "membership_message", run: membership_message, seeds: membership_seeds },
    FuzzTarget { name: "transport_frame", run: dunlin_transport::quic::fuzz_frame, seeds: frame_seeds },
    FuzzTarget { name: "language", run: language, seeds: language_seeds },
    FuzzTarget { name: "client_reply", run: client_reply, seeds: reply_seeds },
    FuzzTarget { name: "native_request", run: native::request, seeds: native::seeds },
    FuzzTarget { name: "nested_value", run: values::nested_value, seeds: values::nested_value_seeds },
    FuzzTarget { name: "ordered_key", run: values::ordered_key, seeds: values::ordered_key_seeds },
    FuzzTarget { name: "json_value", run: values::json_value, seeds: values::json_value_seeds },
    FuzzTarget { name: "cell_text", run: values::cell_text, seeds: values::cell_text_seeds },
    FuzzTarget { name: "bound_value", run: bound_value, seeds: Vec::new },
    FuzzTarget { name: "condition", run: dunlin_query::fuzz_condition, seeds: dunlin_query::condition_seeds },
    FuzzTarget { name: "watch_token", run: fuzz_watch_token, seeds: watch_token_seeds },
    FuzzTarget { name: "page", run: dunlin_query::fuzz_page, seeds: Vec::new },
    FuzzTarget { name: "paxos_state", run: paxos::state, seeds: paxos::state_seeds },
    FuzzTarget { name: "paxos_schedule", run: paxos::schedule, seeds: || support::schedules(3000) },
    FuzzTarget { name: "watch_request", run: watch::request, seeds: watch::request_seeds },
    FuzzTarget { name: "watch_reply", run: watch::reply, seeds: watch::reply_seeds },
    FuzzTarget { name: "watch_schedule", run: watch::schedule, seeds: || support::schedules(100) },
    FuzzTarget { name: "watch_changes", run: changes::changes, seeds: || support::schedules(120) },
    FuzzTarget { name: "ingest_pages", run: ingest::pages, seeds: ingest::page_seeds },
    FuzzTarget { name: "ingest_batch", run: ingest::batch, seeds: ingest::batch_seeds },
    FuzzTarget { name: "native_segment", run: segments::segments, seeds: segments::seeds },
    FuzzTarget { name: "http_connection", run: http::connection, seeds: http::seeds },
];

/// Runs the named target. Called by the fuzzer binaries.
///
/// # Panics
///
/// Panics if no target has that name.
#[allow(dead_code, reason = "the corpus replay in tests/ iterates over TARGETS instead")]
pub fn run(name: &str, data: &[u8]) {
    let target =
        TARGETS.iter().find(|target| target.name == name).expect("a fuzz target with this name exists");
    (target.run)(data);
}

fn files(end: &str) -> Vec<Vec<u8>> {
    engine_fuzzing::valid_file(end).into_iter().collect()
}

fn sst_piece(which: usize) -> Vec<Vec<u8>> {
    let file = engine_fuzzing::valid_file(".sst").expect("the directory has an SSTable");
    let pieces = fuzzing::sstable::pieces(&file).expect("the sample SSTable is valid");
    vec![pieces[which].clone()]
}

fn records() -> Vec<Record> {
    let value = |written, expires, data: Option<&'static str>| RecordValue {
        written: Micros(written),
        expires,
        data: data.map(|data| Bytes::from_static(data.as_bytes())),
    };
    let mut set = SiblingSet::default();
    for host in [1, 2] {
        let actor = Actor { host: HostId([host; 16]), generation: Generation(77) };
        set.write(&Context::new(), actor, 300, value(1_000, Some(Micros(5)), Some("sibling")));
    }
    let latest = |value| Record::Latest(LwwRecord::new(HostId([9; 16]), value));
    vec![latest(value(7, None, Some("a value"))), latest(value(1 << 50, None, None)), Record::Siblings(set)]
}

fn paxos_state() -> Record {
    let (id, outcome) = (ReceiptId::Client([1; 16]), ReceiptOutcome::NotApplied(Some("result".into())));
    let receipts =
        vec![Receipt { id, written: Micros(7), expires: Micros(9), fingerprint: [2; 16], outcome }];
    let pending = PartitionChanges { rows: records().first().map(RecordBytes::from_record), receipts };
    let (key, proposal) =
        (Key::new("key").expect("a short key"), Proposal { pending, ..Proposal::default() });
    Record::Paxos(PaxosRecord::accepted(&key, &PaxosScope::Local("dc".into()), &proposal))
}

fn record(data: &[u8]) {
    let (decoded, view) = (Record::decode_slice(data), RecordView::parse(data));
    let checked = CheckedRecord::parse(data).ok().map(|checked| *checked.view());
    assert_eq!(
        checked,
        view.clone().ok().filter(|_| decoded.is_ok()),
        "the check must agree with the decoder"
    );
    let Ok(record) = decoded else { return };
    assert_eq!(record.to_bytes(), data, "the encoding must be canonical");
    let view = view.expect("the view must accept every record that the decoder accepts");
    assert_eq!(view.tombstone, record.is_tombstone());
    assert_eq!(view.written_max, record.written_max());
    let mut merged = record.clone();
    merged.merge(&record);
    assert_eq!(merged, record, "merging must be idempotent");
    if let Record::Paxos(state) = record {
        assert_eq!(state.register().is_some(), state.oldest_change().is_some());
        drop(state.proposal());
    }
}

fn hint_segment(data: &[u8]) {
    drop(read_hints(Bytes::copy_from_slice(data), HostId([1; 16])));
    // Also wrap the data as a single hint with a valid checksum.
    let mut segment = header(HostId([1; 16])).to_vec();
    segment.extend_from_slice(&(data.len() as u32).to_le_bytes());
    segment.extend_from_slice(&crc32fast::hash(data).to_le_bytes());
    segment.extend_from_slice(data);
    drop(read_hints(segment.into(), HostId([1; 16])));
}

fn hint_seeds() -> Vec<Vec<u8>> {
    let mut segment = header(HostId([1; 16])).to_vec();
    let at = KeyAddress { table: TableId(3), token: Token(9), key: Key::new("key").expect("a short key") };
    for record in records() {
        put_frame(
            &mut segment,
            &Hint {
                created: Micros(5),
                marks: Default::default(),
                at: at.clone(),
                record,
                is_counted: false,
            },
        );
    }
    vec![segment.clone(), segment[HEADER_BYTES + 8..].to_vec()]
}

fn layout_chain(data: &[u8]) {
    let Ok(chain) = LayoutChain::decode(data) else { return };
    assert_eq!(LayoutChain::decode(&chain.encode()).as_ref(), Ok(&chain));
    // A node operates on the chains that it decodes, so that must not panic either.
    let mut merged = chain.clone();
    merged.merge(&chain);
    let facts = ClusterFacts { live: chain.voters().collect(), is_overdue: true, ..ClusterFacts::default() };
    if let Some((_, next)) = chain.next_decision(&facts) {
        merged.merge(&next);
    }
    assert!(LayoutChain::decode(&merged.encode()).is_ok(), "the modified chain must decode");
}

fn replica_message(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(envelope) = Envelope::decode(&bytes) {
        if let ReplicaRequest::ScanStep(step) = &envelope.request
            && let Some(filter) = &step.filter
        {
            // A replica does not validate the operands of conditions.
            let list = ColumnType::List(ColumnType::Varint.into());
            for ty in [ColumnType::Int, ColumnType::Double, ColumnType::Decimal, ColumnType::Uuid, list] {
                for condition in &filter.conditions {
                    dunlin_planner::expression::condition::matches(
                        &ty,
                        &condition.test,
                        Some(&[0, 0, 0, 1, 0, 0, 0, 1, 7]),
                    );
                }
            }
        }
        assert_eq!(Envelope::decode(&envelope.encode()), Ok(envelope));
    }
    if let Ok(response) = ReplicaResponse::decode(&bytes) {
        assert_eq!(ReplicaResponse::decode(&response.encode()), Ok(response));
    }
}

fn scan_steps(table: TableId, token: Token, key: &Key) -> [ReplicaRequest; 3] {
    let (value, ranges) = (|| Bytes::from_static(&[0, 0, 0, 7]), KeyRanges::from([KeyRange::rows()]));
    let tests = [
        ValueTest::Compare(Comparison::Less, value()),
        ValueTest::In(vec![value()]),
        ValueTest::NotIn(vec![value()]),
        ValueTest::Contains(value()),
    ];
    let predicate = IndexPredicate { index: IndexId(1), column: 1, tests: tests[..1].to_vec() };
    let conditions = tests.map(|test| ColumnFilter { column: 1, test }).into();
    let filter = ScanFilter {
        columns_digest: [1; 32],
        now: Micros(5),
        rows: Some(ranges.clone()),
        conditions,
        counts: true,
    };
    let lookup = IndexStepRequest {
        table,
        source: ScanSource::Tokens { range: TokenRange::ALL, after: None },
        tokens: TokenRange::ALL.into(),
        data_tokens: TokenRange::ALL.into(),
        predicate,
        filter: filter.clone().into(),
        candidates: 10,
        bytes: 1000,
    };
    let [of_tokens, of_partition] = [
        (
            ScanSource::Tokens { range: TokenRange::ALL, after: Some((token, key.clone())) },
            Some(filter.into()),
        ),
        (ScanSource::Partition { token, prefix: key.clone(), ranges, reversed: true }, None),
    ]
    .map(|(source, filter)| {
        let parts = vec![ScanPart { range: source.tokens(), records: 10, with_data: filter.is_some() }];
        let step =
            ScanStepRequest { table, source, parts, records: 10, bytes: 1000, filter, is_compared: true };
        ReplicaRequest::ScanStep(step.into())
    });
    [of_tokens, of_partition, ReplicaRequest::IndexStep(lookup.into())]
}

fn message_seeds() -> Vec<Vec<u8>> {
    let key = || Key::new("key").expect("a short key");
    let (table, token) = (TableId(3), Token(9));
    let mut requests = vec![
        ReplicaRequest::Read(ReadRequest {
            at: KeyAddress { table, token, key: key() },
            wanted: ReplicaReadKind::Digest,
            slice: None,
        }),
        ReplicaRequest::Scan(ScanReplicaRequest {
            table,
            range: TokenRange::ALL,
            after: Some((token, key())),
            limit: 10,
            bytes: 1000,
        }),
    ];
    let attempt = Dot { actor: Actor { host: HostId([1; 16]), generation: Generation(1) }, counter: 1 };
    for record in records() {
        let (durability, reason) = (Durability::Synced, MergeReason::Write);
        let idempotent = Some(IdempotentWrite { id: [4; 16], mark: WriteMark::Time(Micros(4)) });
        let merge = MergeRequest {
            at: KeyAddress { table, token, key: key() },
            record: RecordBytes::from_record(&record),
            made: Micros(4),
            durability,
            reason,
            idempotent,
        };
        let writes = Vec::from_iter(idempotent.map(|write| (attempt, write)));
        requests.push(ReplicaRequest::Merge(merge.clone()));
        requests.push(ReplicaRequest::Offer(Offer { merge, writes }.into()));
    }
    let at = KeyAddress { table, token, key: key() };
    let lookup = RequestIdLookup { limit: WaitLimit::HedgeDelay, at, id: [4; 16], rows: Vec::new() };
    requests.push(ReplicaRequest::LookupRequestId(lookup.clone()));
    let claim = Claim { attempt, acceptors: vec![HostId([2; 16])] };
    let step = ClaimStep::Grant { claim, replaces: vec![attempt] };
    requests
        .push(ReplicaRequest::Claim(ClaimRequest { lookup, step, durability: Durability::Synced }.into()));
    requests.extend(scan_steps(table, token, &key()));
    let envelope = |request| Envelope { from: HostId([1; 16]), fence: Fence::default(), request };
    let request = envelope(requests[2].clone()).encode();
    let relay = RelayRequest { others: vec![HostId([2; 16])], wait_ms: 20, sent: Micros(4), request };
    requests.push(ReplicaRequest::Relay(relay.into()));
    let mut seeds: Vec<_> = requests.into_iter().map(|r| envelope(r).encode().to_vec()).collect();
    seeds.extend(
        records()
            .into_iter()
            .map(|r| ReplicaResponse::Record(Some(RecordBytes::from_record(&r))).encode().to_vec()),
    );
    let batch = Some(ScanBatch { last: Some((token, key())), more: true, ..ScanBatch::default() });
    let parts = vec![ScanPartReply { first: token, digest: [7; 16], batch }];
    seeds.push(ReplicaResponse::ScanStep(ScanStepReply { parts, unread: None }.into()).encode().to_vec());
    let digest = ReplicaResponse::Digest(Some([7; 16])).encode();
    seeds.push(digest.to_vec());
    seeds.push(ReplicaResponse::Relayed(vec![Some(digest), None]).encode().to_vec());
    let others = paxos::requests().into_iter().chain([ingest::request()]);
    seeds.extend(others.map(|request| envelope(request).encode().to_vec()));
    seeds.extend(["Envelope", "Response"].into_iter().flat_map(golden_messages));
    seeds
}

fn membership_message(data: &[u8]) {
    let Ok(message) = MembershipMessage::decode(&Bytes::copy_from_slice(data)) else { return };
    let bytes = message.encode();
    assert_eq!(MembershipMessage::decode(&bytes).map(|again| again.encode()), Ok(bytes));
}

fn membership_seeds() -> Vec<Vec<u8>> {
    golden_messages("Membership")
}

/// Returns the golden messages of a type, which cover all its variants.
fn golden_messages(name: &str) -> Vec<Vec<u8>> {
    let lines = include_str!("../../golden/wire-6.2.txt").lines();
    let messages = lines.filter_map(|line| line.strip_prefix(name)?.split_once(' '));
    let byte = |digits| u8::from_str_radix(digits, 16).expect("the messages are in hexadecimal");
    messages.map(|(_, hex)| (0..hex.len()).step_by(2).map(|at| byte(&hex[at..at + 2])).collect()).collect()
}

fn frame_seeds() -> Vec<Vec<u8>> {
    let plain = [&[12, 0, 0, 0][..], &[1; 12], &[13, 0, 0, 0], &[0; 13]].concat();
    // The same 33 bytes as a piece: its length, a Zstandard header, and the header of a raw block.
    let piece = [&[42, 0, 0, 0x80][..], &[0x28, 0xb5, 0x2f, 0xfd, 0x20, 33], &[9, 1, 0], &plain[..]].concat();
    vec![plain, piece]
}

/// The tables that the seeds name. Without them, planning would end at the lookup of the table.
static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let definitions = [
        "CREATE KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
        "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
        "CREATE TABLE t (k text PRIMARY KEY, v blob, m map<int, text>, s set<text>, l list<int>) \
         WITH conflicts = 'last_write_wins'",
        "CREATE TABLE ks.t (k text, c int, d int, s int STATIC, v text, PRIMARY KEY (k, c, d)) \
         WITH conflicts = 'last_write_wins'",
        "CREATE TABLE n (k int PRIMARY KEY, v counter)",
    ];
    let mut schema = Schema::default();
    for (text, number) in definitions.into_iter().zip(1..) {
        let statement = dunlin_cql::parse(text).expect("the definitions are valid");
        let stamp = (Micros(number), HostId([1; 16]));
        match dunlin_planner::plan(statement, &schema, &SessionState::default()) {
            Ok(Operation::Schema(SchemaChange::CreateKeyspace(def))) => {
                schema.set_keyspace(&def.name.clone(), stamp, Some(def));
            }
            Ok(Operation::Schema(SchemaChange::CreateTable(mut def))) => {
                def.id = TableId(number);
                schema.set_table(&def.keyspace.clone(), &def.name.clone(), stamp, Some(def));
            }
            other => panic!("{text}: {other:?}"),
        }
    }
    schema
});

/// Splits, parses and plans client input. Every parsed statement must print as text that parses to the same
/// statement.
fn language(data: &[u8]) {
    let mut rest = data;
    let mut splitter = Splitter::new();
    while let Some(end) = splitter.feed(rest) {
        assert!(end > 0 && end <= rest.len());
        statement(&rest[..end]);
        rest = &rest[end..];
    }
    statement(rest);
}

fn statement(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Ok(statement) = dunlin_cql::parse(text) else { return };
    let printed = statement.to_string();
    let again = dunlin_cql::parse(&printed);
    assert_eq!(again.as_ref().map(ToString::to_string), Ok(printed.clone()), "{printed}");
    let _ = dunlin_planner::plan(statement, &SCHEMA, &SessionState::default());
}

fn language_seeds() -> Vec<Vec<u8>> {
    [
        "SELECT k, v FROM ks.t WHERE k = 'a' USING CONSISTENCY quorum;",
        "INSERT INTO t (k, v) VALUES ('a', 0x00ff) USING TTL 60 AND CONSISTENCY one;",
        "DELETE FROM t WHERE k = 'it''s'; -- comment\nUSE ks;",
        "CREATE TABLE IF NOT EXISTS ks.t (k text PRIMARY KEY, v blob) WITH conflicts = 'siblings' AND gc_grace = 864000;",
        "CREATE KEYSPACE ks WITH replication_factor = 3; /* more */ DESCRIBE ks;",
        "WATCH JSON v FROM t WHERE k = 'a' LIMIT 10 USING SINCE NOW AND WAIT 5s;",
        "SELECT * FROM ks.t WHERE k IN ('a', 'b') LIMIT 10;",
        "SELECT m[1..2], s[..'a'], u.f[0].g, ttl(m[1]), (list<int>) [k, 1], (ks.p) {x: k} FROM t;",
        "INSERT INTO t (k, v) VALUES ({1, 2}, {'a': [(1, null)], 'b': [{x: {}}]});",
        "SELECT c, count(*) FROM ks.t WHERE k = 'a' AND (c, d) > (1, 2) GROUP BY k, c ORDER BY c DESC;",
        "UPDATE t SET m[1] = 'a', s = s - {'b'}, l = [1] + l WHERE k = 'a' IF m[2] IN ('c', 'd');",
        "UPDATE n SET v = v + 1 WHERE k = 1; DELETE FROM ks.t WHERE k = 'a' AND c = 1 AND d < 2;",
        "BEGIN BATCH INSERT INTO t (k, v) VALUES ('a', 'b'); APPLY BATCH;",
        "INSERT INTO t (k, v) VALUES (uuid(), toTimestamp(now())); UPDATE t SET v = -1.50E+9 WHERE k = textAsBlob('a');",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

/// Checks that server output parses to the same replies whether it arrives whole or split.
fn client_reply(data: &[u8]) {
    let whole = replies(&[data]);
    let (front, back) = data.split_at(data.len() / 3);
    assert_eq!(whole, replies(&[front, back]));
}

fn replies(pieces: &[&[u8]]) -> Vec<CqlReply> {
    let mut reader = ReplyReader::new(1 << 20);
    let mut out = Vec::new();
    for piece in pieces {
        reader.push(piece);
        loop {
            match reader.take_reply() {
                Ok(Some(reply)) => out.push(reply),
                Ok(None) => break,
                Err(_) => return out,
            }
        }
    }
    out
}

fn reply_seeds() -> Vec<Vec<u8>> {
    let cell = |text: &str| dunlin_cql::ReplyCell::text(text);
    vec![
        CqlReply::ok_with("context", "abc").to_bytes(),
        CqlReply::rows(vec!["k".into(), "v".into()], vec![vec![cell("a"), cell("tab\there\n")]]).to_bytes(),
        CqlReply::error(dunlin_types::ErrorCode::Unavailable, "no").with("applied", "no").to_bytes(),
    ]
}

/// Checks that every accepted bound value round-trips through its text form. The first byte selects the type.
fn bound_value(data: &[u8]) {
    let Some((first, value)) = data.split_first() else { return };
    let value_type = &ColumnType::SCALARS[usize::from(*first) % ColumnType::SCALARS.len()];
    let Ok(stored) = dunlin_cql::value::validate(value_type, &Bytes::copy_from_slice(value)) else { return };
    let shown = value_text(value_type, &stored);
    let again =
        value_literal_from_text(value_type, &shown).and_then(|literal| value_bytes(value_type, literal));
    assert_eq!(again, Ok(stored), "{shown:?}");
}

fn tree_checkpoint(data: &[u8]) {
    let (table, trees) = (TableId(1), TreeCache::new(64));
    fuzzing::checkpoint_file(data, table, &trees);
    assert!(trees.leaves() <= 64);
    for range in trees.ranges(table) {
        if let Ok(record) = CheckedRecord::parse(data) {
            trees.written(KeyRef::new(table, range.first, "key"), &record);
        }
        trees.invalidate_leaf(table, range.last);
    }
    let mut parts = Vec::new();
    trees.save(table, true, &mut |part| parts.push(part.to_vec()));
    let again = TreeCache::new(64);
    again.restore(table, &[parts.iter().map(Vec::as_slice).collect()]).expect("saved trees can be restored");
    assert_eq!((again.ranges(table), again.leaves()), (trees.ranges(table), trees.leaves()));
}

/// Returns a file with two checkpoints of a tree of four leaves, as `design/formats.md` specifies it.
fn tree_checkpoint_seeds() -> Vec<Vec<u8>> {
    let frame = |kind: u8, body: &[u8]| [&[0; 8][..], &[kind, body.len() as u8, 0, 0, 0], body].concat();
    let baselines = [&[1, 1][..], &[3; 16], &[9, 1]].concat();
    let tree = [&[0][..], &0u64.to_le_bytes(), &u64::MAX.to_le_bytes(), &[2, 0], &baselines].concat();
    let leaf = [&[0][..], &[7; 16], &[16, 0, 0]].concat();
    let first = frame(1, &[&tree[..], &[(2 << 2) | 2], &leaf, &leaf, &[(2 << 2) | 1]].concat());
    let second = frame(1, &[&tree[..], &[3 << 2, (1 << 2) | 3], &leaf, &[5]].concat());
    let stamp = frame(2, &[0; 4]);
    let file = [&b"DTRE\x02\0\0\0"[..], &first, &stamp, &second, &stamp].concat();
    assert!(fuzzing::checkpoint_file(&file, TableId(1), &TreeCache::new(64)));
    vec![file]
}
