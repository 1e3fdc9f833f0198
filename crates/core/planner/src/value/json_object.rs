//! JSON objects in which each name occurs once. RFC 8259 leaves open what a repeated name means, and a plain map would
//! drop all its values but the last.
//!
//! [`JsonObject`] is for an object that is taken apart, and [`check_names`] for JSON that is kept whole.

use dunlin_cql::syntax::lexer::shorten;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

/// The members of an object. Raw values keep all digits of a number.
pub type JsonMembers<'a> = BTreeMap<String, &'a RawValue>;

/// A name that occurs twice in one object.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a JSON object has the name {:?} twice: give it once", shorten(.0))]
pub struct RepeatedName(String);

/// A parsed object, whose values are not taken apart yet.
#[derive(Default)]
pub struct JsonObject<'a> {
    members: JsonMembers<'a>,
    repeated: Option<RepeatedName>,
}

impl<'a> JsonObject<'a> {
    /// Returns the members.
    ///
    /// # Errors
    ///
    /// Fails if two have the same name.
    pub fn into_members(self) -> Result<JsonMembers<'a>, RepeatedName> {
        self.repeated.map_or(Ok(self.members), Err)
    }

    /// Returns the last value of each name, as Cassandra reads an object.
    pub fn into_last_members(self) -> JsonMembers<'a> {
        self.members
    }
}

impl<'de> Deserialize<'de> for JsonObject<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(JsonObject::default())
    }
}

impl<'de> Visitor<'de> for JsonObject<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = object.next_entry()? {
            match self.members.entry(name) {
                Entry::Vacant(entry) => _ = entry.insert(value),
                Entry::Occupied(mut entry) => {
                    self.repeated.get_or_insert_with(|| RepeatedName(entry.key().clone()));
                    entry.insert(value);
                }
            }
        }
        Ok(self)
    }
}

/// Returns the approximate memory in bytes that [`check_names`] takes for the objects in JSON and their first names.
pub(crate) fn nesting_bytes(json: &str) -> usize {
    size_of::<(usize, Cow<'_, str>)>() * json.matches('{').count()
}

/// Checks the objects of well-formed JSON. It takes one pass and no recursion, because nothing limits their depth.
///
/// # Errors
///
/// Fails if one of them has a name twice.
pub fn check_names(mut json: &str) -> Result<(), RepeatedName> {
    // The names of all objects that are open, and the position at which those of each begin.
    let (mut names, mut starts) = (Vec::<Cow<'_, str>>::new(), Vec::new());
    while let Some(at) = json.find(['{', '}', '"']) {
        let token = leading_string(&json[at..]).unwrap_or(&json[at..=at]);
        json = json[at + token.len()..].trim_ascii_start();
        match token {
            "{" => starts.push(names.len()),
            "}" => {
                let start = starts.pop().unwrap_or_default();
                names[start..].sort_unstable();
                if let Some(pair) = names[start..].windows(2).find(|pair| pair[0] == pair[1]) {
                    return Err(RepeatedName(pair[0].to_string()));
                }
                names.truncate(start);
            }
            _ if json.starts_with(':') => names.push(text_of(token)),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the string, with its quotes, with which JSON begins.
pub(super) fn leading_string(json: &str) -> Option<&str> {
    let string = Some(json).filter(|json| json.starts_with('"'))?;
    Some(serde_json::Deserializer::from_str(string).into_iter::<&RawValue>().next()?.ok()?.get())
}

/// Returns the text of a string. One with a lone surrogate has none, and stays as it is.
fn text_of(string: &str) -> Cow<'_, str> {
    if !string.contains('\\') {
        return string.trim_matches('"').into();
    }
    serde_json::from_str::<String>(string).map_or(string.into(), Cow::Owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_name_is_found_however_it_is_escaped() {
        let json = r#"{"b": 1, "a": 2, "c": 3, "\u0061" : 4}"#;
        let object = || serde_json::from_str::<JsonObject<'_>>(json).unwrap();
        assert_eq!(object().into_members().unwrap_err(), RepeatedName("a".into()));
        assert_eq!(object().into_last_members()["a"].get(), "4");
        assert_eq!(check_names(json), Err(RepeatedName("a".into())));
    }

    #[test]
    fn each_object_has_its_own_names_at_any_depth() {
        for json in [
            r#"[{"a": 1}, {"a": {"a": {}, "b": 1}, "b": ["a", "a"]}]"#,
            r#"{"a": "a", "b": "{\"b\": 1, \"b\": 2}", "}": "}", "\ud800": 1, "\ud801": 2, "": 3}"#,
        ] {
            assert_eq!(check_names(json), Ok(()), "{json}");
        }
        let deep =
            format!(r#"{}{{"x": {{"y": 1}}, "x": 2}}{}"#, r#"[{"a":"#.repeat(50_000), "}]".repeat(50_000));
        assert_eq!(check_names(&deep), Err(RepeatedName("x".into())));
    }
}
