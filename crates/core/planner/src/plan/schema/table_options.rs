//! Validation of table options, in Dunlin's spelling and in Cassandra's.
//!
//! What has an effect goes into the fields of [`TableDef`]. Cassandra's spelling is kept as well if it says
//! more than those fields, so that it can be shown again.

use super::with::{self, SubOptions, boolean, check_options, config, number, scalar};
use crate::error::{PlanResult, invalid};
use crate::schema::describe::{COMPACTION_PACKAGE, COMPRESSION_PACKAGE, cassandra_options, implied_options};
use dunlin_cql::limits::TTL_S_MAX;
use dunlin_cql::syntax::statement::{OptionValue, WithOption};
use dunlin_types::schema::{
    ColumnError, Compaction, Compression, ConflictMode, KeptOption, TableDef, TimeWindow,
};

/// Options that are accepted although [`implied_options`] does not list them.
const OTHER_OPTIONS: [&str; 5] =
    ["conflicts", "dclocal_read_repair_chance", "id", "read_repair_chance", "storage_layout"];
const COMPACTION: &str = "compaction must be 'leveled', 'tiered', 'time_window' or a map whose 'class' is \
     LeveledCompactionStrategy, SizeTieredCompactionStrategy, TimeWindowCompactionStrategy or \
     UnifiedCompactionStrategy";
const COMPRESSION: &str = "compression must be 'lz4', 'zstd', 'none', {'enabled': false} or a map whose \
     'class' is LZ4Compressor, SnappyCompressor, ZstdCompressor, DeflateCompressor or NoopCompressor";

/// Sub-options that all compaction strategies have.
const COMMON_COMPACTION: [&str; 11] = [
    "class",
    "enabled",
    "log_all",
    "max_threshold",
    "min_threshold",
    "only_purge_repaired_tombstones",
    "provide_overlapping_tombstones",
    "tombstone_compaction_interval",
    "tombstone_threshold",
    "unchecked_tombstone_compaction",
    "min_sstable_size",
];
/// Each of Cassandra's compaction strategies, the one used in its place, and its own sub-options.
const STRATEGIES: [(&str, Compaction, &[&str]); 4] = [
    (
        "LeveledCompactionStrategy",
        Compaction::Leveled,
        &["bucket_high", "bucket_low", "fanout_size", "single_sstable_uplevel", "sstable_size_in_mb"],
    ),
    ("SizeTieredCompactionStrategy", Compaction::Tiered, &["bucket_high", "bucket_low"]),
    (
        "TimeWindowCompactionStrategy",
        Compaction::TimeWindow(TimeWindow::DAY),
        &[
            "bucket_high",
            "bucket_low",
            "compaction_window_size",
            "compaction_window_unit",
            "expired_sstable_check_frequency_seconds",
            "timestamp_resolution",
            "unsafe_aggressive_sstable_expiration",
        ],
    ),
    (
        "UnifiedCompactionStrategy",
        Compaction::Tiered,
        &[
            "base_shard_count",
            "expired_sstable_check_frequency_seconds",
            "flush_size_override",
            "max_sstables_to_compact",
            "overlap_inclusion_method",
            "scaling_parameters",
            "sstable_growth",
            "target_sstable_size",
            "unsafe_aggressive_sstable_expiration",
        ],
    ),
];
/// Values of `compaction_window_unit`, with their lengths in seconds. Cassandra does not have the first.
const WINDOW_UNITS: [(&str, u64); 4] = [("SECONDS", 1), ("MINUTES", 60), ("HOURS", 3_600), ("DAYS", 86_400)];
/// Values of `timestamp_resolution`, with their ticks per second.
const RESOLUTIONS: [(&str, u64); 4] =
    [("SECONDS", 1), ("MILLISECONDS", 1_000), ("MICROSECONDS", 1_000_000), ("NANOSECONDS", 1_000_000_000)];
