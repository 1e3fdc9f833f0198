//! Tab completion for the shell, driven by the parser's grammar.

use crate::syntax::error::ExpectedSyntax;
use crate::syntax::name::Quoted;
use crate::syntax::parser::options::USING_OPTIONS;
use crate::syntax::parser::{STATEMENTS, expected_at_end};
use crate::syntax::splitter::{ConstructKind, Splitter};
use crate::system;
use crate::text::help;
use dunlin_types::Consistency;
use dunlin_types::schema::ColumnType;

const COPY_OPTIONS: [&str; 13] = [
    "datetimeformat",
    "decimalsep",
    "delimiter",
    "encoding",
    "escape",
    "format",
    "header",
    "null",
    "quote",
    "rejects",
    "skipunknown",
    "source",
    "spreadsheet",
];
const TYPE_CONSTRUCTORS: [&str; 6] = ["frozen", "list", "map", "set", "tuple", "vector"];
const WITH_OPTIONS: [&str; 10] = [
    "comment",
    "compaction",
    "compression",
    "conflicts",
    "default_time_to_live",
    "durable_writes",
    "gc_grace_seconds",
    "replication",
    "sloppy_quorum",
    "speculative_retry",
];

/// Schema names that the shell offers for completion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompletionNames {
    /// Keyspace names.
    pub keyspaces: Vec<String>,
    /// Table names in the current keyspace.
    pub tables: Vec<String>,
    /// Column names of the tables in the current keyspace.
    pub columns: Vec<String>,
    /// Names of user types.
    pub types: Vec<String>,
    /// Index names.
    pub indexes: Vec<String>,
}

/// Completion result: the start of the text to replace, and the sorted candidates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion {
    /// Byte offset at which the text being completed starts.
    pub start: usize,
    /// Complete replacements for the text from `start` to the cursor.
    pub candidates: Vec<String>,
    /// Whether a file name in single quotes is valid here; only the shell can complete it. If the opening
    /// quote has been typed, `start` points just past it.
    pub is_file: bool,
}

/// Completes the last keyword or name of `text`, which is the input up to the cursor. Offers only keywords
/// that the grammar allows at that position.
pub fn complete(text: &str, names: &CompletionNames) -> Completion {
    if let Some(completion) = complete_in_string(text) {
        return completion;
    }
    let word = text.rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
    let start = text.len() - word.len();
    let before = last_statement(&text[..start]);
    let mut candidates = Vec::new();
    let expected = expected_at_end(before);
    let is_file = expected.contains(&ExpectedSyntax::File);
    for expected in expected {
        match before.strip_suffix('.') {
            Some(keyspace) if expected == ExpectedSyntax::Table => {
                add_tables_of(&mut candidates, keyspace, names)
            }
            _ => add_candidates(&mut candidates, expected, names),
        }
    }
    let typed = word.to_ascii_lowercase();
    candidates.retain(|candidate| candidate.to_ascii_lowercase().starts_with(&typed));
    candidates.sort();
    candidates.dedup();
    Completion { start, candidates, is_file }
}

/// Returns the completion if `text` ends inside a string. Only a file name can be completed there.
fn complete_in_string(text: &str) -> Option<Completion> {
    let statement = last_statement(text);
    let mut splitter = Splitter::new();
    splitter.feed(statement.as_bytes());
    let open = splitter.open_construct().filter(|open| open.part == ConstructKind::Text)?;
    let is_file = expected_at_end(&statement[..open.offset]).contains(&ExpectedSyntax::File);
    let start = text.len() - statement.len() + open.offset + 1;
    Some(Completion { start, candidates: Vec::new(), is_file })
}

/// Returns the text after the last complete statement.
fn last_statement(text: &str) -> &str {
    let mut splitter = Splitter::new();
    let mut rest = text;
    while let Some(end) = splitter.feed(rest.as_bytes()) {
        rest = rest.get(end..).unwrap_or_default();
    }
    rest
}

/// Adds the table names that can follow `keyspace.`; `text` ends with the keyspace name.
fn add_tables_of(candidates: &mut Vec<String>, text: &str, names: &CompletionNames) {
    let keyspace = text.rsplit(char::is_whitespace).next().unwrap_or_default().to_ascii_lowercase();
    if system::is_keyspace(&keyspace) {
        let tables = system::table_names().filter_map(|name| name.strip_prefix(&keyspace)?.strip_prefix('.'));
        candidates.extend(tables.map(str::to_owned));
    } else {
        add_names(candidates, &names.tables);
    }
}

