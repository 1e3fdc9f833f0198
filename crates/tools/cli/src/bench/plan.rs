//! The benchmark plan: settings, key names and CQL statements of one run.

use super::args::BenchArgs;
use crate::settings::Settings;
use dunlin_client::ColumnSchema;
use dunlin_cql::syntax::name::TableName;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Settings and statement templates of one benchmark run.
pub struct BenchPlan {
    pub args: BenchArgs,
    pub settings: Settings,
    /// The table that the benchmark reads and writes.
    pub table: TableName,
    /// Prefix of every key. Neither the prefix nor the value contains characters that need quoting.
    pub prefix: String,
    /// Whether the run may have created a keyspace or keys that need cleaning up.
    pub needs_cleanup: AtomicBool,
    /// Bitmap of the keys written; empty unless keys are deleted individually during cleanup.
    written: Vec<AtomicU64>,
    templates: OnceLock<StatementTemplates>,
}

/// The parts of statements that depend on the table's columns.
struct StatementTemplates {
    /// Name of the key column, quoted as needed.
    key_column: String,
    /// The text of a write before and after the key number, without the `;`. Every write has the same random value.
    put: [String; 2],
    /// The text of a read before the key number.
    get: String,
    /// The same for a read that also returns the causal context.
    get_context: String,
}

impl BenchPlan {
    /// Chooses the table and the key prefix. There are no statements until [`BenchPlan::set_columns`].
    ///
    /// # Errors
    ///
    /// Fails if the client settings are invalid.
    pub fn new(args: BenchArgs) -> anyhow::Result<BenchPlan> {
        // A random name avoids collisions with concurrent runs and with the remains of killed ones.
        let run = format!("dunlin_bench_{:08x}", rand::random::<u32>());
        let (table, prefix) = match &args.table {
            Some(table) => (table.clone(), format!("{run}_")),
            None => (TableName { keyspace: Some(run), table: "kv".to_owned() }, "key".to_owned()),
        };
        let tracked_keys = if args.table.is_some() && !args.keep { args.keys } else { 0 };
        Ok(BenchPlan {
            settings: args.settings()?,
            table,
            prefix,
            needs_cleanup: AtomicBool::new(false),
            written: (0..tracked_keys.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
            templates: OnceLock::new(),
            args,
        })
    }

    /// Returns the keyspace that the benchmark creates; `None` when the user's table is used.
    pub fn temporary_keyspace(&self) -> Option<&str> {
        self.table.keyspace.as_deref().filter(|_| self.args.table.is_none())
    }

    /// Builds the statements for a table with these columns.
    pub fn set_columns(&self, key: &ColumnSchema, value: &ColumnSchema) {
        let BenchPlan { args, table, prefix, .. } = self;
        let mut random = StdRng::seed_from_u64(args.seed);
        let text: String =
            (0..args.value_size).map(|_| char::from(random.random_range(b'a'..=b'z'))).collect();
        let put = [
            format!("INSERT INTO {table} ({key}, {value}) VALUES ('{prefix}"),
            format!("', '{text}') USING DURABILITY {}", args.durability),
        ];
        let get = format!("SELECT {value} FROM {table} WHERE {key} = '{prefix}");
        let get_context = format!("SELECT {value}, CONTEXT({value}) FROM {table} WHERE {key} = '{prefix}");
        self.templates.get_or_init(|| StatementTemplates {
            key_column: key.to_string(),
            put,
            get,
            get_context,
        });
    }

    fn templates(&self) -> &StatementTemplates {
        self.templates.get().expect("the table is prepared before any statement is sent")
    }

    /// Returns whether a write statement was generated for key `n`.
    pub fn was_written(&self, n: u64) -> bool {
        self.bits(n).is_some_and(|bits| bits.load(Ordering::Relaxed) >> (n % 64) & 1 == 1)
    }

    fn bits(&self, n: u64) -> Option<&AtomicU64> {
        self.written.get(usize::try_from(n / 64).ok()?)
    }

    pub fn put_statement(&self, n: u64) -> String {
        if let Some(bits) = self.bits(n) {
            bits.fetch_or(1 << (n % 64), Ordering::Relaxed);
        }
        let [before, after] = &self.templates().put;
        [before.as_str(), &key_suffix(n), after, ";"].concat()
    }

    /// Returns a write with a context, for a key that has been written before.
    pub fn put_context_statement(&self, n: u64, context: &str) -> String {
        let [before, after] = &self.templates().put;
        [before.as_str(), &key_suffix(n), after, " AND CONTEXT '", context, "';"].concat()
    }

    pub fn get_context_statement(&self, n: u64) -> String {
        [self.templates().get_context.as_str(), &key_suffix(n), "';"].concat()
    }

    pub fn get_statement(&self, n: u64) -> String {
        [self.templates().get.as_str(), &key_suffix(n), "';"].concat()
    }

    pub fn delete_statement(&self, n: u64) -> String {
        let BenchPlan { table, prefix, .. } = self;
        format!("DELETE FROM {table} WHERE {} = '{prefix}{}';", self.templates().key_column, key_suffix(n))
    }

    pub fn scan_statement(&self, token: i64) -> String {
        let key = &self.templates().key_column;
        format!("SELECT * FROM {} WHERE TOKEN({key}) > {token} LIMIT 50;", self.table)
    }
}

/// Returns the zero-padded suffix of key `n`.
fn key_suffix(n: u64) -> String {
    format!("{n:013}")
}
