//! Repair and streaming over thin links.

use super::RepairSummary;
use super::cluster::{RepairTestCluster, TABLE, address, host};
use super::streaming::pair_with_large_values;
use dunlin_repair::RepairScope;
use dunlin_types::record::LwwRecord;
use dunlin_types::time::SECOND;
use dunlin_types::{KeyRef, Micros, Record, RecordValue, Token};
use futures::future::join;

/// Stores a value of `bytes`, or else a later deletion, on node 0.
fn load(cluster: &RepairTestCluster, number: u64, bytes: Option<usize>) {
    let written = Micros(if bytes.is_some() { 1 } else { 2 });
    let value = RecordValue { written, expires: None, data: bytes.map(|bytes| vec![1; bytes].into()) };
    let record = Record::Latest(LwwRecord::new(host(0), value));
    cluster.nodes[0].store.load(KeyRef::new(TABLE, Token(number), &number.to_be_bytes()), &record);
}

async fn repair(cluster: &RepairTestCluster, node: usize) -> bool {
    cluster.nodes[node].repairer.run_once(&RepairScope::default(), &|_| {}).await.is_complete()
}

#[test]
fn repair_sends_and_fetches_each_record_once_however_long_it_takes() {
    for (initiator, count) in [(0, 1), (1, 1), (0, 100), (1, 100)] {
        let cluster = RepairTestCluster::new(2, 2);
        for number in 0..count {
            load(&cluster, number, Some(600_000 / count as usize));
        }
        let link = cluster.net.limit_bandwidth(&[address(0)], &[address(1)], 2000);
        let halfway = async {
            cluster.sim.sleep(150 * SECOND).await;
            cluster.contents(1).len() as u64
        };
        let (is_complete, halfway) = cluster.sim.run(join(repair(&cluster, initiator), halfway));
        assert!(is_complete && cluster.contents(0) == cluster.contents(1));
        assert!(halfway >= count / 3, "{halfway} records have arrived after half the time");
        assert!(link.bytes_carried() + link.bytes_queued() < 660_000);
    }
}

#[test]
fn late_record_is_not_merged_if_it_was_deleted_on_its_way() {
    let cluster = RepairTestCluster::new(2, 2);
    load(&cluster, 0, Some(600_000));
    cluster.net.limit_bandwidth(&[address(0)], &[address(1)], 2000);
    let delete = async {
        cluster.sim.sleep(20 * SECOND).await;
        load(&cluster, 0, None);
    };
    cluster.sim.run(join(repair(&cluster, 1), delete));
    assert!(cluster.contents(1).values().all(Record::is_tombstone));
}

#[test]
fn streaming_fills_a_thin_link_and_sends_each_page_once() {
    let cluster = pair_with_large_values(|number| Token(number << 57));
    let link = cluster.net.limit_bandwidth(&[address(0)], &[address(1)], 8 << 10);
    cluster.sync(1).unwrap();
    assert!(cluster.contents(1) == cluster.contents(0));
    assert!(link.bytes_carried() + link.bytes_queued() < (4 << 20) * 11 / 10);
    assert!(cluster.sim.now_ms() < 550_000, "{} ms", cluster.sim.now_ms());
}
