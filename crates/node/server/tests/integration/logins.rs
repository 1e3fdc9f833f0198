//! Integration tests of logins, in virtual time.
#![allow(clippy::unwrap_used)]

use crate::hub::{Hub, run};
use crate::support::{
    config, is_converged, start, start_cluster, three_disks, until, wait_until_unlocked, warns,
};
use dunlin_node::{Node, logins};
use dunlin_query::FileSecret;
use dunlin_testkit::fs::MemFs;
use dunlin_types::ErrorCode;
use futures::FutureExt;
use futures::future::join_all;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const SECRET: &str = "the-secret-of-tests";
const WRONG: Option<ErrorCode> = Some(ErrorCode::Unauthenticated);
const LIMITED: Option<ErrorCode> = Some(ErrorCode::Overloaded);

pub fn secret() -> FileSecret {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), SECRET).unwrap();
    FileSecret::read("client.superuser_file", file.path()).unwrap().unwrap()
}

async fn node_with_logins() -> Arc<Node> {
    let node = start_cluster(&Arc::new(Hub::default()), &[MemFs::new()], |i| config(i, 1)).await.remove(0);
    logins::configure(&node, Some(secret()));
    node
}

/// Returns the error code of a read without a login.
async fn anonymous_read(node: &Node) -> Option<ErrorCode> {
    node.session().execute("SELECT * FROM kv WHERE key = 'a' USING CONSISTENCY ONE").await.code()
}

/// Logs in from the address 10.0.0.`host`. Returns the error code, and the time taken in whole seconds.
async fn login(node: &Node, host: u8, user: &str, password: &str) -> (Option<ErrorCode>, u64) {
    let mut session = node.session();
    session.client().peer.get_or_init(|| SocketAddr::from(([10, 0, 0, host], 1)));
    let started = node.runtime.mono();
    let code = session.execute(&format!("LOGIN '{user}' '{password}'")).await.code();
    (code, node.runtime.mono().since(started).as_secs())
}

/// Sends another wrong password for `admin` from each of `hosts` at once, and returns how many were checked.
async fn guess(node: &Node, hosts: impl Iterator<Item = u8>) -> usize {
    let attempt = async |(number, host)| login(node, host, "admin", &format!("guess {number}")).await;
    let results = join_all(hosts.enumerate().map(attempt)).await;
    assert!(results.iter().all(|(code, _)| [WRONG, LIMITED].contains(code)), "{results:?}");
    results.iter().filter(|(code, _)| *code == WRONG).count()
}

#[test]
fn abandoned_guesses_are_limited_and_so_is_the_correct_password() {
    run(async {
        let node = node_with_logins().await;
        assert_eq!(login(&node, 1, "admin", SECRET).await, (None, 0));
        for number in 0..100 {
            assert_eq!(login(&node, 1, "admin", &format!("wrong {number}")).now_or_never(), None);
        }
        assert_eq!(login(&node, 1, "admin", SECRET).now_or_never(), None, "no immediate response");
        assert_eq!(login(&node, 1, "admin", SECRET).await.0, None, "the limit does not outlast the guesses");
        node.runtime.sleep(Duration::from_secs(10)).await;
        assert_eq!(
            guess(&node, [1; 100].into_iter()).await,
            12,
            "ten at once, and two while the others wait"
        );
        node.stop().await;
    });
}

#[test]
fn guesses_from_many_addresses_are_limited_but_lock_nobody_out() {
    run(async {
        let node = node_with_logins().await;
        assert_eq!(login(&node, 1, "admin", SECRET).await, (None, 0));
        let attack = guess(&node, (10..20).flat_map(|host| [host; 10]));
        let clients = async {
            node.runtime.sleep(Duration::from_millis(50)).await;
            assert_eq!(login(&node, 1, "admin", SECRET).await, (None, 0), "an earlier client");
            assert_eq!(login(&node, 2, "admin", SECRET).await, (None, 2), "a new client");
        };
        let (checked, ()) = futures::join!(attack, clients);
        assert!(checked <= 12 + 10 * 3, "{checked} of 100 guesses were checked");
        node.stop().await;
    });
}

#[test]
fn outdated_passwords_do_not_lock_out_the_right_one_at_their_address() {
    run(async {
        let node = node_with_logins().await;
        let outdated = async |number: usize| {
            for _ in 0..20 {
                assert_eq!(login(&node, 1, "admin", &format!("old {}", number % 3)).await, (WRONG, 1));
            }
        };
        let current = async {
            for _ in 0..100 {
                node.runtime.sleep(Duration::from_millis(200)).await;
                assert_eq!(login(&node, 1, "admin", SECRET).await, (None, 0));
            }
        };
        futures::join!(join_all((0..50).map(outdated)), current);
        node.stop().await;
    });
}

