//! Values that nodes compare or store, and whose change neither a message nor a start would reveal.

use crate::upgrade::golden;
use crate::upgrade::specimen::specimen;
use dunlin_peers::read_digest::ReadHasher;
use dunlin_ranges::{HeldRanges, LostRanges, RepairRecords};
use dunlin_repair::merkle::leaf::LeafWrite;
use dunlin_repair::merkle::tree::RecordHasher;
use dunlin_storage::format::FORMAT;
use dunlin_testkit::golden::assert_equal;
use dunlin_types::paxos::{PaxosScope, register_key};
use dunlin_types::{Key, KeyRef, PartitionerKey, RecordBytes, TableId};

#[test]
fn hashes_equal_the_golden_file() {
    let (secret, key) = (PartitionerKey([7; 16]), Key::new("key").unwrap());
    let record = RecordBytes::new(b"\x02sixteen byte id.\x01\x07\x02\x01v".to_vec().into());
    let token = secret.token("key");
    let hasher = RecordHasher::new(secret);
    let write =
        LeafWrite::of(KeyRef::new(TableId(1), token, "key"), &record.checked().unwrap(), hasher.label_seed);
    let register = register_key(b"key", &PaxosScope::Local("dc".into()));
    let hashes = [
        ("siphash token", token.0.to_be_bytes().to_vec()),
        ("record digest", record.digest().to_vec()),
        ("read digest", ReadHasher::new(secret).digest(&record).to_vec()),
        ("Merkle sum", hasher.hash(token, &key, record.digest()).digest().to_vec()),
        ("Merkle label", write.unwrap().hash.digest().to_vec()),
        ("Paxos register", register.prefix().to_vec()),
    ];
    let lines = hashes.map(|(name, hash)| format!("{name}: {}\n", data_encoding::HEXLOWER.encode(&hash)));
    assert_equal(golden("hashes.txt"), lines.concat());
}

/// A node reads these files as empty if it cannot parse them.
#[test]
fn states_of_ranges_equal_the_golden_file() {
    let files = [
        serde_json::to_string(&specimen::<HeldRanges>("held").0),
        serde_json::to_string(&specimen::<LostRanges>("lost").0),
        serde_json::to_string(&specimen::<RepairRecords>("repaired").0),
    ];
    assert_equal(golden(&format!("ranges-{FORMAT}.jsonl")), files.map(|json| json.unwrap() + "\n").concat());
}
