//! Tests of what an owner ingests of a restore or bulk load.

use dunlin_peers::message::restore::IngestRequest;
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_storage::BlockPageBuilder;
use dunlin_testcluster::{RequestTestCluster, host, text_table};
use dunlin_types::record::LwwRecord;
use dunlin_types::{Key, Record, RecordValue, Token, TokenRange};
use std::time::Duration;

#[test]
fn page_is_checked_by_its_own_tokens_whatever_range_is_declared() {
    let cluster = RequestTestCluster::new(2, 1);
    let [own, foreign] = [0, 1].map(|node| {
        let key = cluster.key_owned_by(node);
        (cluster.layout.token(&text_table(), &key), key)
    });
    let value = RecordValue { written: cluster.wall(), expires: None, data: Some("v".into()) };
    let record = Record::Latest(LwwRecord::new(host(0), value));
    let (node, table) = (&cluster.nodes[0], &cluster.latest);
    let fence = node.views.load().fence;
    let send = |mut entries: Vec<(Token, Key)>| {
        entries.sort();
        let mut page = BlockPageBuilder::new(table.compression, 4096);
        for (token, key) in entries {
            record.with_bytes(|bytes| page.push(token, key.as_bytes(), bytes));
        }
        let (pages, made) = (vec![(TokenRange::single(own.0), page.finish())], cluster.wall());
        let request = IngestRequest { table: table.id, made, file: 1, part: 0, is_last: true, pages };
        let envelope = Envelope { from: host(1), fence, request: ReplicaRequest::Ingest(Box::new(request)) };
        cluster.sim.run(node.handler.dispatch(envelope, Duration::from_secs(1)))
    };
    let not_owner = ReplicaResponse::Rejected(ReplicaRejection::NotOwner(fence.newest));
    assert_eq!(send(vec![foreign.clone()]), not_owner);
    assert_eq!(send(vec![own.clone(), foreign]), ReplicaResponse::Rejected(ReplicaRejection::Malformed));
    assert_eq!(send(vec![own.clone()]), ReplicaResponse::Ingested);
}
