//! The workloads of the comparison, which are the same for both databases.

use super::tables::BenchTable;
use crate::stats::thousands;
use anyhow::Result;

/// Number of requests in flight, unless a workload has its own.
pub(super) const CLIENTS: u32 = 96;
/// Number of rows in a slice, and in a page of an index lookup.
const PAGE_ROWS: u64 = 100;
/// Number of times that each row of the overwritten table is overwritten.
const OVERWRITES: u64 = 100;
/// Number of vectors in a cluster of similar ones.
const CLUSTER_VECTORS: u64 = 100;
/// Number of searches whose results are compared with the exact ones.
const RECALL_SEARCHES: u64 = 100;
/// Option of the load generator for values that practically never repeat.
const ALWAYS_NEW: &str = "--values 281474976710656";

impl BenchTable {
    /// Returns a table in which `u` is unique and `g` has `groups` different values.
    fn users(name: &str, indexed: &'static [&'static str], rows: u64, groups: u64) -> BenchTable {
        let table =
            BenchTable::new(name, "k bigint PRIMARY KEY, u text, g bigint, v blob", "k, u, g, v", rows);
        BenchTable { indexed, binding: format!("--hash u --modulo g={groups}"), ..table }
    }

    /// Returns a table whose rows are spread over `partitions` partitions.
    fn clustered(name: &str, rows: u64, partitions: u64) -> BenchTable {
        BenchTable::new(name, "p bigint, c bigint, v blob, PRIMARY KEY (p, c)", "p, c, v", rows)
            .bound_by(format!("--modulo p={partitions}"))
    }

    /// Returns a workload on this table, whose name replaces `$` in the statement.
    fn workload(&self, name: &'static str, label: &str, options: &str, statement: &str) -> BenchWorkload {
        BenchWorkload {
            name,
            label: label.to_owned(),
            table: self.clone(),
            clients: CLIENTS,
            options: format!("{} {options}", self.binding),
            statement: self.statement(statement),
            baseline: None,
            is_cold: false,
            recall: None,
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
    /// The workload that does the same in a simpler way, such as without an index.
    pub baseline: Option<&'static str>,
    /// Whether the data is kept out of the page cache.
    pub is_cold: bool,
    /// Options with which the load generator measures the recall of a vector search.
    pub recall: Option<String>,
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
    [
        plain(rows),
        partitions(rows),
        queues(rows),
        collections(rows),
        scans(rows),
        conditions(rows),
        indexes(rows),
        vectors(rows),
        vec![cold(rows)],
    ]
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
    vec![
        table.workload("put", "put", &new, &table.write),
        table.workload("get", "get", &existing, get),
        table.workload("single-put", "put, 1 client", &new, &table.write).with_clients(1),
        table.workload("single-get", "get, 1 client", &existing, get).with_clients(1),
    ]
}

fn partitions(rows: u64) -> Vec<BenchWorkload> {
    let partitions = rows / 20 / PAGE_ROWS;
    let small_rows = partitions * PAGE_ROWS;
    let small = BenchTable::clustered("wide", small_rows, partitions);
    let large = BenchTable::clustered("one_partition", rows, 1);
    let get = "SELECT v FROM $ WHERE p = ? AND c = ?";
    let slices = format!("--values {partitions} --rows {PAGE_ROWS}");
    let long_slices = format!("--values {} --rows {PAGE_ROWS}", rows - PAGE_ROWS);
    let forward = "SELECT c, v FROM $ WHERE p = ? AND c >= ? LIMIT 100";
    let reversed = "SELECT c, v FROM $ WHERE p = ? AND c < ? ORDER BY c DESC LIMIT 100";
    // The writes have a table of their own, so that the slices do not read their overwrites.
    let written = BenchTable::clustered("appended", 0, partitions);
    vec![
        small.workload("slice", "slice of 100 rows", &slices, "SELECT c, v FROM $ WHERE p = ? LIMIT 100"),
        written
            .workload("partition-put", "put in a partition", ALWAYS_NEW, &written.write)
            .compared_with("put"),
        small
            .workload("partition-get", "get in a partition", &format!("--values {small_rows} --rows 1"), get)
            .compared_with("get"),
        large
            .workload(
                "partition-large-get",
                "get in a large partition",
                &format!("--values {rows} --rows 1"),
                get,
            )
            .compared_with("get"),
        large.workload("partition-large-slice", "slice of a large partition", &long_slices, forward),
        large
            .workload(
                "partition-large-reversed",
                "reversed slice of a large partition",
                &format!("--first {PAGE_ROWS} {long_slices}"),
                reversed,
            )
            .compared_with("partition-large-slice"),
    ]
}

fn queues(rows: u64) -> Vec<BenchWorkload> {
    // Cassandra fails a read that passes 100,000 tombstones.
    let deleted = (rows / 40).min(50_000);
    let head = |name: &'static str, label, deletion| {
        let table = BenchTable::clustered(&name.replace('-', "_"), deleted + PAGE_ROWS, 1);
        let table = BenchTable { deletion: Some(deletion), ..table };
        // A queue has one consumer.
        table.workload(name, label, "--rows 1", "SELECT c, v FROM $ WHERE p = ? LIMIT 1").with_clients(1)
    };
    let range = (format!("DELETE FROM $ WHERE p = ? AND c < {deleted}"), 1);
    let each_row = ("DELETE FROM $ WHERE p = ? AND c = ?".to_owned(), deleted);
    vec![
        head("queue-range", "queue head behind a range deletion", range),
        head("queue-rows", "queue head behind row deletions", each_row),
    ]
}

