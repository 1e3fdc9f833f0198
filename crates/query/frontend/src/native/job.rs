//! The statements, bound values and custom payload of one request, packaged for planning on any thread.

use super::payload::apply_payload;
use super::plan::{self, NativePlan};
use super::prepared::{CachedStatement, CompiledStatement};
use super::reply::invalid;
use dunlin_cql::limits::REPEATED_BYTES_MAX;
use dunlin_native::NativeRequest;
use dunlin_native::column::RowsMetadata;
use dunlin_native::request::{Parameters, QueryOrId};
use dunlin_native::response::WriteType;
use dunlin_planner::{BatchBuilder, Meter, SessionState};
use dunlin_query::QueryError;
use dunlin_query::entrance::RequestTexts;
use dunlin_types::display::format_count;
use dunlin_types::mutation::BatchKind;
use dunlin_types::schema::Schema;
use dunlin_types::{BoundValue, ColumnSpec, ErrorCode, MonoTime};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A statement with its bound values.
pub(super) struct JobStatement {
    pub text: StatementSource,
    pub values: Vec<BoundValue>,
}

pub(super) enum StatementSource {
    Text(String),
    Prepared(Arc<CachedStatement>),
}

impl JobStatement {
    /// Returns the prepared statement, or `None` if the statement was sent as text.
    pub fn prepared(&self) -> Option<&CachedStatement> {
        match &self.text {
            StatementSource::Text(_) => None,
            StatementSource::Prepared(statement) => Some(statement),
        }
    }

    pub fn text(&self) -> &str {
        match &self.text {
            StatementSource::Text(text) => text,
            StatementSource::Prepared(statement) => &statement.text,
        }
    }
}

/// The statements of a request.
pub(super) enum JobStatements {
    Single(JobStatement),
    Batch { statements: Vec<JobStatement>, kind: BatchKind },
}

impl JobStatements {
    pub fn all(&self) -> &[JobStatement] {
        match self {
            JobStatements::Single(statement) => std::slice::from_ref(statement),
            JobStatements::Batch { statements, .. } => statements,
        }
    }
}

/// Returns the statements that a request has as text.
pub(super) fn texts_of(request: &NativeRequest) -> Vec<&str> {
    let statements = match request {
        NativeRequest::Prepare { text, .. } => return vec![text.as_str()],
        NativeRequest::Query { statement, .. } => std::slice::from_ref(statement),
        NativeRequest::Batch { statements, .. } => statements.as_slice(),
        _ => &[],
    };
    let texts = statements.iter().filter_map(|statement| match &statement.query {
        QueryOrId::Text(text) => Some(text.as_str()),
        QueryOrId::Prepared(_) => None,
    });
    texts.collect()
}

/// A request with everything needed to parse and plan it, so that this can run on any thread.
pub(super) struct PlanningJob {
    pub statements: JobStatements,
    pub parameters: Box<Parameters>,
    pub state: SessionState,
    /// See [`dunlin_planner::operation::DriverStamp::client`].
    pub client: u64,
    /// Time at which the request was received.
    pub started: MonoTime,
    pub tracing: bool,
    /// Size of the request, with the text of its prepared statements.
    pub bytes: usize,
}

impl RequestTexts for PlanningJob {
    fn all(&self) -> impl Iterator<Item = &str> + Clone {
        self.statements.all().iter().map(JobStatement::text)
    }

    fn unparsed(&self) -> impl Iterator<Item = &str> {
        self.statements
            .all()
            .iter()
            .filter(|statement| statement.prepared().is_none())
            .map(JobStatement::text)
    }
}

impl PlanningJob {
    /// Parses and plans the statements, and applies the request's timestamp and custom payload.
    ///
    /// # Errors
    ///
    /// Returns an error if a statement or the custom payload is invalid.
    pub fn work(&self, schema: &Schema, meter: &Meter<'_>) -> Result<NativePlan, QueryError> {
        let mut work = match &self.statements {
            JobStatements::Single(statement) => {
                self.with_compiled(statement, schema, |compiled, values| {
                    plan::bind(compiled, values, &self.parameters, &self.state, schema, meter)
                })?
            }
            JobStatements::Batch { statements, kind } => self.plan_batch(statements, *kind, schema, meter)?,
        };

        if let NativePlan::Run(operation, shape) = &mut work {
            if let Some(level) = self.parameters.serial
                && level.serial().is_none()
                && shape.write_type == WriteType::Cas
            {
                return Err(invalid(format!(
                    "the serial consistency level must be SERIAL or LOCAL_SERIAL, not {level}"
                )));
            }

            apply_payload(&self.parameters.payload, operation, shape)?;
            if let Some(micros) = self.parameters.timestamp {
                plan::apply_timestamp(operation, micros, self.client);
            }
            shape.metadata = self.rows_metadata();
        }
        Ok(work)
    }

