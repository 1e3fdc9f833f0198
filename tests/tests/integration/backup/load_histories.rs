//! `dunlin load` leaves the same rows as `COPY FROM`, after random histories of loads, restores and schema changes.
//!
//! Each step is applied to two tables, which differ only in the command that reads the files.

use super::{backup_ok, run, succeeded};
use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, RawTextConnection};
use dunlin_types::random::SeededRng;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

/// Number of steps in a history.
const STEPS: usize = 14;

/// A type, and cells of that type. `#` stands for a number that no other cell of the history has.
type TypeSamples = (&'static str, &'static [&'static str]);

const SINGLE_CELL_TYPES: &[TypeSamples] = &[
    ("ascii", &["a#", ""]),
    ("bigint", &["#", "-9223372036854775808"]),
    ("blob", &["0x##", "0x"]),
    ("boolean", &["true", "false"]),
    ("date", &["2026-12-24", "1969-01-01"]),
    ("decimal", &["#.50", "-1E+3"]),
    ("double", &["#.1", "NaN", "-0.0"]),
    ("duration", &["#d", "-1h30m"]),
    ("float", &["#.1", "-Infinity"]),
    ("inet", &["127.0.0.1", "::1"]),
    ("int", &["#", "-#"]),
    ("smallint", &["7", "-32768"]),
    ("text", &["it's #", "é,\n#", ""]),
    ("time", &["10:00:00.000000001", "23:59:59"]),
    ("timestamp", &["2026-12-24 10:00:00.120+0100", "#"]),
    ("timeuuid", &["50554d6e-29bb-11e5-b345-feff819cdc9f"]),
    ("tinyint", &["7", "-128"]),
    ("uuid", &["123e4567-e89b-42d3-a456-426614174000"]),
    ("varint", &["#00000000000000000000", "-#"]),
    ("tuple<int, text>", &["(#, 'a')", "(null, 'b')"]),
    ("vector<float, 2>", &["[#, 0.5]"]),
    ("frozen<set<int>>", &["{#, -#, #}", "{}"]),
    ("frozen<pair>", &["{a: #}", "{b: 'x', a: #}"]),
];

const MULTI_CELL_TYPES: &[TypeSamples] = &[
    ("list<int>", &["[#, -#, #]", "[#]", "[]"]),
    ("set<text>", &["{'b#', 'a#'}", "{}"]),
    ("map<int, frozen<list<int>>>", &["{#: [1], -#: []}", "{}"]),
    ("pair", &["{a: #, b: 'x'}", "{a: #}"]),
];

/// The cells of the clustering column. Two are forms of one value.
const CLUSTERING_CELLS: &[&str] = &["1.5", "1.50", "2"];

#[derive(Clone)]
struct HistoryColumn {
    name: String,
    ty: &'static str,
    cells: &'static [&'static str],
    is_static: bool,
}

/// A state of both tables that can be restored.
enum SavedTables {
    Snapshot(String),
    Backup(String),
}

struct LoadHistory<'a> {
    cluster: &'a LocalCluster,
    dir: &'a Path,
    connection: RawTextConnection,
    rng: SeededRng,
    /// The table that COPY fills, and the one that `dunlin load` fills.
    tables: [String; 2],
    types: Vec<TypeSamples>,
    columns: Vec<HistoryColumn>,
    saved: Vec<SavedTables>,
    is_empty: bool,
    last_number: u64,
}

impl<'a> LoadHistory<'a> {
    /// Creates the tables. Four consecutive seeds have both conflict modes, with and without multi-cell columns.
    fn new(cluster: &'a LocalCluster, dir: &'a Path, seed: u64) -> LoadHistory<'a> {
        let mode = if seed & 1 == 0 { "siblings" } else { "last_write_wins" };
        let multi_cell = if seed & 2 == 0 { MULTI_CELL_TYPES } else { &[] };
        let mut history = LoadHistory {
            cluster,
            dir,
            connection: RawTextConnection::open(cluster.client(1)).expect("node 1 accepts"),
            rng: SeededRng::new(seed, 0_u64),
            tables: ["copied", "loaded"].map(|name| format!("dunlin.{name}_{seed}")),
            types: [SINGLE_CELL_TYPES, multi_cell, multi_cell].concat(),
            columns: Vec::new(),
            saved: Vec::new(),
            is_empty: true,
            last_number: 0,
        };

