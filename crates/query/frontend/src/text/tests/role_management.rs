//! Tests of membership, permissions on roles, imported password hashes and `system_auth`.

use super::roles::node_with_roles;
use super::session::TestShell;
use super::{TestNode, run};
use dunlin_cql::syntax::statement::PermissionGrant;
use dunlin_planner::operation::{RoleChange, SchemaChange, SetRole};
use dunlin_query::ClientBackend;
use dunlin_types::ErrorCode::{self, Invalid, Unauthenticated, Unauthorized};
use dunlin_types::schema::role::{Permission, Resource, Secret};
use std::time::Duration;

/// The hash that Cassandra 5.0.9 stored for the password `p`.
const BCRYPT: &str = "$2a$10$zqJQTQsfHNAOe6boiEMCNeTKoiwZeDCJ/T0EWO75ucSGhArIutHRi";
/// The hash that Cassandra 5.0.9 stored for the empty password, with which it lets nobody log in.
const BCRYPT_OF_EMPTY: &str = "$2a$10$FxclugunE7bkECvmicixL.5jb.u798snzdGS6VJOrg1vCd0QjGTSy";

/// Checks that each statement ends with the error `code`, or succeeds if that is `None`.
async fn expect(shell: &mut TestShell, code: Option<ErrorCode>, statements: &[&str]) {
    for statement in statements {
        let reply = shell.reply(statement).await;
        assert_eq!(reply.code(), code, "{statement}: {reply:?}");
    }
}

/// Returns the rows of a result, each with spaces between its cells.
async fn rows(shell: &mut TestShell, statement: &str) -> Vec<String> {
    let text = shell.text(statement).await;
    text.lines().filter_map(|line| line.strip_prefix("ROW\t")).map(|row| row.replace('\t', " ")).collect()
}

#[test]
fn members_inherit_permissions_and_superuser_status() {
    run(async {
        let (_node, mut admin, mut ann) = node_with_roles().await;
        let groups =
            ["CREATE ROLE readers", "CREATE ROLE staff", "GRANT readers TO staff", "GRANT staff TO ann"];
        expect(&mut admin, None, &groups).await;
        expect(&mut admin, None, &["GRANT SELECT ON KEYSPACE dunlin TO readers"]).await;
        expect(&mut ann, None, &["SELECT * FROM kv", "LIST ALL OF readers"]).await;
        expect(&mut ann, Some(Unauthorized), &["TRUNCATE kv", "REVOKE staff FROM ann", "LIST ALL"]).await;
        assert_eq!(rows(&mut ann, "LIST ROLES").await.len(), 3);
        assert_eq!(
            rows(&mut ann, "LIST ROLES NORECURSIVE").await,
            ["ann false true {} ALL", "staff false false {} ALL"]
        );
        assert_eq!(
            rows(&mut ann, "LIST SELECT ON kv OF ann").await,
            ["readers readers <keyspace dunlin> SELECT"]
        );
        ann.check("LIST SELECT ON kv OF ann NORECURSIVE", "OK\n").await;
        let invalid = [
            "GRANT ann TO readers",
            "GRANT ann TO ann",
            "GRANT staff TO ann",
            "GRANT absent TO ann",
            "LIST ALL ON ROLE absent",
            "REVOKE readers FROM ann",
            "CREATE ROLE staff",
        ];
        expect(&mut admin, Some(Invalid), &invalid).await;

        expect(&mut admin, None, &["ALTER ROLE readers WITH SUPERUSER = true"]).await;
        assert_eq!(rows(&mut ann, "LIST USERS").await, ["admin true ALL", "ann true ALL"]);
        expect(&mut ann, Some(Unauthorized), &["ALTER ROLE readers WITH SUPERUSER = false"]).await;
        expect(&mut ann, Some(Invalid), &["DROP ROLE ann"]).await;
        expect(&mut admin, None, &["DROP ROLE staff", "CREATE ROLE staff WITH SUPERUSER = true"]).await;
        expect(&mut ann, Some(Unauthorized), &["SELECT * FROM kv"]).await;
    });
}

