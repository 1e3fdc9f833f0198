//! Access control for every request, and the choice of its handler.

use super::problem::HttpProblem;
use super::request::{RequestOptions, TableRequest};
use super::response::{self, FALLBACKS, HttpResponse, JSON, WARNING, add_header};
use super::session::{HttpSession, RequestExecutor};
use super::{events, health, key, listing, many, query, write_headers};
use bytes::Bytes;
use dunlin_query::logins::AuthenticatedUser;
use dunlin_types::ErrorCode;
use dunlin_types::runtime::boxed;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use std::sync::Arc;

const STATEMENT_PATH: &str = "/v1/statement";
const OPENAPI_PATH: &str = "/v1/openapi.json";
const OPENAPI: &[u8] = include_bytes!("openapi.json");

type StaticHeader = (HeaderName, HeaderValue);

const fn static_header(name: &'static str, value: &'static str) -> StaticHeader {
    (HeaderName::from_static(name), HeaderValue::from_static(value))
}

/// Headers of every response. A cached value would be stale, and a page could load one as an image or a script, for
/// which a browser sends no `Origin`.
const COMMON_HEADERS: [StaticHeader; 3] = [
    static_header("cache-control", "no-store"),
    static_header("x-content-type-options", "nosniff"),
    static_header("cross-origin-resource-policy", "same-origin"),
];

/// Headers of the responses to a page whose origin is allowed.
const CORS_HEADERS: [StaticHeader; 5] = [
    static_header("access-control-allow-credentials", "true"),
    static_header("access-control-allow-methods", "GET, HEAD, PUT, PATCH, POST, DELETE"),
    static_header(
        "access-control-allow-headers",
        "Authorization, Content-Type, Dunlin-Context, Idempotency-Key, If-Match, If-None-Match, If-Range, \
         Last-Event-ID, Range",
    ),
    static_header(
        "access-control-expose-headers",
        "Accept-Ranges, Content-Range, Dunlin-Context, Dunlin-Fallbacks, Dunlin-Fencing-Token, Dunlin-TTL, \
         Dunlin-Warning, ETag, Retry-After",
    ),
    static_header("access-control-max-age", "600"),
];

/// The result of the access checks of a request.
pub(super) struct RequestAccess {
    /// The user, if the request needs one; or why it is rejected.
    pub login: Result<Option<Arc<AuthenticatedUser>>, HttpProblem>,
    /// The origin of the page that sent it, if that is allowed.
    origin: Option<HeaderValue>,
}

/// Checks the host, the origin and the login of a request. This comes first, because errors reveal which tables exist.
pub(super) async fn check_access(session: &HttpSession, head: &Parts) -> RequestAccess {
    if let Err(rejection) = session.policy.check_request(head) {
        session.log_out();
        // Load balancers send any host name, or none, and the result of a health check has no data.
        let login = if health::is_check(head) { Ok(None) } else { Err(foreign_request(rejection)) };
        return RequestAccess { login, origin: None };
    }
    // A browser sends its preflight request without credentials.
    let is_public = head.method == Method::OPTIONS
        || head.method.is_safe() && head.uri.path() == OPENAPI_PATH
        || health::is_check(head);
    let login =
        if is_public { Ok(None) } else { session.login(head.headers.get(header::AUTHORIZATION)).await };
    RequestAccess { login, origin: head.headers.get(header::ORIGIN).cloned() }
}

/// Returns the response to a request, given its body or the reason why that was not received. Not cancel-safe.
pub(super) async fn respond(
    session: Arc<HttpSession>,
    RequestAccess { login, origin }: RequestAccess,
    head: Parts,
    body: Result<Bytes, HttpProblem>,
) -> HttpResponse {
    let body = match body {
        Err(problem)
            if problem.error.code == ErrorCode::TooLarge && login.is_ok() && head.method == Method::PUT =>
        {
            Err(key::value_bytes_max(&session.entrance.services, head.clone())
                .map_or(problem, HttpProblem::long_body))
        }
        body => body,
    };
    let resumes_watch = events::is_resumption(&head);
    let outcome = match (login, body) {
        (Ok(login), Ok(body)) => route(&session, login, head, body).await,
        (Ok(None), Err(problem)) => {
            session.log_out();
            Err(problem)
        }
        (Err(problem), _) | (_, Err(problem)) => Err(problem),
    };
    let mut response = outcome.unwrap_or_else(|problem| match session.record(problem) {
        problem if resumes_watch && problem.status.is_server_error() => events::interruption(&problem),
        problem => problem.into_response(),
    });

    let headers = response.headers_mut();
    headers.extend(COMMON_HEADERS);
    headers.insert(header::DATE, session.date());
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.extend(CORS_HEADERS);
    }
    response
}

