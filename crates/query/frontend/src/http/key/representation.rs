//! What reads and writes of a key agree on: its media type, its entity tag, and the responses to a failed condition.

use crate::http::problem::{HttpProblem, PROBLEM_JSON};
use crate::http::response::{self, BYTES, HttpResponse, JSON, TEXT};
use dunlin_types::TableDef;
use dunlin_types::display::format_count;
use dunlin_types::schema::ColumnType;
use hyper::StatusCode;

pub(super) const CHANGED: &str = "the key has changed since it was read: read it again";
pub(super) const MISSING: &str = "the key does not exist";

/// Returns the media type in which a table's values are served.
pub(super) fn value_type(table: &TableDef) -> &'static str {
    match table.regulars() {
        [only] if only.ty == ColumnType::Blob => BYTES,
        [only] if only.ty.is_scalar() => TEXT,
        _ => JSON,
    }
}

/// Returns the `ETag` of the version of a key that has this context: that of its value, or else of the JSON of its row.
pub(super) fn entity_tag(table: &TableDef, schema_time: u64, context: &str, is_row: bool) -> String {
    // JSON names the columns, so the same version of a key has another body after a change of the schema.
    if is_row || value_type(table) == JSON {
        format!("\"{context}.{schema_time:x}{}\"", u8::from(is_row))
    } else {
        ["\"", context, "\""].concat()
    }
}

pub(super) fn failed_condition(detail: &str) -> HttpResponse {
    HttpProblem::invalid(detail).with_status(StatusCode::PRECONDITION_FAILED).into_response()
}

pub(super) fn not_found(detail: &str) -> HttpResponse {
    HttpProblem::invalid(detail).with_status(StatusCode::NOT_FOUND).into_response()
}

/// Returns the response to a read of `count` siblings whose client would mistake their JSON for the value.
pub(super) fn has_siblings(count: usize, is_deleted: bool) -> HttpResponse {
    let detail = format!(
        "the key has {}{}: read each with ?sibling=0 and so on, or all with Accept: application/json",
        format_count(count as u64, "value"),
        if is_deleted { " and a concurrent deletion" } else { "" }
    );
    let mut problem = HttpProblem::invalid(detail).with_status(StatusCode::CONFLICT).to_json();
    problem["code"] = "HAS_SIBLINGS".into();
    problem["siblings"] = count.into();
    problem["deleted"] = is_deleted.into();
    response::full(StatusCode::CONFLICT, PROBLEM_JSON, format!("{problem}\n").into())
}