/// Sub-options that all compressors have.
const COMMON_COMPRESSION: [&str; 3] = ["class", "chunk_length_in_kb", "min_compress_ratio"];
/// Each of Cassandra's compressors, the algorithm used in its place, and its own sub-options.
const COMPRESSORS: [(&str, Compression, &[&str]); 5] = [
    ("DeflateCompressor", Compression::Zstd, &[]),
    ("LZ4Compressor", Compression::Lz4, &["lz4_compressor_type", "lz4_high_compressor_level"]),
    ("NoopCompressor", Compression::None, &[]),
    ("SnappyCompressor", Compression::Lz4, &[]),
    ("ZstdCompressor", Compression::Zstd, &["compression_level"]),
];
/// Sub-options of `compression` that only Cassandra 4 accepts, with their names in Cassandra 5.
const RENAMED_COMPRESSION: [(&str, &str); 2] =
    [("sstable_compression", "class"), ("chunk_length_kb", "chunk_length_in_kb")];
/// Sub-options of Cassandra 4's date-tiered strategy that its successor, time windows, does not have.
const DATE_TIERED_OPTIONS: [&str; 3] =
    ["base_time_seconds", "max_sstable_age_days", "max_window_size_seconds"];

/// Returns whether an option is not one of Dunlin's own, which shows that its statement was written for Cassandra.
pub(super) fn is_cassandras(option: &WithOption) -> bool {
    match option.name.as_str() {
        "compaction" | "compression" => matches!(option.value, OptionValue::Map(_)),
        "comment"
        | "conflicts"
        | "default_time_to_live"
        | "gc_grace_seconds"
        | "speculative_retry"
        | "storage_layout" => false,
        _ => true,
    }
}

/// Applies the options of a `CREATE TABLE` (`is_new`) or `ALTER TABLE` to `def`.
pub(super) fn set_table_options(
    def: &mut TableDef,
    options: Vec<WithOption>,
    is_new: bool,
) -> PlanResult<()> {
    let known: Vec<&str> = implied_options(def).into_keys().chain(OTHER_OPTIONS).collect();
    check_options(&options, &known)?;

    // A spelling is kept only if the table's settings do not already imply it.
    for WithOption { name, value } in options {
        match set_option(def, &name, value, is_new)? {
            Some(kept) if implied_options(def).get(name.as_str()) != Some(&kept) => {
                def.kept_options.insert(name, kept)
            }
            _ => def.kept_options.remove(&name),
        };
    }

    if def.has_counters() && def.default_time_to_live_s > 0 {
        return Err(invalid("counters cannot expire, so default_time_to_live must be 0"));
    }
    if def.has_available_counters() && !def.statics().is_empty() {
        return Err(invalid(ColumnError::StaticCounter.to_string()));
    }

    let all = cassandra_options(def);
    let interval = |name| match all.get(name) {
        Some(KeptOption::Scalar(text)) => text.parse::<i32>().ok(),
        _ => None,
    };
    if interval("min_index_interval") > interval("max_index_interval") {
        return Err(config("min_index_interval must not be greater than max_index_interval"));
    }
    Ok(())
}

/// Applies the effect of one option, and returns Cassandra's spelling of it if that may have to be kept.
fn set_option(
    def: &mut TableDef,
    name: &str,
    value: OptionValue,
    is_new: bool,
) -> PlanResult<Option<KeptOption>> {
    let fixed = || invalid(format!("the {name} option cannot be changed after a table is created"));
    let is_map = matches!(value, OptionValue::Map(_));

    match name {
        "conflicts" if !is_new && parse_conflicts(&value)? != def.conflicts => return Err(fixed()),
        // A new definition already has the mode that its statement gives.
        "conflicts" => {}
        "id" if !is_new => return Err(config(fixed().message)),
        "storage_layout" if !is_new => return Err(fixed()),
        "storage_layout" => set_storage_layout(def, &with::map(name, value)?)?,
        "comment" => def.comment = scalar(name, value)?,
        "default_time_to_live" => {
            def.default_time_to_live_s = number(name, value, 0..=TTL_S_MAX.cast_signed())?.cast_unsigned()
        }
        "gc_grace_seconds" => def.gc_grace_s = number(name, value, 0..=i32::MAX)?.cast_unsigned(),
        "compaction" if is_map => return set_compaction(def, with::map(name, value)?).map(Some),
        "compaction" => {
            let strategies =
                [Compaction::Leveled, Compaction::Tiered, Compaction::TimeWindow(TimeWindow::DAY)];
            def.compaction = choice(strategies, Compaction::name, &scalar(name, value)?, COMPACTION)?;
        }
        "compression" if is_map => return set_compression(def, with::map(name, value)?),
        "compression" => {
            let algorithms = [Compression::Lz4, Compression::Zstd, Compression::None];
            def.compression = choice(algorithms, Compression::name, &scalar(name, value)?, COMPRESSION)?;
        }
        "speculative_retry" => {
            let (effective, shown) = retry_policy(name, &scalar(name, value)?)?;
            def.speculative_retry = effective;
            return Ok(Some(KeptOption::Scalar(shown)));
        }
        _ => return without_effect(name, value),
    }
    Ok(None)
}

