//! Request ids for conditional statements and counter updates that are given as text.

use dunlin_cql::syntax::statement::{Bindable, ColumnUpdate, UsingOptions, WriteAction, WriteStatement};
use dunlin_cql::syntax::term::Term;
use dunlin_cql::{Literal, Statement};
use dunlin_types::mutation::BatchKind;
use dunlin_types::{Consistency, SerialConsistency};
use std::time::SystemTime;
use uuid::Uuid;

/// A conditional statement or counter update with a request id. However often it is sent within
/// [`crate::RETRY_WINDOW`], it is evaluated once and has the same result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExactlyOnceStatement {
    /// The statement with `USING REQUEST`, terminated by `;` and a newline.
    pub text: String,
    /// The request id.
    pub request: Uuid,
    /// Whether the statement names a local consistency level. At such a level, which may also be the session's, only
    /// the data centre of the first attempt recognises a retry.
    pub is_local: bool,
}

impl ExactlyOnceStatement {
    /// Adds a new request id to a statement, unless it has one. Returns `None` unless the statement has `IF`, adds
    /// or subtracts an integer literal, or is a counter batch.
    ///
    /// Nodes reject the id as INVALID if the key has a function such as `uuid()`.
    pub fn of(mut statement: Statement) -> Option<ExactlyOnceStatement> {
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
        let is_local = is_local(using) || members.iter().any(|write| is_local(&write.using));
        match *using.request.get_or_insert_with(|| Bindable::Given(new_request_id())) {
            Bindable::Given(request) => {
                Some(ExactlyOnceStatement { text: format!("{statement};\n"), request, is_local })
            }
            Bindable::Marker(_) => None,
        }
    }
}

/// Returns a version 7 UUID (RFC 9562). It starts with the time, so that replicas store new ids next to each other.
pub(crate) fn new_request_id() -> Uuid {
    let millis = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let random = Uuid::new_v4().as_u128() & (u128::MAX >> 48);
    uuid::Builder::from_u128((millis << 80) | random).with_version(uuid::Version::SortRand).into_uuid()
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

fn is_local(using: &UsingOptions) -> bool {
    using.consistency.is_some_and(Consistency::is_local)
        || using.serial == Some(SerialConsistency::LocalSerial)
}

#[cfg(test)]
mod tests {
    use super::*;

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
