//! Values made from nothing but their type, so that no field or variant of a message can be forgotten in a list of examples.
//!
//! A path such as `Envelope.request:Merge.reason:Repair` chooses variants; every other enum takes its first. Options are
//! `Some`, collections have one element, and numbers and texts follow from their place, so fields cannot be swapped unseen.

use serde::de::value::Error;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use std::any::type_name;
use std::cell::RefCell;

/// A variant of an enum that was met on the way.
pub struct Variant {
    /// `Enum::Variant`.
    pub name: String,
    /// The path that chooses it.
    pub path: String,
    /// Whether the specimen has it.
    pub is_chosen: bool,
}

/// The specimen of that path, and all variants of the enums in it.
pub fn specimen<T: DeserializeOwned>(wanted: &str) -> (T, Vec<Variant>) {
    let met = RefCell::default();
    let path = wanted.split(['.', ':']).next().unwrap().to_owned();
    let value = T::deserialize(Place { wanted, met: &met, path, of_type: "" });
    (value.unwrap_or_else(|error| panic!("{wanted}: {error}")), met.into_inner())
}

/// For types that travel as bytes of a format of their own.
fn opaque(of_type: &str) -> &'static [u8] {
    match of_type.trim_end_matches('>').rsplit("::").next() {
        Some("LayoutChain") => include_bytes!("../../../crates/dunlin-ring/tests/golden/chain-4"),
        Some("Record" | "RecordBytes") => b"\x02sixteen byte id.\x01\x07\x01v",
        _ => b"bytes",
    }
}

#[derive(Clone)]
struct Place<'a> {
    wanted: &'a str,
    met: &'a RefCell<Vec<Variant>>,
    path: String,
    of_type: &'static str,
}

impl<'a> Place<'a> {
    fn number(&self) -> u32 {
        crc32fast::hash(self.path.as_bytes())
    }

    fn parts(&self, names: impl IntoIterator<Item = impl std::fmt::Display>) -> Parts<'a> {
        let part = |name| Place { path: format!("{}.{name}", self.path), ..self.clone() };
        Parts(names.into_iter().map(part).collect::<Vec<_>>().into_iter())
    }

    /// The fields of a key's address were their message's own when the golden bytes were made, and travel as those did.
    fn of_struct(mut self, name: &str) -> Place<'a> {
        if name == "KeyAddress" {
            self.path.truncate(self.path.rfind('.').unwrap());
        }
        self
    }

    fn fill<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(Place { of_type: type_name::<S::Value>(), ..self })
    }
}

macro_rules! answers {
    ($place:ident, $visitor:ident; $($method:ident($($argument:tt: $kind:ty),*) => $answer:expr,)*) => {$(
        fn $method<V: Visitor<'de>>($place, $($argument: $kind,)* $visitor: V) -> Result<V::Value, Error> {
            $answer
        }
    )*};
}

type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for Place<'_> {
    type Error = Error;

    answers! { self, visitor;
        deserialize_any() => visitor.visit_unit(),
        deserialize_bool() => visitor.visit_bool(self.number() % 2 == 1),
        deserialize_u8() => visitor.visit_u8(self.number() as u8),
        deserialize_u16() => visitor.visit_u16(self.number() as u16),
        deserialize_u32() => visitor.visit_u32(self.number()),
        deserialize_u64() => visitor.visit_u64(u64::from(self.number()) << 16),
        deserialize_i64() => visitor.visit_i64(-i64::from(self.number())),
        deserialize_string() => visitor.visit_string(format!("{:x}", self.number() as u16)),
        deserialize_bytes() => visitor.visit_bytes(opaque(self.of_type)),
        deserialize_byte_buf() => self.deserialize_bytes(visitor),
        deserialize_option() => visitor.visit_some(self),
        deserialize_seq() => visitor.visit_seq(self.parts([0])),
        deserialize_map() => visitor.visit_map(self.parts(["key", "value"])),
        deserialize_tuple(length: usize) => visitor.visit_seq(self.parts(0..length)),
        deserialize_newtype_struct(_: &str) => visitor.visit_newtype_struct(self),
        deserialize_tuple_struct(_: &str, length: usize) => visitor.visit_seq(self.parts(0..length)),
        deserialize_struct(name: &str, fields: Names) => visitor.visit_seq(self.of_struct(name).parts(fields)),
    }

    // No message has these yet; the first that does fails here.
    serde::forward_to_deserialize_any! { i8 i16 i32 f32 f64 char str unit unit_struct identifier ignored_any }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let path = |variant| format!("{}:{variant}", self.path);
        let is_wanted = |variant| {
            let rest = self.wanted.strip_prefix(&path(variant));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', ':']))
        };
        let chosen = variants.iter().position(is_wanted).unwrap_or(0);
        // Each `Result` holds other types.
        let name = if name == "Result" { &self.path } else { name };
        self.met.borrow_mut().extend(variants.iter().enumerate().map(|(index, variant)| Variant {
            name: format!("{name}::{variant}"),
            path: path(variant),
            is_chosen: index == chosen,
        }));
        visitor.visit_enum(Chosen(chosen, Place { path: path(&variants[chosen]), ..self }))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

struct Parts<'a>(std::vec::IntoIter<Place<'a>>);

impl<'de> de::SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.0.next().map(|place| place.fill(seed)).transpose()
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.0.next().unwrap().fill(seed)
    }
}

struct Chosen<'a>(usize, Place<'a>);

impl<'de, 'a> de::EnumAccess<'de> for Chosen<'a> {
    type Error = Error;
    type Variant = Place<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Place<'a>), Error> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self.1))
    }
}

impl<'de> de::VariantAccess<'de> for Place<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.fill(seed)
    }

    answers! { self, visitor;
        tuple_variant(length: usize) => visitor.visit_seq(self.parts(0..length)),
        struct_variant(fields: Names) => visitor.visit_seq(self.parts(fields)),
    }
}
