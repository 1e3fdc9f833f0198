//! The choice of a media type by the weights in `Accept` (RFC 9110, 12.5.1).

use super::problem::HttpProblem;
use hyper::header::ACCEPT;
use hyper::{HeaderMap, StatusCode};
use mediatype::names::{_STAR, Q};
use mediatype::{MediaType, MediaTypeList, ReadParams};

/// Returns whether `Accept` names `wanted` with a weight above zero, and gives none of `others` a higher one. A wildcard
/// never selects `wanted`. Malformed entries, and parameters other than the weight, are ignored.
pub fn prefers(headers: &HeaderMap, wanted: &str, others: &[&str]) -> bool {
    let Some((RangeMatch::Named, weight)) = weight_of(headers, wanted) else { return false };
    let is_better = |other: &&str| weight_of(headers, other).is_some_and(|(_, theirs)| theirs > weight);
    weight > 0.0 && !others.iter().any(is_better)
}

/// Returns whether `Accept` names a media type with a weight above zero. A wildcard does not.
pub(super) fn names(headers: &HeaderMap, media_type: &str) -> bool {
    prefers(headers, media_type, &[])
}

/// Returns whether `Accept` covers a media type with a weight above zero, or has no well-formed entry.
pub(super) fn allows(headers: &HeaderMap, media_type: &str) -> bool {
    weight_of(headers, media_type)
        .map_or_else(|| ranges(headers).next().is_none(), |(_, weight)| weight > 0.0)
}

/// Returns the problem of a client that does not [allow](allows) JSON, which is the only form of `what`. It would take
/// the JSON for the bytes that it has asked for.
pub(super) fn not_acceptable(what: &str) -> HttpProblem {
    let message = format!("{what} is sent only as JSON, which Accept excludes: add application/json to it");
    HttpProblem::invalid(message).with_status(StatusCode::NOT_ACCEPTABLE)
}

/// Returns the well-formed entries of `Accept`.
fn ranges(headers: &HeaderMap) -> impl Iterator<Item = MediaType<'_>> {
    let lists = headers.get_all(ACCEPT).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(MediaTypeList::new).flatten()
}

/// The way in which an entry of `Accept` covers a media type. A later variant overrides an earlier one.
#[derive(PartialEq, PartialOrd)]
enum RangeMatch {
    AnyType,
    AnySubtype,
    Named,
}

/// Returns the most specific entry that covers a media type, and its weight.
fn weight_of(headers: &HeaderMap, media_type: &str) -> Option<(RangeMatch, f32)> {
    let covering = ranges(headers).filter_map(|range| {
        let offered = MediaType::parse(media_type).ok()?;
        let found = match range.subty == _STAR {
            true if range.ty == _STAR => RangeMatch::AnyType,
            true if range.ty == offered.ty => RangeMatch::AnySubtype,
            false if range.essence() == offered.essence() => RangeMatch::Named,
            _ => return None,
        };
        Some((found, range.get_param(Q).map_or(Some(1.0), |weight| weight.as_str().parse().ok())?))
    });
    covering.reduce(|best, next| if next > best { next } else { best })
}
