//! The choice of a media type by the weights in `Accept` (RFC 9110, 12.5.1).

use hyper::HeaderMap;
use hyper::header::ACCEPT;
use mediatype::names::{_STAR, Q};
use mediatype::{MediaType, MediaTypeList, ReadParams};

/// Returns whether `Accept` names `wanted` with a weight above zero, and gives none of `others` a higher one. A wildcard
/// never selects `wanted`. Malformed entries, and parameters other than the weight, are ignored.
pub fn prefers(headers: &HeaderMap, wanted: &str, others: &[&str]) -> bool {
    let Some((RangeMatch::Named, weight)) = weight_of(headers, wanted) else { return false };
    let is_better = |other: &&str| weight_of(headers, other).is_some_and(|(_, theirs)| theirs > weight);
    weight > 0.0 && !others.iter().any(is_better)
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
    let lists = headers.get_all(ACCEPT).iter().filter_map(|list| list.to_str().ok());
    let ranges = lists.flat_map(MediaTypeList::new).flatten();
    let covering = ranges.filter_map(|range| {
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
