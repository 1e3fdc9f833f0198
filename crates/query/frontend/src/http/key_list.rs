//! The read of a list of keys.
//!
//! Adjacent keys that differ only in their last column are a *run*, which one statement reads with `IN`. So all keys of a
//! table with one key column are a single statement. Its rows are then put in the order of the request.

use super::plan::HttpStatement;
use super::problem::HttpProblem;
use super::request::TableRequest;
use super::response::{BodyBuffer, HttpResponse, JSON};
use super::rows::{KeyState, ReadResult, key_cells};
use super::session::{RequestExecutor, rows_of};
use super::statement::BoundStatement;
use bytes::{BufMut, Bytes};
use dunlin_cql::ReplyCell;
use dunlin_cql::syntax::name::Quoted;
use dunlin_planner::value::key::{KeyValues, row_key};
use dunlin_planner::{Operation, SessionState};
use dunlin_query::pacer::Pacer;
use dunlin_query::{ClientServices, QueryError};
use dunlin_types::runtime::boxed;
use dunlin_types::{BoundValue, ColumnSpec, ErrorCode, TableDef};
use futures::future::join_all;
use hyper::StatusCode;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of keys up to which several runs are read concurrently.
const KEYS_IN_PARALLEL: usize = 32;

/// Returns an object for each key, also for a missing or repeated one. A key has a value for each key column.
pub(super) async fn read_keys(
    executor: &RequestExecutor,
    request: &TableRequest,
    keys: Vec<Vec<Bytes>>,
) -> Result<HttpResponse, HttpProblem> {
    request.check_accepts_json("a list of rows")?;
    let pacer = Pacer::default();
    let mut body = BodyBuffer::new(&executor.session.entrance.services);
    body.push(r#"{"rows":["#)?;

    // A role's limits reject statements that would have to wait long for their turn.
    let mut in_parallel = if executor.has_role_limits() { 1 } else { KEYS_IN_PARALLEL };
    // At a serial level, a statement would read its partitions one after another.
    let mut run_max = if executor.state.consistency.serial().is_some() { 1 } else { keys.len() };
    let mut done = 0;
    while done < keys.len() {
        let runs = next_runs(&keys[done..], run_max, in_parallel);
        let reads = runs.iter().map(|run| boxed(read_run(executor, &request.table, run, &pacer)));
        for (objects, run) in join_all(reads).await.into_iter().zip(&runs) {
            // A response may be larger than the result of one statement.
            if run.len() > 1
                && objects.as_ref().is_err_and(|problem| problem.error.code == ErrorCode::TooLarge)
            {
                (run_max, in_parallel) = (run.len() / 2, 1);
                break;
            }
            body.push(if done > 0 { "," } else { "" })?;
            body.append(objects?)?;
            done += run.len();
        }
    }

    body.push("]}\n")?;
    Ok(body.into_response(StatusCode::OK, JSON))
}

/// Returns the first run, and as many further ones as fit with it in `total_max` keys. None has more than `run_max`.
fn next_runs(keys: &[Vec<Bytes>], run_max: usize, total_max: usize) -> Vec<&[Vec<Bytes>]> {
    let runs = keys.chunk_by(|a, b| a[..a.len() - 1] == b[..b.len() - 1]).flat_map(|run| run.chunks(run_max));
    let mut total = 0;
    let fits = |run: &&[Vec<Bytes>]| {
        total += run.len();
        total == run.len() || total <= total_max
    };
    runs.take_while(fits).collect()
}

/// Returns the objects of the keys of a run, with commas between them.
async fn read_run(
    executor: &RequestExecutor,
    table: &Arc<TableDef>,
    run: &[Vec<Bytes>],
    pacer: &Pacer,
) -> Result<BodyBuffer, HttpProblem> {
    let services = Arc::clone(&executor.session.entrance.services);
    pacer.start_key(&**services.runtime()).await;
    let result = rows_of(executor.execute(RunStatement::new(table, run)).await?)?;

    let (table, run) = (Arc::clone(table), run.to_vec());
    let encode = move |result: &ReadResult, mut objects: BodyBuffer| {
        write_objects(&services, &table, &run, result, &mut objects)?;
        Ok(objects)
    };
    executor.encode(result.into(), encode).await
}

fn write_objects(
    services: &ClientServices,
    table: &TableDef,
    run: &[Vec<Bytes>],
    result: &ReadResult,
    out: &mut BodyBuffer,
) -> Result<(), QueryError> {
    let columns = table.primary_key().len();
    let value =
        |cell: &ReplyCell| if let ReplyCell::Value(_, value) = cell { value.clone() } else { Bytes::new() };
    let mut stored = BTreeMap::new();
    for siblings in result.rows.chunk_by(|a, b| a[..columns] == b[..columns]) {
        let key: KeyValues = siblings[0][..columns].iter().map(value).collect();
        stored.insert(row_key(table, &key)?, siblings);
    }

    out.push_list(run, |out, values| {
        let key = row_key(table, values)?;
        let siblings = stored.get(&key).copied().unwrap_or_default();
        let absent = siblings.is_empty().then(|| services.absent_context(table, &key)).flatten();
        let cells = key_cells(table, values);
        let mut state = KeyState::new(table, siblings.iter().map(Vec::as_slice));
        (state.key, state.context) = (&cells, absent.as_deref().unwrap_or(state.context));
        state.write_object(out)
    })
}

/// The `SELECT` of a run. It returns at least one row for each key that has a record, and is not paged.
#[derive(Clone)]
struct RunStatement(BoundStatement);

impl RunStatement {
    fn new(table: &TableDef, run: &[Vec<Bytes>]) -> RunStatement {
        let last = table.primary_key().len() - 1;
        let length = |length: usize| u32::try_from(length).expect("a request is shorter than 4 GiB");
        let mut list = Vec::new();
        list.put_u32(length(run.len()));
        for key in run {
            list.put_u32(length(key[last].len()));
            list.put_slice(&key[last]);
        }

        let mut select = BoundStatement::read("SELECT", table, &run[0][..last]);
        select.name(if last == 0 { " WHERE " } else { " AND " }, Quoted(&table.primary_key()[last].name), "");
        select.bind(" IN", list);
        RunStatement(select)
    }
}

impl HttpStatement for RunStatement {
    fn text(&self) -> &str {
        &self.0.text
    }

    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    fn values(&self, markers: &[ColumnSpec]) -> Result<Cow<'_, [BoundValue]>, QueryError> {
        HttpStatement::values(&self.0, markers)
    }

    fn apply_options(&self, operation: &mut Operation, _: &SessionState) -> Result<(), QueryError> {
        if let Operation::Select(select) = operation {
            (select.shows_dead_rows, select.page_rows) = (true, None);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_keys_that_differ_only_in_their_last_column_share_a_statement() {
        let lengths = |keys: &str, run_max, total_max| {
            let key = |key: &str| Vec::from_iter(key.bytes().map(|value| Bytes::from(vec![value])));
            let keys = Vec::from_iter(keys.split(' ').map(key));
            Vec::from_iter(next_runs(&keys, run_max, total_max).iter().map(|run| run.len()))
        };
        assert_eq!(lengths("c a b a d", 9, 2), [5]);
        assert_eq!(lengths("c a b a d", 2, 4), [2, 2]);
        assert_eq!(lengths("a2 a1 b1 a3 a4 a5", 9, 9), [2, 1, 3]);
        assert_eq!(lengths("a2 a1 b1 a3 a4 a5", 9, 5), [2, 1]);
    }
}
