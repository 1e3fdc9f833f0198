//! Requests of several kinds at a fixed rate, while one node of either database has a fault.

use super::client::{RequestOutcome, connect, run_schedule};
use super::fault::NodeFault;
use super::results::{FaultResults, RequestResults};
use crate::data::random_text;
use crate::database::BenchDatabase;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use xtask::process::sleep;

pub(super) const NODES: usize = 5;
/// The node that has the faults.
const VICTIM: usize = NODES;
/// The nodes to which clients connect, unless the fault is that of their coordinator.
const HEALTHY: [usize; 2] = [1, 2];
/// All nodes that have clients under some fault.
const COORDINATORS: [usize; 3] = [1, 2, VICTIM];

/// Seconds of load that count for each fault.
const SECONDS: u32 = 12;
/// Seconds of load before each fault, so that the nodes no longer avoid the victim because of the one before.
const RECOVERY_SECONDS: u32 = 15;
/// Maximum number of requests of each kind in a second. It keeps a connection within its stream ids.
const RATE_MAX: u32 = 1000;
const SCANNED_ROWS: u32 = 300;
const COLD_ROWS: u32 = 500;
/// Size of a cold value; large, so that reading one row caches few others.
const COLD_VALUE_BYTES: usize = 16_000;
/// Maximum number of attempts of a statement that creates or fills a table.
const ATTEMPTS_MAX: u32 = 30;

/// The name and statement of each kind of request. `?` stands for a new key.
const KINDS: [(&str, &str); 6] = [
    ("put", "INSERT INTO bench.latest (k, v) VALUES (?, 'v')"),
    ("get", "SELECT v FROM bench.latest WHERE k = ?"),
    ("conditional put", "INSERT INTO bench.names (k, v) VALUES (?, 'v') IF NOT EXISTS"),
    ("counter", "UPDATE bench.counts SET n = n + 1 WHERE k = ?"),
    (
        "logged batch",
        "BEGIN BATCH INSERT INTO bench.latest (k, v) VALUES (?, 'v'); \
         INSERT INTO bench.latest (k, v) VALUES (-?, 'v'); APPLY BATCH",
    ),
    ("scan", "SELECT k FROM bench.scanned WHERE token(k) > token(?) LIMIT 5"),
];
/// The kind that only Dunlin has.
const SIBLINGS_PUT: (&str, &str) = ("siblings put", "INSERT INTO bench.siblings (k, v) VALUES (?, 'v')");
/// The kinds that are added for a hung disk, since the others read only from memory. `#` stands for an existing key.
const COLD_KINDS: [(&str, &str); 2] = [
    ("cold get", "SELECT k FROM bench.cold WHERE k = #"),
    ("cold overwrite", "INSERT INTO bench.cold (k, v) VALUES (#, 'v')"),
];

static NEXT_KEY: AtomicU32 = AtomicU32::new(1);

/// Options of the parts `dunlin` and `cassandra`.
#[derive(clap::Args)]
#[command(next_help_heading = "Options of `dunlin` and `cassandra`")]
pub(super) struct RequestsBench {
    /// The faults to inject [default: all]
    #[arg(long, value_delimiter = ',')]
    faults: Vec<NodeFault>,
    /// Requests of each kind per second
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..=i64::from(RATE_MAX)))]
    rate: u32,
    /// Duration of Cassandra's warm-up
    #[arg(long, default_value_t = 420, value_name = "SECONDS")]
    warm_up: u64,
}

impl RequestsBench {
    /// Measures each fault, and removes the cluster.
    pub(super) fn run(&self, database: BenchDatabase, origin: String) -> Result<RequestResults> {
        create_tables(&database)?;
        let warm_up_s = if database.is_cassandra() { self.warm_up(&database)? } else { 0 };

        let mut results = RequestResults {
            origin,
            rate: self.rate,
            warm_up_s,
            compiler_percent: 0,
            faults: BTreeMap::new(),
        };
        let is_chosen = |fault: &&NodeFault| self.faults.is_empty() || self.faults.contains(fault);
        for &fault in NodeFault::value_variants().iter().filter(is_chosen) {
            if fault.hangs_disk() {
                write_cold_rows(&database)?;
            }
            let (_, share) = database
                .compiler_share(|| load(&database, &[], &COORDINATORS, self.rate, RECOVERY_SECONDS))?;
            results.compiler_percent = results.compiler_percent.max((100.0 * share).round() as u32);

            let measured = self.measure(&database, fault).context(fault.label())?;
            for (kind, figures) in &measured.kinds {
                eprintln!("{}, {kind}: {figures}", fault.label());
            }
            results.faults.insert(fault, measured);
        }

        database.remove()?;
        Ok(results)
    }

    /// Raises the rate while the nodes keep up, because a JVM compiles code after a number of calls. Returns the
    /// seconds that it took.
    fn warm_up(&self, database: &BenchDatabase) -> Result<u64> {
        let (started, mut rate) = (Instant::now(), self.rate.div_ceil(4));
        while started.elapsed().as_secs() < self.warm_up {
            let results =
                FaultResults::of(&load(database, &COLD_KINDS, &COORDINATORS, rate, 5)?, Duration::ZERO);
            let bad_percent = results.bad_percent();
            eprintln!("warm-up, {:.0?}: {bad_percent:.0} % are bad at a rate of {rate}", started.elapsed());

            rate = if bad_percent < 25.0 { (rate + rate.div_ceil(4)).min(RATE_MAX) } else { rate - rate / 4 };
        }
        Ok(started.elapsed().as_secs())
    }