    /// Decides how rows describe their columns. Only a result metadata id proves that the client holds the current
    /// ones, so before protocol version 5 they are listed even if the client asks to skip them.
    fn rows_metadata(&self) -> RowsMetadata {
        let prepared = self.statements.all().first().and_then(JobStatement::prepared);
        let with_columns = prepared.filter(|statement| statement.compiled.columns.is_some());
        match with_columns.zip(self.parameters.result_id.as_deref()) {
            Some((statement, held)) if held != statement.result_id => {
                RowsMetadata::Changed(statement.result_id)
            }
            Some(_) if self.parameters.skips_metadata => RowsMetadata::Omitted,
            _ => RowsMetadata::Listed,
        }
    }

    fn plan_batch(
        &self,
        statements: &[JobStatement],
        kind: BatchKind,
        schema: &Schema,
        meter: &Meter<'_>,
    ) -> Result<NativePlan, QueryError> {
        let mut batch = BatchBuilder::new(kind);
        for (position, statement) in (1..).zip(statements) {
            let added = self.with_compiled(statement, schema, |compiled, values| {
                let write = compiled
                    .data()
                    .ok_or_else(|| invalid("only INSERT, UPDATE and DELETE are allowed in a batch"))?;
                Ok(write.bind_into(&mut batch, position, values, schema, &self.state, meter)?)
            });
            added.map_err(|error| error.in_batch(position))?;
        }
        Ok(plan::run(batch.finish()?, &self.parameters, None))
    }

    /// Calls `bind` with the compiled statement and one value for each of its markers.
    fn with_compiled<T>(
        &self,
        statement: &JobStatement,
        schema: &Schema,
        bind: impl FnOnce(&CompiledStatement, &[BoundValue]) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        let compiled = match &statement.text {
            StatementSource::Text(text) => &CompiledStatement::new(text, &self.state, schema)?,
            StatementSource::Prepared(cached) => &cached.compiled,
        };
        bind(compiled, &in_marker_order(compiled.markers(), &self.parameters.names, &statement.values)?)
    }
}

/// Returns the value of each marker. `names` is empty, or has the marker name of each value.
fn in_marker_order<'a>(
    markers: &[ColumnSpec],
    names: &[String],
    values: &'a [BoundValue],
) -> Result<Cow<'a, [BoundValue]>, QueryError> {
    if !names.is_empty() {
        let named: BTreeMap<_, _> = names.iter().zip(values).collect();
        let value = |ColumnSpec { name, .. }: &ColumnSpec| {
            named
                .get(name)
                .copied()
                .cloned()
                .ok_or_else(|| invalid(format!("no value supplied for bind marker {name}")))
        };
        let ordered = markers.iter().map(value).collect::<Result<Vec<_>, _>>()?;

        // One value is bound to every marker of its name, so a small request could otherwise become a huge statement.
        if total_bytes(&ordered) > total_bytes(values) + REPEATED_BYTES_MAX {
            let message =
                format!("bind markers with the same name repeat more than {REPEATED_BYTES_MAX} bytes");
            return Err(QueryError::new(ErrorCode::TooLarge, message));
        }
        return Ok(Cow::Owned(ordered));
    }

    if values.len() != markers.len() {
        // gocql sends no values with a kind of statement that it does not know, such as `WATCH`.
        let hint =
            if values.is_empty() { "; if the driver omits them, write the values as literals" } else { "" };
        let values = format_count(values.len() as u64, "value");
        let markers = format_count(markers.len() as u64, "bind marker");
        return Err(invalid(format!("{values} supplied for {markers}{hint}")));
    }
    Ok(Cow::Borrowed(values))
}

fn total_bytes(values: &[BoundValue]) -> usize {
    values.iter().map(|value| if let BoundValue::Value(bytes) = value { bytes.len() } else { 0 }).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use BoundValue::{Null, Unset};
    use dunlin_types::schema::ColumnType;

    #[test]
    fn values_are_matched_with_markers_by_name_or_position() {
        let markers = ["a", "b", "a"].map(|name| ColumnSpec { name: name.to_owned(), ty: ColumnType::Int });
        let matched = |names: &[String]| {
            in_marker_order(&markers, names, &[Null, Unset])
                .map(Cow::into_owned)
                .map_err(|error| error.message)
        };
        assert_eq!(matched(&["b".into(), "a".into()]), Ok(vec![Unset, Null, Unset]));
        assert_eq!(matched(&["c".into(), "a".into()]).unwrap_err(), "no value supplied for bind marker b");
        assert_eq!(matched(&[]).unwrap_err(), "2 values supplied for 3 bind markers");
    }

    #[test]
    fn repeated_named_values_are_limited() {
        let markers = ["a"; 18].map(|name| ColumnSpec { name: name.to_owned(), ty: ColumnType::Blob });
        let names = ["a".to_owned()];
        let values = [BoundValue::Value(vec![0u8; REPEATED_BYTES_MAX / 16].into())];
        assert!(in_marker_order(&markers[1..], &names, &values).is_ok());
        assert!(
            in_marker_order(&markers, &names, &values).is_err_and(|error| error.code == ErrorCode::TooLarge)
        );
    }
}
