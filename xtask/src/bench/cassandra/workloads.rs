//! The tables and statements of the comparison, which are the same for both databases.

use crate::bench::statement_load::StatementTarget;
use crate::bench::stats::thousands;
use anyhow::Result;

/// Number of requests in flight, unless a workload has its own.
pub(super) const CLIENTS: u32 = 96;
/// Number of rows in a slice, and in a page of an index lookup.
const PAGE_ROWS: u64 = 100;
/// Number of times that each row of the overwritten table is overwritten.
const OVERWRITES: u64 = 100;
/// Number of rows that one run of the load generator writes, between two reports of progress.
const FILL_STEP: u64 = 250_000;
/// Option of the load generator for values that practically never repeat.
const ALWAYS_NEW: &str = "--values 281474976710656";

/// A table in the keyspace `bench`, and how it is filled.
#[derive(Clone, Default)]
pub(super) struct BenchTable {
    pub name: String,
    columns: &'static str,
    indexed: &'static [&'static str],
    /// The columns that an insert sets.
    written: &'static str,
    /// Options of the load generator that derive the columns from a number.
    binding: String,
    /// Number of inserts in each pass. A pass starts when the previous one is complete.
    passes: Vec<u64>,
}

impl BenchTable {
    fn new(name: &str, columns: &'static str, written: &'static str, rows: u64) -> BenchTable {
        BenchTable { name: name.to_owned(), columns, written, passes: vec![rows], ..BenchTable::default() }
    }

    /// Returns a table in which `u` is unique and `g` has `groups` different values.
    fn users(name: &str, indexed: &'static [&'static str], rows: u64, groups: u64) -> BenchTable {
        let table =
            BenchTable::new(name, "k bigint PRIMARY KEY, u text, g bigint, v blob", "k, u, g, v", rows);
        BenchTable { indexed, binding: format!("--hash u --modulo g={groups}"), ..table }
    }

    pub(super) fn is_indexed(&self) -> bool {
        !self.indexed.is_empty()
    }

    fn insert(&self) -> String {
        let markers = vec!["?"; self.written.split(',').count()].join(", ");
        format!("INSERT INTO bench.{} ({}) VALUES ({markers})", self.name, self.written)
    }

    /// Creates the table and its indexes, and fills it.
    fn create(&self, target: &StatementTarget) -> Result<()> {
        let BenchTable { name, columns, binding, .. } = self;
        target.run("", &format!("CREATE TABLE bench.{name} ({columns})"))?;
        for column in self.indexed {
            target.run("", &format!("CREATE INDEX ON bench.{name} ({column}) USING 'sai'"))?;
        }
        let (mut done, total) = (0, self.passes.iter().sum::<u64>());
        for pass in &self.passes {
            let end = done + pass;
            while done < end {
                let count = FILL_STEP.min(end - done);
                let options = format!("{binding} --clients 16 --batch 10 --first {done} --values {count}");
                target.run(&options, &self.insert())?;
                done += count;
                eprintln!("filling {name}: {done} of {total} writes");
            }
        }
        Ok(())
    }

    /// Returns a workload on this table, whose name replaces `$` in the statement.
    fn workload(&self, name: &'static str, label: &str, options: &str, statement: &str) -> BenchWorkload {
        BenchWorkload {
            name,
            label: label.to_owned(),
            table: self.clone(),
            clients: CLIENTS,
            options: format!("{} {options}", self.binding),
            statement: statement.replace('$', &format!("bench.{}", self.name)),
            baseline: None,
            is_cold: false,
        }
    }
}

/// One statement that is measured.
pub(super) struct BenchWorkload {
    /// Name on the command line.
    pub name: &'static str,
    /// Name in tables and charts.
    pub label: String,
    pub table: BenchTable,
    /// Number of requests in flight.
    pub clients: u32,
    /// Other options of the load generator.
    pub options: String,
    pub statement: String,
    /// The workload that does the same without an index, or without overwrites.
    pub baseline: Option<&'static str>,
    /// Whether the data is kept out of the page cache.
    pub is_cold: bool,
}