/// Parses the value of the option `conflicts`.
pub(super) fn parse_conflicts(value: &OptionValue) -> PlanResult<ConflictMode> {
    choice(
        [ConflictMode::Siblings, ConflictMode::LastWriteWins],
        ConflictMode::name,
        &scalar("conflicts", value.clone())?,
        "conflicts must be 'siblings' or 'last_write_wins'",
    )
}

fn choice<T: Copy, const N: usize>(
    all: [T; N],
    name: fn(T) -> &'static str,
    text: &str,
    error: &str,
) -> PlanResult<T> {
    all.into_iter().find(|one| name(*one) == text).ok_or_else(|| config(error))
}

/// Validates an option that has no effect, and returns its canonical value unless it is not even kept.
fn without_effect(name: &str, value: OptionValue) -> PlanResult<Option<KeptOption>> {
    let text = match name {
        "additional_write_policy" => retry_policy(name, &scalar(name, value)?)?.1,
        "allow_auto_snapshot" | "cdc" | "incremental_backups" => boolean(name, value)?.to_string(),
        "bloom_filter_fp_chance" => format!("{:?}", number(name, value, 0.000_067_11..=1.0)?),
        "caching" => return caching(with::map(name, value)?).map(Some),
        "crc_check_chance" => format!("{:?}", number(name, value, 0.0..=1.0)?),
        "max_index_interval" | "min_index_interval" => number(name, value, 1..=i32::MAX)?.to_string(),
        "id" => {
            return uuid::Uuid::parse_str(&scalar(name, value)?)
                .map(|_| None)
                .map_err(|_| config("id must be a UUID"));
        }
        "memtable" => match scalar(name, value)? {
            kind if ["default", "skiplist", "trie"].contains(&kind.as_str()) => kind,
            _ => return Err(config("memtable must be 'default', 'skiplist' or 'trie'")),
        },
        "memtable_flush_period_in_ms" => number(name, value, 0..=i32::MAX)?.to_string(),
        "read_repair" => match scalar(name, value)?.to_ascii_uppercase() {
            mode if mode == "BLOCKING" || mode == "NONE" => mode,
            _ => return Err(config("read_repair must be 'BLOCKING' or 'NONE'")),
        },
        _ => return Ok(None),
    };
    Ok(Some(KeptOption::Scalar(text)))
}

/// Rejects unknown sub-options, and fills in the missing ones that have defaults.
fn complete(
    name: &str,
    mut options: SubOptions,
    known: &[&str],
    defaults: &[(&str, &str)],
) -> PlanResult<SubOptions> {
    if let Some(unknown) = options.keys().find(|key| !known.contains(&key.as_str())) {
        return Err(config(format!(
            "unknown {name} option {unknown:?}; valid options: {}",
            known.join(", ")
        )));
    }
    for (key, value) in defaults {
        options.entry((*key).to_owned()).or_insert_with(|| (*value).to_owned());
    }
    Ok(options)
}

