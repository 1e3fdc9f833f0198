//! Tests of authentication and authorisation in the text protocol.

use super::session::TestShell;
use super::{SUPERUSER_PASSWORD, TestNode, run};
use dunlin_planner::operation::{RoleChange, SchemaChange, SetRole};
use dunlin_query::{ClientBackend, FileSecret};
use dunlin_types::ErrorCode;
use std::time::Duration;

/// Starts a node with authentication enabled. Returns it with sessions for the superuser and for a role
/// without permissions.
pub(super) async fn node_with_roles() -> (TestNode, TestShell, TestShell) {
    let node = TestNode::start().await;
    node.enable_authentication();
    let (mut admin, mut ann) = (TestShell::new(&node), TestShell::new(&node));
    admin.check(&format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'"), "OK\n").await;
    admin.check("CREATE ROLE ann WITH PASSWORD = 'secret' AND LOGIN = true", "OK\n").await;
    ann.check("LOGIN 'ann' 'secret'", "OK\n").await;
    (node, admin, ann)
}

#[test]
fn unauthenticated_client_learns_nothing() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        let mut shell = TestShell::new(&node);
        let rejected = "ERROR·UNAUTHENTICATED·log in first: LOGIN 'user' 'password'·applied=no\n";
        for statement in [
            "SELECT * FROM kv WHERE key = 'a'",
            "SELECT * FROM nothing",
            "SELECT * FROM system.local",
            "USE dunlin",
            "DESCRIBE SCHEMA",
            "LIST ROLES",
            "CREATE ROLE ann",
            "BEGIN BATCH APPLY BATCH",
            "LOGIN ann secret",
            "DROP TABLE IF EXISTS nothing",
        ] {
            shell.check(statement, rejected).await;
        }
        shell.check(&format!("SELECT '{}'", "x".repeat(20_000)), rejected).await;
        shell.check("CONSISTENCY ONE", "OK\n").await;
        assert!(shell.text("HELP LOGIN").await.starts_with("COLUMNS\thelp"));
        let wrong = "ERROR·UNAUTHENTICATED·Provided username and/or password are incorrect·applied=no\n";
        shell.check("LOGIN 'admin' 'secret'", wrong).await;
        shell.check("LOGIN 'nobody' 'secret'", wrong).await;
        shell.check("LIST ROLES", rejected).await;
        shell.check(&format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'"), "OK\n").await;
        shell
            .check(
                "LIST ROLES",
                "COLUMNS·role·super·login·options·datacenters\nROW·admin·true·true·{}·ALL\nEND·rows=1\n",
            )
            .await;
    });
}

#[test]
fn keyspace_permission_covers_its_tables() {
    run(async {
        let (_node, mut admin, mut ann) = node_with_roles().await;
        admin.check("GRANT SELECT, AUTHORIZE ON KEYSPACE dunlin TO ann", "OK\n").await;
        assert_eq!(ann.reply("SELECT * FROM lww").await.code(), None);
        let still_has = "WARNING·role ann was not granted any of these permissions directly on table dunlin.kv: LIST ALL PERMISSIONS OF ann shows its permissions\nOK\n";
        admin.check("REVOKE SELECT ON kv FROM ann", still_has).await;
        admin.check("CREATE ROLE bob", "OK\n").await;
        ann.check("GRANT SELECT ON kv TO bob", "OK\n").await;
        let no_modify = "ERROR·UNAUTHORIZED·User ann has no MODIFY permission on <table dunlin.kv> or any of its parents·applied=no\n";
        ann.check("GRANT MODIFY ON kv TO bob", no_modify).await;
        admin
            .check(
                "LIST SELECT PERMISSION ON kv",
                "COLUMNS·role·username·resource·permission\nROW·ann·ann·<keyspace dunlin>·SELECT\nROW·bob·bob·<table dunlin.kv>·SELECT\nEND·rows=2\n",
            )
            .await;
        ann.check(
            "LIST ROLES",
            "COLUMNS·role·super·login·options·datacenters\nROW·ann·false·true·{}·ALL\nEND·rows=1\n",
        )
        .await;
        assert_eq!(ann.reply("LIST ROLES OF bob").await.code(), Some(ErrorCode::Unauthorized));
    });
}