impl BenchWorkload {
    fn with_clients(self, clients: u32) -> BenchWorkload {
        BenchWorkload { clients, ..self }
    }

    fn compared_with(self, baseline: &'static str) -> BenchWorkload {
        BenchWorkload { baseline: Some(baseline), ..self }
    }
}

/// Returns all workloads, for large tables of `rows` rows; at least 2,000.
pub(super) fn all(rows: u64) -> Vec<BenchWorkload> {
    [plain(rows), conditions(rows), indexes(rows), vectors(rows), vec![cold(rows)]]
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the number of different values of a column whose values are common.
fn groups(rows: u64) -> u64 {
    rows.div_ceil(20_000)
}

fn plain(rows: u64) -> Vec<BenchWorkload> {
    let table = BenchTable::users("plain", &[], rows, groups(rows));
    let (new, existing) = (format!("--first {rows} {ALWAYS_NEW}"), format!("--values {rows} --rows 1"));
    let get = "SELECT v FROM $ WHERE k = ?";
    let partitions = rows / 20 / PAGE_ROWS;
    let columns = "p bigint, c bigint, v blob, PRIMARY KEY (p, c)";
    let mut wide = BenchTable::new("wide", columns, "p, c, v", partitions * PAGE_ROWS);
    wide.binding = format!("--modulo p={partitions}");
    let slices = format!("--values {partitions} --rows {PAGE_ROWS}");
    vec![
        table.workload("put", "put", &new, &table.insert()),
        table.workload("get", "get", &existing, get),
        table.workload("single-put", "put, 1 client", &new, &table.insert()).with_clients(1),
        table.workload("single-get", "get, 1 client", &existing, get).with_clients(1),
        wide.workload("slice", "slice of 100 rows", &slices, "SELECT c, v FROM $ WHERE p = ? LIMIT 100"),
    ]
}

fn conditions(rows: u64) -> Vec<BenchWorkload> {
    let names = BenchTable::new("names", "k bigint PRIMARY KEY, v blob", "k, v", 1);
    let counters = BenchTable::new("counters", "k bigint PRIMARY KEY, n counter", "", 0);
    let (insert, update) = (names.insert() + " IF NOT EXISTS", "UPDATE $ SET v = ? WHERE k = ? IF EXISTS");
    let increment = "UPDATE $ SET n = n + 1 WHERE k = ?";
    vec![
        names.workload("condition-insert", "IF NOT EXISTS", &format!("{ALWAYS_NEW} --rows 1"), &insert),
        names.workload("condition-hot", "IF EXISTS on one row", "--rows 1", update).with_clients(12),
        counters.workload(
            "counter-many",
            "different counters",
            &format!("--values {}", rows / 20),
            increment,
        ),
        counters.workload("counter-hot", "one counter", "", increment),
    ]
}

fn indexes(rows: u64) -> Vec<BenchWorkload> {
    let groups = groups(rows);
    let unique = BenchTable::users("by_unique", &["u"], rows, groups);
    let common = BenchTable::users("by_common", &["g"], rows, groups);
    // One more than a multiple of `groups`, so that each overwrite gives a row the next value of `g`.
    let few = 2 * PAGE_ROWS * groups + 1;
    let fresh = BenchTable::users("fresh", &["u", "g"], few, groups);
    let overwritten = BenchTable {
        name: "overwritten".to_owned(),
        binding: format!("{} --modulo k={few}", fresh.binding),
        passes: vec![OVERWRITES * few, few],
        ..fresh.clone()
    };
    let lookup = |table: &BenchTable, name, label, first: u64, count: u64| {
        let options = format!("--first {first} --values {count} --rows 1");
        table.workload(name, label, &options, "SELECT k, v FROM $ WHERE u = ?")
    };
    let page = |table: &BenchTable, name, label| {
        let options = format!("--values {groups} --rows {PAGE_ROWS}");
        table.workload(name, label, &options, "SELECT k, v FROM $ WHERE g = ? LIMIT 100")
    };
    let new = format!("--first {rows} {ALWAYS_NEW}");
    vec![
        unique.workload("index-put", "put with an index", &new, &unique.insert()).compared_with("put"),
        lookup(&unique, "index-unique", "lookup of a unique value", 0, rows),
        page(&common, "index-page", "page of a common value"),
        lookup(&fresh, "index-fresh-unique", "lookup, fresh table", 0, few),
        lookup(&overwritten, "index-overwritten-unique", "lookup after overwrites", OVERWRITES * few, few)
            .compared_with("index-fresh-unique"),
        page(&fresh, "index-fresh-page", "page, fresh table"),
        page(&overwritten, "index-overwritten-page", "page after overwrites")
            .compared_with("index-fresh-page"),
    ]
}

fn vectors(rows: u64) -> Vec<BenchWorkload> {
    let search = |(name, divisor): (&'static str, u64)| {
        let (count, columns) = (rows / divisor, "k bigint PRIMARY KEY, e vector<float, 128>");
        let table = BenchTable {
            indexed: &["e"],
            ..BenchTable::new(&name.replace('-', "_"), columns, "k, e", count)
        };
        let label = format!("ANN, {} vectors", thousands(count as f64));
        // Cassandra does not search at higher consistency levels.
        let options = format!("--one {ALWAYS_NEW} --rows {}", count.min(10));
        table.workload(name, &label, &options, "SELECT k FROM $ ORDER BY e ANN OF ? LIMIT 10").with_clients(1)
    };
    [("ann-small", 2000), ("ann-medium", 200), ("ann-large", 20)].map(search).into()
}

fn cold(rows: u64) -> BenchWorkload {
    let mut table = BenchTable::new("cold", "k bigint PRIMARY KEY, v blob", "k, v", rows);
    table.binding = "--blob-bytes 1000".to_owned();
    let options = format!("--values {rows} --rows 1");
    let get = table.workload("cold", "get beyond memory", &options, "SELECT v FROM $ WHERE k = ?");
    BenchWorkload { is_cold: true, ..get }
}

/// Returns the workloads whose names start with one of `prefixes`, with their baselines; all if there is no prefix.
pub(super) fn select(rows: u64, prefixes: &[String]) -> Result<Vec<BenchWorkload>> {
    let mut workloads = all(rows);
    let mut selected = Vec::new();
    for prefix in prefixes {
        let matching: Vec<_> =
            workloads.iter().filter(|workload| workload.name.starts_with(prefix)).collect();
        let names = || workloads.iter().map(|workload| workload.name).collect::<Vec<_>>().join(", ");
        anyhow::ensure!(!matching.is_empty(), "unknown workload {prefix}; there are {}", names());
        selected.extend(
            matching.iter().flat_map(|workload| workload.baseline.into_iter().chain([workload.name])),
        );
    }
    workloads.retain(|workload| prefixes.is_empty() || selected.contains(&workload.name));
    Ok(workloads)
}

/// Creates the keyspace `bench`, with three replicas.
pub(super) fn create_keyspace(target: &StatementTarget, durable_writes: bool) -> Result<()> {
    let replication = "replication = {'class': 'SimpleStrategy', 'replication_factor': 3}";
    target.run(
        "",
        &format!("CREATE KEYSPACE bench WITH {replication} AND durable_writes = {durable_writes}"),
    )?;
    Ok(())
}

/// Creates and fills the tables of the workloads.
pub(super) fn create_tables(target: &StatementTarget, workloads: &[&BenchWorkload]) -> Result<()> {
    let mut names = std::collections::BTreeSet::new();
    let tables = workloads.iter().map(|workload| &workload.table);
    tables.filter(|table| names.insert(&table.name)).try_for_each(|table| table.create(target))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_includes_baselines_and_rejects_unknown_names() {
        let selected = select(2000, &["index-put".to_owned(), "counter".to_owned()]).unwrap();
        let names: Vec<_> = selected.iter().map(|workload| workload.name).collect();
        assert_eq!(names, ["put", "counter-many", "counter-hot", "index-put"]);
        assert!(select(2000, &["puts".to_owned()]).is_err());
    }
}
