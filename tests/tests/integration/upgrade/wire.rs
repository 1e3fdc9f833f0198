//! The encoding of internode messages. `golden/wire-VERSION.REVISION.txt` lists a path and the encoded message for
//! each variant.

use crate::upgrade::golden;
use crate::upgrade::specimen::{Variant, specimen};
use bytes::Bytes;
use dunlin_cluster::message::MembershipMessage;
use dunlin_peers::message::stream::PulledTokens;
use dunlin_peers::message::{Envelope, REVISION, ReplicaResponse};
use dunlin_query::CasStatement;
use dunlin_ring::{LayoutStamp, Partitioner};
use dunlin_testkit::golden::{FROZEN, assert_equal, read_or_create};
use dunlin_transport::codec::{self, CodecError, VERSION};
use dunlin_types::codec::stable;
use dunlin_types::record::Receipt;
use dunlin_types::schema::{
    ColumnDef, Compaction, Compression, ConflictMode, IndexDef, KeptOption, KeyspaceDef, TableDef,
};
use serde::de::DeserializeOwned;
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write as _;

const ROOTS: [&str; 8] =
    ["Envelope", "Response", "Membership", "CasStatement", "Receipt", "StreamNote", "Definitions", "Table"];

/// The note of a table's manifest while it is streamed.
type StreamNote = (LayoutStamp, PulledTokens);
/// The parts of the definitions that a node sends for a bulk load. Replicas also compare a hash of the columns.
type Definitions =
    (Partitioner, KeyspaceDef, ColumnDef, ConflictMode, Compression, Compaction, KeptOption, IndexDef);

/// Returns the encoded specimen of a path in hexadecimal, and the variants encountered in it.
fn message(path: &str) -> (String, Vec<Variant>) {
    fn of<T: DeserializeOwned>(
        path: &str,
        encode: fn(&T) -> Bytes,
        decode: fn(&Bytes) -> Result<T, CodecError>,
    ) -> (String, Vec<Variant>) {
        let (value, met) = specimen(path);
        let bytes = encode(&value);
        assert_eq!(decode(&bytes).map(|read| encode(&read)).as_ref(), Ok(&bytes), "{path} must round-trip");
        (format!("{bytes:x}"), met)
    }
    match path.split(['.', ':']).next() {
        Some("Envelope") => of(path, Envelope::encode, Envelope::decode),
        Some("Response") => of(path, ReplicaResponse::encode, ReplicaResponse::decode),
        Some("CasStatement") => of::<CasStatement>(path, codec::encode, codec::decode),
        Some("Receipt") => of::<Receipt>(path, codec::encode, codec::decode),
        Some("StreamNote") => {
            let note = stable::encode(&specimen::<StreamNote>(path).0);
            (format!("{:x}", Bytes::from(note)), Vec::new())
        }
        Some("Definitions") => of::<Definitions>(path, codec::encode, codec::decode),
        // A specimen would not be a valid table.
        Some("Table") => {
            let schema: serde_json::Value =
                serde_json::from_str(include_str!("../../../golden/schema.json")).unwrap();
            let table: TableDef =
                serde_json::from_value(schema["tables"]["ks"]["t"]["value"].clone()).unwrap();
            (format!("{:x}", codec::encode(&table)), Vec::new())
        }
        _ => of(path, MembershipMessage::encode, MembershipMessage::decode),
    }
}

/// Returns a line with a path and its message for each variant of each enum in a message.
fn all_variants() -> String {
    let mut waiting =
        VecDeque::from(ROOTS.map(|root| Variant { name: root.into(), path: root.into(), is_chosen: true }));
    let mut covered = BTreeSet::new();
    let mut lines = String::new();
    while let Some(Variant { name, path, .. }) = waiting.pop_front() {
        if !covered.contains(&name) {
            let (bytes, met) = message(&path);
            writeln!(lines, "{path} {bytes}").unwrap();
            covered
                .extend(met.iter().filter(|variant| variant.is_chosen).map(|variant| variant.name.clone()));
            waiting.extend(met);
        }
    }
    lines
}

#[test]
fn messages_equal_the_golden_files() {
    let path = |revision: u32| golden(&format!("wire-{VERSION}.{revision}.txt"));
    let current = all_variants();
    read_or_create(path(REVISION), || current.clone().into_bytes());
    for revision in 1..=REVISION {
        for line in std::fs::read_to_string(path(revision)).unwrap().lines() {
            let (variant, expected) = line.split_once(' ').unwrap();
            assert_eq!(
                message(variant).0,
                expected,
                "{variant} has changed since revision {revision}. {FROZEN}"
            );
        }
    }
    // A new variant needs a new revision.
    assert_equal(path(REVISION), current);
}
