//! Table options in Cassandra's spelling, for `system_schema` and `DESCRIBE`.

use dunlin_types::schema::{Compaction, Compression, KeptOption, TableDef};
use std::collections::BTreeMap;

/// Java package of Cassandra's compaction strategies.
pub(crate) const COMPACTION_PACKAGE: &str = "org.apache.cassandra.db.compaction";
/// Java package of Cassandra's compressors.
pub(crate) const COMPRESSION_PACKAGE: &str = "org.apache.cassandra.io.compress";

/// Returns all of Cassandra's table options, by name, with their values for this table.
pub fn cassandra_options(def: &TableDef) -> BTreeMap<&str, KeptOption> {
    let kept = def.kept_options.iter().map(|(name, value)| (name.as_str(), value.clone()));
    let mut options: BTreeMap<&str, _> = implied_options(def);
    options.extend(kept);
    options
}

/// Returns the values that Cassandra's options have unless [`TableDef::kept_options`] overrides them.
pub(crate) fn implied_options(def: &TableDef) -> BTreeMap<&'static str, KeptOption> {
    let scalar = |text: &str| KeptOption::Scalar(text.to_owned());
    BTreeMap::from([
        ("additional_write_policy", scalar("99p")),
        ("allow_auto_snapshot", scalar("true")),
        ("bloom_filter_fp_chance", scalar("0.01")),
        ("caching", map(&[("keys", "ALL"), ("rows_per_partition", "NONE")])),
        ("cdc", scalar("false")),
        ("comment", scalar(&def.comment)),
        ("compaction", compaction(def.compaction)),
        ("compression", compression(def.compression)),
        ("crc_check_chance", scalar("1.0")),
        ("default_time_to_live", scalar(&def.default_time_to_live_s.to_string())),
        ("extensions", map(&[])),
        ("gc_grace_seconds", scalar(&def.gc_grace_s.to_string())),
        ("incremental_backups", scalar("true")),
        ("max_index_interval", scalar("2048")),
        ("memtable", scalar("default")),
        ("memtable_flush_period_in_ms", scalar("0")),
        ("min_index_interval", scalar("128")),
        ("read_repair", scalar("BLOCKING")),
        (
            "speculative_retry",
            scalar(if def.speculative_retry == "none" { "NEVER" } else { &def.speculative_retry }),
        ),
    ])
}

fn map(entries: &[(&str, &str)]) -> KeptOption {
    KeptOption::Map(entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
}

fn compaction(strategy: Compaction) -> KeptOption {
    let class = match strategy {
        Compaction::Leveled => "LeveledCompactionStrategy",
        Compaction::Tiered => "SizeTieredCompactionStrategy",
    };
    map(&[
        ("class", &format!("{COMPACTION_PACKAGE}.{class}")),
        ("max_threshold", "32"),
        ("min_threshold", "4"),
    ])
}

fn compression(algorithm: Compression) -> KeptOption {
    let class = match algorithm {
        Compression::Lz4 => "LZ4Compressor",
        Compression::Zstd => "ZstdCompressor",
        Compression::None => return map(&[("enabled", "false")]),
    };
    map(&[("chunk_length_in_kb", "16"), ("class", &format!("{COMPRESSION_PACKAGE}.{class}"))])
}