fn collections(rows: u64) -> Vec<BenchWorkload> {
    let elements = rows / 10;
    // The additions rewrite existing elements, so that each set keeps its size.
    let add = |(name, size): (&'static str, u64)| {
        let sets = elements.div_ceil(size);
        let write = "UPDATE $ SET s = s + ? WHERE k = ?".to_owned();
        let table = BenchTable::written_by(
            &name.replace('-', "_"),
            "k bigint PRIMARY KEY, s set<bigint>",
            write,
            elements,
        )
        .bound_by(format!("--modulo k={sets}"));
        let label = format!("add to a set of {}", thousands((elements / sets) as f64));
        table.workload(name, &label, &format!("--values {elements}"), &table.write).compared_with("put")
    };
    let count = elements / PAGE_ROWS;
    let write = "UPDATE $ SET m[?] = ? WHERE k = ?".to_owned();
    let maps =
        BenchTable::written_by("maps", "k bigint PRIMARY KEY, m map<text, bigint>", write, count * PAGE_ROWS)
            .bound_by(format!("--modulo k={count}"));
    let options = format!("--values {count} --rows 1");
    let get =
        maps.workload("collection-map", "get a map of 100 entries", &options, "SELECT m FROM $ WHERE k = ?");
    let sizes = [("collection-small", 10), ("collection-medium", 1000), ("collection-large", 100_000)];
    sizes.into_iter().map(add).chain([get]).collect()
}

fn scans(rows: u64) -> Vec<BenchWorkload> {
    // Few enough for Cassandra to count them within its timeout.
    let partitions = rows / 10 / PAGE_ROWS;
    let rows = partitions * PAGE_ROWS;
    let columns = "p bigint, c bigint, kind bigint, v blob, PRIMARY KEY (p, c)";
    let table = BenchTable::new("events", columns, "p, c, kind, v", rows)
        .bound_by(format!("--modulo p={partitions} --modulo kind=100"));
    let scan = |name, label: &str, options: String, statement| {
        let label = format!("{label} of {} rows", thousands(rows as f64));
        table.workload(name, &label, &options, statement).with_clients(1)
    };
    let filter = "SELECT p, c FROM $ WHERE kind = 99 ALLOW FILTERING";
    vec![
        scan("scan-count", "count", format!("--rows 1 --count {rows}"), "SELECT count(*) FROM $"),
        scan("scan-filter", "filter for 1 %", format!("--rows {}", rows / 100), filter),
    ]
}

fn conditions(rows: u64) -> Vec<BenchWorkload> {
    let names = BenchTable::new("names", "k bigint PRIMARY KEY, v blob", "k, v", 1);
    let counters = BenchTable::new("counters", "k bigint PRIMARY KEY, n counter", "", 0);
    let (insert, update) =
        (format!("{} IF NOT EXISTS", names.write), "UPDATE $ SET v = ? WHERE k = ? IF EXISTS");
    let new = format!("{ALWAYS_NEW} --rows 1");
    let increment = "UPDATE $ SET n = n + 1 WHERE k = ?";
    vec![
        names.workload("condition-insert", "IF NOT EXISTS", &new, &insert).compared_with("put"),
        names
            .workload("condition-single", "IF NOT EXISTS, 1 client", &new, &insert)
            .with_clients(1)
            .compared_with("single-put"),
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
        unique.workload("index-put", "put with an index", &new, &unique.write).compared_with("put"),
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
    let table = |name: &str, count: u64, binding: String| {
        let columns = "k bigint PRIMARY KEY, e vector<float, 128>";
        BenchTable {
            indexed: &["e"],
            binding,
            ..BenchTable::new(&name.replace('-', "_"), columns, "k, e", count)
        }
    };
    let search = |(name, count, is_clustered): (&'static str, u64, bool)| {
        let (kind, binding) = if is_clustered {
            ("clustered", format!("--clusters {}", count.div_ceil(CLUSTER_VECTORS)))
        } else {
            ("random", String::new())
        };
        let label = format!("search of {} {kind} vectors", thousands(count as f64));
        // Cassandra does not search at higher consistency levels. No searched vector is in the table.
        let options = format!("--one --first {count} --rows {}", count.min(10));
        let statement = "SELECT k FROM $ ORDER BY e ANN OF ? LIMIT 10";
        let table = table(name, count, binding);
        let recall = format!("{} {options} --values {RECALL_SEARCHES} --recall {count}", table.binding);
        let workload = table.workload(name, &label, &format!("{options} {ALWAYS_NEW}"), statement);
        BenchWorkload { recall: Some(recall), ..workload.with_clients(1) }
    };
    let searches = [
        ("ann-small", rows / 200, false),
        ("ann-large", rows / 20, false),
        ("ann-clustered", rows / 2, true),
    ];
    // The writes have a table of their own, so that the searched ones keep their rows.
    let written = table("ann-put", 0, "--clusters 1000".to_owned());
    let put = written.workload("ann-put", "put with a vector index", ALWAYS_NEW, &written.write);
    searches.into_iter().map(search).chain([put]).collect()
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
