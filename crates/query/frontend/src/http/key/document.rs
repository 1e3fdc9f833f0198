//! Writes to a part of a document. `PUT`, `DELETE` and the renewal of a whole one are those of any key.

use crate::http::problem::HttpProblem;
use crate::http::request::{EntityTags, TableRequest};
use bytes::Bytes;
use hyper::Method;

/// Returns the member, the operator and the JSON of a patch, or of a write to a member; `None` for any other write.
pub(super) fn edit<'r>(
    method: &Method,
    request: &'r TableRequest,
) -> Result<Option<(&'r str, &'static str, Bytes)>, HttpProblem> {
    let TableRequest { table, member, body, .. } = request;
    let is_patch = method == Method::PATCH && (!body.is_empty() || request.parameter("ttl").is_none());
    if member.is_empty() && !(is_patch && table.members_column().is_some()) {
        return Ok(None);
    }

    // It is far more often a slip, or a variable that is not set, than the name of a member.
    if member.ends_with('/') {
        return Err(HttpProblem::invalid(
            "the path ends in a slash: remove that, or add the name of a member",
        ));
    }
    let is_any = |name| Ok::<_, HttpProblem>(matches!(request.tags(name)?, Some(EntityTags::Any)));
    if !member.is_empty() && (is_any("If-Match")? || is_any("If-None-Match")?) {
        return Err(HttpProblem::invalid(
            "a condition cannot test whether a member exists: read it, and send the ETag of that read in If-Match",
        ));
    }
    let (operator, json) = match *method {
        Method::DELETE => ("=", Bytes::from_static(b"null")),
        _ if body.is_empty() => {
            return Err(HttpProblem::invalid(
                "the body must be JSON, such as {\"name\": 1}; only the renewal of a whole document has none",
            ));
        }
        Method::PATCH => ("+=", body.clone()),
        _ => ("=", body.clone()),
    };
    Ok(Some((member, operator, json)))
}
