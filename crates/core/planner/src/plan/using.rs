//! Validation and binding of `USING` options and limits, and the rules for writes to counter tables.

use crate::error::{PlanResult, invalid};
use crate::expression::Typer;
use dunlin_cql::limits::{TIMEOUT_MAX, TOKEN_TEXT_BYTES_MAX, TTL_S_MAX, WATCH_WAIT_MAX};
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{Bindable, Since, UsingOptions, WriteAction, WriteStatement};
use dunlin_cql::syntax::term::Term;
use dunlin_cql::value::duration::CqlDuration;
use dunlin_types::mutation::BatchKind;
use dunlin_types::schema::ColumnType;
use dunlin_types::{BoundValue, ConflictMode, Durability, Micros, TableDef};
use std::time::Duration;
use uuid::Uuid;

/// Records the name and type of an option's bind marker, if it has one.
pub(super) fn declare<T>(
    typer: &mut Typer<'_>,
    option: Option<&Bindable<T>>,
    name: &str,
    ty: &ColumnType,
) -> PlanResult<()> {
    match option {
        Some(Bindable::Marker(marker)) => typer.value(&Term::Marker(marker.clone()), name, ty).map(drop),
        _ => Ok(()),
    }
}

/// Value of an option in one execution.
enum UsingValue<T> {
    /// Not given, or bound to the unset value.
    Absent,
    Null,
    Value(T),
}

impl<T: Clone> UsingValue<T> {
    #[inline(always)]
    fn of(
        option: Option<&Bindable<T>>,
        name: &str,
        values: &[BoundValue],
        decode: fn(&[u8]) -> Option<T>,
    ) -> PlanResult<UsingValue<T>> {
        match option {
            None => Ok(UsingValue::Absent),
            Some(Bindable::Given(value)) => Ok(UsingValue::Value(value.clone())),
            Some(Bindable::Marker(marker)) => UsingValue::bound(values.get(marker.index), name, decode),
        }
    }

    fn bound(
        value: Option<&BoundValue>,
        name: &str,
        decode: fn(&[u8]) -> Option<T>,
    ) -> PlanResult<UsingValue<T>> {
        match value {
            None | Some(BoundValue::Unset) => Ok(UsingValue::Absent),
            Some(BoundValue::Null) => Ok(UsingValue::Null),
            Some(BoundValue::Value(bytes)) => match decode(bytes) {
                Some(value) => Ok(UsingValue::Value(value)),
                None if bytes.is_empty() => Ok(UsingValue::Null),
                None => Err(invalid(format!("the value bound to {name} does not have the marker's type"))),
            },
        }
    }

    /// Returns the value, treating null as absent.
    fn value(self) -> Option<T> {
        match self {
            UsingValue::Value(value) => Some(value),
            UsingValue::Absent | UsingValue::Null => None,
        }
    }
}

/// Decodes an `int` or a `bigint`. Drivers guess the width for statements that are not prepared.
fn integer(bytes: &[u8]) -> Option<i128> {
    let int = bytes.try_into().map(|int| i32::from_be_bytes(int).into());
    int.or_else(|_| bytes.try_into().map(|bigint| i64::from_be_bytes(bigint).into())).ok()
}

/// Returns the value of a text option; `None` if it is absent, unset or null.
pub(super) fn text(
    option: Option<&Bindable<String>>,
    name: &str,
    values: &[BoundValue],
) -> PlanResult<Option<String>> {
    UsingValue::of(option, name, values, |bytes| str::from_utf8(bytes).ok().map(str::to_owned))
        .map(UsingValue::value)
}

/// Returns a context or page token. The component that issued the token decodes it later.
#[inline]
pub(super) fn token(
    option: Option<&Bindable<String>>,
    name: &str,
    values: &[BoundValue],
) -> PlanResult<Option<String>> {
    if option.is_none() {
        return Ok(None);
    }
    match text(option, name, values)? {
        Some(text) if text.len() > TOKEN_TEXT_BYTES_MAX => {
            Err(invalid("invalid context or page token: it is longer than any token that a server issues"))
        }
        token => Ok(token),
    }
}

/// Returns the value of `LIMIT` or `PER PARTITION LIMIT`.
#[inline]
pub(super) fn limit(
    option: Option<&Bindable<i128>>,
    name: &str,
    values: &[BoundValue],
) -> PlanResult<Option<u64>> {
    match UsingValue::of(option, name, values, integer)? {
        UsingValue::Absent => Ok(None),
        UsingValue::Value(rows) if (1..=i32::MAX.into()).contains(&rows) => Ok(u64::try_from(rows).ok()),
        _ => Err(invalid(format!("{name} must be at least 1 and at most {}", i32::MAX))),
    }
}

