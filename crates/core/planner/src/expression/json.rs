//! Values and rows as JSON, in the form that Cassandra reads and writes. Casts to text print values the same way.

use super::types::{is_meaningless, is_number, parsed_scalar};
use crate::ClientProtocol;
use crate::error::{PlanError, PlanResult, field_position, invalid, too_large, unknown_column};
use crate::value::json_object::{JsonMembers, JsonObject, RepeatedName};
use bytes::{Buf, Bytes};
use data_encoding::HEXLOWER;
use dunlin_cql::limits::COMPUTED_ROW_BYTES_MAX;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::value::nested::{element_type, join_elements, separator, with_all_fields};
use dunlin_cql::value::time::time_of_day;
use dunlin_cql::value::validate::{OmittedFields, check_count, check_elements, check_size};
use dunlin_cql::value::{TypeError, elements, validate, value_bytes, value_literal_from_text, value_text};
use dunlin_types::TableDef;
use dunlin_types::schema::{ColumnDef, ColumnType};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{Debug, LowerExp, Write};
use std::net::Ipv6Addr;

/// Parses the document of an `INSERT JSON` into the columns that it names and their values; `None` is null.
/// Names are converted to lower case unless they are in double quotes within the JSON string.
///
/// # Errors
///
/// Fails if the document is not a JSON object, names an unknown column, or has an invalid value. Except in the native
/// protocol, it also fails if it names a column, a field or a key twice.
pub(crate) fn json_row<'a>(
    table: &'a TableDef,
    json: &[u8],
    protocol: ClientProtocol,
) -> Result<Vec<(&'a ColumnDef, Option<Bytes>)>, PlanError> {
    let object: JsonObject<'_> =
        first_value(json).and_then(|object| serde_json::from_str(object.get())).map_err(|error| {
            if error.is_data() {
                invalid("INSERT JSON takes a JSON object with the names of columns as keys")
            } else {
                invalid(format!("invalid JSON: {error}"))
            }
        })?;

    let mut row = BTreeMap::new();
    let omitted = OmittedFields::default();
    for (key, value) in members(object, protocol).map_err(|error| invalid(error.to_string()))? {
        let name = name_of_key(&key);
        let column = table.column(&name).ok_or_else(|| {
            unknown_column(Some(table), table.columns(), &name)
                .prefixed("JSON values map contains unrecognized column: ")
        })?;
        let value = canonical_value(&column.ty, value.get(), protocol, &omitted).map_err(|error| {
            invalid(format!("invalid JSON value for column {} of type {}: {error}", Quoted(&name), column.ty))
        })?;

        if protocol != ClientProtocol::Native && row.contains_key(&column.id) {
            return Err(invalid(format!("the JSON names column {} twice: give it once", Quoted(&name))));
        }
        // As in Cassandra, a key that is spelled like the column yields to any other spelling of it.
        if key != name || !row.contains_key(&column.id) {
            row.insert(column.id, (column, value));
        }
    }
    Ok(row.into_values().collect())
}