fn set_compaction(def: &mut TableDef, mut options: SubOptions) -> PlanResult<KeptOption> {
    if with::class(&options) == "DateTieredCompactionStrategy" {
        options.retain(|key, _| !DATE_TIERED_OPTIONS.contains(&key.as_str()));
        options.insert("class".to_owned(), "TimeWindowCompactionStrategy".to_owned());
    }
    let found = STRATEGIES.into_iter().find(|(class, ..)| *class == with::class(&options));
    let (class, strategy, own) = found.ok_or_else(|| config(COMPACTION))?;
    options.insert("class".to_owned(), format!("{COMPACTION_PACKAGE}.{class}"));
    let thresholds = [("min_threshold", "4"), ("max_threshold", "32")];
    let mut options = complete("compaction", options, &[&COMMON_COMPACTION[..], own].concat(), &thresholds)?;
    options.iter().try_for_each(|(key, value)| check_compaction_value(key, value))?;
    def.compaction =
        strategy.window().map_or(strategy, |default| Compaction::TimeWindow(time_window(&options, default)));
    let counts = thresholds.map(|(key, _)| options[key].parse::<u32>());
    // Cassandra 5.0 would reject a description of this strategy that had thresholds.
    if class == "UnifiedCompactionStrategy" {
        options.retain(|key, _| thresholds.iter().all(|(threshold, _)| key != threshold));
    }
    match counts {
        [Ok(min), Ok(max)] if (2..=max).contains(&min) => Ok(KeptOption::Map(options)),
        _ => Err(config("min_threshold of compaction must be a number from 2 to max_threshold")),
    }
}

/// Returns the window that validated sub-options describe.
fn time_window(options: &SubOptions, default: TimeWindow) -> TimeWindow {
    let factor = |key: &str, units: &[(&str, u64)]| {
        let given = options.get(key)?;
        units.iter().find(|(name, _)| *name == given.as_str()).map(|(_, factor)| *factor)
    };
    let size = options.get("compaction_window_size").and_then(|size| size.parse::<u64>().ok()).unwrap_or(1);
    TimeWindow {
        seconds: size
            .saturating_mul(factor("compaction_window_unit", &WINDOW_UNITS).unwrap_or(default.seconds)),
        ticks_per_second: factor("timestamp_resolution", &RESOLUTIONS).unwrap_or(default.ticks_per_second),
    }
}

fn check_compaction_value(key: &str, value: &str) -> PlanResult<()> {
    let at_least =
        |min: i64| (value.parse().is_ok_and(|n: i64| n >= min), format!("an integer of at least {min}"));
    let one_of = |value: &str, all: &[&str]| (all.contains(&value), format!("one of {}", all.join(", ")));
    let (is_valid, expected) = match key {
        "base_shard_count" | "compaction_window_size" | "fanout_size" | "sstable_size_in_mb" => at_least(1),
        "expired_sstable_check_frequency_seconds" | "tombstone_compaction_interval" => at_least(0),
        "bucket_high" | "bucket_low" | "tombstone_threshold" => {
            (value.parse().is_ok_and(|x: f64| x >= 0.0), "a number of at least 0".to_owned())
        }
        "enabled" | "log_all" | "unchecked_tombstone_compaction" => {
            one_of(&value.to_ascii_lowercase(), &["true", "false"])
        }
        "compaction_window_unit" => one_of(value, &WINDOW_UNITS.map(|(name, _)| name)),
        "timestamp_resolution" => one_of(value, &RESOLUTIONS.map(|(name, _)| name)),
        _ => return Ok(()),
    };
    if is_valid { Ok(()) } else { Err(config(format!("{key} of compaction must be {expected}"))) }
}

/// Converts Cassandra 4's sub-options of `compression`, so that what is kept and shown is valid in Cassandra 5.
fn upgrade_compression(mut options: SubOptions) -> PlanResult<SubOptions> {
    options.remove("crc_check_chance");
    if options.get("sstable_compression").is_some_and(String::is_empty) && !options.contains_key("class") {
        // An empty class disables compression.
        return Ok(SubOptions::new());
    }
    for (old, new) in RENAMED_COMPRESSION {
        if let Some(value) = options.remove(old)
            && options.insert(new.to_owned(), value).is_some()
        {
            return Err(config(format!("{old} of compression is an older name of {new}: give only one")));
        }
    }
    Ok(options)
}

