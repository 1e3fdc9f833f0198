//! Fuzz target for the statements and results that nodes exchange.

use super::evaluate::ConditionEvaluator;
use super::report::RowReport;
use super::result;
use super::statement::CasStatement;
use bytes::Bytes;
use dunlin_cas::{CasEvaluator, CasInput};
use dunlin_cql::parse;
use dunlin_planner::operation::SchemaChange;
use dunlin_planner::{Operation, SessionState, plan};
use dunlin_types::mutation::ChangeKind;
use dunlin_types::paxos::PaxosScope;
use dunlin_types::record::row::Row;
use dunlin_types::record::{Bundle, LwwRecord, Origin};
use dunlin_types::schema::Schema;
use dunlin_types::{HostId, Key, Micros, Record, TableDef};
use std::sync::{Arc, LazyLock};

const NOW: Micros = Micros(10);

/// Statements that define a table, store a row, and change it.
const SCRIPT: [&str; 7] = [
    "CREATE KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    "CREATE TABLE t (k int, c int, s int STATIC, d decimal, m map<uuid, int>, l list<int>, PRIMARY KEY (k, c)) \
         WITH conflicts = 'last_write_wins'",
    "INSERT INTO t (k, c, s, d, m) VALUES (1, 1, 1, 1.5, {550e8400-e29b-41d4-a716-446655440000: 1})",
    "INSERT INTO t (k, c) VALUES (1, 1) IF NOT EXISTS",
    "UPDATE t SET s += 1, d += 1, l += [1], l[0] = 2 WHERE k = 1 AND c = 1 IF d > 1 AND l[0] IN (null, 1)",
    "DELETE s FROM t WHERE k = 1 AND c = 1 IF m[550e8400-e29b-41d4-a716-446655440000] != 2 AND m CONTAINS 3",
    "UPDATE t USING TTL 5 WHERE k = 1 AND c = 1 IF CONTEXT = ''",
];

struct FuzzedPartition {
    table: Arc<TableDef>,
    partition: Key,
    rows: Record,
    statements: Vec<Vec<u8>>,
}

static FIXTURE: LazyLock<FuzzedPartition> = LazyLock::new(|| run_script().expect("the script is valid"));

fn run_script() -> Option<FuzzedPartition> {
    let (mut schema, stamp) = (Schema::default(), (NOW, HostId::NONE));
    let (mut insert, mut statements, mut rows) = (None, Vec::new(), Vec::new());
    for text in SCRIPT {
        match plan(parse(text).ok()?, &schema, &SessionState::default()).ok()? {
            Operation::Schema(SchemaChange::CreateKeyspace(def)) => {
                schema.set_keyspace("dunlin", stamp, Some(def))
            }
            Operation::Schema(SchemaChange::CreateTable(def)) => {
                schema.set_table("dunlin", "t", stamp, Some(def))
            }
            Operation::Write(mut write) => match write.cas.take() {
                Some(cas) => statements
                    .push(CasStatement::take_from(&mut write, &cas).encode(&cas.generated).0.to_vec()),
                None => insert = Some(write),
            },
            _ => return None,
        }
    }
    let insert = insert?;
    for change in insert.mutation.changes {
        let ChangeKind::Write { row: suffix, cells, elements } = change.kind else { return None };
        let mut row = Row::from_cells(Origin::Client, NOW, None, &cells);
        row.add_elements(Origin::Client, NOW, None, &elements);
        rows.push((suffix, Record::Latest(LwwRecord::from_row(&row))));
    }
    let rows = Record::Bundle(Bundle::new(rows, None));
    Some(FuzzedPartition { table: insert.table, partition: insert.mutation.partition, rows, statements })
}

/// Evaluates arbitrary bytes as a conditional statement, and decodes them as the result of one.
pub fn fuzz_condition(data: &[u8]) {
    let (FuzzedPartition { table, partition, rows, .. }, statement) =
        (&*FIXTURE, &Bytes::copy_from_slice(data));
    let (current, request_id, scope) = (Some(rows), [0; 16], &PaxosScope::Global);
    let input = CasInput { table, partition, statement, current, now: NOW, request_id, scope };
    _ = ConditionEvaluator.evaluate(input);
    _ = ConditionEvaluator.report(input);
    _ = RowReport::decode(statement);
    _ = result::decode(table, partition, &Vec::from_iter(table.columns()), statement);
}

/// Returns valid inputs of [`fuzz_condition`].
pub fn condition_seeds() -> Vec<Vec<u8>> {
    FIXTURE.statements.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_any_byte_of_a_statement_causes_no_panic() {
        for seed in condition_seeds() {
            assert!(CasStatement::decode(&seed.clone().into()).is_ok());
            for at in 0..seed.len() {
                for byte in (0..8).chain([0x7f, 0xff]) {
                    fuzz_condition(&[&seed[..at], &[byte], &seed[at + 1..]].concat());
                }
            }
        }
    }
}
