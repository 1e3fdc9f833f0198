//! The table options that Dunlin accepts, and notes on the differences that need a decision.
//!
//! The planner decides what is accepted. Options that only tune the source's storage get no note.

use anyhow::Result;
use dunlin_cql::Literal;
use dunlin_cql::syntax::statement::{CreateTable, OptionValue, WithOption};
use dunlin_types::schema::ColumnType;
use dunlin_types::{ConflictMode, TableDef};

/// The options that have an effect in Dunlin.
const EFFECTIVE: [&str; 6] =
    ["comment", "compaction", "compression", "default_time_to_live", "gc_grace_seconds", "speculative_retry"];

/// Removes the options and sub-options that `plan` rejects. Returns a note for each that would have had an effect.
/// Fails if the table is rejected without options too.
pub(crate) fn remove_rejected(
    create: &mut CreateTable,
    plan: impl Fn(&CreateTable) -> Result<()>,
) -> Result<Vec<String>> {
    let options = std::mem::take(&mut create.options);
    plan(create)?;
    let mut notes = Vec::new();
    for WithOption { name, value } in options {
        let with = |value: &OptionValue| {
            let option = WithOption { name: name.clone(), value: value.clone() };
            let mut candidate = create.clone();
            candidate.options.push(option);
            plan(&candidate).map(|()| candidate)
        };
        match with(&value).or_else(|reason| accepted_entries(&value, with).ok_or(reason)) {
            Ok(accepted) => *create = accepted,
            Err(reason) if EFFECTIVE.contains(&name.as_str()) => {
                notes.push(format!("ignored: {name}, because {reason}"))
            }
            Err(_) => {}
        }
    }
    Ok(notes)
}

/// Returns the table with a map's class, if it has one, and each further entry that is accepted.
fn accepted_entries(
    value: &OptionValue,
    with: impl Fn(&OptionValue) -> Result<CreateTable>,
) -> Option<CreateTable> {
    let OptionValue::Map(entries) = value else { return None };
    let is_class =
        |key: &Literal| matches!(key, Literal::Text(key) if key == "class" || key == "sstable_compression");
    let (mut kept, others): (Vec<_>, Vec<_>) = entries.iter().cloned().partition(|(key, _)| is_class(key));
    for entry in others {
        kept.push(entry);
        if with(&OptionValue::Map(kept.clone())).is_err() {
            kept.pop();
        }
    }
    with(&OptionValue::Map(kept)).ok()
}

/// Describes what behaves differently in Dunlin, or may not be copied exactly.
pub(crate) fn table_notes(table: &TableDef, tells_row_ttl: bool) -> impl Iterator<Item = String> {
    // An option is kept only if it differs from its default.
    let is_set = |option: &str| table.kept_options.contains_key(option);
    let has_list =
        table.value_columns().any(|column| column.is_multi_cell && matches!(column.ty, ColumnType::List(_)));
    let notes = [
        (is_set("cdc"), "ignored: cdc; no change log is written or copied, so its consumers need WATCH"),
        (is_set("read_repair"), "ignored: read_repair = 'NONE'; reads repair the replicas that differ"),
        (table.has_counters(), "note: counters are exact only if they do not change during the copy"),
        (
            has_list && table.conflicts == ConflictMode::LastWriteWins,
            "note: change lists only by appending, prepending or overwriting during the copy",
        ),
        (
            table.regulars().is_empty() && !tells_row_ttl,
            "note: the TTL of a row that has only a key cannot be read",
        ),
    ];
    notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned())
}
