//! The class and the options of `CREATE INDEX`. Errors have the codes that Cassandra gives them.

use super::with::{self, SubOptions, config};
use crate::error::{PlanResult, hint, invalid};
use crate::syntax::lexer::shorten;
use crate::syntax::statement::CreateIndex;
use dunlin_types::schema::{ColumnKind, ColumnType, IndexDef, Similarity, TextOptions};

const LEGACY_CLASS: &str = "legacy_local_table";
const SAI_CLASS: &str = "org.apache.cassandra.index.sai.StorageAttachedIndex";
/// Short names of [`SAI_CLASS`], which are not case-sensitive.
const SAI_ALIASES: [&str; 2] = ["sai", "StorageAttachedIndex"];
const SASI_CLASS: &str = "org.apache.cassandra.index.sasi.SASIIndex";

/// Entries that `system_schema.indexes` lists among the options.
const RESERVED_OPTIONS: [&str; 2] = [IndexDef::CLASS_OPTION, "target"];
const TEXT_OPTIONS: [&str; 3] = ["case_sensitive", "normalize", "ascii"];
const VECTOR_OPTIONS: [&str; 2] = ["similarity_function", "optimize_for"];
/// Parameters of Cassandra's graph index, which it also rejects by default.
const GRAPH_OPTIONS: [&str; 2] = ["maximum_node_connections", "construction_beam_width"];

const BOOLEANS: [(&str, bool); 2] = [("true", true), ("false", false)];
const SIMILARITIES: [(&str, Similarity); 3] = [
    ("cosine", Similarity::Cosine),
    ("euclidean", Similarity::Euclidean),
    ("dot_product", Similarity::DotProduct),
];

/// Returns the statement's options and class, as in [`IndexDef::options`]; empty for a legacy index.
pub(super) fn of_statement(create: &CreateIndex) -> PlanResult<SubOptions> {
    with::check_options(&create.options, &["options"])?;
    let class = create.class.as_deref().unwrap_or(LEGACY_CLASS);
    let given = create.options.first();
    if !create.is_custom && class.eq_ignore_ascii_case(LEGACY_CLASS) {
        return match given {
            Some(_) => Err(invalid("a legacy index has no options: add USING 'sai'")),
            None => Ok(SubOptions::new()),
        };
    }
    if class == SASI_CLASS {
        return Err(invalid("SASI indexes are not supported: use USING 'sai'"));
    }
    let options = given.map(|option| with::map("OPTIONS", option.value.clone())).transpose()?;
    let mut options = options.unwrap_or_default();
    reject_any(&options, &RESERVED_OPTIONS, "is reserved")?;
    options.insert(IndexDef::CLASS_OPTION.to_owned(), class.to_owned());
    Ok(options)
}

/// Checks that the class is that of storage-attached indexes, and that it has all these options.
pub(super) fn check_storage_attached(options: &SubOptions) -> PlanResult<()> {
    let class = options.get(IndexDef::CLASS_OPTION).map_or("", String::as_str);
    if class != SAI_CLASS && !SAI_ALIASES.iter().any(|alias| alias.eq_ignore_ascii_case(class)) {
        return Err(config("custom index classes are not supported: use USING 'sai'"));
    }
    let known = [&RESERVED_OPTIONS[..], &TEXT_OPTIONS, &VECTOR_OPTIONS, &GRAPH_OPTIONS].concat();
    if let Some(unknown) = options.keys().find(|name| !known.contains(&name.as_str())) {
        let unknown = shorten(unknown);
        let hint = hint(&unknown, TEXT_OPTIONS.into_iter().chain(VECTOR_OPTIONS));
        return Err(config(format!("unknown index option '{unknown}'{hint}")));
    }
    reject_any(options, &GRAPH_OPTIONS, "is not supported, because vector searches are exact")
}

/// Returns the text options of an index on values of the given `types`, in a column of the given `kind`.
pub(super) fn text(options: &SubOptions, kind: ColumnKind, types: &[&ColumnType]) -> PlanResult<TextOptions> {
    if kind.is_key() || !matches!(types, [ColumnType::Text | ColumnType::Ascii]) {
        let reason = "applies only to text, and not to primary key columns or map entries";
        reject_any(options, &TEXT_OPTIONS, reason)?;
    }
    Ok(TextOptions {
        ignore_case: choice(options, "case_sensitive", &BOOLEANS)? == Some(false),
        normalize: choice(options, "normalize", &BOOLEANS)? == Some(true),
        ascii: choice(options, "ascii", &BOOLEANS)? == Some(true),
    })
}

/// Returns the similarity function of an index on a column of type `ty`, or `None` if that is not a vector.
pub(super) fn similarity(options: &SubOptions, ty: &ColumnType) -> PlanResult<Option<Similarity>> {
    let ColumnType::Vector(vector) = ty else {
        return reject_any(options, &VECTOR_OPTIONS, "applies only to vector columns").map(|()| None);
    };
    choice(options, "optimize_for", &[("latency", ()), ("recall", ())])?;
    match choice(options, "similarity_function", &SIMILARITIES)?.unwrap_or(Similarity::Cosine) {
        Similarity::Cosine if vector.1 == 1 => Err(invalid(
            "cosine similarity needs at least two dimensions: set the option similarity_function",
        )),
        similarity => Ok(Some(similarity)),
    }
}

fn reject_any(options: &SubOptions, names: &[&str], reason: &str) -> PlanResult<()> {
    let given = names.iter().find(|name| options.contains_key(**name));
    given.map_or(Ok(()), |name| Err(invalid(format!("the index option {name} {reason}"))))
}

/// Returns the one of `choices` that an option names, in any case, or `None` if the option is absent.
fn choice<T: Copy>(options: &SubOptions, name: &str, choices: &[(&str, T)]) -> PlanResult<Option<T>> {
    let Some(given) = options.get(name) else { return Ok(None) };
    let chosen = choices.iter().find(|(text, _)| text.eq_ignore_ascii_case(given));
    chosen.map(|(_, value)| Some(*value)).ok_or_else(|| {
        let valid: Vec<_> = choices.iter().map(|(text, _)| *text).collect();
        invalid(format!("the index option {name} must be one of: {}", valid.join(", ")))
    })
}