/// Returns the members of an object. Clients of the native protocol may rely on Cassandra, which keeps the last value of a
/// repeated name.
fn members(object: JsonObject<'_>, protocol: ClientProtocol) -> Result<JsonMembers<'_>, RepeatedName> {
    if protocol == ClientProtocol::Native { Ok(object.into_last_members()) } else { object.into_members() }
}

/// Returns the approximate memory that splitting a document into its elements takes.
pub(crate) fn parsing_bytes(json: &[u8]) -> usize {
    32 * json.iter().filter(|byte| **byte == b',').count()
}

/// Parser of the JSON values of one request, which share its limit on omitted fields.
#[derive(Default)]
pub struct JsonValues(OmittedFields);

impl JsonValues {
    /// Returns the approximate memory in bytes that parsing the values in a document takes.
    pub fn memory_for(document: &[u8]) -> usize {
        document.len() + parsing_bytes(document)
    }

    /// Parses a value as `fromJson` does in the text protocol; `None` is null.
    ///
    /// # Errors
    ///
    /// Fails if the value does not have the type, or is too large.
    pub fn parse(&self, ty: &ColumnType, json: &RawValue) -> Result<Option<Bytes>, TypeError> {
        canonical_value(ty, json.get(), ClientProtocol::Text, &self.0)
    }
}

/// Parses a JSON document as a value of type `ty`.
pub(super) fn from_json(
    ty: &ColumnType,
    json: &[u8],
    protocol: ClientProtocol,
    omitted: &OmittedFields,
) -> Result<Option<Bytes>, TypeError> {
    canonical_value(ty, first_value(json).map_err(malformed)?.get(), protocol, omitted)
}

/// Returns the first value of a document. As in Cassandra, any text after it is ignored.
fn first_value(json: &[u8]) -> serde_json::Result<&RawValue> {
    serde_json::Deserializer::from_slice(json)
        .into_iter()
        .next()
        .unwrap_or_else(|| serde_json::from_slice(json))
}

/// Returns the name of the column or field that a key of an object stands for.
fn name_of_key(key: &str) -> String {
    let quoted = key.strip_prefix('"').and_then(|key| key.strip_suffix('"'));
    quoted.map_or_else(|| key.to_lowercase(), str::to_owned)
}

fn malformed(error: serde_json::Error) -> TypeError {
    TypeError(format!("invalid JSON: {error}"))
}

/// Converts one well-formed JSON value. A value of any type may be given as a string.
fn canonical_value(
    ty: &ColumnType,
    json: &str,
    protocol: ClientProtocol,
    omitted: &OmittedFields,
) -> Result<Option<Bytes>, TypeError> {
    match unsorted_value(ty, json, protocol, omitted)? {
        Some(value) if !ty.is_scalar() => validate(ty, &value).map(Some),
        value => Ok(value),
    }
}

/// Like [`canonical_value`], but keeps duplicates, so that the limit on the size also limits the work.
fn unsorted_value(
    ty: &ColumnType,
    json: &str,
    protocol: ClientProtocol,
    omitted: &OmittedFields,
) -> Result<Option<Bytes>, TypeError> {
    if ty.is_scalar() || json == "null" {
        return Ok(scalar(ty, json)?.map(|value| parsed_scalar(protocol, ty, value)));
    }
    let unquoted: Option<String> =
        json.starts_with('"').then(|| serde_json::from_str(json)).transpose().map_err(malformed)?;
    let mut elements = Vec::new();
    let mut bytes = 0;
    let texts = element_texts(ty, unquoted.as_deref().unwrap_or(json), protocol, omitted)?;
    for (at, json) in texts.iter().enumerate() {
        let element =
            unsorted_value(element_type(ty, at).unwrap_or(&ColumnType::Blob), json, protocol, omitted)
                .map_err(|error| error.in_element(ty, at))?;
        bytes += element.as_ref().map_or(0, Bytes::len);
        check_size(bytes)?;
        elements.push(element);
    }
    check_elements(ty, &elements)?;
    let value = join_elements(ty, &elements);
    if protocol != ClientProtocol::Native {
        check_keys(ty, &value, elements.len())?;
    }
    Ok(Some(value))
}

/// Fails if the value is a map, of `count` keys and values, in which two names stand for one key, as `"1"` and `"01"` do.
fn check_keys(ty: &ColumnType, value: &Bytes, count: usize) -> Result<(), TypeError> {
    if let ColumnType::Map(entry) = ty
        && entry.0 != ColumnType::Text
        && elements(ty, &validate(ty, value)?).is_some_and(|distinct| distinct.len() < count)
    {
        return Err(TypeError(format!(
            "a JSON object has one {} key twice, in two spellings: give it once",
            entry.0
        )));
    }
    Ok(())
}

/// Splits an array or object into the JSON of each element of a value of type `ty`.
fn element_texts<'a>(
    ty: &ColumnType,
    json: &'a str,
    protocol: ClientProtocol,
    omitted: &OmittedFields,
) -> Result<Vec<Cow<'a, str>>, TypeError> {
    let expected = |what| TypeError(format!("expected a JSON {what}, found {}", shorten(json)));
    let object = || {
        let object = serde_json::from_str(json).map_err(|_| expected("object"))?;
        members(object, protocol).map_err(|error| TypeError(error.to_string()))
    };

    match ty {
        ColumnType::Map(_) => Ok(object()?
            .into_iter()
            .flat_map(|(key, value)| [string(&key).into(), value.get().into()])
            .collect()),
        ColumnType::User(user) => {
            let given = object()?;
            omitted.add(user.fields.len().saturating_sub(given.len()))?;
            let mut fields = vec![None; user.fields.len()];
            for (key, value) in given {
                let at =
                    field_position(user, &name_of_key(&key)).map_err(|error| TypeError(error.message))?;
                if fields[at].replace(value.get()).is_some() && protocol != ClientProtocol::Native {
                    let name = Quoted(&user.fields[at].name);
                    return Err(TypeError(format!("the JSON names field {name} twice: give it once")));
                }
            }
            Ok(fields.into_iter().map(|field| field.unwrap_or("null").into()).collect())
        }
        _ => {
            let array: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| expected("array"))?;
            if let ColumnType::Tuple(fields) = ty
                && fields.len() != array.len()
            {
                return Err(TypeError(format!("expected {} fields, found {}", fields.len(), array.len())));
            }
            check_count(ty, array.len())?;
            Ok(array.into_iter().map(|element| element.get().into()).collect())
        }
    }
}

