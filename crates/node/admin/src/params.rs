//! Conversion between the request of an [`Endpoint`] and the parameters of a query string.

use crate::endpoint::{self, Endpoint, PREFIX};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::value::{MapDeserializer, UnitDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

/// The characters that are percent-encoded in the value of a parameter.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The decoded parameters of a query string.
pub type Params = BTreeMap<String, String>;

/// A parameter that is missing or has an invalid value.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ParamError(String);

impl de::Error for ParamError {
    fn custom<T: fmt::Display>(message: T) -> ParamError {
        ParamError(message.to_string())
    }

    fn missing_field(name: &'static str) -> ParamError {
        ParamError(format!("required parameter {name}= is missing"))
    }
}

/// Returns a parameter that only some uses of a request need.
///
/// # Errors
///
/// Fails if it is missing.
pub fn required<T>(value: Option<T>, name: &'static str) -> Result<T, ParamError> {
    value.ok_or_else(|| de::Error::missing_field(name))
}

/// Reads a request. Unknown parameters are ignored, and a flag is set only by the value `true`.
///
/// # Errors
///
/// Fails if a required parameter is missing, or a number is malformed.
pub fn parse<T: DeserializeOwned>(params: &Params) -> Result<T, ParamError> {
    let pairs = params.iter().map(|(name, text)| (name.as_str(), ParamValue { name, text }));
    // Only `()`, the request without parameters, is read from a unit.
    T::deserialize(UnitDeserializer::<ParamError>::new())
        .or_else(|_| T::deserialize(MapDeserializer::new(pairs)))
}

/// Returns whether a request for the endpoint `name` is one for `path`; see [`Endpoint::PATH`].
pub fn selects(path: &str, name: &str, params: &Params) -> bool {
    let has = |wanted: &str| match wanted.split_once('=') {
        Some((param, value)) => params.get(param).is_some_and(|given| given == value),
        None => params.contains_key(wanted),
    };
    endpoint::name(path) == name && path.split_once('?').is_none_or(|(_, wanted)| has(wanted))
}

/// Returns the path and query string of a request. Absent values and unset flags are left out.
pub fn url<E: Endpoint>(_: E, request: &E::Request) -> String {
    let mut url =
        format!("{PREFIX}{}", if E::PATH.contains('=') { E::PATH } else { endpoint::name(E::PATH) });
    for (name, value) in serde_json::json!(request).as_object().into_iter().flatten() {
        let text = match value {
            Value::Null | Value::Bool(false) => continue,
            Value::String(text) => utf8_percent_encode(text, ESCAPED).to_string(),
            other => other.to_string(),
        };
        let separator = if url.contains('?') { '&' } else { '?' };
        let _ = write!(url, "{separator}{name}={text}");
    }
    url
}

/// The text of one parameter, which is read as the type of its field.
struct ParamValue<'a> {
    name: &'a str,
    text: &'a str,
}

impl ParamValue<'_> {
    fn number<T: std::str::FromStr>(&self, kind: &str) -> Result<T, ParamError> {
        self.text.parse().map_err(|_| ParamError(format!("{}={} is not a {kind}", self.name, self.text)))
    }
}

impl IntoDeserializer<'_, ParamError> for ParamValue<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for ParamValue<'_> {
    type Error = ParamError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParamError> {
        visitor.visit_str(self.text)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParamError> {
        visitor.visit_some(self)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParamError> {
        visitor.visit_bool(self.text == "true")
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParamError> {
        visitor.visit_u32(self.number("whole number")?)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParamError> {
        visitor.visit_u64(self.number("number")?)
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::{CancelRepairs, Repair, Status};
    use crate::requests::*;

    fn params(query: &str) -> Params {
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn queries_are_escaped() {
        assert_eq!(utf8_percent_encode("a b&ü/", ESCAPED).to_string(), "a%20b%26%C3%BC%2F");
        assert_eq!(endpoint::name("flush?keyspace=a"), "flush");
    }

    #[test]
    fn requests_are_read_by_the_types_of_their_fields() {
        parse::<()>(&params("other=1")).unwrap();
        let repair: RepairParams = parse(&params("peer=7&primary=true&preview=yes&other=1")).unwrap();
        assert_eq!((repair.peer.as_deref(), repair.primary, repair.preview), (Some("7"), true, false));
        let plan: PlanParams = parse(&params("change=removenode&nodes=2")).unwrap();
        assert!(matches!((plan.change, plan.nodes), (Some(PlannedChange::RemoveNode), Some(2))));
        let plan: PlanParams = parse(&params("change=x")).unwrap();
        assert!(matches!(plan.change, Some(PlannedChange::Unknown(word)) if word == "x"));
        let error = |query| parse::<TaskParams>(&params(query)).unwrap_err().to_string();
        assert_eq!(error(""), "required parameter id= is missing");
        assert_eq!(error("id=x"), "id=x is not a number");
    }

    #[test]
    fn a_parameter_selects_among_endpoints_of_one_name() {
        assert_eq!(url(Status, &()), "/api/v1/status");
        assert_eq!(url(Repair, &TaskParams { id: 3 }), "/api/v1/repair?id=3");
        assert_eq!(
            url(CancelRepairs, &CancelRepairParams { id: Some(3) }),
            "/api/v1/repair?cancel=true&id=3"
        );
        let is_selected = |path, query| selects(path, "repair", &params(query));
        assert!(is_selected(Repair::PATH, "id=3") && !is_selected(Repair::PATH, ""));
        assert!(is_selected(CancelRepairs::PATH, "cancel=true"));
        assert!(!is_selected(CancelRepairs::PATH, "cancel=false") && !is_selected(Status::PATH, ""));
    }
}