/// Returns the value of `SINCE`; `None` if it is absent, unset or null.
pub(super) fn since(option: Option<&Bindable<Since>>, values: &[BoundValue]) -> PlanResult<Option<Since>> {
    let decode = |bytes: &[u8]| Some(Since::Token(str::from_utf8(bytes).ok()?.to_owned()));
    UsingValue::of(option, "SINCE", values, decode).map(UsingValue::value)
}

/// Returns the value of `WAIT`; `None` if it is absent, unset or null.
pub(super) fn wait(
    option: Option<&Bindable<Duration>>,
    values: &[BoundValue],
) -> PlanResult<Option<Duration>> {
    let decode = |bytes: &[u8]| Some(CqlDuration::from_bytes(bytes)?.to_std().unwrap_or(Duration::MAX));
    match UsingValue::of(option, "WAIT", values, decode)?.value() {
        Some(wait) if wait > WATCH_WAIT_MAX => {
            Err(invalid(format!("WAIT must be between 0s and {}s", WATCH_WAIT_MAX.as_secs())))
        }
        wait => Ok(wait),
    }
}

/// Records the names and types of the options' bind markers, and checks the timeout.
pub(super) fn prepare(using: &UsingOptions, typer: &mut Typer<'_>) -> PlanResult<()> {
    if using.timeout.is_some_and(|timeout| timeout.is_zero() || timeout > TIMEOUT_MAX) {
        return Err(invalid(format!(
            "TIMEOUT must be greater than 0 and at most {} s",
            TIMEOUT_MAX.as_secs()
        )));
    }
    declare(typer, using.ttl_s.as_ref(), "[ttl]", &ColumnType::Int)?;
    declare(typer, using.timestamp_us.as_ref(), "[timestamp]", &ColumnType::Bigint)?;
    declare(typer, using.context.as_ref(), "[context]", &ColumnType::Text)?;
    declare(typer, using.after.as_ref(), "[after]", &ColumnType::Text)?;
    declare(typer, using.page.as_ref(), "[page]", &ColumnType::Text)?;
    declare(typer, using.request.as_ref(), "[request]", &ColumnType::Uuid)
}

/// Rejects options that belong to the conflict mode that the table does not use.
pub(super) fn check_conflict_mode(using: &UsingOptions, table: &TableDef) -> PlanResult<()> {
    let name = Quoted(&table.name);
    match table.conflicts {
        ConflictMode::Siblings if using.timestamp_us.is_some() => Err(invalid(format!(
            "TIMESTAMP requires a last_write_wins table, but {name} keeps siblings: use CONTEXT, or create the \
             table WITH conflicts = 'last_write_wins'"
        ))),
        ConflictMode::LastWriteWins if using.context.is_some() || using.after.is_some() => Err(invalid(
            format!("CONTEXT and AFTER require a siblings table, but {name} uses last_write_wins"),
        )),
        _ => Ok(()),
    }
}

fn reject_watch_options(using: &UsingOptions) -> PlanResult<()> {
    if using.since.is_some() || using.wait.is_some() {
        return Err(invalid("SINCE and WAIT apply only to WATCH"));
    }
    Ok(())
}

/// Rejects options that do not apply to `SELECT`.
pub(super) fn check_for_read(using: &UsingOptions) -> PlanResult<()> {
    reject_watch_options(using)?;
    let options = [
        ("SERIAL CONSISTENCY", using.serial.is_some(), "; use CONSISTENCY SERIAL with SELECT"),
        ("TTL", using.ttl_s.is_some(), ", not to SELECT"),
        ("CONTEXT", using.context.is_some(), "; use AFTER with SELECT"),
        ("TIMESTAMP", using.timestamp_us.is_some(), ", not to SELECT"),
        ("DURABILITY", using.durability.is_some(), ", not to SELECT"),
        ("REQUEST", using.request.is_some(), ", not to SELECT"),
    ];
    reject_clauses("applies only to writes", options)
}

/// Rejects options that apply only to reads.
pub(super) fn check_for_write(using: &UsingOptions) -> PlanResult<()> {
    reject_watch_options(using)?;
    let options = [
        ("AFTER", using.after.is_some(), "; use CONTEXT with writes"),
        ("PAGE", using.page.is_some(), ", not to writes"),
    ];
    reject_clauses("applies only to SELECT", options)
}

/// Rejects options that a conditional statement or batch cannot have.
pub(super) fn check_for_condition(using: &UsingOptions) -> PlanResult<()> {
    let is_buffered = using.durability == Some(Durability::Buffered);
    let conflicts = [
        ("TIMESTAMP", using.timestamp_us.is_some(), "gets its timestamp when it is decided"),
        (
            "CONTEXT",
            using.context.is_some(),
            "supersedes the versions that it has read; test one with IF CONTEXT",
        ),
        ("DURABILITY buffered", is_buffered, "is always synced"),
    ];
    reject_clauses("cannot be used with IF: a conditional write ", conflicts)
}

