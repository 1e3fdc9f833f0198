//! Translation of Cassandra's SASI indexes into ordinary ones. An option that would give other results is rejected.
//! As in Cassandra, unknown options and those of another analyzer are ignored.

use super::with::{SubOptions, config};
use crate::error::PlanResult;
use dunlin_cql::syntax::name::Quoted;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, IndexKind, TextOptions};

pub(super) const CLASS: &str = "org.apache.cassandra.index.sasi.SASIIndex";
const ANALYZER_PACKAGE: &str = "org.apache.cassandra.index.sasi.analyzer.";

/// Returns the kind and the text options of a SASI index on `column`.
pub(super) fn translate(column: &ColumnDef, options: &SubOptions) -> PlanResult<(IndexKind, TextOptions)> {
    let name = Quoted(&column.name);
    if column.is_multi_cell || column.kind == ColumnKind::PartitionKey {
        return Err(config(format!(
            "SASI cannot index {name}, which is not frozen or is in the partition key: use USING 'sai'"
        )));
    }
    let is_text = matches!(column.ty, ColumnType::Text | ColumnType::Ascii);
    if flag(options, "is_literal").is_some_and(|is_literal| is_literal != is_text) {
        return Err(config("the index option is_literal must be true for text, and false for other types"));
    }
    if !is_text && options.contains_key("analyzer_class") {
        return Err(config(format!("the index option analyzer_class requires text, which {name} is not")));
    }
    let kind = match options.get("mode").map(|mode| mode.to_ascii_uppercase()).as_deref() {
        None | Some("PREFIX") => IndexKind::Sasi,
        Some("SPARSE") if !is_text => IndexKind::Sasi,
        Some("CONTAINS") => IndexKind::SasiContains,
        Some(_) => {
            return Err(config("the index option mode must be PREFIX, CONTAINS or, except for text, SPARSE"));
        }
    };
    Ok((kind, if is_text { analyzer(options)? } else { TextOptions::default() }))
}

/// Returns the text options that do what the analyzer of a text column does.
fn analyzer(options: &SubOptions) -> PlanResult<TextOptions> {
    let class = options.get("analyzer_class");
    if !flag(options, "analyzed").unwrap_or(class.is_some()) {
        return Ok(TextOptions::default());
    }

    match class.and_then(|class| class.strip_prefix(ANALYZER_PACKAGE)) {
        Some("NoOpAnalyzer") => Ok(TextOptions::default()),
        Some("NonTokenizingAnalyzer") => {
            let [is_sensitive, lower, upper] =
                ["case_sensitive", "normalize_lowercase", "normalize_uppercase"]
                    .map(|name| flag(options, name));
            if is_sensitive.is_some() && lower.or(upper).is_some() {
                return Err(config(
                    "the index option case_sensitive excludes normalize_lowercase and normalize_uppercase",
                ));
            }

            Ok(TextOptions {
                ignore_case: is_sensitive == Some(false) || lower == Some(true),
                upper_case: upper == Some(true),
                normalize: true,
                ..TextOptions::default()
            })
        }
        Some("DelimiterAnalyzer") => {
            let delimiter = options.get("delimiter").map_or(Some(','), |text| text.parse().ok());
            let delimiter =
                delimiter.ok_or_else(|| config("the index option delimiter must be one character"))?;
            Ok(TextOptions { delimiter: Some(delimiter), ..TextOptions::default() })
        }
        _ => Err(config(format!(
            "the index option analyzer_class must be {ANALYZER_PACKAGE}NonTokenizingAnalyzer, DelimiterAnalyzer or \
             NoOpAnalyzer; StandardAnalyzer, the default of an analyzed index, is not supported"
        ))),
    }
}

/// Reads a boolean as Java does: anything but `true` is false.
fn flag(options: &SubOptions, name: &str) -> Option<bool> {
    options.get(name).map(|text| text.eq_ignore_ascii_case("true"))
}
