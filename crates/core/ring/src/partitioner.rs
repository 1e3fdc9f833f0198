//! Partitioners, which map keys to tokens. The partitioner is chosen at cluster bootstrap
//! (`design/decisions/partitioner.md`).

use dunlin_types::schema::{ColumnDef, ColumnType, TableDef};
use dunlin_types::{Key, PartitionerKey, Token};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Hash function that maps keys to tokens. `Display` prints the name used in the configuration file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Partitioner {
    /// SipHash keyed with the cluster's secret, so that outsiders cannot compute tokens.
    SipHash,
    /// Cassandra's Murmur3 partitioner. Drivers can compute tokens for routing, but so can anyone else.
    #[default]
    Murmur3,
}

impl Partitioner {
    /// Computes the token of a storage key or partition prefix of `table`, given the cluster's secret.
    pub fn token(self, secret: &PartitionerKey, table: &TableDef, key: &Key) -> Token {
        let key = table.partition_of(key.as_bytes());
        match self {
            Partitioner::SipHash => secret.token(key),
            // Cassandra's tokens are signed, starting at -2^63. It assigns the lowest token to no key,
            // because its ranges exclude their start.
            Partitioner::Murmur3 => match drivers_hash(table.partition_key(), key) ^ 1 << 63 {
                0 => Token(u64::MAX),
                token => Token(token),
            },
        }
    }

    /// Returns the name that `system.local` reports, by which clients decide how to compute tokens. No client knows
    /// that of SipHash, so drivers route without tokens, and tools that depend on them fail.
    pub fn class_name(self) -> &'static str {
        match self {
            Partitioner::SipHash => "dunlin.SipHashPartitioner",
            Partitioner::Murmur3 => "org.apache.cassandra.dht.Murmur3Partitioner",
        }
    }

    /// Returns the name of the hash algorithm.
    pub fn algorithm(self) -> &'static str {
        match self {
            Partitioner::SipHash => "SipHash-2-4",
            Partitioner::Murmur3 => "Murmur3",
        }
    }
}

impl fmt::Display for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Partitioner::SipHash => "siphash",
            Partitioner::Murmur3 => "murmur3",
        })
    }
}

/// Hashes a key as Cassandra drivers do, in its native protocol encoding. That equals the stored encoding
/// except for the sign bit of a partition key that is a single `bigint`.
fn drivers_hash(columns: &[ColumnDef], stored: &[u8]) -> u64 {
    match (columns, <[u8; 8]>::try_from(stored)) {
        ([ColumnDef { ty: ColumnType::Bigint, .. }], Ok(bytes)) => {
            murmur3(&(u64::from_be_bytes(bytes) ^ 1 << 63).to_be_bytes())
        }
        _ => murmur3(stored),
    }
}

/// The first half of `MurmurHash3` x64 128 (Appleby 2011) with seed 0, in Cassandra's variant: the bytes
/// after the last whole block are sign-extended. Hash libraries do not do that
/// (`tests/findings/murmur3-cassandra.sh`).
#[expect(clippy::cast_possible_truncation, reason = "takes the low bits")]
fn murmur3(bytes: &[u8]) -> u64 {
    const C1: u64 = 0x87c3_7b91_1142_53d5;
    const C2: u64 = 0x4cf5_ad43_2745_937f;
    let mix_low = |word: u64| word.wrapping_mul(C1).rotate_left(31).wrapping_mul(C2);
    let mix_high = |word: u64| word.wrapping_mul(C2).rotate_left(33).wrapping_mul(C1);

    let (blocks, tail) = bytes.as_chunks::<16>();
    let (mut low, mut high) = (0u64, 0u64);
    for block in blocks {
        let block = u128::from_le_bytes(*block);
        low ^= mix_low(block as u64);
        low = low.rotate_left(27).wrapping_add(high).wrapping_mul(5).wrapping_add(0x52dc_e729);
        high ^= mix_high((block >> 64) as u64);
        high = high.rotate_left(31).wrapping_add(low).wrapping_mul(5).wrapping_add(0x3849_5ab5);
    }

    let mut words = [0; 2];
    for (at, byte) in tail.iter().enumerate() {
        words[at / 8] ^= i64::from(byte.cast_signed()).cast_unsigned() << (at % 8 * 8);
    }

    low ^= mix_low(words[0]) ^ bytes.len() as u64;
    high ^= mix_high(words[1]) ^ bytes.len() as u64;
    low = low.wrapping_add(high);
    avalanche(low).wrapping_add(avalanche(high.wrapping_add(low)))
}