#[test]
fn role_gets_all_permissions_only_on_objects_it_creates() {
    run(async {
        let (_node, mut admin, mut ann) = node_with_roles().await;
        admin.check("GRANT CREATE ON KEYSPACE dunlin TO ann", "OK\n").await;
        ann.check("CREATE TABLE mine (k text PRIMARY KEY)", "OK\n").await;
        for statement in
            ["SELECT * FROM mine", "ALTER TABLE mine WITH comment = 'x'", "GRANT SELECT ON mine TO ann"]
        {
            assert_eq!(ann.reply(statement).await.code(), None, "{statement}");
        }
        // This table already exists and was created by another user.
        ann.check("CREATE TABLE IF NOT EXISTS kv (key text PRIMARY KEY, value text)", "OK\n").await;
        assert_eq!(ann.reply("SELECT * FROM kv").await.code(), Some(ErrorCode::Unauthorized));
        ann.check("DROP TABLE mine", "OK\n").await;
        let left =
            "COLUMNS·role·username·resource·permission\nROW·ann·ann·<keyspace dunlin>·CREATE\nEND·rows=1\n";
        admin.check("LIST ALL PERMISSIONS OF ann", left).await;
    });
}

#[test]
fn role_can_change_only_its_own_password() {
    run(async {
        let (node, mut admin, mut ann) = node_with_roles().await;
        for statement in [
            "ALTER ROLE ann WITH SUPERUSER = true",
            "ALTER ROLE ann WITH LOGIN = true",
            "ALTER ROLE ann WITH OPTIONS = {}",
            "CREATE ROLE eve",
            "DROP ROLE ann",
        ] {
            assert_eq!(ann.reply(statement).await.code(), Some(ErrorCode::Unauthorized), "{statement}");
        }
        ann.check("ALTER ROLE ann WITH PASSWORD = 'other'", "OK\n").await;
        let mut again = TestShell::new(&node);
        again
            .check(
                "LOGIN 'ann' 'secret'",
                "ERROR·UNAUTHENTICATED·Provided username and/or password are incorrect·applied=no\n",
            )
            .await;
        again.check("LOGIN 'ann' 'other'", "OK\n").await;
        admin.check("ALTER ROLE ann WITH SUPERUSER = true", "OK\n").await;
        again.check("CREATE ROLE eve", "OK\n").await;
        // This role has no password and may not log in.
        again
            .check(
                "LOGIN 'eve' ''",
                "ERROR·UNAUTHENTICATED·Provided username and/or password are incorrect·applied=no\n",
            )
            .await;
    });
}

#[test]
fn dropped_role_loses_open_sessions_even_if_recreated() {
    run(async {
        let (_node, mut admin, mut ann) = node_with_roles().await;
        admin.check("GRANT ALL ON ALL KEYSPACES TO ann", "OK\n").await;
        let select = "SELECT * FROM kv WHERE key = 'a'";
        assert_eq!(ann.reply(select).await.code(), None);
        let gone = "ERROR·UNAUTHORIZED·role ann was dropped or is no longer allowed to log in·applied=no\n";
        admin.check("ALTER ROLE ann WITH LOGIN = false", "OK\n").await;
        ann.check(select, gone).await;
        admin.check("ALTER ROLE ann WITH LOGIN = true", "OK\n").await;
        assert_eq!(ann.reply(select).await.code(), None);
        admin.check("DROP ROLE ann", "OK\n").await;
        ann.check(select, gone).await;
        admin
            .check("CREATE ROLE ann WITH LOGIN = true AND SUPERUSER = true AND PASSWORD = 'x'", "OK\n")
            .await;
        ann.check(select, gone).await;
    });
}

#[test]
fn roles_require_authentication_to_be_enabled() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let reply = shell.text("CREATE ROLE ann WITH LOGIN = true").await;
        assert!(reply.contains("client.superuser_file"), "{reply}");
        shell.check("LIST ROLES", "COLUMNS·role·super·login·options·datacenters\nEND·rows=0\n").await;
    });
}

