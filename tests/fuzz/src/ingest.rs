//! Fuzz targets for ingestion: the pages of blocks that streaming, a restore and a bulk load send, and their batches.

use super::support::{Records, TABLE, contents, joined, latest, merge, open, parts};
use dunlin_replication::message::ReplicaRequest;
use dunlin_replication::message::restore::IngestRequest;
use dunlin_replication::write::record_batch::RecordBatch;
use dunlin_storage::fuzzing::sstable::resealed_page;
use dunlin_storage::{BlockPage, BlockPageBuilder, Engine, EngineError, TermExtractor};
use dunlin_testcluster::RequestTestCluster;
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{PERIOD_BITS, ROW, storage_key};
use dunlin_types::record::RangeTombstones;
use dunlin_types::schema::{Compression, IndexId};
use dunlin_types::{Consistency, Durability, Key, KeyRef, Micros, Record, Token, TokenRange};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// A secondary index of the last byte of each key.
struct LastByte;

impl TermExtractor for LastByte {
    fn id(&self) -> IndexId {
        IndexId(1)
    }

    fn terms(&self, key: &[u8], _record: &[u8], emit: &mut dyn FnMut(&[u8])) {
        emit(&[key.last().copied().unwrap_or_default()]);
    }
}

/// Ingests the parts of the input as the pages of one file, with corrected checksums. Exactly the valid and ascending
/// pages must be accepted, and then be merged durably (invariant D9). Others must leave no record.
pub fn pages(data: &[u8]) {
    let pages: Vec<BlockPage> = parts(data).map(resealed_page).collect();
    let fs = MemFs::new();
    let engine = open(&fs);
    engine.set_indexes(TABLE, vec![Arc::new(LastByte)]).expect("the table exists");
    let stored = latest(8, Some("stored".to_owned()));
    engine.merge(KeyRef::new(TABLE, Token(0), "key"), &stored, Durability::Synced).expect("the disk works");
    engine.commit().expect("the disk works");
    let mut expected = contents(&engine).expect("the table is readable");

    let (result, received) = (ingest(&engine, &pages), records_of(&pages));
    assert_eq!(result.is_ok(), received.is_some(), "{result:?}");
    assert_eq!(engine.verify(TABLE, &mut |_| ControlFlow::Continue(())), Ok(Vec::new()));
    for ((token, key), record) in received.unwrap_or_default() {
        merge(&mut expected, token, &key, record);
    }
    if expected.values().any(|record| matches!(record, Record::RangeTombstones(_))) {
        // They hide rows, and fail the read of a row whose cells are malformed.
        drop((contents(&engine), engine.compact(None)));
        return;
    }
    assert_eq!(contents(&engine).as_ref(), Ok(&expected));
    if result.is_ok() {
        drop(engine);
        fs.crash(0);
        let engine = open(&fs);
        engine.flush(None).and_then(|()| engine.compact(None)).expect("ingested records can be compacted");
        assert_eq!(contents(&engine), Ok(expected), "after a crash and a compaction");
    }
}

fn ingest(engine: &Engine, pages: &[BlockPage]) -> Result<(), EngineError> {
    let mut file = engine.append_blocks(TABLE, None, &BlockPage::default(), &mut drop)?;
    for page in pages {
        file = engine.append_blocks(TABLE, Some(file), page, &mut drop)?;
    }
    engine.ingest(file, b"", || true, &mut |_, _| ())
}

/// Returns the records of the pages; `None` unless they are valid and ascend.
fn records_of(pages: &[BlockPage]) -> Option<Records> {
    let mut entries = Vec::new();
    for page in pages {
        let visited = page.visit(&mut |token, key, record| {
            entries.push((
                (token, key.to_vec()),
                Record::decode_slice(record).expect("a verified record decodes"),
            ));
            Ok(())
        });
        visited.ok()?;
    }
    entries.is_sorted_by(|a, b| a.0 < b.0).then(|| entries.into_iter().collect())
}

/// Returns a page with the sample records under each of the tokens.
fn page_of(compression: Compression, tokens: std::ops::Range<u64>) -> BlockPage {
    let mut builder = BlockPageBuilder::new(compression, 300);
    for token in tokens {
        for (key, record) in ["key", "key-1", "key-2"].into_iter().zip(super::records()) {
            builder.push(Token(token << 60), key.as_bytes(), &record.to_bytes());
        }
    }
    builder.finish()
}

