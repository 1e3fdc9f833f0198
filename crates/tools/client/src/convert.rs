//! Conversions between Rust types and [`CqlValue`].

#![allow(clippy::disallowed_types, reason = "converts the application's own hash maps and sets")]

use crate::value::CqlValue;
use bytes::Bytes;
use dunlin_cql::text::reply::SharedText;
use dunlin_cql::value::TypeError;
use dunlin_cql::value::duration::CqlDuration;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::time::SystemTime;
use uuid::Uuid;

/// A Rust type that can be read from a [`CqlValue`], with [`CqlValue::to`] or [`crate::CqlRow::get_as`].
///
/// | CQL | Rust |
/// |---|---|
/// | `list`, `vector`, `set` | `Vec`, array, `BTreeSet`, `HashSet` |
/// | `map` | `BTreeMap`, `HashMap` |
/// | `tuple` | a tuple of up to eight values |
/// | user type | a struct with [`crate::user_type!`] |
/// | null | `None`, or an empty collection, because a collection column without elements is null |
pub trait FromCqlValue: Sized {
    /// Converts a value.
    ///
    /// # Errors
    ///
    /// Fails if the value has another type or is out of range.
    fn from_cql(value: &CqlValue) -> Result<Self, TypeError>;
}

impl CqlValue {
    /// Converts the value to a Rust type.
    ///
    /// # Errors
    ///
    /// Fails if the value does not fit `T`.
    pub fn to<T: FromCqlValue>(&self) -> Result<T, TypeError> {
        T::from_cql(self)
    }

    /// Converts a field of a user type's value to a Rust type. A field that the value lacks is null.
    ///
    /// # Errors
    ///
    /// Fails if this is not a value of a user type, or the field does not fit `T`.
    pub fn field<T: FromCqlValue>(&self, name: &str) -> Result<T, TypeError> {
        let CqlValue::User(fields) = self else { return Err(self.mismatch("a user type")) };
        let value =
            fields.iter().find(|(field, _)| field == name).map_or(&CqlValue::Null, |(_, value)| value);
        value.to().map_err(|error| TypeError(format!("{name}: {error}")))
    }
}

/// Implements the conversions between a struct and the values of a user type.
///
/// List all fields of the struct. They are matched by name; `field = "name"` gives another name in CQL. Fields of
/// the type that the struct lacks are ignored by reads, and written as null.
///
/// # Examples
///
/// ```
/// use dunlin_client::{CqlValue, user_type};
///
/// struct Address {
///     street: String,
///     zip: Option<i32>,
/// }
/// user_type!(Address { street, zip = "postcode" });
///
/// let value = CqlValue::from(Address { street: "Storgata".into(), zip: None });
/// assert_eq!(value.to_string(), "{street: 'Storgata', postcode: null}");
/// assert_eq!(value.to::<Address>().unwrap().street, "Storgata");
/// ```
#[macro_export]
macro_rules! user_type {
    (@name $field:ident) => { ::core::stringify!($field) };
    (@name $field:ident $name:literal) => { $name };
    ($struct:ty { $($field:ident $(= $name:literal)?),+ $(,)? }) => {
        impl ::core::convert::From<$struct> for $crate::CqlValue {
            fn from(value: $struct) -> Self {
                Self::User(::std::vec![$(($crate::user_type!(@name $field $($name)?).into(), value.$field.into())),+])
            }
        }

        impl $crate::FromCqlValue for $struct {
            fn from_cql(value: &$crate::CqlValue) -> ::core::result::Result<Self, $crate::TypeError> {
                Ok(Self { $($field: value.field($crate::user_type!(@name $field $($name)?))?),+ })
            }
        }
    };
}

macro_rules! from {
    ($($from:ty => $variant:ident,)*) => {
        $(impl From<$from> for CqlValue {
            fn from(from: $from) -> CqlValue {
                CqlValue::$variant(from.into())
            }
        })*
    };
}

