//! Errors as problem details (RFC 9457).

use super::response::{self, HttpResponse, add_header};
use crate::text::reply::error_fields;
use dunlin_planner::value::json_object::RepeatedName;
use dunlin_query::QueryError;
use dunlin_types::ErrorCode;
use dunlin_types::error::WriteApplied;
use hyper::StatusCode;
use hyper::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use serde_json::{Value, json};
use std::time::Duration;

pub(super) const PROBLEM_JSON: &str = "application/problem+json";

/// The reason why a request was not successful.
#[derive(Debug)]
pub(super) struct HttpProblem {
    pub status: StatusCode,
    pub error: QueryError,
    /// Whether the metrics and the audit log already have it.
    pub is_recorded: bool,
}

impl From<QueryError> for HttpProblem {
    fn from(error: QueryError) -> HttpProblem {
        HttpProblem { status: status_of(error.code), error, is_recorded: false }
    }
}

impl From<RepeatedName> for HttpProblem {
    fn from(error: RepeatedName) -> HttpProblem {
        HttpProblem::invalid(error.to_string())
    }
}

impl HttpProblem {
    /// Creates the problem of a request whose body exceeds `max` bytes.
    pub fn long_body(max: usize) -> HttpProblem {
        let message = format!("the body of this request may have at most {max} bytes");
        QueryError::not_applied(ErrorCode::TooLarge, message).into()
    }

    /// Creates the problem of an invalid request, with status 400.
    pub fn invalid(message: impl Into<String>) -> HttpProblem {
        QueryError::not_applied(ErrorCode::Invalid, message).into()
    }

    /// Creates the problem of a statement or a login that failed.
    pub fn recorded(error: QueryError) -> HttpProblem {
        HttpProblem { is_recorded: true, ..error.into() }
    }

    pub fn with_status(self, status: StatusCode) -> HttpProblem {
        HttpProblem { status, ..self }
    }

    pub fn to_json(&self) -> Value {
        let code = match self.status {
            StatusCode::NOT_FOUND => "NOT_FOUND",
            StatusCode::PRECONDITION_FAILED => "CONDITION_FAILED",
            _ => self.error.code.name(),
        };
        // An error that does not say is that of a read or of planning, unless it is internal.
        let is_unknown = self.error.code == ErrorCode::Internal;
        let applied = if is_unknown { WriteApplied::Maybe } else { WriteApplied::No };

        let mut problem = json!({
            "title": self.status.canonical_reason(),
            "status": self.status.as_u16(),
            "code": code,
            "detail": self.error.message,
            "applied": applied.name(),
        });
        for (name, text) in error_fields(&self.error) {
            problem[name] = text.parse::<u64>().map_or(Value::String(text), Value::from);
        }
        problem
    }

    pub fn into_response(self) -> HttpResponse {
        let mut response = response::full(self.status, PROBLEM_JSON, format!("{}\n", self.to_json()).into());
        if let Some(delay) = self.error.retry_after {
            add_header(&mut response, RETRY_AFTER, &delay.as_millis().div_ceil(1000).to_string());
        }
        if self.status == StatusCode::UNAUTHORIZED {
            add_header(&mut response, WWW_AUTHENTICATE, r#"Basic realm="Dunlin", charset="UTF-8""#);
        }
        response
    }
}

fn status_of(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::Syntax
        | ErrorCode::Invalid
        | ErrorCode::Config
        | ErrorCode::BadContext
        | ErrorCode::FunctionFailure => StatusCode::BAD_REQUEST,
        ErrorCode::Unauthenticated => StatusCode::UNAUTHORIZED,
        ErrorCode::Unauthorized => StatusCode::FORBIDDEN,
        ErrorCode::AlreadyExists | ErrorCode::TooManySiblings | ErrorCode::Cancelled => StatusCode::CONFLICT,
        ErrorCode::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorCode::Unavailable
        | ErrorCode::WriteFailure
        | ErrorCode::ReadFailure
        | ErrorCode::Overloaded
        | ErrorCode::Stale
        | ErrorCode::NotReady => StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::WriteTimeout | ErrorCode::ReadTimeout => StatusCode::GATEWAY_TIMEOUT,
        ErrorCode::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Returns the bytes of the response to a connection that exceeds the limit.
pub(super) fn too_many_connections() -> Vec<u8> {
    let problem = HttpProblem::from(QueryError::overloaded("too many connections", Duration::from_secs(1)));
    let body = problem.to_json().to_string();
    let head = format!(
        "HTTP/1.1 {}\r\nContent-Type: {PROBLEM_JSON}\r\nContent-Length: {}\r\nRetry-After: 1\r\n\
         Connection: close\r\n\r\n",
        problem.status,
        body.len()
    );
    (head + &body).into_bytes()
}
