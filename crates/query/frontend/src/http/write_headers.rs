//! Refuses a write whose headers give it a meaning that the node does not implement. If they were ignored, the write
//! would succeed and store something else than its client meant.

use super::problem::HttpProblem;
use super::request::TableRequest;
use dunlin_types::schema::ColumnType;
use hyper::StatusCode;
use hyper::header::{HeaderName, IF_UNMODIFIED_SINCE};
use mediatype::names::{BYTERANGES, CHARSET, FORM_DATA, MULTIPART};
use mediatype::{MediaType, ReadParams};

const PARTIAL: &str = "a value cannot be written or deleted in parts: send all of it in one request";
const ENCODED: &str = "the node does not decode a body: send it as it is to be stored, without this header";

/// Headers that change what a write does, each with the values that change nothing, and the advice.
const OF_WRITE: [(&str, &[&str], &str); 7] = [
    ("Content-Range", &[], PARTIAL),
    ("Range", &[], PARTIAL),
    ("X-Update-Range", &[], PARTIAL),
    ("Upload-Offset", &[], PARTIAL),
    ("Upload-Complete", &["?1"], PARTIAL),
    ("X-HTTP-Method-Override", &[], "send the request with that method"),
    ("Dunlin-TTL", &[], "give the seconds in the parameter ?ttl="),
];

/// Headers that name encodings of a body, each with those that the node understands, and the status for any other.
const OF_BODY: [(&str, &[&str], StatusCode); 3] = [
    ("Content-Encoding", &["identity", ""], StatusCode::UNSUPPORTED_MEDIA_TYPE),
    ("Content-Transfer-Encoding", &["binary", "8bit", "7bit"], StatusCode::UNSUPPORTED_MEDIA_TYPE),
    // Not 501, as RFC 9112 suggests: clients retry a server's error.
    ("Transfer-Encoding", &["chunked"], StatusCode::BAD_REQUEST),
];

/// Checks the headers of a `PUT`, `PATCH`, `POST` or `DELETE`.
///
/// # Errors
///
/// Fails with status 415 for the encoding or the media type of the body, and otherwise with 400.
pub(super) fn check(request: &TableRequest) -> Result<(), HttpProblem> {
    let allow_only = |name: &str, harmless: &[&str], advice: &str| {
        let is_harmless = |item: &&str| harmless.iter().any(|known| known.eq_ignore_ascii_case(item));
        let other = request.list(name).find(|item| !is_harmless(item));
        other.map_or(Ok(()), |item| Err(unsupported(&format!("{name}: {item:.100}"), advice)))
    };

    // A request has few headers, so each is looked up in the tables.
    let names = || request.headers.keys().map(HeaderName::as_str);
    for given in names() {
        if let Some((name, harmless, advice)) = OF_WRITE.iter().find(|row| row.0.eq_ignore_ascii_case(given))
        {
            allow_only(name, harmless, advice)?;
        }
    }
    if request.headers.contains_key(IF_UNMODIFIED_SINCE) && !request.has("If-Match") {
        allow_only("If-Unmodified-Since", &[], "a key has no date, so send its ETag in If-Match")?;
    }

    if request.body.is_empty() {
        return Ok(());
    }
    for given in names() {
        if let Some((name, harmless, status)) = OF_BODY.iter().find(|row| row.0.eq_ignore_ascii_case(given)) {
            allow_only(name, harmless, ENCODED).map_err(|problem| problem.with_status(*status))?;
        }
    }
    let Some(text) = request.header("Content-Type")? else { return Ok(()) };
    match MediaType::parse(text).ok().and_then(|media_type| misreading(request, &media_type)) {
        Some(advice) => Err(unsupported(&format!("Content-Type: {text:.100}"), advice)
            .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE)),
        None => Ok(()),
    }
}

/// Returns advice if a body of this media type would be stored as something else than it stands for.
fn misreading(request: &TableRequest, media_type: &MediaType<'_>) -> Option<&'static str> {
    if media_type.ty == MULTIPART && [FORM_DATA, BYTERANGES].contains(&media_type.subty) {
        return Some("send the value itself as the body, as `curl -T FILE` does");
    }

    if media_type.subty == "json-patch" && request.table.members_column().is_some() {
        return Some("send a merge patch (RFC 7396), such as {\"name\": 1, \"removed\": null}");
    }

    let charset = media_type.get_param(CHARSET)?.unquoted_str().to_ascii_lowercase();
    let is_bytes =
        request.names_row() && matches!(request.table.regulars(), [only] if only.ty == ColumnType::Blob);
    // Several libraries declare ISO-8859-1 by default. Such a charset agrees with UTF-8 on ASCII.
    let is_same = || !charset.starts_with("utf") && request.body.is_ascii();
    let is_understood = is_bytes || matches!(&*charset, "utf-8" | "utf8") || is_same();
    (!is_understood).then_some("send text as UTF-8, with charset=utf-8")
}

fn unsupported(header: &str, advice: &str) -> HttpProblem {
    HttpProblem::invalid(format!("{header} is not supported: {advice}"))
}
