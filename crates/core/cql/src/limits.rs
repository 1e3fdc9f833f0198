//! Size and nesting limits that are specific to the CQL dialect.

use std::time::Duration;

/// Maximum number of options in one `WITH` clause, or of entries in one map literal.
pub const OPTIONS_MAX: usize = 64;
/// Maximum number of columns in a `CREATE TABLE` or `INSERT`, including the key.
pub const COLUMNS_MAX: usize = dunlin_types::schema::COLUMNS_MAX;
/// Maximum number of items in one `SELECT`.
pub const SELECT_ITEMS_MAX: usize = COLUMNS_MAX;
/// Maximum nesting depth of `<...>` in a type, with room for `frozen` at each level.
pub const TYPE_NESTING_MAX: usize = 2 * dunlin_types::limits::TYPE_DEPTH_MAX;
/// Maximum height of an expression's syntax tree.
pub const TERM_NESTING_MAX: usize = 32;
/// Work that any step of a request may do, in units of about a nanosecond. Its input raises the allowance.
pub const STEP_UNITS_BASE: u64 = 128_000_000;
/// Maximum work of a step, whatever the size of its input.
pub const STEP_UNITS_MAX: u64 = 2_000_000_000;
/// Maximum number of arguments of a function, or of fields of a tuple.
pub const ARGUMENTS_MAX: usize = 256;
/// Maximum number of bind markers in a statement: the native protocol counts values in 16 bits.
pub const MARKERS_MAX: usize = 65_535;
/// Maximum size in bytes by which markers that share a name may make the values larger than those that were sent. Each
/// marker is bound to its own copy, so a small request could otherwise take gigabytes.
pub const REPEATED_BYTES_MAX: usize = 16 << 20;
/// Maximum total size of the values that functions or `SELECT JSON` compute for one row, in bytes.
pub const COMPUTED_ROW_BYTES_MAX: usize = 64 << 20;
/// Maximum total size of the values that a conditional write tests, computes and returns, in bytes.
pub const CONDITION_BYTES_MAX: usize = 64 << 20;
/// Maximum length of the text of a value with elements, in bytes. Field names can make it much longer than the
/// value.
pub const VALUE_TEXT_BYTES_MAX: usize = 128 << 20;
/// Maximum total number of fields that the tuples and user-defined types of one statement omit.
pub const OMITTED_FIELDS_MAX: usize = 1 << 20;
/// Maximum number of objects around a member of a document.
pub const DOCUMENT_DEPTH_MAX: usize = 16;
/// Maximum length of a keyspace name, in bytes.
pub const NAME_BYTES_MAX: usize = 48;
/// Maximum length of a role name, in bytes. Tools that issue credentials generate long names.
pub const ROLE_NAME_BYTES_MAX: usize = 256;
/// Maximum length of a table name, in bytes, as in Cassandra. It fits a directory name of 255 bytes with a suffix.
pub const TABLE_NAME_BYTES_MAX: usize = 222;
/// Maximum length of the name of a column, user type or field, in bytes.
pub const COLUMN_NAME_BYTES_MAX: usize = 255;
/// Maximum length of an index name, in bytes. It fits every default name, `TABLE_COLUMN_idx_N`.
pub const INDEX_NAME_BYTES_MAX: usize = TABLE_NAME_BYTES_MAX + COLUMN_NAME_BYTES_MAX + 17;
/// Maximum length of a password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// Maximum length of a table comment, in bytes.
pub const COMMENT_BYTES_MAX: usize = 4096;
/// Maximum `TTL` and `default_time_to_live`, in seconds (twenty years).
pub const TTL_S_MAX: u32 = 20 * 365 * 86_400;
/// Maximum `USING TIMEOUT`. No message sent for a statement lives longer; tombstone purging relies on this
/// limit.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// Maximum `WAIT` of a `WATCH`.
pub const WATCH_WAIT_MAX: Duration = Duration::from_secs(60);
/// Default `WAIT` of a `WATCH` in the text protocol.
pub const WATCH_WAIT_DEFAULT: Duration = Duration::from_secs(30);
/// Maximum page size of the text protocol, in rows.
pub const PAGE_ROWS_MAX: u32 = 100_000;
/// Maximum `LIMIT` of a search with `ANN OF`, as in Cassandra.
pub const ANN_LIMIT_MAX: u64 = 1000;
/// Default page size of a new session, in rows.
pub const PAGE_ROWS_DEFAULT: u32 = 1000;
/// Maximum length of a context, page or resume token, in bytes of text.
pub const TOKEN_TEXT_BYTES_MAX: usize = 256 << 10;
/// Maximum number of characters of the offending text that an error message quotes.
pub const FOUND_CHARS_MAX: usize = 32;