/// Returns a page with a range tombstone, a row that it covers, and a later row.
fn partition_page() -> BlockPage {
    let mut builder = BlockPageBuilder::new(Compression::None, 300);
    let mut push = |suffix: &[u8], record: Record| {
        let key = storage_key(b"p", suffix).expect("a short key");
        builder.push(Token(1), key.as_bytes(), &record.to_bytes());
    };
    let suffix = KeyRange::rows().tombstones_suffix(1, Micros(5), PERIOD_BITS);
    push(&suffix, Record::RangeTombstones(RangeTombstones::new(KeyRange::rows(), Micros(5))));
    push(&[ROW, 1], latest(4, Some("covered".to_owned())));
    push(&[ROW, 2], latest(6, Some("later".to_owned())));
    builder.finish()
}

pub fn page_seeds() -> Vec<Vec<u8>> {
    let codecs = [Compression::None, Compression::Lz4, Compression::Zstd];
    let mut files = Vec::from(codecs.map(|codec| vec![page_of(codec, 0..3), page_of(codec, 3..4)]));
    files.push(vec![partition_page()]);
    let seed = |pages: Vec<BlockPage>| {
        let is_sealed = pages.iter().all(|page| resealed_page(&page.blocks) == *page);
        assert!(is_sealed && records_of(&pages).is_some(), "a seed must get past the checksums");
        joined(pages.iter().map(|page| &page.blocks))
    };
    files.into_iter().map(seed).collect()
}

/// Returns a request to ingest a page, as a seed of `replica_message`.
pub fn request() -> ReplicaRequest {
    let pages = vec![(TokenRange::single(Token(1)), partition_page())];
    let request = IngestRequest { table: TABLE, made: Micros(5), file: 1, part: 0, is_last: true, pages };
    ReplicaRequest::Ingest(Box::new(request))
}

/// Has two owners ingest a batch of a load or restore, whose keys and records are the alternating parts of the input.
/// Whatever their order and their repetitions, both must then have their merge (invariant D8).
pub fn batch(data: &[u8]) {
    let parts: Vec<&[u8]> = parts(data).collect();
    let decode =
        |[key, record]: &[&[u8]; 2]| Key::new(key.to_vec()).ok().zip(Record::decode_slice(record).ok());
    let mut records: Vec<(Key, Record)> = parts.as_chunks::<2>().0.iter().filter_map(decode).collect();
    // A node rejects the records that do not fit the table, which the first one selects.
    let has_siblings = matches!(records.first(), Some((_, Record::Siblings(_))));
    records.retain(|(_, record)| {
        matches!((record, has_siblings), (Record::Siblings(_), true) | (Record::Latest(_), false))
    });
    if records.is_empty() || reuses_a_dot(&records) {
        return;
    }
    let cluster = RequestTestCluster::new(2, 2);
    let table = if has_siblings { &cluster.siblings } else { &cluster.latest };
    let mut expected = Records::new();
    for (key, record) in &records {
        merge(&mut expected, cluster.layout.token(table, key), key.as_bytes(), record.clone());
    }
    let batch = RecordBatch::parse(&cluster.layout, table, RecordBatch::encode(&records));
    let batch = Arc::new(batch.expect("the records fit the table"));
    assert_eq!(
        cluster.sim.run(cluster.nodes[0].coordinator.ingest(table, &batch, Consistency::All)),
        Ok(None)
    );
    for node in &cluster.nodes {
        let stored = node.store.contents(table.id).into_iter();
        let stored: Records =
            stored.map(|((token, key), record)| ((token, key.as_bytes().to_vec()), record)).collect();
        assert_eq!(stored, expected);
    }
}

/// Returns whether a key has two values with one dot. No writer does that, and their merge may keep either.
fn reuses_a_dot(records: &[(Key, Record)]) -> bool {
    let mut values = BTreeMap::new();
    records.iter().any(|(key, record)| {
        let Record::Siblings(siblings) = record else { return false };
        siblings.values().iter().any(|(dot, value)| *values.entry((key, dot)).or_insert(value) != value)
    })
}

pub fn batch_seeds() -> Vec<Vec<u8>> {
    let seed = |records: &[Record]| {
        let pairs = ["b", "a", "c", "b"].into_iter().zip(records.iter().cycle());
        joined(pairs.flat_map(|(key, record)| [key.as_bytes().to_vec(), record.to_bytes().to_vec()]))
    };
    let records = super::records();
    vec![seed(&records[..2]), seed(&records[2..])]
}