#[test]
fn limited_guesser_cannot_tell_which_passwords_were_rejected_before() {
    run(async {
        let node = node_with_logins().await;
        assert_eq!(login(&node, 1, "admin", "mistyped").await.0, WRONG);
        let later = async |password| {
            node.runtime.sleep(Duration::from_millis(50)).await;
            login(&node, 1, "admin", password).await
        };
        let (_, known, new) =
            futures::join!(guess(&node, [1; 100].into_iter()), later("mistyped"), later("new"));
        assert_eq!([known, new], [(LIMITED, 2); 2]);
        node.stop().await;
    });
}

#[test]
fn rejected_password_is_accepted_once_the_role_has_it() {
    run(async {
        let node = node_with_logins().await;
        let mut admin = node.session();
        assert_eq!(admin.execute(&format!("LOGIN 'admin' '{SECRET}'")).await.code(), None);
        for (change, outcome) in [
            ("CREATE ROLE shop WITH PASSWORD = 'old' AND LOGIN = true", WRONG),
            ("ALTER ROLE shop WITH PASSWORD = 'new'", None),
            ("ALTER ROLE shop WITH LOGIN = false", WRONG),
            ("ALTER ROLE shop WITH LOGIN = true", None),
        ] {
            assert_eq!(admin.execute(change).await.code(), None);
            assert_eq!(login(&node, 1, "shop", "new").await.0, outcome, "{change}");
        }
        node.stop().await;
    });
}

#[test]
fn unknown_user_is_rejected_and_limited_like_a_known_one() {
    run(async {
        let node = node_with_logins().await;
        let mut seen = Vec::new();
        for (user, hosts) in [("admin", 1..12), ("nobody", 21..32)] {
            let attempt = async |host| login(&node, host, user, &format!("wrong {host}")).await;
            let mut results = join_all(hosts.map(attempt)).await;
            results.sort();
            seen.push(results);
        }
        assert_eq!(seen[0], [&[(WRONG, 1); 10][..], &[(WRONG, 2)]].concat());
        assert_eq!(seen[1], seen[0]);
        node.stop().await;
    });
}

/// Asserts that a node that has just started serves no anonymous read, at any time until it is ready.
async fn assert_never_open(node: &Arc<Node>) {
    for _ in 0..10_000 {
        let code = anonymous_read(node).await;
        assert!([WRONG, Some(ErrorCode::NotReady)].contains(&code), "{code:?}");
        if node.readiness.not_ready_reason().is_none() {
            assert_eq!(anonymous_read(node).await, WRONG);
            return assert!(warns(node, "this node has no client.superuser_file"));
        }
        node.runtime.sleep(Duration::from_millis(5)).await;
    }
    panic!("the node does not become ready");
}

#[test]
fn one_superuser_file_turns_logins_on_for_running_restarted_and_new_nodes() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        assert_eq!(anonymous_read(&nodes[2]).await, None);
        nodes.pop().unwrap().stop().await;
        wait_until_unlocked(&disks[2..]).await;
        logins::configure(&nodes[0], Some(secret()));
        until("the second node requires logins", || nodes[1].main().clients.requires_login()).await;
        assert_never_open(&nodes[1]).await;
        for (disk, i) in [(&disks[2], 3), (&MemFs::new(), 4)] {
            let node = start(&hub, disk, config(i, 3), i);
            assert_never_open(&node).await;
            nodes.push(node);
            until("all nodes in one layout", || is_converged(&nodes, i.into())).await;
        }
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn logins_are_turned_off_only_by_an_operator_and_once_no_node_has_the_file() {
    run(async {
        let nodes = start_cluster(&Arc::new(Hub::default()), &three_disks(), |i| config(i, 3)).await;
        logins::configure(&nodes[2], Some(secret()));
        until("logins are on", || nodes.iter().all(|node| node.view().schema.requires_logins())).await;
        nodes[0].runtime.sleep(Duration::from_secs(2)).await;
        for node in &nodes {
            // A command that is rejected without waiting has committed nothing, so no node was ever open.
            let error = logins::disable(node).now_or_never().unwrap().unwrap_err();
            assert!(
                error.message.contains("logins stay on") && error.message.contains("of n3,"),
                "{error:?}"
            );
        }
        nodes[2].stop().await;
        until("the third node is down", || nodes[0].view().alive.len() == 2).await;
        assert_eq!(anonymous_read(&nodes[1]).await, WRONG);
        logins::disable(&nodes[0]).await.unwrap();
        assert_eq!(anonymous_read(&nodes[1]).await, None);
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}
