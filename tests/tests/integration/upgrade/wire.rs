//! Wire compatibility tests. `golden/wire-VERSION.REVISION.txt` lists a path and the encoded message for each
//! variant added in that revision.

use crate::upgrade::specimen::{Variant, specimen};
use crate::upgrade::{golden, is_to_be_written};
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

/// Variant coverage: those used by the golden messages, and all encountered as their alternatives.
#[derive(Default)]
struct Coverage {
    covered: BTreeSet<String>,
    met: VecDeque<Variant>,
}

impl Coverage {
    fn add(&mut self, path: &str) -> String {
        let (bytes, met) = message(path);
        self.covered
            .extend(met.iter().filter(|variant| variant.is_chosen).map(|variant| variant.name.clone()));
        self.met.extend(met);
        bytes
    }

    /// Returns golden lines for all variants not yet covered.
    fn complete(&mut self) -> String {
        self.met.extend(ROOTS.into_iter().flat_map(|root| message(root).1));
        let mut lines = String::new();
        while let Some(Variant { name, path, .. }) = self.met.pop_front() {
            if !self.covered.contains(&name) {
                writeln!(lines, "{path} {}", self.add(&path)).unwrap();
            }
        }
        lines
    }
}

/// Returns a golden message as this build would send it. A sample table has both a single value column and a
/// list of them; nodes ignore the former in that case, and send a placeholder.
fn without_unused_fields(path: &str, hex: &str) -> String {
    if !message(path).1.iter().any(|variant| variant.name.starts_with("ValueType::")) {
        return hex.to_owned();
    }
    let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
    format!("{:x}", MembershipMessage::decode(&bytes.collect()).unwrap().encode())
}

/// The golden messages vary the value type only in the field that [`without_unused_fields`] replaces.
#[test]
fn value_types_keep_their_indexes() {
    let met = message("Membership:Schema").1;
    let names: Vec<_> = met.iter().filter_map(|variant| variant.name.strip_prefix("ValueType::")).collect();
    assert_eq!(
        names[..18].join(" "),
        "Text Blob Bigint Double Boolean Uuid Int Smallint Tinyint Float Timestamp Date Time Inet Timeuuid \
         Varint Decimal Ascii"
    );
}

#[test]
fn messages_change_only_with_a_new_revision() {
    let mut coverage = Coverage::default();
    for revision in 1..=REVISION {
        let file = golden(&format!("wire-{VERSION}.{revision}.txt"));
        if is_to_be_written(&file) {
            std::fs::write(&file, coverage.complete()).unwrap();
        }
        for line in std::fs::read_to_string(file).unwrap().lines() {
            let (path, bytes) = line.split_once(' ').unwrap();
            assert_eq!(
                coverage.add(path),
                without_unused_fields(path, bytes),
                "{path} has changed: older nodes would misread it (docs/upgrade.md)"
            );
        }
    }
    assert_eq!(
        coverage.complete(),
        "",
        "older nodes do not understand these messages: raise REVISION (docs/upgrade.md)"
    );
}
