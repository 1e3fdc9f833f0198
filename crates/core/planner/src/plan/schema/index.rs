//! Validation of `CREATE INDEX` against its table. Conflicts with other indexes are found when the change is
//! applied to the latest schema. Errors have the codes that Cassandra gives them.

use super::sasi;
use super::with::{self, SubOptions, config};
use crate::error::{PlanResult, hint, invalid};
use crate::plan::planner;
use dunlin_cql::limits::INDEX_NAME_BYTES_MAX;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::CreateIndex;
use dunlin_types::schema::{
    ColumnDef, ColumnKind, ColumnType, IndexDef, IndexId, IndexKind, IndexTarget, Similarity, TableDef,
    TextOptions,
};

const LEGACY_CLASS: &str = "legacy_local_table";
const SAI_CLASS: &str = "org.apache.cassandra.index.sai.StorageAttachedIndex";
/// Short names of [`SAI_CLASS`], which are not case-sensitive.
const SAI_ALIASES: [&str; 2] = ["sai", "StorageAttachedIndex"];

/// Entries that `system_schema.indexes` lists among the options.
const RESERVED_OPTIONS: [&str; 2] = [IndexDef::CLASS_OPTION, "target"];
const TEXT_OPTIONS: [&str; 3] = ["case_sensitive", "normalize", "ascii"];
const VECTOR_OPTIONS: [&str; 3] = ["similarity_function", "optimize_for", "exact"];
/// Parameters of Cassandra's graph index, which it also rejects by default.
const GRAPH_OPTIONS: [&str; 2] = ["maximum_node_connections", "construction_beam_width"];
/// Number of dimensions above which a vector index is exact. A search in codes needs 128 bytes of tables for each.
const CODED_DIMENSIONS_MAX: usize = 16 << 10;

const BOOLEANS: [(&str, bool); 2] = [("true", true), ("false", false)];
const SIMILARITIES: [(&str, Similarity); 3] = [
    ("cosine", Similarity::Cosine),
    ("euclidean", Similarity::Euclidean),
    ("dot_product", Similarity::DotProduct),
];

/// Returns the index that a statement defines, with id 0. `options` are from [`options_of`].
pub(super) fn define(table: &TableDef, create: &CreateIndex, options: SubOptions) -> PlanResult<IndexDef> {
    let [declared] = &create.columns[..] else {
        return Err(invalid("an index covers exactly one column: create one for each, with USING 'sai'"));
    };
    let column = planner::column(table, &declared.name)?;
    let rejected = |reason| invalid(format!("cannot index column {}: {reason}", Quoted(&column.name)));
    let is_sasi = options.get(IndexDef::CLASS_OPTION).is_some_and(|class| class == sasi::CLASS);
    check_column(table, column, is_sasi).map_err(rejected)?;
    let target = target_of(column, declared.target).map_err(rejected)?;

    let name = create.name.as_deref().unwrap_or_default();
    check_name(name)?;
    let legacy = IndexDef::new(IndexId(0), name, column.id, target);
    if options.is_empty() {
        return Ok(legacy);
    }

    if is_sasi {
        let (kind, text) = sasi::translate(column, &options)?;
        return Ok(IndexDef { kind, text, options, ..legacy });
    }

    check_storage_attached(&options)?;
    let types = indexed_types(&column.ty, target);
    check_storage_attached_types(&types).map_err(rejected)?;

    let similarity = similarity(&options, &column.ty)?;
    let is_exact = choice(&options, "exact", &BOOLEANS)? == Some(true)
        || column.kind != ColumnKind::Regular
        || matches!(&column.ty, ColumnType::Vector(vector) if vector.dimension > CODED_DIMENSIONS_MAX);
    let vector_kind = if is_exact { IndexKind::ExactVector } else { IndexKind::Vector };

    Ok(IndexDef {
        kind: similarity.map_or(IndexKind::StorageAttached, vector_kind),
        text: text_options(&options, column.kind, &types)?,
        options,
        ..legacy
    })
}

fn check_name(name: &str) -> PlanResult<()> {
    if name.len() <= INDEX_NAME_BYTES_MAX && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
        return Ok(());
    }
    Err(config(format!(
        "invalid index name {}: use at most {INDEX_NAME_BYTES_MAX} letters, digits or underscores",
        Quoted(&shorten(name))
    )))
}

/// Returns the statement that creates an index with which prefixes of a text column are looked up, or `None` if the column
/// cannot have one.
pub fn prefix_index_statement(table: &TableDef, column: &ColumnDef) -> Option<String> {
    (is_text(column) && check_column(table, column, false).is_ok()).then(|| {
        format!(
            "CREATE INDEX ON {}.{} ({})",
            Quoted(&table.keyspace),
            Quoted(&table.name),
            Quoted(&column.name)
        )
    })
}

fn is_text(column: &ColumnDef) -> bool {
    matches!(column.ty, ColumnType::Text | ColumnType::Ascii)
}