fn avalanche(word: u64) -> u64 {
    let word = (word ^ word >> 33).wrapping_mul(0xff51_afd7_ed55_8ccd);
    let word = (word ^ word >> 33).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    word ^ word >> 33
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::TableId;
    use dunlin_types::schema::{ColumnKind, Columns, ConflictMode, SortOrder};

    fn table(key: ColumnType, is_clustered: bool) -> TableDef {
        let kind =
            if is_clustered { ColumnKind::Clustering(SortOrder::Ascending) } else { ColumnKind::Regular };
        let columns = Columns::new([("k", key, ColumnKind::PartitionKey), ("c", ColumnType::Int, kind)]);
        TableDef::new(TableId(1), "ks", "t", columns.unwrap(), ConflictMode::LastWriteWins)
    }

    #[test]
    fn rows_have_the_token_of_their_partition_key() {
        for partitioner in [Partitioner::SipHash, Partitioner::Murmur3] {
            let token = |is_clustered, key: &'static str| {
                let table = table(ColumnType::Bigint, is_clustered);
                partitioner.token(&PartitionerKey([7; 16]), &table, &Key::new(key).unwrap())
            };
            assert_eq!(token(true, "\0\x08abcdefgh"), token(false, "abcdefgh"));
            assert_eq!(token(true, "\0\x08abcdefgh\x02row"), token(false, "abcdefgh"));
        }
    }

    /// The expected tokens were computed by cassandra-driver 3.30.1.
    #[test]
    fn murmur3_tokens_match_the_cassandra_driver() {
        let hashes_to_the_lowest = 0x0407_747c_8ae7_0b7f_542c_82e6_fda3_7a5a_u128.to_be_bytes();
        for (key, expected) in [
            (&b"a"[..], -8839064797231613815),
            (b"user-123", -1087763188275777157),
            ("naïve".as_bytes(), -8781071836231099793),
            (&[0xff; 8], 7071048584287372947),
            (&[0x80; 9], -8549929301482172571),
            (&[0xfe; 15], 8102345716022190393),
            (b"0123456789abcdef", 5467490433528156583),
            ("ééééééééé".as_bytes(), -4435790217887533966),
            (&[0x90; 47], -7356998535281394721),
            (&hashes_to_the_lowest, i64::MAX),
        ] {
            let key = Key::new(key.to_vec()).unwrap();
            let token =
                Partitioner::Murmur3.token(&PartitionerKey([7; 16]), &table(ColumnType::Blob, false), &key);
            assert_eq!(i64::MIN.wrapping_add_unsigned(token.0), expected, "{key:?}");
        }
    }

    #[test]
    fn a_bigint_is_hashed_as_drivers_send_it() {
        let token = |key_type, bits: u64| {
            Partitioner::Murmur3.token(
                &PartitionerKey([7; 16]),
                &table(key_type, false),
                &Key::new(bits.to_be_bytes().to_vec()).unwrap(),
            )
        };
        assert_eq!(token(ColumnType::Bigint, (1 << 63) + 42), token(ColumnType::Blob, 42));
    }

    /// Drivers recognise a partitioner by the end of its name.
    #[test]
    fn only_murmur3_has_a_class_name_that_drivers_know() {
        let known = ["Murmur3Partitioner", "RandomPartitioner", "OrderedPartitioner"];
        assert!(Partitioner::default().class_name().ends_with(known[0]));
        assert!(!known.iter().any(|end| Partitioner::SipHash.class_name().ends_with(end)));
    }

    #[test]
    fn display_and_algorithm_names_are_correct() {
        assert_eq!(
            (&*Partitioner::Murmur3.to_string(), Partitioner::Murmur3.algorithm()),
            ("murmur3", "Murmur3")
        );
    }
}
