//! The encoding of internode messages. `golden/wire-VERSION.REVISION.txt` lists a path and the encoded message for
//! each variant.

use crate::upgrade::golden;
use crate::upgrade::specimen::{Variant, specimen};
use bytes::Bytes;
use dunlin_cluster::message::MembershipMessage;
use dunlin_query::CasStatement;
use dunlin_replication::message::{Envelope, REVISION, ReplicaResponse};
use dunlin_transport::codec::{self, CodecError, VERSION};
use serde::de::DeserializeOwned;
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write as _;

const ROOTS: [&str; 4] = ["Envelope", "Response", "Membership", "CasStatement"];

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
        _ => of(path, MembershipMessage::encode, MembershipMessage::decode),
    }
}

/// Returns a line with a path and its message for each variant of each enum in a message.
fn all_variants() -> String {
    let mut waiting: VecDeque<Variant> = ROOTS.into_iter().flat_map(|root| message(root).1).collect();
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
fn messages_equal_the_golden_file() {
    let file = golden(&format!("wire-{VERSION}.{REVISION}.txt"));
    let found = all_variants();
    if std::env::var_os("DUNLIN_WRITE_GOLDEN").is_some() {
        std::fs::write(&file, &found).unwrap();
    }
    let expected = std::fs::read_to_string(file).unwrap();
    for (found, expected) in found.lines().zip(expected.lines()) {
        assert_eq!(found, expected, "a message has changed: see docs/upgrade.md");
    }
    assert_eq!(
        found.lines().count(),
        expected.lines().count(),
        "the variants have changed: see docs/upgrade.md"
    );
}