fn add_candidates(candidates: &mut Vec<String>, expected: ExpectedSyntax, names: &CompletionNames) {
    let mut keywords = |words: &[&str]| candidates.extend(words.iter().map(|word| (*word).to_owned()));
    match expected {
        ExpectedSyntax::Keyword(word) => keywords(&[word]),
        ExpectedSyntax::Statement => keywords(&STATEMENTS.map(|(keyword, _)| keyword)),
        ExpectedSyntax::BatchStatement => keywords(&["APPLY", "DELETE", "INSERT", "UPDATE"]),
        ExpectedSyntax::UsingOption => keywords(&USING_OPTIONS.map(|(keyword, _)| keyword)),
        ExpectedSyntax::Consistency => keywords(&Consistency::ALL.map(Consistency::name)),
        ExpectedSyntax::Type => {
            keywords(&ColumnType::SCALARS.map(|ty| ty.name()));
            keywords(&TYPE_CONSTRUCTORS);
            add_names(candidates, &names.types);
        }
        ExpectedSyntax::Option => keywords(&WITH_OPTIONS),
        ExpectedSyntax::CopyOption => keywords(&COPY_OPTIONS),
        ExpectedSyntax::Topic => candidates.extend(help::topics().map(str::to_uppercase)),
        ExpectedSyntax::Keyspace => add_names(candidates, &names.keyspaces),
        ExpectedSyntax::Index => add_names(candidates, &names.indexes),
        ExpectedSyntax::Column => add_names(candidates, &names.columns),
        ExpectedSyntax::Table => {
            add_names(candidates, &names.tables);
            add_names(candidates, &names.keyspaces);
            candidates.extend(system::table_names().map(str::to_owned));
        }
        ExpectedSyntax::Symbol(_)
        | ExpectedSyntax::Constant
        | ExpectedSyntax::Text
        | ExpectedSyntax::Integer
        | ExpectedSyntax::Duration
        | ExpectedSyntax::Uuid
        | ExpectedSyntax::File
        | ExpectedSyntax::Role
        | ExpectedSyntax::End => {}
    }
}

