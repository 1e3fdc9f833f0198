//! Integration tests of logins, in virtual time.

use crate::hub::{Hub, run};
use crate::support::{config, is_converged, start, until};
use dunlin_node::Node;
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

fn secret() -> FileSecret {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), SECRET).unwrap();
    FileSecret::read("client.superuser_file", file.path()).unwrap().unwrap()
}

async fn node_with_logins() -> Arc<Node> {
    let nodes = vec![start(&Arc::new(Hub::default()), &MemFs::new(), config(1, 1), 1)];
    nodes[0].main().clients.superuser.get_or_init(secret);
    until("the node serves", || is_converged(&nodes, 1) && nodes[0].readiness.summary().is_none()).await;
    nodes[0].clone()
}

/// Logs in from the address 10.0.0.`host`. Returns the error code, and the time taken in whole seconds.
async fn login(node: &Node, host: u8, user: &str, password: &str) -> (Option<ErrorCode>, u64) {
    let mut session = node.session();
    session.client().peer.get_or_init(|| SocketAddr::from(([10, 0, 0, host], 1)));
    let started = node.runtime.mono();
    let code = session.execute(&format!("LOGIN '{user}' '{password}'")).await.code();
    (code, node.runtime.mono().since(started).as_secs())
}

/// Sends a wrong password for `admin` from each of `hosts` at once, and returns how many were checked.
async fn guess(node: &Node, hosts: impl Iterator<Item = u8>) -> usize {
    let results = join_all(hosts.map(|host| login(node, host, "admin", "wrong"))).await;
    assert!(results.iter().all(|(code, _)| [WRONG, LIMITED].contains(code)), "{results:?}");
    results.iter().filter(|(code, _)| *code == WRONG).count()
}

#[test]
fn abandoned_guesses_are_limited_and_so_is_the_correct_password() {
    run(async {
        let node = node_with_logins().await;
        assert_eq!(login(&node, 1, "admin", SECRET).await, (None, 0));
        for _ in 0..100 {
            assert_eq!(login(&node, 1, "admin", "wrong").now_or_never(), None);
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
fn unknown_user_is_rejected_and_limited_like_a_known_one() {
    run(async {
        let node = node_with_logins().await;
        let mut seen = Vec::new();
        for (user, hosts) in [("admin", 1..12), ("nobody", 21..32)] {
            let mut results = join_all(hosts.map(|host| login(&node, host, user, "wrong"))).await;
            results.sort();
            seen.push(results);
        }
        assert_eq!(seen[0], [&[(WRONG, 1); 10][..], &[(WRONG, 2)]].concat());
        assert_eq!(seen[1], seen[0]);
        node.stop().await;
    });
}