fn set_compression(def: &mut TableDef, options: SubOptions) -> PlanResult<Option<KeptOption>> {
    let mut options = upgrade_compression(options)?;
    let is_enabled =
        options.remove("enabled").map_or(!options.is_empty(), |on| on.eq_ignore_ascii_case("true"));
    if !is_enabled && options.is_empty() {
        def.compression = Compression::None;
        return Ok(None);
    }
    let found = COMPRESSORS.into_iter().find(|(class, ..)| is_enabled && *class == with::class(&options));
    let (class, algorithm, own) = found.ok_or_else(|| config(COMPRESSION))?;
    def.compression = algorithm;
    options.insert("class".to_owned(), format!("{COMPRESSION_PACKAGE}.{class}"));
    let known = [&COMMON_COMPRESSION[..], own].concat();
    let options = complete("compression", options, &known, &[("chunk_length_in_kb", "16")])?;
    if !options["chunk_length_in_kb"].parse().is_ok_and(u32::is_power_of_two) {
        return Err(config("chunk_length_in_kb of compression must be a power of two"));
    }
    Ok(Some(KeptOption::Map(options)))
}

fn caching(options: SubOptions) -> PlanResult<KeptOption> {
    let defaults = [("keys", "NONE"), ("rows_per_partition", "NONE")];
    let mut options = complete("caching", options, &defaults.map(|(key, _)| key), &defaults)?;
    for (key, value) in &mut options {
        value.make_ascii_uppercase();
        let is_count = key != "keys" && value.parse::<u32>().is_ok();
        if !is_count && value != "ALL" && value != "NONE" {
            return Err(config("caching takes 'ALL' or 'NONE', and for rows_per_partition also a number"));
        }
    }
    Ok(KeptOption::Map(options))
}

/// Parses a speculative retry policy. Returns the nearest one that Dunlin has, and Cassandra's spelling.
fn retry_policy(name: &str, text: &str) -> PlanResult<(String, String)> {
    let text = text.to_ascii_lowercase().replace("percentile", "p").replace(' ', "");
    let amount = |text: &str, unit| text.strip_suffix(unit).and_then(|n| n.parse::<f64>().ok());
    let is_percentile = |text: &str| amount(text, "p").is_some_and(|p| p > 0.0 && p < 100.0);
    let delay = |text: &str| amount(text, "ms").filter(|ms| (0.0..=60_000.0).contains(ms));
    let hybrid = || {
        let (function, arguments) = text.strip_suffix(')')?.split_once('(')?;
        let (a, b) = arguments.split_once(',').filter(|_| ["min", "max"].contains(&function))?;
        let (share, fixed) =
            [(a, b), (b, a)].into_iter().find(|(a, b)| is_percentile(a) && delay(b).is_some())?;
        Some((share.to_owned(), format!("{}({share},{fixed})", function.to_ascii_uppercase())))
    };
    match (text.as_str(), delay(&text)) {
        ("none" | "never", _) => Ok(("none".to_owned(), "NEVER".to_owned())),
        ("always", _) => Ok(("1ms".to_owned(), "ALWAYS".to_owned())),
        (_, Some(ms)) => Ok((format!("{}ms", ms.trunc().max(1.0)), format!("{}ms", ms.trunc()))),
        _ if is_percentile(&text) => Ok((text.replace(".0p", "p"), text.replace(".0p", "p"))),
        _ => hybrid().ok_or_else(|| {
            config(format!("{name} must be a percentile such as '99p', a delay such as '50ms', or 'none'"))
        }),
    }
}

/// Applies the option that [`crate::schema::describe::stored_table`] writes.
fn set_storage_layout(def: &mut TableDef, options: &SubOptions) -> PlanResult<()> {
    let parse = || {
        let ids =
            options.get("column_ids")?.split(' ').map(|id| id.parse().ok()).collect::<Option<Vec<_>>>()?;
        def.columns.with_ids(&ids, options.get("last_column_id")?.parse().ok()?).ok()
    };
    def.columns = parse().ok_or_else(|| {
        config("storage_layout does not match the columns: use the snapshot's definition unchanged")
    })?;
    Ok(())
}
