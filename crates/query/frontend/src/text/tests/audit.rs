//! Tests of the audit log, the slow query log, and the cancellation of statements.

use super::roles::node_with_roles;
use super::session::{TestShell, succeed};
use super::{TestNode, run};
use dunlin_cql::Body;
use dunlin_query::tracking::audit::AuditCategory::{self, Login, Read, Rejected, Role, Schema, Write};
use dunlin_query::tracking::audit::{AuditFilter, AuditStream};
use dunlin_types::ErrorCode;
use dunlin_types::runtime::reschedule;
use futures::FutureExt as _;
use futures::future::join;
use serde_json::Value;
use std::time::Duration;

const INSERT: &str = "INSERT INTO kv (key, value) VALUES ('a', 'b')";

pub fn select(node: &TestNode, categories: &[AuditCategory], keyspaces: &[&str], roles: &[&str]) {
    let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
    let filter =
        AuditFilter { categories: categories.to_vec(), keyspaces: owned(keyspaces), roles: owned(roles) };
    node.services.audit.set_filter(filter);
}

fn records(node: &TestNode, stream: AuditStream) -> Vec<Value> {
    let lines = String::from_utf8(node.services.audit.take(stream).lines).unwrap();
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Takes the records of a stream, each as its category, role, outcome and statement.
pub fn take(node: &TestNode, stream: AuditStream) -> Vec<String> {
    let fields = ["category", "role", "outcome", "statement"];
    let show = |record: &Value| fields.map(|field| record[field].as_str().unwrap_or("-")).join(" ");
    records(node, stream).iter().map(show).collect()
}

#[test]
fn record_of_a_new_table_names_its_keyspace() {
    run(async {
        let (node, mut admin, _) = node_with_roles().await;
        select(&node, &[Schema], &[], &[]);
        node.services.audit.take(AuditStream::Changes);
        admin.reply("CREATE TABLE added (k int PRIMARY KEY)").await;
        assert_eq!(records(&node, AuditStream::Changes)[0]["on"][0], "dunlin");
    });
}

#[test]
fn security_events_are_recorded_in_separate_streams_without_passwords() {
    run(async {
        let (node, mut admin, mut ann) = node_with_roles().await;
        select(&node, &[Login, Role, Schema, Rejected], &[], &[]);
        for statement in [
            "ALTER ROLE ann WITH PASWORD = 'hush'",
            "CREATE ROLE bob WITH PASSWORD = 'hush'",
            "/* hush */ TRUNCATE kv",
            "DROP TABLE IF EXISTS absent",
            INSERT,
        ] {
            admin.reply(statement).await;
        }
        for statement in ["DROP TABLE kv", INSERT, "LOGIN 'ann' 'secret'"] {
            ann.reply(statement).await;
        }
        drop(ann.session.prepare("DROP TABLE lww").await);
        let mut stranger = TestShell::new(&node);
        stranger.reply("DROP TABLE kv").await;
        assert!(stranger.reply("LOGIN 'hush' 'ann'").now_or_never().is_none(), "the client disconnects");
        assert_eq!(
            take(&node, AuditStream::Changes),
            ["role admin OK CREATE ROLE bob WITH PASSWORD = '***'", "schema admin OK TRUNCATE kv"]
        );
        assert_eq!(
            take(&node, AuditStream::Rejected),
            [
                "role admin SYNTAX ALTER ROLE ***",
                "schema admin OK DROP TABLE IF EXISTS absent",
                "schema ann UNAUTHORIZED DROP TABLE kv",
                format!("write ann UNAUTHORIZED {INSERT}").as_str(),
                "schema ann UNKNOWN DROP TABLE lww",
            ]
        );
        assert_eq!(take(&node, AuditStream::Logins), ["login ann OK LOGIN"]);
        assert_eq!(
            take(&node, AuditStream::Unauthenticated),
            ["schema - UNAUTHENTICATED DROP TABLE kv", "login - UNKNOWN LOGIN"]
        );
        assert!(take(&node, AuditStream::Data).is_empty());
    });
}

#[test]
fn reads_and_writes_are_chosen_by_keyspace_and_role() {
    run(async {
        let (node, mut admin, _) = node_with_roles().await;
        let none: &[&str] = &[];
        for (categories, keyspaces, roles, expected) in [
            (&[Read, Write][..], none, none, 2),
            (&[Write][..], &["dunlin"][..], &["admin"][..], 1),
            (&[Read, Write][..], &["dun"][..], none, 0),
            (&[Read, Write][..], none, &["ann"][..], 0),
        ] {
            select(&node, categories, keyspaces, roles);
            succeed(&mut admin, &format!("/* {} */ {INSERT}", "x".repeat(9000))).await;
            succeed(&mut admin, "SELECT * FROM kv").await;
            let found = records(&node, AuditStream::Data);
            assert_eq!(found.len(), expected, "{keyspaces:?} {roles:?}");
            assert!(found.iter().all(|record| record["on"][0] == "dunlin.kv"), "{found:?}");
            assert!(found.first().is_none_or(|record| record["statement"] == INSERT), "{found:?}");
        }
    });
}

#[test]
fn slow_statement_is_logged_with_its_sender_and_stages() {
    run(async {
        let (node, mut admin, _) = node_with_roles().await;
        let _open = node.services.connected.register(
            "10.0.0.1:7".parse().unwrap(),
            "text",
            false,
            admin.session.client().clone(),
        );
        node.services.settings.slow_query.set(Duration::from_secs(3600));
        succeed(&mut admin, INSERT).await;
        node.services.settings.slow_query.set(Duration::from_nanos(1));
        succeed(&mut admin, "SELECT * FROM kv").await;
        let [slow] = &records(&node, AuditStream::Slow)[..] else { panic!("not one record") };
        assert_eq!(
            [&slow["role"], &slow["address"], &slow["statement"]],
            ["admin", "10.0.0.1:7", "SELECT * FROM kv"]
        );
        let micros = |stage: &str| slow[stage].as_u64().unwrap();
        assert!(
            micros("planning_us") + micros("queued_us") + micros("executing_us") >= micros("computing_us")
        );
    });
}

#[test]
fn only_queued_statements_and_long_reads_can_be_cancelled() {
    run(async {
        let node = TestNode::start().await;
        let (shell, registry) = (&mut TestShell::new(&node), &node.services.connected);
        let _open =
            registry.register("10.0.0.1:7".parse().unwrap(), "text", false, shell.session.client().clone());
        let id = || registry.running().pop().unwrap().0;
        for statement in [INSERT.to_owned(), format!("{INSERT} IF NOT EXISTS"), "DROP TABLE kv".to_owned()] {
            let queued = shell.session.prepare(&statement).await.ok().unwrap();
            let first = id();
            assert_eq!(registry.cancel(&first), Some(true));
            let reply = shell.session.run(queued).await;
            assert_eq!((reply.code(), reply.field("applied")), (Some(ErrorCode::Cancelled), Some("no")));

            let executing = shell.session.prepare(&statement).await.ok().unwrap();
            executing.tracked.running.admit(executing.started).unwrap();
            assert_eq!([registry.cancel(&first), registry.cancel(&id())], [None, Some(false)]);
        }
        let Body::Rows { rows, .. } = succeed(shell, "SELECT * FROM kv").await.body else {
            panic!("no rows")
        };
        assert!(rows.is_empty());

        let mut since = String::new();
        for _ in 0..3 {
            let reply = succeed(shell, &format!("WATCH * FROM kv USING WAIT 0s {since}")).await;
            let Body::Rows { rows, .. } = reply.body else { panic!("no rows") };
            since = format!("AND SINCE '{}'", rows.last().unwrap().last().unwrap().to_text().unwrap());
        }
        let cancel = async {
            reschedule().await;
            registry.cancel(&id())
        };
        let (reply, cancelled) =
            join(shell.reply(&format!("WATCH * FROM kv USING WAIT 30s {since}")), cancel).await;
        assert_eq!((reply.code(), cancelled), (Some(ErrorCode::Cancelled), Some(true)));
        assert!(registry.running().is_empty());
    });
}
