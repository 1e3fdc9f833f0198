//! Generates sample values from their types alone, so that no field or variant of a message can be left out
//! of the examples.
//!
//! A path such as `Envelope.request:Merge.reason:Repair` selects variants; every other enum takes its first
//! variant. Options are `Some`, collections have one element, and numbers and strings are derived from their
//! path, so swapped fields are detected.

use crate::upgrade::golden;
use serde::de::value::Error;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use std::any::type_name;
use std::cell::RefCell;

/// An enum variant encountered while generating a specimen.
pub struct Variant {
    /// Qualified name, as `Enum::Variant`.
    pub name: String,
    /// Path that selects this variant.
    pub path: String,
    /// Whether the specimen uses this variant.
    pub is_chosen: bool,
}

/// Returns the specimen for a path, and all variants of the enums that it contains.
pub fn specimen<T: DeserializeOwned>(wanted: &str) -> (T, Vec<Variant>) {
    let met = RefCell::default();
    let path = wanted.split(['.', ':']).next().unwrap().to_owned();
    let value = T::deserialize(SpecimenDeserializer { wanted, met: &met, path, of_type: "" });
    (value.unwrap_or_else(|error| panic!("{wanted}: {error}")), met.into_inner())
}

/// Returns sample bytes for types that are serialised in a format of their own.
fn opaque(of_type: &str) -> Vec<u8> {
    match of_type.trim_end_matches('>').rsplit("::").next() {
        Some("LayoutChain") => std::fs::read(golden("../../crates/core/ring/tests/golden/chain")).unwrap(),
        Some("Record" | "RecordBytes") => b"\x02sixteen byte id.\x01\x07\x02\x01v".to_vec(),
        // `message/paxos_codec` tests the other actions and responses.
        Some("PaxosRequest") => b"table id8 bytes.\x01ksixteen byte key\0\x03\x01\0\0".to_vec(),
        Some("PaxosResponse") => b"\0\0\0\0\0\0\0\0\x07sixteen byte id.".to_vec(),
        _ => b"bytes".to_vec(),
    }
}

#[derive(Clone)]
struct SpecimenDeserializer<'a> {
    wanted: &'a str,
    met: &'a RefCell<Vec<Variant>>,
    path: String,
    of_type: &'static str,
}

impl<'a> SpecimenDeserializer<'a> {
    fn number(&self) -> u32 {
        let hash = crc32fast::hash(self.path.as_bytes());
        // An interval of dots must not end before it starts.
        match self.path.rsplit_once(".intervals.0.") {
            Some((_, "first")) => hash >> 1,
            Some((_, "last")) => hash | 1 << 31,
            _ => hash,
        }
    }

    fn text(&self) -> String {
        if self.path.ends_with(".delta") {
            include_str!("../../../golden/schema.json").split_whitespace().collect()
        } else {
            format!("{:x}", self.number() as u16)
        }
    }

    fn parts(&self, names: impl IntoIterator<Item = impl std::fmt::Display>) -> SpecimenParts<'a> {
        let part = |name| SpecimenDeserializer { path: format!("{}.{name}", self.path), ..self.clone() };
        SpecimenParts(names.into_iter().map(part).collect::<Vec<_>>().into_iter())
    }

    fn fill<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(SpecimenDeserializer { of_type: type_name::<S::Value>(), ..self })
    }
}

macro_rules! deserialize_methods {
    ($place:ident, $visitor:ident; $($method:ident($($argument:tt: $kind:ty),*) => $response:expr,)*) => {$(
        fn $method<V: Visitor<'de>>($place, $($argument: $kind,)* $visitor: V) -> Result<V::Value, Error> {
            $response
        }
    )*};
}

type FieldNames = &'static [&'static str];

impl<'de> Deserializer<'de> for SpecimenDeserializer<'_> {
    type Error = Error;

    deserialize_methods! { self, visitor;
        deserialize_any() => visitor.visit_unit(),
        deserialize_bool() => visitor.visit_bool(self.number() % 2 == 1),
        deserialize_char() => visitor.visit_char('c'),
        deserialize_i32() => visitor.visit_i32(self.number().cast_signed()),
        deserialize_u8() => visitor.visit_u8(self.number() as u8),
        deserialize_u16() => visitor.visit_u16(self.number() as u16),
        deserialize_u32() => visitor.visit_u32(self.number()),
        deserialize_u64() => visitor.visit_u64(u64::from(self.number()) << 16),
        deserialize_i64() => visitor.visit_i64(-i64::from(self.number())),
        deserialize_string() => visitor.visit_string(self.text()),
        deserialize_bytes() => visitor.visit_borrowed_bytes(opaque(self.of_type).leak()),
        deserialize_byte_buf() => self.deserialize_bytes(visitor),
        deserialize_option() => visitor.visit_some(self),
        deserialize_seq() => visitor.visit_seq(self.parts([0])),
        deserialize_map() => visitor.visit_map(self.parts(["key", "value"])),
        deserialize_tuple(length: usize) => visitor.visit_seq(self.parts(0..length)),
        deserialize_newtype_struct(_: &str) => visitor.visit_newtype_struct(self),
        deserialize_tuple_struct(_: &str, length: usize) => visitor.visit_seq(self.parts(0..length)),
        deserialize_struct(_: &str, fields: FieldNames) => visitor.visit_seq(self.parts(fields)),
    }

    // No message uses these types yet; the first one that does fails here.
    serde::forward_to_deserialize_any! { i8 i16 f32 f64 str unit unit_struct identifier ignored_any }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        variants: FieldNames,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let path = |variant| format!("{}:{variant}", self.path);
        let is_wanted = |variant| {
            let rest = self.wanted.strip_prefix(&path(variant));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', ':']))
        };
        let chosen = variants.iter().position(is_wanted).unwrap_or(0);
        // Each `Result` has different type parameters, so its variants are named by path.
        let name = if name == "Result" { &self.path } else { name };
        self.met.borrow_mut().extend(variants.iter().enumerate().map(|(index, variant)| Variant {
            name: format!("{name}::{variant}"),
            path: path(variant),
            is_chosen: index == chosen,
        }));
        visitor.visit_enum(Chosen(chosen, SpecimenDeserializer { path: path(&variants[chosen]), ..self }))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

struct SpecimenParts<'a>(std::vec::IntoIter<SpecimenDeserializer<'a>>);

impl<'de> de::SeqAccess<'de> for SpecimenParts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.0.next().map(|place| place.fill(seed)).transpose()
    }
}

impl<'de> de::MapAccess<'de> for SpecimenParts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.0.next().unwrap().fill(seed)
    }
}

struct Chosen<'a>(usize, SpecimenDeserializer<'a>);

impl<'de, 'a> de::EnumAccess<'de> for Chosen<'a> {
    type Error = Error;
    type Variant = SpecimenDeserializer<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, SpecimenDeserializer<'a>), Error> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self.1))
    }
}

impl<'de> de::VariantAccess<'de> for SpecimenDeserializer<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.fill(seed)
    }

    deserialize_methods! { self, visitor;
        tuple_variant(length: usize) => visitor.visit_seq(self.parts(0..length)),
        struct_variant(fields: FieldNames) => visitor.visit_seq(self.parts(fields)),
    }
}