fn add_names(candidates: &mut Vec<String>, names: &[String]) {
    candidates.extend(names.iter().map(|name| Quoted(name).to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[&str]) {
        let names = CompletionNames {
            keyspaces: vec!["dunlin".into()],
            tables: vec!["kv".into()],
            columns: vec!["key".into(), "value".into()],
            types: vec!["address".into()],
            indexes: vec!["by_value".into()],
        };
        let completion = complete(text, &names);
        assert_eq!(completion.candidates, expected, "{text}");
    }

    #[test]
    fn keywords_and_names_follow_the_grammar() {
        check("SEL", &["SELECT"]);
        check("USE d; sel", &["SELECT"]);
        check("SELECT * ", &["FROM"]);
        check("SELECT * FROM k", &["kv"]);
        check("SELECT * FROM kv ", &["ALLOW", "GROUP", "LIMIT", "ORDER", "PER", "USING", "WHERE"]);
        check("SELECT * FROM kv WHERE k", &["key"]);
        check("INSERT INTO kv (key, value) VALUES ('a', 'b') USING T", &["TIMEOUT", "TIMESTAMP", "TTL"]);
        check("CREATE ", &["INDEX", "KEYSPACE", "ROLE", "TABLE", "TYPE"]);
        check("CREATE TABLE t (k uu", &["uuid"]);
        check("CREATE TABLE t (k ti", &["time", "timestamp", "timeuuid", "tinyint"]);
        check("CONSISTENCY lo", &["LOCAL_ONE", "LOCAL_QUORUM", "LOCAL_SERIAL"]);
        check("SELECT 'a", &[]);
        check("no such thing", &[]);
        let mut statements = STATEMENTS.map(|(keyword, _)| keyword);
        statements.sort_unstable();
        check("SELECT * FROM kv;", &statements);
        check("-- x\n/* y */ SEL", &["SELECT"]);
        check("DESC", &["DESC", "DESCRIBE"]);
        check("DESC T", &["TABLE", "TABLES", "TYPE", "TYPES"]);
        check("TRACING ", &["OFF", "ON"]);
        check("PAGING o", &["OFF", "ON"]);
    }

    #[test]
    fn clauses_of_partitions_are_completed() {
        check("CREATE TABLE t (k int, s int ST", &["STATIC"]);
        check("CREATE TABLE t (k int PRIMARY KEY) WITH CL", &["CLUSTERING"]);
        check("ALTER TABLE kv ", &["ADD", "DROP", "RENAME", "WITH"]);
        check("ALTER TABLE kv DROP v", &["value"]);
        check("SELECT DIS", &["DISTINCT"]);
        check("SELECT v", &["value"]);
        check("SELECT * FROM kv WHERE key = 1 AND v", &["value"]);
        check("SELECT * FROM kv ORDER BY key D", &["DESC"]);
        check("SELECT * FROM kv PER ", &["PARTITION"]);
    }

    #[test]
    fn nested_types_and_filters_are_completed() {
        check("CREATE TABLE t (k int, m map<int, fr", &["frozen"]);
        check("CREATE TYPE t (f list<frozen<ad", &["address"]);
        check("DROP TYPE ad", &["address"]);
        check("SELECT * FROM kv WHERE value CO", &["CONTAINS"]);
        check("SELECT * FROM kv GROUP BY k", &["key"]);
        check("SELECT * FROM kv ALLOW ", &["FILTERING"]);
    }

    #[test]
    fn conditions_are_completed() {
        check("INSERT INTO kv (key) VALUES ('a') ", &["IF", "USING"]);
        check("INSERT INTO kv (key) VALUES ('a') IF ", &["EXISTS", "NOT", "key", "value"]);
        check("DELETE FROM kv WHERE key = 'a' IF ", &["EXISTS", "key", "value"]);
        check("DELETE FROM kv WHERE key = 'a' IF value ", &["CONTAINS", "IN"]);
    }

    #[test]
    fn counters_batches_and_watches_are_completed() {
        check("CREATE TABLE t (k int, n cou", &["counter"]);
        check("BEGIN ", &["BATCH", "COUNTER", "UNLOGGED"]);
        check("BEGIN BATCH DELETE FROM kv WHERE key = 'a'; AP", &["APPLY"]);
        check("WATCH * FROM kv USING SI", &["SINCE"]);
        check("WATCH * FROM kv USING SINCE ", &["NOW"]);
    }

    #[test]
    fn index_statements_are_completed() {
        check("CREATE INDEX i ", &["ON"]);
        check("CREATE INDEX ON kv (", &["ENTRIES", "FULL", "KEYS", "VALUES", "key", "value"]);
        check("CREATE INDEX ON kv (KEYS(v", &["value"]);
        check("CREATE INDEX ON kv (value) USING 'sai' WITH ", &["OPTIONS"]);
        check("DROP INDEX ", &["IF", "by_value"]);
        check("DESCRIBE INDEX dunlin.", &["by_value"]);
        check("SELECT * FROM kv ORDER BY value AN", &["ANN"]);
        check("SELECT * FROM kv ORDER BY value ANN ", &["OF"]);
    }

    #[test]
    fn shell_commands_are_completed() {
        check("COPY k", &["kv"]);
        check("COPY kv ", &["FROM", "TO"]);
        check("COPY kv (", &["key", "value"]);
        check("COPY kv (key, value) FROM ", &["STDIN"]);
        check("COPY kv TO ST", &["STDOUT"]);
        check("COPY kv FROM 'x' W", &["WITH"]);
        check("COPY kv FROM STDIN WITH he", &["header"]);
        check("COPY kv FROM STDIN WITH d", &["datetimeformat", "decimalsep", "delimiter"]);
        check("COPY kv FROM 'x' WITH header = T", &["TRUE"]);
        check("COPY kv FROM 'x' WITH header = true AND r", &["rejects"]);
        check("SOURCE ", &[]);
        check("EXPAND ", &["OFF", "ON"]);
    }

    #[test]
    fn file_name_positions_are_detected() {
        let check = |text: &str, expected: Option<&str>| {
            let completion = complete(text, &CompletionNames::default());
            let found = completion.is_file.then(|| &text[completion.start..]);
            assert_eq!(found, expected, "{text}");
        };
        check("SOURCE ", Some(""));
        check("SOURCE '/tmp/a;b", Some("/tmp/a;b"));
        check("USE x; -- 'y\nCOPY kv FROM '", Some(""));
        check("COPY \"K\".kv TO 'it''s", Some("it''s"));
        check("COPY kv FROM 'a' WITH rejects = 'b", Some("b"));
        check("COPY kv FROM 'a' WITH null = 'b", None);
        check("SELECT * FROM kv WHERE key = 'a", None);
        check("COPY kv FROM 'a'", None);
    }

    #[test]
    fn a_dot_is_followed_by_tables_only() {
        let names =
            CompletionNames { keyspaces: vec!["ks".into()], tables: vec!["kv".into()], ..Default::default() };
        assert_eq!(complete("SELECT * FROM ks.", &names).candidates, ["kv"]);
        assert!(complete("SELECT * FROM system.p", &names).candidates.contains(&"peers".to_owned()));
    }

    #[test]
    fn completion_starts_at_the_beginning_of_the_last_token() {
        assert_eq!(complete("USE x; SEL", &CompletionNames::default()).start, 7);
    }
}