#[test]
fn role_manages_the_roles_it_creates_but_cannot_become_a_superuser() {
    run(async {
        let (_node, mut admin, mut ann) = node_with_roles().await;
        let setup = ["GRANT CREATE ON ALL ROLES TO ann", "CREATE ROLE other", "CREATE USER root SUPERUSER"];
        expect(&mut admin, None, &setup).await;
        expect(
            &mut ann,
            None,
            &["CREATE ROLE made", "ALTER ROLE made WITH LOGIN = true", "GRANT made TO other"],
        )
        .await;
        let granted =
            ["ALTER", "DROP", "AUTHORIZE", "DESCRIBE"].map(|name| format!("ann ann <role made> {name}"));
        assert_eq!(rows(&mut ann, "LIST ALL ON ROLE made OF ann NORECURSIVE").await, granted);
        expect(
            &mut ann,
            Some(Unauthorized),
            &["CREATE ROLE IF NOT EXISTS x WITH SUPERUSER = true", "DROP ROLE other"],
        )
        .await;
        expect(&mut ann, None, &["DROP ROLE made"]).await;
        assert_eq!(rows(&mut ann, "LIST ALL OF ann").await, ["ann ann <all roles> CREATE"]);

        expect(&mut admin, None, &["GRANT ALL ON ALL ROLES TO ann", "GRANT root TO other"]).await;
        expect(
            &mut ann,
            None,
            &["ALTER ROLE IF EXISTS absent WITH LOGIN = true", "DROP USER IF EXISTS absent"],
        )
        .await;
        let escalations = [
            "GRANT root TO ann",
            "GRANT other TO ann",
            "ALTER ROLE other WITH LOGIN = true",
            "DROP ROLE root",
        ];
        expect(&mut ann, Some(Unauthorized), &escalations).await;
    });
}

#[test]
fn role_change_in_flight_cannot_undo_a_revocation() {
    run(async {
        let (node, mut admin, _ann) = node_with_roles().await;
        let name = || "ann".to_owned();
        let (permissions, on) = (vec![Permission::Select], Resource::AllKeyspaces);
        let grant = RoleChange::Grant(PermissionGrant { is_grant: true, permissions, on, role: name() });
        let promote =
            RoleChange::Set(SetRole { name: "bob".to_owned(), superuser: Some(true), ..SetRole::default() });
        expect(&mut admin, None, &["CREATE ROLE bob"]).await;
        for (options, expected) in [
            ("SUPERUSER = false", Some(Unauthorized)),
            ("SUPERUSER = true AND LOGIN = false", Some(Unauthenticated)),
            ("LOGIN = true", None),
        ] {
            expect(&mut admin, None, &[&format!("ALTER ROLE ann WITH {options}")]).await;
            for change in [&grant, &promote] {
                let change = Box::new(SchemaChange::Role(change.clone()));
                let late = SchemaChange::RequestedBy { role: name(), password: None, change };
                let outcome = node.backend.change_schema(late, false, Duration::MAX).await;
                assert_eq!(outcome.err().map(|error| error.code), expected, "{options}");
            }
        }
    });
}

#[test]
fn errors_do_not_reveal_which_roles_exist() {
    run(async {
        let (_node, mut admin, mut ann) = node_with_roles().await;
        expect(&mut admin, None, &["CREATE USER payroll SUPERUSER"]).await;
        for statement in [
            "CREATE ROLE #",
            "CREATE USER IF NOT EXISTS #",
            "ALTER ROLE # WITH PASSWORD = 'x'",
            "ALTER USER IF EXISTS # NOSUPERUSER",
            "DROP ROLE #",
            "DROP ROLE IF EXISTS #",
            "GRANT SELECT ON kv TO #",
            "REVOKE DROP ON ROLE # FROM ann",
            "GRANT # TO ann",
            "REVOKE ann FROM #",
            "LIST ROLES OF #",
            "LIST ALL OF #",
            "LIST ALL ON ROLE # OF ann",
            "SELECT * FROM system_auth.roles WHERE role = '#'",
        ] {
            let existing = ann.text(&statement.replace('#', "payroll")).await;
            let missing = ann.text(&statement.replace('#', "payrolls")).await;
            assert_eq!(missing.replace("payrolls", "#"), existing.replace("payroll", "#"), "{statement}");
        }
    });
}