fn foreign_request((status, reason): (StatusCode, String)) -> HttpProblem {
    let mut problem = HttpProblem::invalid(reason).with_status(status);
    if status == StatusCode::FORBIDDEN {
        problem.error.code = ErrorCode::Unauthorized;
        problem.error.message += ": see client.http_origins";
    }
    problem
}

async fn route(
    session: &Arc<HttpSession>,
    login: Option<Arc<AuthenticatedUser>>,
    head: Parts,
    body: Bytes,
) -> Result<HttpResponse, HttpProblem> {
    let method = head.method.clone();
    let is_read = matches!(method, Method::GET | Method::HEAD);
    match head.uri.path() {
        _ if health::is_check(&head) => return Ok(health::check(session, head)),
        _ if method == Method::OPTIONS => return Ok(response::empty(StatusCode::NO_CONTENT)),
        OPENAPI_PATH if is_read => return Ok(response::full(StatusCode::OK, JSON, OPENAPI.into())),
        OPENAPI_PATH => return Ok(wrong_method("GET, HEAD", "the description can only be read")),
        path if health::PATHS.contains(&path) => {
            return Ok(wrong_method("GET, HEAD", "the health can only be read"));
        }
        STATEMENT_PATH if method == Method::POST => {
            let options = RequestOptions::parse(&head.uri, head.headers)?;
            let mut executor = RequestExecutor::new(Arc::clone(session), login, options.levels()?);
            let response = boxed(query::run(&mut executor, &options, body)).await?;
            return Ok(with_warnings(response, executor));
        }
        STATEMENT_PATH => {
            return Ok(wrong_method("POST", &format!("send a body such as {}", query::EXAMPLE)));
        }
        _ => {}
    }

    let request = TableRequest::parse(&session.entrance.services, head, body)?;
    let mut executor = RequestExecutor::new(Arc::clone(session), login, request.levels()?);
    let is_watch = is_read && events::is_wanted(&request);
    if !is_read {
        write_headers::check(&request)?;
    } else if (is_watch || !request.names_row()) && request.headers.contains_key(header::IF_MATCH) {
        return Err(HttpProblem::invalid(
            "If-Match applies only to a request for one key, and not to a watch",
        ));
    }
    if is_watch {
        return boxed(events::watch(executor, &request)).await;
    }

    let response = match method {
        _ if is_read && request.names_row() => key::read(&executor, &method, &request).await?,
        Method::PUT | Method::PATCH | Method::DELETE if request.names_row() => {
            key::write(&executor, &method, &request).await?
        }
        _ if is_read => boxed(listing::list(&mut executor, &request)).await?,
        Method::POST if request.key.is_empty() => boxed(many::get_or_write(&executor, &request)).await?,
        Method::DELETE if !request.key.is_empty() || request.parameter("prefix").is_some() => {
            boxed(many::delete_prefix(&executor, &request)).await?
        }
        _ if request.names_row() => wrong_method("GET, HEAD, PUT, PATCH, DELETE", "write a key with PUT"),
        _ => {
            let allowed = if request.key.is_empty() { "GET, HEAD, POST" } else { "GET, HEAD, DELETE" };
            let missing = &request.table.primary_key()[request.key.len()].name;
            wrong_method(allowed, &format!("the path has no value for key column {missing}"))
        }
    };
    Ok(with_warnings(response, executor))
}

/// Adds the warnings and the number of fallbacks of a request's statements to its response.
fn with_warnings(mut response: HttpResponse, executor: RequestExecutor) -> HttpResponse {
    if let fallbacks @ 1.. = executor.fallbacks.into_inner() {
        add_header(&mut response, FALLBACKS, &fallbacks.to_string());
    }
    for warning in executor.warnings.into_inner() {
        add_header(&mut response, WARNING, &warning);
    }
    response
}

fn wrong_method(allowed: &str, hint: &str) -> HttpResponse {
    let problem = HttpProblem::invalid(format!("the methods of this path are {allowed}: {hint}"));
    let mut response = problem.with_status(StatusCode::METHOD_NOT_ALLOWED).into_response();
    add_header(&mut response, header::ALLOW, allowed);
    response
}