#[test]
fn password_change_revokes_existing_logins() {
    run(async {
        let (node, mut admin, mut ann) = node_with_roles().await;
        admin.check("GRANT SELECT ON kv TO ann", "OK\n").await;
        let old_hash = node.services.view().schema.role("ann").unwrap().password.clone().unwrap();
        let planned_before = ann.session.prepare("SELECT * FROM kv").await.unwrap();
        admin.check("ALTER ROLE ann WITH PASSWORD = 'new'", "OK\n").await;

        let ended = "ERROR·UNAUTHENTICATED·the password of ann has changed since this login: log in again·applied=no\n";
        for statement in
            ["SELECT * FROM kv", "SELECT * FROM kw", "USE dunlin", "ALTER ROLE ann WITH PASSWORD = 'x'"]
        {
            ann.check(statement, ended).await;
        }
        assert_eq!(ann.session.run(planned_before).await.code(), Some(ErrorCode::Unauthenticated));

        // A change that was authorised just before, and reaches the schema just after.
        let late = SetRole { name: "ann".to_owned(), password: Some(old_hash.clone()), ..SetRole::default() };
        let late = SchemaChange::RequestedBy {
            role: "ann".to_owned(),
            password: Some(old_hash),
            change: Box::new(SchemaChange::Role(RoleChange::Set(late))),
        };
        let late = node.backend.change_schema(late, false, Duration::MAX);
        assert_eq!(late.await.unwrap_err().code, ErrorCode::Unauthenticated);

        ann.check("LOGIN 'ann' 'new'", "OK\n").await;
        assert_eq!(ann.reply("SELECT * FROM kv").await.code(), None);
    });
}

#[test]
fn certificate_login_ends_when_it_expires_or_its_role_may_not_log_in() {
    run(async {
        let (node, mut admin, _) = node_with_roles().await;
        let certified = |role: &str, until_s| {
            let mut shell = TestShell::new(&node);
            let subject = dunlin_transport::tls::ClientSubject { role: role.to_owned(), until_s };
            shell.session.accept_certificate(dunlin_query::logins::AuthenticatedUser::of_subject(subject));
            shell
        };
        let (select, mut ann) = ("SELECT * FROM kv", certified("ann", i64::MAX));
        assert_eq!(ann.reply(select).await.code(), Some(ErrorCode::Unauthorized));
        admin.check("GRANT SELECT ON kv TO ann", "OK\n").await;
        admin.check("ALTER ROLE ann WITH PASSWORD = 'new'", "OK\n").await;
        assert_eq!(ann.reply(select).await.code(), None);
        let set_password = "ALTER ROLE ann WITH PASSWORD = 'lasting'";
        assert_eq!(ann.reply(set_password).await.code(), Some(ErrorCode::Unauthorized));
        admin.check("GRANT ALTER ON ROLE ann TO ann", "OK\n").await;
        ann.check(set_password, "OK\n").await;
        assert!(certified("ann", 0).text(select).await.contains("has expired"));
        admin.check("ALTER ROLE ann WITH LOGIN = false", "OK\n").await;
        for mut shell in [ann, certified("admin", i64::MAX), certified("nobody", i64::MAX)] {
            assert!(shell.text(select).await.contains("not a role that may log in"));
            shell.check(&format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'"), "OK\n").await;
            assert_eq!(shell.reply(select).await.code(), None);
        }
    });
}

#[test]
fn superuser_file_change_revokes_existing_logins() {
    run(async {
        let node = TestNode::start().await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), SUPERUSER_PASSWORD).unwrap();
        let secret = FileSecret::read("client.superuser_file", file.path()).unwrap().unwrap();
        let secret = node.services.superuser.get_or_init(|| secret);
        let mut admin = TestShell::new(&node);
        admin.check(&format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'"), "OK\n").await;
        secret.reload().unwrap();
        assert_eq!(admin.reply("LIST ROLES").await.code(), None, "the secret is the same");

        std::fs::write(file.path(), "another-long-secret").unwrap();
        secret.reload().unwrap();
        assert_eq!(admin.reply("LIST ROLES").await.code(), Some(ErrorCode::Unauthenticated));
        admin.check("LOGIN 'admin' 'another-long-secret'", "OK\n").await;
        assert_eq!(admin.reply("LIST ROLES").await.code(), None);
    });
}