    fn measure(&self, database: &BenchDatabase, fault: NodeFault) -> Result<FaultResults> {
        let nodes: &[usize] = if fault == NodeFault::HungCoordinatorDisk { &[VICTIM] } else { &HEALTHY };
        let further: &[_] = if fault.hangs_disk() { &COLD_KINDS } else { &[] };
        let (pid, trace) = (database.pids()[VICTIM - 1], database.dir().join("strace"));
        if fault.hangs_disk() {
            // Compaction or repair may have read the cold rows since their flush.
            database.evict_files(VICTIM);
        }

        let (hang, outcomes) = std::thread::scope(|scope| {
            let running =
                scope.spawn(|| load(database, further, nodes, self.rate, fault.counts_from() + SECONDS));
            (fault.inject(pid, &trace), running.join().expect("the load does not panic"))
        });
        if let Some(mut strace) = hang? {
            ensure!(strace.is_running(), "strace has exited: run this benchmark as root");
            ensure!(trace.metadata()?.len() > 0, "the node never waited for its disk");
        }
        Ok(FaultResults::of(&outcomes?, Duration::from_secs(fault.counts_from().into())))
    }
}

fn create_tables(database: &BenchDatabase) -> Result<()> {
    let table = |name| format!("CREATE TABLE IF NOT EXISTS bench.{name} (k int PRIMARY KEY, v text)");
    let replication = "{'class': 'SimpleStrategy', 'replication_factor': 3}";
    let mut statements = vec![
        format!("CREATE KEYSPACE IF NOT EXISTS bench WITH replication = {replication}"),
        "CREATE TABLE IF NOT EXISTS bench.counts (k int PRIMARY KEY, n counter)".to_owned(),
    ];
    statements.extend(["latest", "names", "scanned"].map(table));
    if database.is_cassandra() {
        statements.push(table("cold"));
    } else {
        statements.extend(["siblings", "cold"].map(|name| table(name) + " WITH conflicts = 'siblings'"));
    }
    statements
        .extend((0..SCANNED_ROWS).map(|key| format!("INSERT INTO bench.scanned (k, v) VALUES ({key}, 'v')")));
    statements.iter().try_for_each(|statement| execute(database, statement))
}

/// Writes rows that the victim must read from its disk.
fn write_cold_rows(database: &BenchDatabase) -> Result<()> {
    for key in 0..COLD_ROWS {
        let value = String::from_utf8(random_text(COLD_VALUE_BYTES)?)?;
        execute(database, &format!("INSERT INTO bench.cold (k, v) VALUES ({key}, '{value}')"))?;
    }
    database.flush_table(VICTIM, "cold")
}

/// Retries a statement until it succeeds, because Cassandra acknowledges a new table before all nodes know it.
fn execute(database: &BenchDatabase, statement: &str) -> Result<()> {
    let attempt = || connect(&database.ip(1))?.execute(statement).map(drop);
    for _ in 1..ATTEMPTS_MAX {
        if attempt().is_ok() {
            return Ok(());
        }
        sleep(1.0);
    }
    attempt()
}

/// Sends `rate` requests per second of each usual and `further` kind, evenly spaced and to `nodes` in turn.
/// Returns the outcomes by kind.
fn load(
    database: &BenchDatabase,
    further: &[(&'static str, &str)],
    nodes: &[usize],
    rate: u32,
    seconds: u32,
) -> Result<BTreeMap<&'static str, Vec<RequestOutcome>>> {
    let mut kinds = [&KINDS[..], further].concat();
    kinds.extend((!database.is_cassandra()).then_some(SIBLINGS_PUT));
    let interval = Duration::from_secs(1) / rate;

    // Each kind has its own connections, so that it cannot wait behind another.
    let mut clients = Vec::new();
    for (index, &(kind, statement)) in (0..).zip(&kinds) {
        let offset = interval * index / kinds.len() as u32;
        let request = |number: u32| {
            let key = NEXT_KEY.fetch_add(1, Ordering::Relaxed);
            let statement =
                statement.replace('?', &key.to_string()).replace('#', &(key % COLD_ROWS).to_string());
            (offset + interval * number, statement)
        };
        for (first, &node) in (0..).zip(nodes) {
            let schedule: Vec<_> = (first..rate * seconds).step_by(nodes.len()).map(request).collect();
            clients.push((kind, connect(&database.ip(node))?, schedule));
        }
    }

    let (start, mut outcomes) = (Instant::now(), BTreeMap::<_, Vec<_>>::new());
    std::thread::scope(|scope| {
        let mut running = Vec::new();
        for (kind, client, schedule) in clients {
            running.push((kind, scope.spawn(move || run_schedule(client, start, &schedule))));
        }
        for (kind, client) in running {
            outcomes.entry(kind).or_default().extend(client.join().expect("a client does not panic")?);
        }
        Ok(outcomes)
    })
}
