//! Classifies a statement before the shell sends it.

use dunlin_client::{ExactlyOnceStatement, TableName};
use dunlin_cql::Statement;
use dunlin_cql::syntax::statement::{
    CreateTable, DescribeStatement, RoleStatement, SchemaStatement, SessionStatement,
};

/// The properties of a statement that determine how the shell sends it and prints its result.
#[derive(Debug, Default, PartialEq)]
pub struct ShellStatementClass {
    /// Whether the statement may change state. Such a statement may have been applied if its response is lost.
    pub changes: bool,
    /// The form in which a conditional statement or counter update can be resent. Other changes are never resent.
    pub exactly_once: Option<ExactlyOnceStatement>,
    /// Whether that form changes counters that need no majority, as the session finds out before it sends it.
    pub may_count_twice: bool,
    /// The table of a conditional statement, whose result has some of its columns.
    pub conditional_table: Option<TableName>,
    /// Whether the statement may create, alter or drop a keyspace or table.
    pub changes_schema: bool,
    /// The parsed statement if it is a `CREATE TABLE`, and whether it has `IF NOT EXISTS`.
    pub created_table: Option<(CreateTable, bool)>,
    /// Name of the session setting that the statement changes, which must be reapplied on a new connection.
    pub setting: Option<&'static str>,
    /// Whether the response is text, such as help or CQL definitions, rather than data rows.
    pub is_text: bool,
}

impl ShellStatementClass {
    /// Classifies a statement. `None` is one that the shell cannot parse, which is assumed to change state.
    pub fn of(statement: Option<Statement>) -> ShellStatementClass {
        let Some(statement) = statement else {
            return ShellStatementClass { changes: true, ..ShellStatementClass::default() };
        };

        let setting = match statement {
            Statement::Use { .. } => Some("USE"),
            Statement::Session(SessionStatement::Consistency(Some(_))) => Some("CONSISTENCY"),
            Statement::Session(SessionStatement::SerialConsistency(Some(_))) => Some("SERIAL CONSISTENCY"),
            Statement::Session(SessionStatement::Paging(_)) => Some("PAGING"),
            Statement::Session(SessionStatement::Tracing(_)) => Some("TRACING"),
            Statement::Session(SessionStatement::Login { .. }) => Some("LOGIN"),
            _ => None,
        };

        let changes_schema = matches!(statement, Statement::Schema { .. });
        let changes = match &statement {
            Statement::Role(role) => !matches!(role, RoleStatement::List(_)),
            other => changes_schema || matches!(other, Statement::Write(_) | Statement::Batch { .. }),
        };

        let is_text = match &statement {
            Statement::Help(_) => true,
            Statement::Describe(target) => !matches!(
                target,
                DescribeStatement::Keyspaces
                    | DescribeStatement::Tables
                    | DescribeStatement::Types
                    | DescribeStatement::Cluster
                    | DescribeStatement::Replicas { .. }
            ),
            _ => false,
        };

        let conditional_table = statement
            .writes()
            .iter()
            .find(|write| write.condition.is_some())
            .map(|write| write.table.clone());
        let created_table = match &statement {
            Statement::Schema { statement: SchemaStatement::CreateTable(create), if_needed } => {
                Some((create.clone(), *if_needed))
            }
            _ => None,
        };

        ShellStatementClass {
            changes,
            exactly_once: ExactlyOnceStatement::of(statement),
            may_count_twice: false,
            conditional_table,
            changes_schema,
            created_table,
            setting,
            is_text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class_of(text: &str) -> ShellStatementClass {
        ShellStatementClass::of(dunlin_cql::parse(text).ok())
    }

    #[test]
    fn writes_are_distinguished_from_reads() {
        for (text, changes) in [
            ("SELECT * FROM kv", false),
            ("EXPLAIN SELECT * FROM kv WHERE key = 'a'", false),
            ("DESCRIBE TABLES", false),
            ("USE x", false),
            ("SHOW SESSION", false),
            ("INSERT INTO kv (key, value) VALUES ('a', 'b')", true),
            ("DELETE FROM kv WHERE key = 'a'", true),
            ("BEGIN BATCH DELETE FROM kv WHERE key = 'a'; APPLY BATCH", true),
            ("TRUNCATE kv", true),
            ("DROP TABLE kv", true),
            ("GRANT SELECT ON kv TO ann", true),
            ("GRANT readers TO ann", true),
            ("LIST ROLES", false),
            ("FROBNICATE", true),
        ] {
            assert_eq!(class_of(text).changes, changes, "{text}");
        }
        assert_eq!(class_of("CONSISTENCY ONE").setting, Some("CONSISTENCY"));
        assert_eq!(class_of("CONSISTENCY").setting, None);
        assert!(class_of("HELP").is_text && class_of("DESCRIBE SCHEMA").is_text);
        assert!(!class_of("DESCRIBE TABLES").is_text && !class_of("SELECT statement FROM t").is_text);
    }
}