#[test]
fn imported_hashes_are_verified_and_their_cost_is_limited() {
    run(async {
        let (node, mut admin, _ann) = node_with_roles().await;
        let own =
            rows(&mut admin, "SELECT salted_hash FROM system_auth.roles WHERE role = 'ann'").await.concat();
        let create = |name: &str, hash: &str| format!("CREATE USER {name} WITH HASHED PASSWORD '{hash}'");
        expect(&mut admin, None, &[&create("bob", BCRYPT), &create("cat", &own)]).await;
        expect(&mut admin, None, &[&create("dan", BCRYPT_OF_EMPTY)]).await;
        let mut shell = TestShell::new(&node);
        expect(&mut shell, Some(Unauthenticated), &["LOGIN 'bob' 'q'", "LOGIN 'dan' ''"]).await;
        expect(&mut shell, None, &["LOGIN 'bob' 'p'", "LOGIN 'cat' 'secret'"]).await;
        for hash in ["junk", &BCRYPT.replace("$10$", "$13$"), &own.replace("t=2", "t=2000")] {
            expect(&mut admin, Some(Invalid), &[&create("eve", hash)]).await;
        }
    });
}

#[test]
fn system_auth_needs_a_grant_of_its_own() {
    run(async {
        let (_node, mut admin, mut ann) = node_with_roles().await;
        let setup =
            ["CREATE ROLE staff", "GRANT staff TO ann", "GRANT SELECT, ALTER ON ALL KEYSPACES TO staff"];
        expect(&mut admin, None, &setup).await;
        let restricted = ["SELECT * FROM system_auth.roles", "SELECT * FROM system_views.settings"];
        expect(&mut ann, Some(Unauthorized), &restricted).await;
        let grants =
            ["GRANT SELECT ON KEYSPACE system_auth TO ann", "GRANT SELECT ON system_views.settings TO ann"];
        expect(&mut admin, None, &grants).await;
        expect(&mut ann, None, &restricted).await;
        assert_eq!(rows(&mut ann, "SELECT * FROM system_auth.role_members").await, ["staff ann"]);
        let permissions = "SELECT * FROM system_auth.role_permissions WHERE role = 'staff'";
        assert_eq!(rows(&mut ann, permissions).await, ["staff data {'ALTER', 'SELECT'}"]);
    });
}

#[test]
fn roles_are_read_only_and_show_no_hashes_while_logins_are_off() {
    run(async {
        let node = TestNode::start().await;
        let password = Some(Secret(BCRYPT.to_owned()));
        let ann = SetRole { name: "ann".to_owned(), is_new: true, password, ..SetRole::default() };
        for change in [SchemaChange::Role(RoleChange::Set(ann)), SchemaChange::RequireLogins(false)] {
            node.backend.change_schema(change, false, Duration::MAX).await.unwrap();
        }
        let mut shell = TestShell::new(&node);
        for change in ["GRANT SELECT ON kv TO ann", "ALTER ROLE ann WITH LOGIN = true", "DROP ROLE ann"] {
            let reply = shell.text(change).await;
            assert!(reply.contains("roles require authentication"), "{change}: {reply}");
        }
        let shown = rows(&mut shell, "SELECT role, salted_hash FROM system_auth.roles").await.concat();
        assert!(shown.starts_with("ann ") && !shown.contains(BCRYPT), "{shown}");
    });
}
