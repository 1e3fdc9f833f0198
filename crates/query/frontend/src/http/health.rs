//! The health check for load balancers. It reads only the node's readiness and its failure detector.
//!
//! A check should fail where other nodes can do better, and not everywhere at once. It therefore counts members, rather
//! than the replicas of each range: two dead nodes of a large cluster leave some range without a quorum, which no choice
//! of the coordinator fixes. For the same reason, both halves of an evenly split cluster pass.

use super::problem::HttpProblem;
use super::request::RequestOptions;
use super::response::{self, HttpResponse, TEXT};
use super::session::HttpSession;
use dunlin_peers::view::View;
use dunlin_query::{Entrance, QueryError};
use dunlin_types::{Consistency, ErrorCode, NotReadyReason};
use hyper::header::ORIGIN;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};

/// The path of the check, and the one that it has on the admin port.
pub(super) const PATHS: [&str; 2] = ["/health", "/health/ready"];

/// Returns whether a request is a health check. HAProxy sends `OPTIONS` by default, and a browser with an `Origin`.
pub(super) fn is_check(head: &Parts) -> bool {
    PATHS.contains(&head.uri.path())
        && match head.method {
            Method::GET | Method::HEAD => true,
            Method::OPTIONS => !head.headers.contains_key(ORIGIN),
            _ => false,
        }
}

/// Returns the response to a check. A failure is neither counted nor audited, and names no node.
pub(super) fn check(session: &HttpSession, head: Parts) -> HttpResponse {
    match verify(&session.entrance, head) {
        Ok(()) => response::full(StatusCode::OK, TEXT, "ok\n".into()),
        Err(problem) => problem.into_response(),
    }
}

fn verify(Entrance { services, client, .. }: &Entrance, head: Parts) -> Result<(), HttpProblem> {
    let options = RequestOptions::parse(&head.uri, head.headers)?;
    options.check_parameters(&[])?;
    let level = options.levels()?.consistency;

    let draining = client.is_draining().then_some(NotReadyReason::Draining);
    if let Some(reason) = draining.or(services.backend.readiness().not_ready_reason()) {
        let message = format!("this node is not serving requests: {}", reason.name());
        return Err(QueryError::not_applied(ErrorCode::NotReady, message).into());
    }
    check_members(&services.view(), level)
}

/// Fails if this node reaches fewer than half of the members that count for `level`, or none of the others.
pub(super) fn check_members(view: &View, level: Consistency) -> Result<(), HttpProblem> {
    let layout = view.read_layout().ok_or_else(QueryError::no_cluster)?;
    let scope = match level {
        Consistency::Any | Consistency::One | Consistency::LocalOne => return Ok(()),
        Consistency::Quorum | Consistency::Serial => "cluster",
        Consistency::LocalQuorum | Consistency::LocalSerial => "data centre",
        _ => return Err(HttpProblem::invalid("a health check takes the level ONE, LOCAL_QUORUM or QUORUM")),
    };

    let members =
        layout.members.iter().filter(|member| !level.is_local() || member.data_center == view.data_center);
    let total = members.clone().count();
    let reached = members.filter(|member| view.why_unreachable(member.host).is_none()).count();
    if reached >= total.div_ceil(2).max(total.min(2)) {
        return Ok(());
    }
    let message = format!(
        "no quorum: this node reaches {reached} of the {total} members of its {scope}, itself included"
    );
    Err(QueryError::not_applied(ErrorCode::Unavailable, message).into())
}