from! {
    SharedText => Text,
    String => Text,
    &str => Text,
    Bytes => Blob,
    Vec<u8> => Blob,
    i64 => Bigint,
    i32 => Bigint,
    i16 => Bigint,
    i8 => Bigint,
    u32 => Bigint,
    f64 => Double,
    f32 => Float,
    bool => Boolean,
    Uuid => Uuid,
    IpAddr => Inet,
    CqlDuration => Duration,
}

impl From<SystemTime> for CqlValue {
    /// Converts to a `timestamp`, rounding down to a whole millisecond.
    fn from(at: SystemTime) -> CqlValue {
        let millis = match at.duration_since(SystemTime::UNIX_EPOCH) {
            Ok(after) => i64::try_from(after.as_millis()),
            Err(before) => i64::try_from(before.duration().as_nanos().div_ceil(1_000_000)).map(|n| -n),
        };
        CqlValue::Timestamp(millis.unwrap_or(i64::MAX))
    }
}

impl From<&String> for CqlValue {
    fn from(text: &String) -> CqlValue {
        text.as_str().into()
    }
}

impl From<&[u8]> for CqlValue {
    fn from(bytes: &[u8]) -> CqlValue {
        CqlValue::Blob(Bytes::copy_from_slice(bytes))
    }
}

impl<const N: usize> From<&[u8; N]> for CqlValue {
    fn from(bytes: &[u8; N]) -> CqlValue {
        bytes.as_slice().into()
    }
}

impl From<&CqlValue> for CqlValue {
    fn from(value: &CqlValue) -> CqlValue {
        value.clone()
    }
}

macro_rules! from_cql {
    ($value:ident: $($($ty:ty),+ => $converted:expr;)*) => {
        $($(impl FromCqlValue for $ty {
            fn from_cql($value: &CqlValue) -> Result<$ty, TypeError> {
                $converted.ok_or_else(|| $value.mismatch(stringify!($ty)))
            }
        })+)*
    };
}

from_cql! { value:
    CqlValue => Some(value.clone());
    String => value.as_str().map(str::to_owned);
    Bytes => value.clone().into_bytes();
    Vec<u8> => value.as_bytes().map(Vec::from);
    i64 => value.as_i64();
    i32, i16, i8, u32 => value.as_i64().and_then(|n| n.try_into().ok());
    f64 => value.as_f64();
    f32 => if let CqlValue::Float(x) = value { Some(*x) } else { None };
    bool => value.as_bool();
    Uuid => value.as_uuid();
    IpAddr => value.as_ip();
    SystemTime => value.as_system_time();
    CqlDuration => if let CqlValue::Duration(duration) = value { Some(*duration) } else { None };
}

impl<T: Into<CqlValue>> From<Option<T>> for CqlValue {
    fn from(value: Option<T>) -> CqlValue {
        value.map_or(CqlValue::Null, Into::into)
    }
}

impl<T: FromCqlValue> FromCqlValue for Option<T> {
    fn from_cql(value: &CqlValue) -> Result<Option<T>, TypeError> {
        (*value != CqlValue::Null).then(|| value.to()).transpose()
    }
}

impl<T: Into<CqlValue>, const N: usize> From<[T; N]> for CqlValue {
    fn from(values: [T; N]) -> CqlValue {
        CqlValue::List(values.map(Into::into).into())
    }
}

impl<T: Into<CqlValue> + Clone> From<&[T]> for CqlValue {
    fn from(values: &[T]) -> CqlValue {
        CqlValue::List(values.iter().cloned().map(Into::into).collect())
    }
}

impl<T: FromCqlValue, const N: usize> FromCqlValue for [T; N] {
    fn from_cql(value: &CqlValue) -> Result<[T; N], TypeError> {
        value.to::<Vec<T>>()?.try_into().map_err(|_| value.mismatch(format!("{N} elements")))
    }
}

