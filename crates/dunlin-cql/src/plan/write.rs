//! Planning of `INSERT`, `UPDATE`, `DELETE` and batches.

use super::error::{PlanResult, invalid};
use super::lookup::{Planner, check_key_column, unknown_column, value_column};
use super::row;
use crate::limits::{TIMEOUT_MAX, TOKEN_TEXT_BYTES_MAX, TTL_S_MAX};
use crate::literal::Literal;
use crate::name::Quoted;
use crate::operation::{Operation, WriteOperation};
use crate::statement::{UsingOptions, WriteStatement};
use bytes::Bytes;
use dunlin_types::limits::{KEYS_PER_STATEMENT_MAX, VALUE_BYTES_MAX};
use dunlin_types::trim::ValueKind;
use dunlin_types::{ConflictMode, Durability, Key, Micros, TableDef};
use std::time::Duration;

impl Planner<'_> {
    /// Plans one write. `defaults` holds the options of the enclosing batch.
    ///
    /// # Errors
    ///
    /// Fails if the table or a column is unknown, a key or value is invalid or too large, or a `USING` option
    /// is invalid for this write.
    pub fn write(&self, statement: WriteStatement, defaults: &UsingOptions) -> PlanResult<WriteOperation> {
        let (name, using) = match &statement {
            WriteStatement::Insert { table, using, .. }
            | WriteStatement::Update { table, using, .. }
            | WriteStatement::Delete { table, using, .. } => (table, using),
        };
        let table = self.table(name)?;
        let using = with_defaults(using.clone(), defaults);
        let mut deletes = false;
        let (key, value) = match statement {
            WriteStatement::Insert { columns, values, .. } => {
                let cells = pairs(columns, values)?;
                if table.value_kind == ValueKind::Row {
                    let (k, cells) = row::key_and_cells(table, cells.collect())?;
                    (self.written_key(table, k, &using)?, Some(self.row(table, cells, true)?))
                } else {
                    let (k, v) = key_and_value(table, cells)?;
                    (self.written_key(table, k, &using)?, Some(self.value(table, v)?))
                }
            }
            WriteStatement::Update { cells, key_column, key: k, .. } => {
                cells.iter().try_for_each(|(column, _)| value_column(table, column).map(drop))?;
                check_key_column(table, &key_column)?;
                let key = self.written_key(table, k, &using)?;
                (key, Some(self.encode_update(table, cells)?))
            }
            WriteStatement::Delete { columns, key_column, key: k, .. } => {
                check_key_column(table, &key_column)?;
                columns.iter().try_for_each(|column| value_column(table, column).map(drop))?;
                if using.ttl_s.is_some() {
                    return Err(invalid("TTL applies only to INSERT and UPDATE, not to DELETE"));
                }
                deletes = true;
                let nulls = columns.into_iter().map(|column| (column, Literal::Null)).collect::<Vec<_>>();
                let cells = match nulls.is_empty() || table.value_kind == ValueKind::Plain {
                    // Deleting the only value column deletes the whole key.
                    true => None,
                    false => Some(self.row(table, nulls, false)?),
                };
                (self.written_key(table, k, &using)?, cells)
            }
        };
        if using.after.is_some() {
            return Err(invalid("AFTER applies only to SELECT; use CONTEXT with writes"));
        }
        if using.page.is_some() {
            return Err(invalid("PAGE applies only to SELECT, not to writes"));
        }
        let durable = self.schema.keyspace(&table.keyspace).is_none_or(|def| def.durable_writes);
        Ok(WriteOperation {
            ttl_s: if deletes { None } else { ttl(table, using.ttl_s)? },
            context: check_token(check_context_allowed(table, using.context)?)?,
            timestamp: timestamp(table, using.timestamp_us)?,
            request: using.request,
            consistency: using.consistency.unwrap_or(self.session.consistency),
            timeout: timeout(using.timeout)?,
            durability: using.durability.unwrap_or(if durable {
                Durability::Synced
            } else {
                Durability::Buffered
            }),
            table: table.clone(),
            key,
            value,
        })
    }

    /// Returns the key of a write. Retries are deduplicated per key, so `USING REQUEST` requires a
    /// deterministic key.
    fn written_key(&self, table: &TableDef, key: Literal, using: &UsingOptions) -> PlanResult<Key> {
        match &key {
            Literal::Call(call) if using.request.is_some() && !call.is_deterministic() => {
                Err(invalid(format!(
                    "REQUEST deduplicates retries only if the key is the same, but {call} returns a different \
                 key each time: use a literal key"
                )))
            }
            _ => self.key(table, key),
        }
    }

    /// Encodes the value that an `UPDATE` of these columns stores.
    fn encode_update(&self, table: &TableDef, cells: Vec<(String, Literal)>) -> PlanResult<Bytes> {
        if table.value_kind == ValueKind::Row {
            return self.row(table, cells, false);
        }
        match <[_; 1]>::try_from(cells) {
            Ok([(_, value)]) => self.value(table, value),
            Err(_) => Err(invalid(format!(
                "column {} is specified more than once",
                Quoted(&table.regulars()[0].name)
            ))),
        }
    }

    pub fn batch(&self, using: &UsingOptions, statements: Vec<WriteStatement>) -> PlanResult<Operation> {
        if statements.len() > KEYS_PER_STATEMENT_MAX {
            return Err(invalid(format!("a batch can contain at most {KEYS_PER_STATEMENT_MAX} statements")));
        }
        if using.context.is_some() || using.request.is_some() {
            return Err(invalid(
                "CONTEXT and REQUEST apply to a single key: specify them on the individual statements of \
                 the batch",
            ));
        }
        if using.after.is_some() || using.page.is_some() {
            return Err(invalid("AFTER and PAGE apply only to SELECT, not to a batch"));
        }
        let mut writes = Vec::with_capacity(statements.len());
        for (i, statement) in statements.into_iter().enumerate() {
            let mut defaults = using.clone();
            // DELETE rejects a TTL, so it must not inherit the one of the batch.
            if matches!(statement, WriteStatement::Delete { .. }) {
                defaults.ttl_s = None;
            }
            let write = self.write(statement, &defaults).map_err(|mut error| {
                error.message = format!("statement {} of the batch: {}", i + 1, error.message);
                error
            })?;
            writes.push(write);
        }
        Ok(Operation::Batch(writes))
    }
}

