//! Retry policy: based on whether the statement may have been applied and whether it is idempotent. Also
//! the time limits of attempts, and request ids for conditional statements and counter updates given as text.

use crate::error::ClientError;
use dunlin_cql::limits::TIMEOUT_MAX;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::{Bindable, ColumnUpdate, UsingOptions, WriteAction, WriteStatement};
use dunlin_cql::syntax::term::Term;
use dunlin_cql::{Literal, Statement};
use dunlin_types::mutation::BatchKind;
use dunlin_types::{Backoff, Consistency, ErrorCode, SerialConsistency};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;
use uuid::Uuid;

/// Time after the first attempt of a conditional statement or counter update during which nodes recognise a retry by
/// its request id. A later retry may be applied again.
pub const RETRY_WINDOW: Duration = Duration::from_secs(120);

/// Idempotence of a statement, which determines when it may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Idempotence {
    /// A retry could apply the statement twice, so it is retried only if it was certainly not applied.
    NotIdempotent,
    /// The write carries a request id that nodes deduplicate, so it is retried even if it may have been
    /// applied.
    Deduplicated,
    /// The write goes through Paxos with a request id, so it is retried within [`RETRY_WINDOW`].
    ExactlyOnce,
    /// The statement modifies nothing and is always safe to retry.
    ReadOnly,
}

/// Backoff after an attempt that may have been applied or whose replicas failed. Its maximum also limits the
/// delay that a node requests.
pub(crate) const BACKOFF: Backoff =
    Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(2) };

/// Returns the delay before the next attempt, or `None` if the statement must not be retried. `failed` is the
/// number of failed attempts so far (at least 1), and `has_untried` says whether an untried node is
/// available.
pub(crate) fn retry_delay(
    idempotence: Idempotence,
    error: &ClientError,
    failed: u32,
    has_untried: bool,
) -> Option<Duration> {
    let backoff = || BACKOFF.delay(failed - 1);
    let failure = match error {
        // Nothing was sent, so try another node immediately.
        ClientError::Connect { .. } | ClientError::Handshake { .. } | ClientError::Busy { .. } => {
            return Some(Duration::ZERO);
        }
        ClientError::Broken { .. } | ClientError::NoResponse { .. } => {
            // The statement may have been applied before the reply was lost.
            return (idempotence != Idempotence::NotIdempotent).then(backoff);
        }
        ClientError::Failed(failure) => failure,
        _ => return None,
    };

    match (idempotence, failure.kind()?) {
        // This arm must come first: the next ones retry regardless of idempotence.
        (Idempotence::NotIdempotent, _) if failure.maybe_applied() => None,
        // Readiness is specific to one node, so there is no reason to wait before trying another.
        (_, ErrorCode::NotReady) if has_untried => Some(Duration::ZERO),
        (_, ErrorCode::NotReady | ErrorCode::Overloaded) => {
            Some(failure.retry_after().unwrap_or(BACKOFF.initial).min(BACKOFF.max))
        }
        (
            Idempotence::Deduplicated | Idempotence::ExactlyOnce,
            ErrorCode::WriteTimeout | ErrorCode::WriteFailure,
        ) => Some(backoff()),
        // The node may be on the minority side of a network partition.
        (Idempotence::ExactlyOnce, ErrorCode::Unavailable) if has_untried => Some(Duration::ZERO),
        (Idempotence::ReadOnly, _) if failure.is_temporary() => Some(Duration::ZERO),
        _ => None,
    }
}

/// Returns the server-side timeout for a call: its full timeout, or half for a retryable call, which is what
/// one attempt gets. The result is reduced slightly, so that the node's more informative timeout error
/// arrives before the client times out.
pub(crate) fn server_timeout(timeout: Option<Duration>, idempotence: Idempotence) -> Option<Duration> {
    let attempt = match idempotence {
        Idempotence::NotIdempotent => timeout?,
        _ => timeout? / 2,
    };
    let less = attempt - (attempt / 10).min(Duration::from_millis(100));
    Some(Duration::from_millis(less.as_millis() as u64).clamp(Duration::from_millis(1), TIMEOUT_MAX))
}

/// Measures time on two clocks, because the monotonic clock stops while the machine is suspended, and the wall clock
/// can be set back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DualStopwatch {
    monotonic: Instant,
    wall: SystemTime,
}

impl DualStopwatch {
    pub(crate) fn start() -> DualStopwatch {
        DualStopwatch { monotonic: Instant::now(), wall: SystemTime::now() }
    }

    /// Returns the larger of the two measurements.
    pub(crate) fn elapsed(&self) -> Duration {
        self.monotonic.elapsed().max(self.wall.elapsed().unwrap_or_default())
    }
}

/// A conditional statement or counter update with a request id. However often it is sent within
/// [`RETRY_WINDOW`], it is evaluated once and has the same result, unless one of its [`Self::counter_tables`]
/// [has available counters](crate::TableSchema::has_available_counters).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExactlyOnceStatement {
    /// The statement with `USING REQUEST`, terminated by `;` and a newline.
    pub text: String,
    /// The request id.
    pub request: Uuid,
    /// Whether the statement names a local consistency level. At such a level, which may also be the session's, only
    /// the data centre of the first attempt recognises a retry.
    pub is_local: bool,
    /// The tables that the statement changes without a condition, each once. They have counters if it is valid.
    pub counter_tables: Vec<TableName>,
}