macro_rules! sequence {
    ($variant:ident, $ty:ident<T $(, $hasher:ident)?> $(where $($bounds:tt)+)?) => {
        impl<T: Into<CqlValue> $(, $hasher)?> From<$ty<T $(, $hasher)?>> for CqlValue {
            fn from(values: $ty<T $(, $hasher)?>) -> CqlValue {
                CqlValue::$variant(values.into_iter().map(Into::into).collect())
            }
        }

        impl<T $(, $hasher)?> FromCqlValue for $ty<T $(, $hasher)?> where T: FromCqlValue, $($($bounds)+)? {
            fn from_cql(value: &CqlValue) -> Result<Self, TypeError> {
                match value {
                    CqlValue::List(values) | CqlValue::Set(values) => values.iter().map(T::from_cql).collect(),
                    CqlValue::Null => Ok(Self::default()),
                    _ => Err(value.mismatch("a list, set or vector")),
                }
            }
        }
    };
}

sequence!(List, Vec<T>);
sequence!(Set, BTreeSet<T> where T: Ord);
sequence!(Set, HashSet<T, S> where T: Hash + Eq, S: BuildHasher + Default);

macro_rules! map {
    ($ty:ident<K, V $(, $hasher:ident)?> where $($bounds:tt)+) => {
        impl<K: Into<CqlValue>, V: Into<CqlValue> $(, $hasher)?> From<$ty<K, V $(, $hasher)?>> for CqlValue {
            fn from(entries: $ty<K, V $(, $hasher)?>) -> CqlValue {
                CqlValue::Map(entries.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
            }
        }

        impl<K, V $(, $hasher)?> FromCqlValue for $ty<K, V $(, $hasher)?>
        where K: FromCqlValue, V: FromCqlValue, $($bounds)+ {
            fn from_cql(value: &CqlValue) -> Result<Self, TypeError> {
                match value {
                    CqlValue::Map(entries) => {
                        entries.iter().map(|(key, value)| Ok((key.to()?, value.to()?))).collect()
                    }
                    CqlValue::Null => Ok(Self::default()),
                    _ => Err(value.mismatch("a map")),
                }
            }
        }
    };
}

map!(BTreeMap<K, V> where K: Ord);
map!(HashMap<K, V, S> where K: Hash + Eq, S: BuildHasher + Default);

macro_rules! tuple {
    ($length:literal: $($index:tt $ty:ident),+) => {
        impl<$($ty: Into<CqlValue>),+> From<($($ty,)+)> for CqlValue {
            fn from(values: ($($ty,)+)) -> CqlValue {
                CqlValue::Tuple(vec![$(values.$index.into()),+])
            }
        }

        impl<$($ty: FromCqlValue),+> FromCqlValue for ($($ty,)+) {
            fn from_cql(value: &CqlValue) -> Result<Self, TypeError> {
                match value {
                    // A stored tuple may lack values at its end.
                    CqlValue::Tuple(values) if values.len() <= $length => {
                        let mut values = values.iter();
                        Ok(($($ty::from_cql(values.next().unwrap_or(&CqlValue::Null))?,)+))
                    }
                    _ => Err(value.mismatch(concat!("a tuple of length ", $length))),
                }
            }
        }
    };
}

tuple!(1: 0 A);
tuple!(2: 0 A, 1 B);
tuple!(3: 0 A, 1 B, 2 C);
tuple!(4: 0 A, 1 B, 2 C, 3 D);
tuple!(5: 0 A, 1 B, 2 C, 3 D, 4 E);
tuple!(6: 0 A, 1 B, 2 C, 3 D, 4 E, 5 F);
tuple!(7: 0 A, 1 B, 2 C, 3 D, 4 E, 5 F, 6 G);
tuple!(8: 0 A, 1 B, 2 C, 3 D, 4 E, 5 F, 6 G, 7 H);
