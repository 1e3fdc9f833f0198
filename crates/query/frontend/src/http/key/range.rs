//! A part of a value: `Range` and `If-Range` (RFC 9110, 14).

use crate::http::problem::HttpProblem;
use crate::http::response::{BodyBuffer, HttpResponse, add_header};
use bytes::Bytes;
use dunlin_types::codec::share_or_copy;
use http_range_header::{ParsedRanges, parse_range_header};
use hyper::header::{ACCEPT_RANGES, CONTENT_RANGE, HeaderValue, IF_RANGE, RANGE};
use hyper::{HeaderMap, StatusCode};

/// The bytes that a read asks for.
pub(super) struct RangeRequest {
    range: ParsedRanges,
    if_range: Option<HeaderValue>,
}

impl RangeRequest {
    /// Returns the range in a request. One that is malformed or has several parts is ignored, as the RFC allows.
    pub fn parse(headers: &HeaderMap) -> Option<RangeRequest> {
        let range = parse_range_header(headers.get(RANGE)?.to_str().ok()?).ok()?;
        (range.len() == 1).then(|| RangeRequest { range, if_range: headers.get(IF_RANGE).cloned() })
    }

    /// Returns whether the range is meant for the value with this `ETag`. A weak tag or a date in `If-Range` matches none.
    pub fn applies_to(&self, tag: &str) -> bool {
        self.if_range.as_ref().is_none_or(|known| known.as_bytes() == tag.as_bytes())
    }
}

/// Returns the response with a value or its range; 416 if the range has none of its bytes.
pub(super) fn respond(
    value: &Bytes,
    media_type: &'static str,
    request: Option<&RangeRequest>,
    body: BodyBuffer,
) -> Result<HttpResponse, HttpProblem> {
    let length = value.len();
    let mut response = match request.map(|request| request.range.validate(length as u64)) {
        // A suffix of an empty value is valid, but has no positions for `Content-Range`.
        Some(Ok(ranges)) if !ranges.is_empty() => {
            let position = |at: &u64| usize::try_from(*at).expect("a valid range is within the value");
            let (first, last) = (position(ranges[0].start()), position(ranges[0].end()));
            let part = share_or_copy(&value[first..=last], value);
            let mut response = body.respond_with(StatusCode::PARTIAL_CONTENT, media_type, part)?;
            add_header(&mut response, CONTENT_RANGE, &format!("bytes {first}-{last}/{length}"));
            response
        }
        Some(Err(_)) => {
            let problem =
                HttpProblem::invalid(format!("Range is outside the value, whose length is {length}"));
            let mut response = problem.with_status(StatusCode::RANGE_NOT_SATISFIABLE).into_response();
            add_header(&mut response, CONTENT_RANGE, &format!("bytes */{length}"));
            response
        }
        _ => body.respond_with(StatusCode::OK, media_type, value.clone())?,
    };
    response.headers_mut().insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    Ok(response)
}