fn check_column(table: &TableDef, column: &ColumnDef, is_sasi: bool) -> Result<(), &'static str> {
    if table.has_counters() {
        Err("a table with counters cannot have indexes")
    } else if table.is_compact && (table.is_clustered() || column.kind.is_key()) {
        Err(
            "with COMPACT STORAGE, only the value columns of a table without clustering columns can be indexed",
        )
    } else if column.ty.has_duration() {
        Err("its type is or contains a duration, and durations have no order")
    } else if matches!(table.partition_key(), [only] if only.id == column.id) && (is_sasi || !is_text(column))
    {
        Err(
            "it is the whole partition key, which can be indexed only for the prefixes of a text, and not by SASI",
        )
    } else if column.is_multi_cell && matches!(column.ty, ColumnType::User(_)) {
        Err("a user type must be frozen to be indexed")
    } else {
        Ok(())
    }
}

fn target_of(column: &ColumnDef, declared: Option<IndexTarget>) -> Result<IndexTarget, &'static str> {
    let is_map = matches!(column.ty, ColumnType::Map(_));
    let is_collection = is_map || matches!(column.ty, ColumnType::List(_) | ColumnType::Set(_));
    match declared {
        None if !is_collection => Ok(IndexTarget::Full),
        Some(_) if !is_collection => Err("KEYS, VALUES, ENTRIES and FULL apply only to collections"),
        Some(IndexTarget::Full) if column.is_multi_cell => Err("FULL applies only to frozen collections"),
        Some(IndexTarget::Full) => Ok(IndexTarget::Full),
        _ if !column.is_multi_cell => Err("a frozen collection is indexed as a whole, with FULL(column)"),
        Some(IndexTarget::Keys | IndexTarget::Entries) if !is_map => {
            Err("KEYS and ENTRIES apply only to maps")
        }
        _ => Ok(declared.unwrap_or(IndexTarget::Values)),
    }
}

/// Returns the type of the indexed values or, for map entries, the types of their two parts.
fn indexed_types(ty: &ColumnType, target: IndexTarget) -> Vec<&ColumnType> {
    match target {
        IndexTarget::Full => vec![ty],
        IndexTarget::Keys => ty.children().take(1).collect(),
        IndexTarget::Values => ty.children().last().into_iter().collect(),
        IndexTarget::Entries => ty.children().collect(),
    }
}

fn check_storage_attached_types(types: &[&ColumnType]) -> Result<(), &'static str> {
    match types {
        [ColumnType::Vector(vector)] if vector.element != ColumnType::Float => {
            Err("a vector search needs elements of type float")
        }
        _ if types.contains(&&ColumnType::Blob) => Err("blobs need a legacy index, without CUSTOM and USING"),
        _ => Ok(()),
    }
}

/// Returns the statement's options and class, as in [`IndexDef::options`]; empty for a legacy index.
pub(super) fn options_of(create: &CreateIndex) -> PlanResult<SubOptions> {
    with::check_options(&create.options, &["options"])?;
    let class = create.class.as_deref().unwrap_or(LEGACY_CLASS);
    let given = create.options.first();
    if !create.is_custom && class.eq_ignore_ascii_case(LEGACY_CLASS) {
        return match given {
            Some(_) => Err(invalid("a legacy index has no options: add USING 'sai'")),
            None => Ok(SubOptions::new()),
        };
    }
    let options = given.map(|option| with::map("OPTIONS", option.value.clone())).transpose()?;
    let mut options = options.unwrap_or_default();
    reject_any(&options, &RESERVED_OPTIONS, "is reserved")?;
    options.insert(IndexDef::CLASS_OPTION.to_owned(), class.to_owned());
    Ok(options)
}

/// Checks that the class is that of storage-attached indexes, and that it has all these options.
fn check_storage_attached(options: &SubOptions) -> PlanResult<()> {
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
    reject_any(options, &GRAPH_OPTIONS, "is not supported, because the vector index is not a graph")
}

/// Returns the text options of an index on values of the given `types`, in a column of the given `kind`.
fn text_options(options: &SubOptions, kind: ColumnKind, types: &[&ColumnType]) -> PlanResult<TextOptions> {
    if kind.is_key() || !matches!(types, [ColumnType::Text | ColumnType::Ascii]) {
        let reason = "applies only to text, and not to primary key columns or map entries";
        reject_any(options, &TEXT_OPTIONS, reason)?;
    }
    Ok(TextOptions {
        ignore_case: choice(options, "case_sensitive", &BOOLEANS)? == Some(false),
        normalize: choice(options, "normalize", &BOOLEANS)? == Some(true),
        ascii: choice(options, "ascii", &BOOLEANS)? == Some(true),
        ..TextOptions::default()
    })
}

/// Returns the similarity function of an index on a column of type `ty`, or `None` if that is not a vector.
fn similarity(options: &SubOptions, ty: &ColumnType) -> PlanResult<Option<Similarity>> {
    let ColumnType::Vector(vector) = ty else {
        return reject_any(options, &VECTOR_OPTIONS, "applies only to vector columns").map(|()| None);
    };
    choice(options, "optimize_for", &[("latency", ()), ("recall", ())])?;
    match choice(options, "similarity_function", &SIMILARITIES)?.unwrap_or(Similarity::Cosine) {
        Similarity::Cosine if vector.dimension == 1 => Err(invalid(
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
