//! Hard limits visible to clients. Except for the key length, each is an upper bound on what can be
//! configured.

/// Maximum key length, in bytes.
pub const KEY_BYTES_MAX: usize = 65_535;
/// Maximum value size, in bytes.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// Maximum statement length in bytes, including the terminator: the largest blob in hexadecimal, with its key and context.
pub const STATEMENT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + (1 << 20);
/// Maximum number of pipelined statements awaiting a response on one connection.
pub const PIPELINE_MAX: usize = 1024;
/// Maximum number of client connections per node.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Maximum number of siblings per key. A write beyond it fails with TOO_MANY_SIBLINGS.
pub const SIBLINGS_MAX: usize = 100;
/// Maximum total size of one key's siblings in bytes, including the new write; a write beyond it fails with
/// TOO_MANY_SIBLINGS. Each coordinating replica checks only its local data, so concurrent writes can merge to
/// a multiple of this limit.
pub const SIBLINGS_BYTES_MAX: usize = 20 << 20;
/// Maximum size of a stored record, in bytes.
pub const RECORD_BYTES_MAX: usize = 1 << 30;
/// Maximum size of an internode message in bytes: the largest record plus space for the envelope. Batches are
/// split at a few MiB, so only a message with a single large record approaches this limit.
pub const MESSAGE_BYTES_MAX: usize = RECORD_BYTES_MAX + (8 << 20);
/// Maximum amount by which `USING TIMESTAMP` or the hybrid logical clock may be ahead of the node's wall
/// clock, in microseconds.
pub const TIMESTAMP_AHEAD_MAX_US: u64 = 60_000_000;
/// Maximum number of vnodes in a ring (a power of two).
pub const VNODES_MAX: u32 = 65_536;
/// Maximum replication factor in one data centre.
pub const REPLICATION_FACTOR_MAX: u32 = 16;
/// Maximum sum of the replication factors of all data centres.
pub const REPLICATION_FACTORS_SUM_MAX: u32 = 32;
/// Maximum number of keys in one `IN (...)` clause, and of statements in one batch.
pub const KEYS_PER_STATEMENT_MAX: usize = 10_000;
/// Maximum number of rows and ranges that one write changes in a partition.
pub const MUTATION_CHANGES_MAX: usize = 10_000;
/// Maximum number of rows that one write names in a partition of a `siblings` table. They are all read and
/// written in one step under the partition's mutex.
pub const MUTATION_SIBLING_ROWS_MAX: usize = 1024;
/// Maximum size of the keys and values of one write to a partition, and of a logged batch, in bytes.
pub const MUTATION_BYTES_MAX: usize = 32 << 20;
/// Maximum number of collections, tuples, vectors and user types that are nested in each other.
pub const TYPE_DEPTH_MAX: usize = 16;
/// Maximum expanded size of a type, and of all columns of a table together; see
/// [`ColumnType::expanded_size`](crate::schema::ColumnType::expanded_size).
pub const TYPE_SIZE_MAX: usize = 8192;
/// Maximum expanded size of the element type of a vector. The native protocol describes it in one string of
/// at most 65,535 bytes.
pub const VECTOR_ELEMENT_SIZE_MAX: usize = 48;
/// Maximum number of elements in a collection or vector that a client sends.
pub const COLLECTION_ELEMENTS_MAX: usize = 1 << 20;
/// Maximum number of elements that the list operations of one statement or batch examine. Each operation by index
/// or by value counts the cells of its row.
pub const LIST_ELEMENTS_SEARCHED_MAX: usize = 1 << 21;
/// Stored size of a row in bytes beyond which a client cannot add elements to its collections.
pub const ROW_BYTES_MAX: usize = 16 << 20;
/// Stored size of a row in bytes beyond which a client cannot write any element. Removals leave tombstones, and
/// overwrites with equal timestamps add up, so these can grow a row too.
pub const ROW_BYTES_HARD_MAX: usize = ROW_BYTES_MAX + VALUE_BYTES_MAX;

// The merged siblings must fit in one record even if every possible replica concurrently accepted a
// maximum-size set.
const _: () = assert!(REPLICATION_FACTORS_SUM_MAX as usize * SIBLINGS_BYTES_MAX < RECORD_BYTES_MAX);