        let columns: Vec<_> = history.types.clone().into_iter().map(|ty| history.new_column(ty)).collect();
        let columns = format!("p int, c decimal, v int, {}, PRIMARY KEY (p, c)", columns.join(", "));
        run(&mut history.connection, "CREATE TYPE IF NOT EXISTS dunlin.pair (a int, b text)");
        history.on_both("CREATE TABLE", &format!("({columns}) WITH conflicts = '{mode}'"));
        history
    }

    fn on_both(&mut self, verb: &str, clauses: &str) {
        for table in &self.tables {
            println!("{verb} {table} {clauses}");
            run(&mut self.connection, &format!("{verb} {table} {clauses}"));
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn admin_address(&self) -> String {
        format!("127.0.0.1:{}", self.cluster.admin_port(1))
    }

    /// Notes a new column, and returns its definition.
    fn new_column(&mut self, (ty, cells): TypeSamples) -> String {
        let (name, is_static) = (format!("v{}", self.next_number()), self.rng.chance(0.3));
        let definition = format!("{name} {ty} {}", if is_static { "STATIC" } else { "" });
        self.columns.push(HistoryColumn { name, ty, cells, is_static });
        definition
    }

    fn step(&mut self) {
        match self.rng.below(12) {
            0 => {
                let ty = self.rng.pick(&self.types);
                let definition = self.new_column(ty);
                self.on_both("ALTER TABLE", &format!("ADD {definition}"));
            }
            1 => self.drop_column(),
            2 | 3 if !self.is_empty => {
                self.save();
                if self.rng.chance(0.8) {
                    self.on_both("TRUNCATE", "");
                    self.is_empty = true;
                }
            }
            4..=7 if !self.saved.is_empty() => self.restore(),
            _ => self.load(),
        }
    }

    fn drop_column(&mut self) {
        let at = self.rng.below(self.columns.len() as u64) as usize;
        // A user type that is not frozen cannot be dropped.
        if self.columns[at].ty != "pair" {
            let column = self.columns.remove(at);
            self.on_both("ALTER TABLE", &format!("DROP {}", column.name));
            // A restore rejects a table that lacks one of its columns.
            self.saved.clear();
        }
    }

    fn save(&mut self) {
        let name = format!("saved-{}", self.rng.random());
        println!("save {name}");
        if self.rng.chance(0.5) {
            let args = ["snapshot", "--tag", &name];
            succeeded(&args, &self.cluster.nodetool(1, &args));
            self.saved.push(SavedTables::Snapshot(name));
        } else {
            let store = self.dir.to_str().expect("UTF-8");
            backup_ok(&["create", &name, "--to", store, "--host", &self.admin_address()]);
            self.saved.push(SavedTables::Backup(name));
        }
    }

    fn restore(&mut self) {
        let saved = &self.saved[self.rng.below(self.saved.len() as u64) as usize];
        let (SavedTables::Snapshot(name) | SavedTables::Backup(name)) = saved;
        println!("restore {name}");
        let options = ["--from", self.dir.to_str().expect("UTF-8"), "--host", &self.admin_address()];
        for table in &self.tables {
            let args = ["restore", name, "--table", table, "--merge"];
            match saved {
                SavedTables::Snapshot(_) => succeeded(&args, &self.cluster.nodetool(1, &args)),
                SavedTables::Backup(_) => backup_ok(&[&args[..], &options].concat()),
            };
        }
        self.is_empty = false;
    }

    /// Returns a CSV file with all or some of the columns, and with repeated keys.
    fn random_file(&mut self) -> String {
        let share = self.rng.pick(&[1.0, 0.5]);
        let columns: Vec<_> = self.columns.iter().filter(|_| self.rng.chance(share)).cloned().collect();
        let names = columns.iter().map(|column| column.name.as_str());
        let mut lines = vec![Vec::from_iter(["p", "c", "v", "TTL(v)"].into_iter().chain(names)).join(",")];

        for _ in 0..=self.rng.below(10) {
            let has_row = self.rng.chance(0.9) || !columns.iter().any(|column| column.is_static);
            let mut cells = vec![self.rng.below(3).to_string()];
            for samples in [CLUSTERING_CELLS, &["#"], &["", "86400"]] {
                cells.push(if has_row { self.random_cell(samples) } else { String::new() });
            }
            for column in &columns {
                let has_value = (has_row || column.is_static) && self.rng.chance(0.7);
                cells.push(if has_value {
                    format!("\"{}\"", self.random_cell(column.cells))
                } else {
                    String::new()
                });
            }
            lines.push(cells.join(","));
        }
        lines.join("\n")
    }

    fn random_cell(&mut self, samples: &[&str]) -> String {
        self.rng.pick(samples).replace('#', &self.next_number().to_string())
    }

    fn load(&mut self) {
        let (path, lines) = (self.dir.join("rows.csv"), self.random_file());
        std::fs::write(&path, &lines).expect("a file");
        let file = path.to_str().expect("UTF-8");
        let [copied, loaded] = &self.tables;
        let (client, admin) = (self.cluster.client(1).to_string(), self.admin_address());

        let copy = format!("COPY {copied} FROM '{file}' WITH header = true");
        // A pass, and so a batch, for each line, for a few lines, or for all.
        let pass_bytes = self.rng.pick(&["1", "1000", "1000000"]);
        let mut load =
            vec!["load", file, "--table", loaded, "--header", "--host", &admin, "--sort-bytes", pass_bytes];
        load.extend((!self.is_empty).then_some("--merge"));
        println!("{load:?}\n{lines}");
        for args in [&["shell", &client, "-e", &copy][..], &load] {
            succeeded(args, &Command::new(&binaries().dunlin).args(args).output().expect("dunlin runs"));
        }
        self.is_empty = false;
    }

    fn assert_same_rows(&mut self) {
        // The division hides that the two commands run at different times.
        for selection in ["*", "p, c, v, TTL(v) / 50000"] {
            let [copied, loaded] = self.tables.each_ref().map(|table| {
                let reply = run(&mut self.connection, &format!("SELECT {selection} FROM {table}"));
                reply
                    .lines()
                    .filter_map(|line| line.strip_prefix("ROW\t"))
                    .flat_map(cells)
                    .collect::<BTreeSet<_>>()
            });
            assert_eq!(&loaded - &copied, &copied - &loaded, "{:?} differ in these cells", self.tables);
        }
    }
}

/// Returns each cell of a row with its key and position. Which of them share a sibling depends on the order of dots,
/// which differs between the tables.
fn cells(row: &str) -> impl Iterator<Item = (String, usize, String)> {
    let key = Vec::from_iter(row.split('\t').take(2)).join(" ").replace("1.50", "1.5");
    row.split('\t').enumerate().map(move |(at, cell)| (key.clone(), at, cell.to_owned()))
}

fn check_histories(seeds: Range<u64>) {
    let [data, files] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let cluster = LocalCluster::start(&data.path().join("cluster"), 1);
    for seed in seeds {
        let mut history = LoadHistory::new(&cluster, files.path(), seed);
        for _ in 0..STEPS {
            history.step();
            history.assert_same_rows();
        }
        history.on_both("DROP TABLE", "");
    }
}

#[test]
fn load_leaves_the_rows_of_copy() {
    check_histories(0..4);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn load_leaves_the_rows_of_copy_in_many_histories() {
    check_histories(4..60);
}