impl ExactlyOnceStatement {
    /// Adds a new request id to a statement, unless it has one. Returns `None` unless the statement has `IF`, adds
    /// or subtracts an integer literal, or is a counter batch.
    ///
    /// Nodes reject the id as INVALID if the key has a function such as `uuid()`.
    pub fn of(mut statement: Statement) -> Option<ExactlyOnceStatement> {
        let mut counter_tables = Vec::new();
        if statement.writes().iter().all(|write| write.condition.is_none()) {
            for WriteStatement { table, .. } in statement.writes() {
                if !counter_tables.contains(table) {
                    counter_tables.push(table.clone());
                }
            }
        }

        let (using, members) = match &mut statement {
            Statement::Write(write) if uses_paxos(write) => (&mut write.using, &[][..]),
            Statement::Batch { kind, using, writes }
                if *kind == BatchKind::Counter || writes.iter().any(uses_paxos) =>
            {
                (using, &writes[..])
            }
            _ => return None,
        };
        if members.iter().any(|write| write.using.request.is_some()) {
            return None;
        }
        let is_local = is_local(using, None) || members.iter().any(|write| is_local(&write.using, None));
        // A version 7 UUID starts with the time, so replicas store new ids next to each other.
        match *using.request.get_or_insert_with(|| Bindable::Given(Uuid::now_v7())) {
            Bindable::Given(request) => Some(ExactlyOnceStatement {
                text: format!("{statement};\n"),
                request,
                is_local,
                counter_tables,
            }),
            Bindable::Marker(_) => None,
        }
    }
}

fn uses_paxos(write: &WriteStatement) -> bool {
    // Without a condition, an integer can only be added to a counter.
    let is_increment = |(_, update): &(String, ColumnUpdate)| match update {
        ColumnUpdate::Add(term) | ColumnUpdate::Subtract(term) => {
            matches!(term, Term::Literal(Literal::Integer(_)))
        }
        _ => false,
    };
    write.condition.is_some()
        || matches!(&write.action, WriteAction::Update { assignments, .. } if assignments.iter().any(is_increment))
}

/// Returns whether a statement with these options has a local level, in a session with the level `default`.
pub(crate) fn is_local(using: &UsingOptions, default: Option<Consistency>) -> bool {
    using.consistency.or(default).is_some_and(Consistency::is_local)
        || using.serial == Some(SerialConsistency::LocalSerial)
}

/// Like [`is_local`], for the text of a statement.
pub(crate) fn is_local_text(text: &str, default: Option<Consistency>) -> bool {
    const KEYWORD: &[u8] = b"CONSISTENCY";
    let has_level = text.as_bytes().windows(KEYWORD.len()).any(|word| word.eq_ignore_ascii_case(KEYWORD));
    match has_level.then(|| dunlin_cql::parse(text)) {
        Some(Ok(Statement::Select(select) | Statement::Watch(select))) => is_local(&select.using, default),
        Some(Ok(Statement::Write(write))) => is_local(&write.using, default),
        Some(Ok(Statement::Batch { using, writes, .. })) => {
            let default = using.consistency.or(default);
            is_local(&using, default) || writes.iter().any(|write| is_local(&write.using, default))
        }
        _ => default.is_some_and(Consistency::is_local),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_clock_can_hide_elapsed_time() {
        let (now, step) = (DualStopwatch::start(), Duration::from_secs(5));
        let suspended = DualStopwatch { wall: now.wall - step, ..now };
        let set_back = DualStopwatch { monotonic: now.monotonic - step, wall: now.wall + step };
        assert!(suspended.elapsed() >= step && set_back.elapsed() >= step);
    }

    fn of(text: &str) -> Option<ExactlyOnceStatement> {
        ExactlyOnceStatement::of(dunlin_cql::parse(text).unwrap())
    }

    #[test]
    fn only_paxos_statements_get_an_id_and_keep_it() {
        for (text, is_local) in [
            ("INSERT INTO t (k) VALUES (1) IF NOT EXISTS USING TTL 5", Some(false)),
            ("DELETE FROM t USING SERIAL CONSISTENCY LOCAL_SERIAL WHERE k = 1 IF v != 2", Some(true)),
            ("UPDATE t USING CONSISTENCY LOCAL_ONE SET n = n + -1 WHERE k = 1", Some(true)),
            ("BEGIN COUNTER BATCH DELETE FROM t WHERE k = 1; APPLY BATCH", Some(false)),
            ("BEGIN BATCH DELETE FROM t WHERE k = 1; APPLY BATCH", None),
            ("UPDATE t SET l = l + [1] WHERE k = 1", None),
            ("DROP TABLE IF EXISTS t", None),
        ] {
            let once = of(text);
            assert_eq!(once.as_ref().map(|once| once.is_local), is_local, "{text}");
            assert_eq!(once.as_ref().and_then(|once| of(&once.text)), once);
        }
    }
}