fn scalar(ty: &ColumnType, json: &str) -> Result<Option<Bytes>, TypeError> {
    let literal = match json.bytes().next() {
        Some(b'n') => return Ok(None),
        Some(first @ (b't' | b'f')) => Literal::Boolean(first == b't'),
        Some(b'-' | b'0'..=b'9') if is_number(ty) || *ty == ColumnType::Timestamp => {
            Literal::number(json.to_owned())
        }
        Some(b'"') => {
            let text: String = serde_json::from_str(json).map_err(malformed)?;
            match ty {
                ColumnType::Duration if text.is_empty() => Literal::Duration(ZERO_DURATION.to_owned()),
                ColumnType::Boolean if text.is_empty() => Literal::Boolean(false),
                _ if text.is_empty()
                    && !matches!(ty, ColumnType::Blob | ColumnType::Varint)
                    && validate(ty, &Bytes::new()).is_ok() =>
                {
                    return Ok(Some(Bytes::new()));
                }
                ColumnType::Boolean => value_literal_from_text(ty, &text.to_ascii_lowercase())?,
                _ => value_literal_from_text(ty, &text)?,
            }
        }
        _ => return Err(TypeError(format!("{} is not a valid {ty}", shorten(json)))),
    };

    value_bytes(ty, literal).map(Some)
}

/// The duration that is an empty string in JSON.
const ZERO_DURATION: &str = "0s";

/// The form of the numbers that a reader of JSON cannot keep: NaN, the infinities, and those that a double would change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum JsonNumbers {
    /// As in Cassandra: `null` for NaN and the infinities, and a number for all others.
    Cassandra,
    /// A string such as `"NaN"`, `"9007199254740993"` or `"1.50"`, which is parsed back to the same value.
    Lossless,
}

/// Receiver of the JSON of a value.
pub trait JsonOutput {
    /// The error of a write.
    type Error: From<PlanError>;

    /// Appends JSON.
    ///
    /// # Errors
    ///
    /// Fails if the output is full.
    fn put(&mut self, json: &str) -> Result<(), Self::Error>;

    /// Appends a text or a blob, which may be long.
    ///
    /// # Errors
    ///
    /// Fails if the output is full.
    fn put_string(&mut self, string: JsonString) -> Result<(), Self::Error> {
        string.into_iter().try_for_each(|part| self.put(&part))
    }
}

impl JsonOutput for String {
    type Error = PlanError;

    fn put(&mut self, json: &str) -> PlanResult<()> {
        if self.len() + json.len() > COMPUTED_ROW_BYTES_MAX {
            return Err(too_large(format!("the JSON of a value exceeds {COMPUTED_ROW_BYTES_MAX} bytes")));
        }
        self.push_str(json);
        Ok(())
    }
}