fn with_defaults(using: UsingOptions, defaults: &UsingOptions) -> UsingOptions {
    UsingOptions {
        consistency: using.consistency.or(defaults.consistency),
        ttl_s: using.ttl_s.or(defaults.ttl_s),
        timestamp_us: using.timestamp_us.or(defaults.timestamp_us),
        timeout: using.timeout.or(defaults.timeout),
        durability: using.durability.or(defaults.durability),
        ..using
    }
}

/// Pairs each column of an `INSERT` with its value.
fn pairs(columns: Vec<String>, values: Vec<Literal>) -> PlanResult<impl Iterator<Item = (String, Literal)>> {
    if columns.len() != values.len() {
        return Err(invalid(format!("INSERT lists {} columns but {} values", columns.len(), values.len())));
    }
    Ok(columns.into_iter().zip(values))
}

/// Extracts the key and the value from the columns of an `INSERT`, which may be in any order.
fn key_and_value(
    table: &TableDef,
    cells: impl Iterator<Item = (String, Literal)>,
) -> PlanResult<(Literal, Literal)> {
    let (mut k, mut v) = (None, None);
    for (column, literal) in cells {
        let slot = if column == table.partition_key()[0].name {
            &mut k
        } else if column == table.regulars()[0].name {
            &mut v
        } else {
            return Err(unknown_column(table, &column));
        };
        if slot.replace(literal).is_some() {
            return Err(invalid(format!("column {} is specified more than once", Quoted(&column))));
        }
    }
    match (k, v) {
        (Some(k), Some(v)) => Ok((k, v)),
        _ => Err(invalid(format!(
            "INSERT must include both columns of the table: {} and {}",
            Quoted(&table.partition_key()[0].name),
            Quoted(&table.regulars()[0].name)
        ))),
    }
}

fn ttl(table: &TableDef, given: Option<i128>) -> PlanResult<Option<u32>> {
    let seconds = match given {
        None => table.default_time_to_live_s,
        Some(n) => u32::try_from(n).ok().filter(|n| *n <= TTL_S_MAX).ok_or_else(|| {
            invalid(format!("TTL must be between 0 (no expiry) and {TTL_S_MAX} seconds, found {n}"))
        })?,
    };
    Ok((seconds > 0).then_some(seconds))
}

fn timestamp(table: &TableDef, given: Option<i128>) -> PlanResult<Option<Micros>> {
    let Some(micros) = given else { return Ok(None) };
    if table.conflicts != ConflictMode::LastWriteWins {
        return Err(invalid(format!(
            "TIMESTAMP requires a last_write_wins table, but {} keeps siblings: use CONTEXT",
            Quoted(&table.name)
        )));
    }
    let micros = u64::try_from(micros)
        .map_err(|_| invalid("TIMESTAMP must be a non-negative number of microseconds since 1970"))?;
    Ok(Some(Micros(micros)))
}

/// Checks that the causal context token of `USING CONTEXT` or `USING AFTER` is used only with a table that
/// keeps siblings.
pub(super) fn check_context_allowed(table: &TableDef, token: Option<String>) -> PlanResult<Option<String>> {
    if token.is_some() && table.conflicts != ConflictMode::Siblings {
        return Err(invalid(format!(
            "CONTEXT and AFTER require a siblings table, but {} uses last_write_wins",
            Quoted(&table.name)
        )));
    }
    Ok(token)
}

/// Checks the length of a context or page token. The component that issued the token decodes it later.
pub(super) fn check_token(token: Option<String>) -> PlanResult<Option<String>> {
    match &token {
        Some(text) if text.len() > TOKEN_TEXT_BYTES_MAX => {
            Err(invalid("invalid context or page token: it is longer than any token that a server issues"))
        }
        _ => Ok(token),
    }
}

pub(super) fn timeout(given: Option<Duration>) -> PlanResult<Option<Duration>> {
    match given {
        Some(timeout) if timeout.is_zero() || timeout > TIMEOUT_MAX => {
            Err(invalid(format!("TIMEOUT must be greater than 0 and at most {} s", TIMEOUT_MAX.as_secs())))
        }
        _ => Ok(given),
    }
}

// A statement with the longest key and value, fully escaped, must fit within the statement size limit for the
// checks above to be reached. A longer statement is rejected with TOO_LARGE before planning.
const _: () = assert!(VALUE_BYTES_MAX < dunlin_types::limits::STATEMENT_BYTES_MAX);