/// Returns the time to live in seconds, or 0 for no expiry.
#[inline]
pub(super) fn bind_ttl(using: &UsingOptions, table: &TableDef, values: &[BoundValue]) -> PlanResult<u32> {
    match UsingValue::of(using.ttl_s.as_ref(), "TTL", values, integer)? {
        UsingValue::Absent => Ok(table.default_time_to_live_s),
        UsingValue::Null => Ok(0),
        UsingValue::Value(n) => u32::try_from(n).ok().filter(|n| *n <= TTL_S_MAX).ok_or_else(|| {
            invalid(format!("TTL must be between 0 (no expiry) and {TTL_S_MAX} seconds, found {n}"))
        }),
    }
}

/// Fails if the TTL of a renewal is null or unset, which would make a row permanent by mistake.
pub(super) fn check_ttl_is_bound(using: &UsingOptions, values: &[BoundValue]) -> PlanResult<()> {
    match UsingValue::of(using.ttl_s.as_ref(), "TTL", values, integer)? {
        UsingValue::Value(_) => Ok(()),
        _ => Err(invalid("UPDATE without SET needs a TTL: bind 0 to remove the expiry")),
    }
}

#[inline]
pub(super) fn bind_timestamp(using: &UsingOptions, values: &[BoundValue]) -> PlanResult<Option<Micros>> {
    match UsingValue::of(using.timestamp_us.as_ref(), "TIMESTAMP", values, integer)? {
        UsingValue::Absent => Ok(None),
        UsingValue::Value(n) if (0..=i64::MAX.into()).contains(&n) => Ok(u64::try_from(n).ok().map(Micros)),
        _ => {
            Err(invalid("TIMESTAMP must be a non-negative number of microseconds since 1970, less than 2^63"))
        }
    }
}

#[inline]
pub(super) fn bind_request(using: &UsingOptions, values: &[BoundValue]) -> PlanResult<Option<Uuid>> {
    UsingValue::of(using.request.as_ref(), "REQUEST", values, |bytes| Uuid::from_slice(bytes).ok())
        .map(UsingValue::value)
}

/// Checks a write to a counter table.
pub(super) fn check_counter_write(statement: &WriteStatement) -> PlanResult<()> {
    let is_insert = matches!(statement.action, WriteAction::Insert { .. } | WriteAction::InsertJson { .. });
    let conflicts = [
        ("INSERT", is_insert, "use UPDATE with c = c + n"),
        ("IF", statement.condition.is_some(), "use a bigint column, to which IF can add"),
    ];
    reject_clauses("cannot be used with counters: ", conflicts)?;
    check_counter_options(&statement.using)
}

/// Checks the options of a write to a counter table, or of a batch of them.
pub(super) fn check_counter_options(using: &UsingOptions) -> PlanResult<()> {
    let conflicts = [
        ("TTL", using.ttl_s.is_some(), "they do not expire"),
        ("TIMESTAMP", using.timestamp_us.is_some(), "the server orders their writes"),
        ("CONTEXT", using.context.is_some(), "concurrent increments add up, and never conflict"),
        ("DURABILITY buffered", using.durability == Some(Durability::Buffered), "they are always synced"),
    ];
    reject_clauses("cannot be used with counters: ", conflicts)
}

/// Rejects the first clause that breaks a `rule`. Each entry has the name of a clause, whether the statement has it,
/// and a detail, which follows the name and the rule in the message.
fn reject_clauses<const N: usize>(rule: &str, clauses: [(&str, bool, &str); N]) -> PlanResult<()> {
    match clauses.into_iter().find(|(_, is_given, _)| *is_given) {
        Some((clause, _, detail)) => Err(invalid(format!("{clause} {rule}{detail}"))),
        None => Ok(()),
    }
}

/// Checks that a batch can write to `table`. `has_counters` tells whether its first statement writes counters.
pub(super) fn check_counters_in_batch(
    table: &TableDef,
    kind: BatchKind,
    has_counters: bool,
) -> PlanResult<()> {
    let problem = match (kind, table.has_counters()) {
        (BatchKind::Logged, true) => "has counters, which need a COUNTER or UNLOGGED batch",
        (BatchKind::Counter, false) => "has no counters, so it cannot be in a COUNTER batch",
        (_, is_counter) if is_counter != has_counters => {
            "needs another batch: counters cannot be mixed with other writes"
        }
        _ => return Ok(()),
    };
    Err(invalid(format!("table {} {problem}", Quoted(&table.name))))
}