/// The JSON of a text or a blob, as an iterator over its parts. The whole can be six times as long as the value.
#[derive(Clone)]
pub struct JsonString {
    /// What is left of the value; `None` after the last part.
    rest: Option<Bytes>,
    is_text: bool,
    is_open: bool,
}

impl JsonString {
    /// Bytes of the value that make one part.
    pub const PART_BYTES: usize = 16 << 10;

    /// Returns `None` unless the value is a blob or a valid text.
    fn new(ty: &ColumnType, value: &Bytes) -> Option<JsonString> {
        let is_text = matches!(ty, ColumnType::Text | ColumnType::Ascii) && str::from_utf8(value).is_ok();
        (is_text || *ty == ColumnType::Blob).then(|| JsonString {
            rest: Some(value.clone()),
            is_text,
            is_open: false,
        })
    }

    /// Returns the size of what is left of the value.
    pub fn value_bytes(&self) -> usize {
        self.rest.as_ref().map_or(0, Bytes::len)
    }
}

impl Iterator for JsonString {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let rest = self.rest.as_mut()?;
        let mut part = &rest[..rest.len().min(JsonString::PART_BYTES)];
        let mut out = String::with_capacity(part.len() + 4);
        if !std::mem::replace(&mut self.is_open, true) {
            out += if self.is_text { "\"" } else { "\"0x" };
        }
        if self.is_text {
            // A character that the part would cut is left to the next.
            let text = part.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            escape(text, &mut out);
            part = text.as_bytes();
        } else {
            HEXLOWER.encode_append(part, &mut out);
        }
        rest.advance(part.len());
        if rest.is_empty() {
            self.rest = None;
            out.push('"');
        }
        Some(out)
    }
}

/// Formats a value as JSON. Fails if the result is too large: each level of map keys can double it, by escaping
/// the escapes.
pub fn to_json(ty: &ColumnType, value: Option<&Bytes>, numbers: JsonNumbers) -> PlanResult<String> {
    let mut out = String::new();
    write_json(ty, value, numbers, &mut out).map(|()| out)
}

/// Writes a value as JSON.
///
/// # Errors
///
/// Fails if `out` does, or if the key of a map is too large.
pub fn write_json<O: JsonOutput>(
    ty: &ColumnType,
    value: Option<&Bytes>,
    numbers: JsonNumbers,
    out: &mut O,
) -> Result<(), O::Error> {
    let Some(value) = value else { return out.put("null") };
    let Some(elements) = elements(ty, value) else {
        let long = (value.len() > JsonString::PART_BYTES).then(|| JsonString::new(ty, value)).flatten();
        return match long {
            Some(string) => out.put_string(string),
            None => out.put(&scalar_json(ty, value, numbers)),
        };
    };

    let is_map = matches!(ty, ColumnType::Map(_));
    let is_object = is_map || matches!(ty, ColumnType::User(_));
    out.put(if is_object { "{" } else { "[" })?;
    for (at, element) in with_all_fields(ty, elements).iter().enumerate() {
        let element_type = element_type(ty, at).unwrap_or(&ColumnType::Blob);
        out.put(separator(ty, at))?;
        if let ColumnType::User(user) = ty {
            out.put(&(object_key(&user.fields[at].name) + ": "))?;
        }
        let is_string = matches!(element_type, ColumnType::Text | ColumnType::Blob) && element.is_some();
        if is_map && at % 2 == 0 && !is_string {
            // The keys of a JSON object must be strings.
            let json = to_json(element_type, element.as_ref(), numbers)?;
            out.put(&if json.starts_with('"') { json } else { string(&json) })?;
        } else {
            write_json(element_type, element.as_ref(), numbers, out)?;
        }
    }
    out.put(if is_object { "}" } else { "]" })
}

