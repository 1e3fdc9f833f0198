//! The admin endpoints of the access matrix.

use super::{SECRET, logged_in, succeed};
use axum::Router;
use axum::body::{Body, to_bytes};
use dunlin_admin::endpoint::Access::{self, Change, Public, Sensitive};
use dunlin_admin::endpoint::{ALL, PREFIX};
use dunlin_frontend::text::TextSession;
use dunlin_node::Node;
use dunlin_node::config::Config;
use dunlin_server::admin::{AdminApi, AdminCaller, AdminGuard, admin_routes};
use hyper::Request;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

/// The endpoints of each level, separated by spaces. Those that start with a slash are not below [`PREFIX`].
const LEVELS: &[(Access, &str)] = &[
    (
        Public,
        "/metrics describecluster gossipinfo failuredetector version ring layout plan info hints netstats tpstats \
         compactionstats tombstones indexes proxyhistograms tablehistograms listsnapshots binary compactionhistory \
         autocompaction",
    ),
    (
        Sensitive,
        "/ status getendpoints getsstables explain config config?key tablestats clientstats toppartitions \
         paxosstats task task?id tasks repair repair?id status?keyspace queries",
    ),
    (
        Change,
        "join replace decommission removenode abort config setlogginglevel reloadcerts disablelogins hints drain stopdaemon \
         tpstats flush compact verify scrub cleanup cancel repair repair?cancel=true snapshot \
         snapshot?cluster=true clearsnapshot restore loadtarget define load loadfiles loadrole binary \
         autocompaction cancelquery recordbackup resethorizons doublevnodes",
    ),
];

/// How the port is configured.
#[derive(Clone, Copy, Debug)]
enum PortSetup {
    Token,
    NoToken,
    AllowOpen,
}

/// The status of a request that has passed the guard, on a port that has no permit to run it.
const ALLOWED: u16 = 503;

/// The setup, the token presented, and the status of a restricted request from the same and from another machine.
const CALLERS: &[(PortSetup, Option<&str>, u16, u16)] = &[
    (PortSetup::Token, None, 401, 401),
    (PortSetup::Token, Some("another-secret-of-tests"), 401, 401),
    (PortSetup::Token, Some(SECRET), ALLOWED, ALLOWED),
    (PortSetup::NoToken, None, ALLOWED, 403),
    (PortSetup::NoToken, Some(SECRET), ALLOWED, 403),
    (PortSetup::AllowOpen, None, ALLOWED, ALLOWED),
];

fn entries() -> impl Iterator<Item = (&'static str, Access)> {
    LEVELS.iter().flat_map(|(access, paths)| paths.split(' ').map(move |path| (path, *access)))
}

fn routes(node: &Arc<Node>, setup: PortSetup, token_file: &Path, requests_max: usize) -> Router {
    let mut config = Config::default();
    match setup {
        PortSetup::Token => config.admin.token_file = token_file.to_owned(),
        PortSetup::NoToken => {}
        PortSetup::AllowOpen => config.admin.allow_open = true,
    }
    let guard = Arc::new(AdminGuard::new(&config).unwrap());
    admin_routes(AdminApi::new(node.clone(), None, None), guard, requests_max)
}

/// Sends a request to an endpoint, and returns the status and the body.
async fn send(
    routes: &Router,
    path: &str,
    access: Access,
    token: Option<&str>,
    is_local: bool,
) -> (u16, String) {
    let uri = if path.starts_with('/') { path.to_owned() } else { format!("{PREFIX}{path}") };
    let method = if access == Change { "POST" } else { "GET" };
    let mut request = Request::builder().method(method).uri(uri);
    request = request.extension(AdminCaller { is_local }).extension(SocketAddr::from(([10, 0, 0, 1], 1)));
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let service = TowerToHyperService::new(routes.clone());
    let response = service.call(request.body(Body::empty()).unwrap()).await.unwrap();
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    (status, String::from_utf8_lossy(&body).into_owned())
}

/// Sends every endpoint a request from every kind of caller. None of them is run.
pub async fn check_callers(node: &Arc<Node>, token_file: &Path, has_logins: bool) {
    for declared in ALL {
        assert!(entries().any(|entry| entry == *declared), "the access matrix has no entry for {declared:?}");
    }
    for &(setup, token, local, remote) in CALLERS {
        let routes = routes(node, setup, token_file, 0);
        for (path, access) in entries() {
            // With logins, a caller on the same machine is a stranger too.
            for (is_local, status) in [(true, if has_logins { remote } else { local }), (false, remote)] {
                let is_restricted = access == Change || (access == Sensitive && (has_logins || !is_local));
                assert_eq!(
                    send(&routes, path, access, token, is_local).await.0,
                    if is_restricted { status } else { ALLOWED },
                    "{access:?} {path}: {setup:?}, token {token:?}, local {is_local}, logins {has_logins}"
                );
            }
        }
    }
}

/// Checks that no public endpoint shows a key, a value or a role name, while a role is at work.
pub async fn check_responses(node: &Arc<Node>, token_file: &Path, admin: &mut TextSession) {
    let create =
        format!("CREATE ROLE hush_role WITH LOGIN = true AND SUPERUSER = true AND PASSWORD = '{SECRET}'");
    succeed(admin, &create).await;
    let mut session = logged_in(node, "hush_role").await;
    for _ in 0..5 {
        succeed(&mut session, "INSERT INTO dunlin.kv (key, value) VALUES ('hush_key', 'hush_value')").await;
        succeed(&mut session, "SELECT * FROM dunlin.kv WHERE key = 'hush_key'").await;
    }
    let _queued = session.prepare("SELECT * FROM dunlin.kv WHERE key = 'hush_key'").await;
    let routes = routes(node, PortSetup::Token, token_file, 1);
    assert!(send(&routes, "toppartitions", Sensitive, Some(SECRET), false).await.1.contains("hush_key"));
    let public = entries().filter(|(_, access)| *access == Public).map(|(path, _)| path);
    for path in public.chain(["/health/live", "/health/ready"]) {
        let (status, body) =
            send(&routes, &format!("{path}?keyspace=dunlin&table=kv"), Public, None, false).await;
        assert_eq!(status, 200, "{path}: {body}");
        assert!(!body.contains("hush"), "{path}: {body}");
    }
}
