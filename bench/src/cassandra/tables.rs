//! The tables of the comparison, and how they are filled.

use crate::native_load::NativeLoad;
use anyhow::Result;
use std::collections::BTreeSet;

/// Number of rows that one run of the load generator writes, between two reports of progress.
const FILL_STEP: u64 = 250_000;

/// A table in the keyspace `bench`, and how it is filled. `$` in a statement stands for its name.
#[derive(Clone, Default)]
pub(super) struct BenchTable {
    pub name: String,
    pub columns: &'static str,
    pub indexed: &'static [&'static str],
    /// The statement that writes one row or element.
    pub write: String,
    /// Options of the load generator that derive the columns from a number.
    pub binding: String,
    /// Number of writes in each pass. A pass starts when the previous one is complete.
    pub passes: Vec<u64>,
    /// A deletion that follows the writes, and the number of times that it is executed.
    pub deletion: Option<(String, u64)>,
}

impl BenchTable {
    /// Returns a table that is filled by `rows` inserts, which set the columns `written`.
    pub(super) fn new(name: &str, columns: &'static str, written: &str, rows: u64) -> BenchTable {
        let markers = vec!["?"; written.split(',').count()].join(", ");
        BenchTable::written_by(name, columns, format!("INSERT INTO $ ({written}) VALUES ({markers})"), rows)
    }

    /// Returns a table that is filled by `count` executions of `write`.
    pub(super) fn written_by(name: &str, columns: &'static str, write: String, count: u64) -> BenchTable {
        BenchTable { name: name.to_owned(), columns, write, passes: vec![count], ..BenchTable::default() }
    }

    pub(super) fn bound_by(self, binding: String) -> BenchTable {
        BenchTable { binding, ..self }
    }

    pub(super) fn is_indexed(&self) -> bool {
        !self.indexed.is_empty()
    }

    /// Puts the table's name into a statement.
    pub(super) fn statement(&self, statement: &str) -> String {
        statement.replace('$', &format!("bench.{}", self.name))
    }

    /// Creates the table and its indexes, and fills it.
    fn create(&self, target: &NativeLoad) -> Result<()> {
        let BenchTable { name, columns, binding, .. } = self;
        target.run("", &format!("CREATE TABLE bench.{name} ({columns})"))?;
        for column in self.indexed {
            target.run("", &format!("CREATE INDEX ON bench.{name} ({column}) USING 'sai'"))?;
        }
        let write = |statement: &str, first: u64, count: u64| {
            let options = format!("{binding} --clients 16 --batch 10 --first {first} --values {count}");
            target.run(&options, &self.statement(statement)).map(drop)
        };
        let total: u64 = self.passes.iter().sum();
        let mut done = 0;
        for pass in &self.passes {
            let end = done + pass;
            while done < end {
                let count = FILL_STEP.min(end - done);
                write(&self.write, done, count)?;
                done += count;
                eprintln!("filling {name}: {done} of {total} writes");
            }
        }
        self.deletion.iter().try_for_each(|(statement, count)| write(statement, 0, *count))
    }
}

/// Creates the keyspace `bench`.
pub(super) fn create_keyspace(target: &NativeLoad, replicas: usize, durable_writes: bool) -> Result<()> {
    let replication =
        format!("replication = {{'class': 'SimpleStrategy', 'replication_factor': {replicas}}}");
    let statement = format!("CREATE KEYSPACE bench WITH {replication} AND durable_writes = {durable_writes}");
    target.run("", &statement).map(drop)
}

/// Creates and fills the tables whose names are not in `created`, and adds them there.
pub(super) fn create<'a>(
    target: &NativeLoad,
    tables: impl Iterator<Item = &'a BenchTable>,
    created: &mut BTreeSet<String>,
) -> Result<()> {
    tables.filter(|table| created.insert(table.name.clone())).try_for_each(|table| table.create(target))
}