fn scalar_json(ty: &ColumnType, value: &Bytes, numbers: JsonNumbers) -> String {
    if is_meaningless(ty, value) {
        return string("");
    }
    let text = cassandra_text(ty, value);
    match ty {
        ColumnType::Float | ColumnType::Double if text.ends_with(char::is_alphabetic) => match numbers {
            JsonNumbers::Cassandra => "null".to_owned(),
            JsonNumbers::Lossless => string(&text),
        },
        ColumnType::Bigint | ColumnType::Counter | ColumnType::Varint | ColumnType::Decimal
            if numbers == JsonNumbers::Lossless && !survives_as_double(&text) =>
        {
            string(&text)
        }
        // JavaScript writes this as 0.
        ColumnType::Float | ColumnType::Double if numbers == JsonNumbers::Lossless && text == "-0.0" => {
            string(&text)
        }
        ColumnType::Timestamp => string(&text.replace('T', " ")),
        ColumnType::Duration if text == ZERO_DURATION => string(""),
        _ if is_number(ty) || *ty == ColumnType::Boolean => text,
        _ => string(&text),
    }
}

/// Returns whether a program that reads an integer or a decimal as a double, as JavaScript does, prints the same text.
fn survives_as_double(text: &str) -> bool {
    /// The largest integer that shares its double with no other (RFC 7493, 2.2).
    const SAFE_INTEGER_MAX: u64 = (1 << f64::MANTISSA_DIGITS) - 1;

    if let Ok(integer) = text.parse::<i64>() {
        return integer.unsigned_abs() <= SAFE_INTEGER_MAX;
    }
    // With more digits, languages differ in which text they print for a double.
    let digits = text.trim_start_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit).count();
    digits <= f64::DIGITS as usize && text.parse::<f64>().is_ok_and(|double| double.to_string() == text)
}

/// Returns the key of a result column in a row of `SELECT JSON`, or that of a field.
pub(crate) fn object_key(name: &str) -> String {
    if name.to_lowercase() == name { string(name) } else { string(&format!("\"{name}\"")) }
}

/// Quotes a string. Unlike `serde_json`, Cassandra writes escapes with upper-case hex digits.
fn string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    escape(text, &mut out);
    out + "\""
}

fn escape(mut text: &str, out: &mut String) {
    while let Some(at) = text.bytes().position(|byte| matches!(byte, b'"' | b'\\' | ..b' ')) {
        out.push_str(&text[..at]);
        match text.as_bytes()[at] {
            b'\x08' => *out += "\\b",
            b'\t' => *out += "\\t",
            b'\n' => *out += "\\n",
            b'\x0c' => *out += "\\f",
            b'\r' => *out += "\\r",
            byte @ ..b' ' => write!(out, "\\u{byte:04X}").expect("writing to a string cannot fail"),
            byte => out.extend(['\\', byte.into()]),
        }
        text = &text[at + 1..];
    }
    out.push_str(text);
}

/// Returns the result of `CAST(value AS text)`.
pub(super) fn cassandra_text(ty: &ColumnType, value: &Bytes) -> String {
    let special = || {
        let bytes = &value[..];
        Some(match ty {
            ColumnType::Float => java_float_text(f32::from_be_bytes(bytes.try_into().ok()?)),
            ColumnType::Double => java_float_text(f64::from_be_bytes(bytes.try_into().ok()?)),
            ColumnType::Time => format!("{:.9}", time_of_day(i64::from_be_bytes(bytes.try_into().ok()?))?),
            ColumnType::Inet => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?)
                .segments()
                .map(|group| format!("{group:x}"))
                .join(":"),
            _ => return None,
        })
    };
    special().unwrap_or_else(|| value_text(ty, value).to_string())
}

/// Formats a number like Java's `Double.toString`: with at least one digit after the point, and with an
/// exponent unless the magnitude is from 0.001 to less than 10,000,000.
pub(super) fn java_float_text(x: impl LowerExp + Debug) -> String {
    let scientific = format!("{x:e}");
    match scientific.split_once('e') {
        None => scientific.replace("inf", "Infinity"),
        Some((_, exponent)) if matches!(exponent.parse(), Ok(-3..7)) => format!("{x:?}"),
        Some((digits, exponent)) if digits.contains('.') => format!("{digits}E{exponent}"),
        Some((digit, exponent)) => format!("{digit}.0E{exponent}"),
    }
}
