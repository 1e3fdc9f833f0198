//! Cassandra's rules for the types of literals, assignments, arithmetic and casts.

use crate::ClientProtocol;
use bytes::Bytes;
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::term::{Operator, Term};
use dunlin_cql::value::number::{is_integer, parse_decimal};
use dunlin_types::schema::ColumnType as Type;
use std::net::Ipv6Addr;

pub(super) static NUMBERS: [Type; 9] = [
    Type::Tinyint,
    Type::Smallint,
    Type::Int,
    Type::Bigint,
    Type::Counter,
    Type::Varint,
    Type::Float,
    Type::Double,
    Type::Decimal,
];

pub(super) fn is_number(ty: &Type) -> bool {
    NUMBERS.contains(ty)
}

pub(super) fn is_text(ty: &Type) -> bool {
    matches!(ty, Type::Text | Type::Ascii)
}

/// Returns whether `value` is the empty value of a type such as `int`, which most functions treat as null.
pub(super) fn is_meaningless(ty: &Type, value: &[u8]) -> bool {
    value.is_empty() && !is_text(ty) && *ty != Type::Blob
}

/// Returns whether the bytes of a value of type `from` may be used as a value of type `to`.
pub(super) fn is_assignable(from: &Type, to: &Type) -> bool {
    if let (Type::List(_), Type::List(_))
    | (Type::Set(_), Type::Set(_))
    | (Type::Map(_), Type::Map(_))
    | (Type::Tuple(_), Type::Tuple(_)) = (from, to)
    {
        let mut targets = to.children();
        return from.children().all(|from| targets.next().is_some_and(|to| is_assignable(from, to)));
    }
    from == to
        || matches!(
            (from, to),
            (_, Type::Blob)
                | (Type::Ascii, Type::Text)
                | (Type::Timeuuid, Type::Uuid)
                | (Type::Int, Type::Varint | Type::Date)
                | (Type::Bigint, Type::Varint | Type::Timestamp | Type::Time)
                | (Type::Timestamp, Type::Bigint | Type::Varint)
        )
}

/// Returns whether a term has a type that depends neither on its receiver nor on the default types of literals.
pub(super) fn has_own_type(term: &Term) -> bool {
    match term {
        Term::Literal(_) | Term::Marker(_) | Term::Map(_) | Term::Fields(_) => false,
        Term::List(terms) | Term::Set(terms) => terms.iter().any(has_own_type),
        Term::Tuple(terms) => terms.iter().all(has_own_type),
        _ => true,
    }
}

/// Returns the type of a literal whose context gives it none; `None` for null.
pub(super) fn default_type(literal: &Literal) -> Option<Type> {
    Some(match literal {
        Literal::Text(text) if text.is_ascii() => Type::Ascii,
        Literal::Text(_) => Type::Text,
        Literal::Blob(_) | Literal::MalformedBlob(_) => Type::Blob,
        Literal::Integer(n) if i32::try_from(*n).is_ok() => Type::Int,
        Literal::Integer(n) if i64::try_from(*n).is_ok() => Type::Bigint,
        Literal::Integer(_) => Type::Varint,
        Literal::Number(text) if is_integer(text) => Type::Varint,
        Literal::Number(text) => {
            let exact = |text: &str| Some(parse_decimal(text).ok()??.normalize());
            let as_double = text.parse::<f64>().ok().and_then(|x| exact(&format!("{x:e}")));
            if as_double == exact(text) { Type::Double } else { Type::Decimal }
        }
        Literal::Boolean(_) => Type::Boolean,
        Literal::Uuid(_) => Type::Uuid,
        Literal::Duration(_) => Type::Duration,
        Literal::Null => return None,
    })
}

/// Returns whether values of `ty` can be written as this kind of literal.
pub(super) fn accepts_literal(ty: &Type, literal: &Literal) -> bool {
    let is_time = matches!(ty, Type::Timestamp | Type::Date | Type::Time);
    match default_type(literal) {
        Some(Type::Ascii | Type::Text) => is_text(ty) || is_time || *ty == Type::Inet,
        Some(Type::Int | Type::Bigint | Type::Varint) => is_number(ty) || is_time,
        Some(Type::Double | Type::Decimal) => matches!(ty, Type::Float | Type::Double | Type::Decimal),
        Some(Type::Uuid) => matches!(ty, Type::Uuid | Type::Timeuuid),
        other => other.is_none_or(|other| other == *ty),
    }
}

/// Returns the type of `left operator right`; `None` if the operator does not apply.
pub(super) fn arithmetic_type(left: &Type, operator: Operator, right: &Type) -> Option<Type> {
    let either = |ty: Type| *left == ty || *right == ty;
    if is_number(left) && is_number(right) {
        let widest = NUMBERS.iter().rfind(|ty| *ty == left || *ty == right)?;
        return Some(match widest {
            Type::Float | Type::Double if either(Type::Varint) => Type::Decimal,
            Type::Float if either(Type::Bigint) || either(Type::Counter) => Type::Double,
            Type::Counter => Type::Bigint,
            _ => widest.clone(),
        });
    }
    match (left, operator, right) {
        (Type::Ascii, Operator::Add, Type::Ascii) => Some(Type::Ascii),
        (_, Operator::Add, _) if is_text(left) && is_text(right) => Some(Type::Text),
        (_, Operator::Add | Operator::Subtract, Type::Duration) => {
            [Type::Timestamp, Type::Date].into_iter().find(|ty| is_assignable(left, ty))
        }
        _ => None,
    }
}

/// Returns whether `CAST` converts between two different types.
pub(super) fn is_castable(from: &Type, to: &Type) -> bool {
    match (from, to) {
        (_, Type::Counter) => false,
        (Type::Timeuuid | Type::Timestamp | Type::Bigint, Type::Date)
        | (Type::Timeuuid | Type::Date, Type::Timestamp)
        | (Type::Ascii, Type::Text) => true,
        (Type::Timestamp, _) => is_number(to) || is_text(to),
        (Type::Boolean | Type::Inet | Type::Uuid | Type::Timeuuid | Type::Date | Type::Time, _) => {
            is_text(to)
        }
        _ => is_number(from) && (is_number(to) || is_text(to)),
    }
}

/// Returns the meaning of a scalar of type `ty` in a literal or in JSON. In the native protocol, as in Cassandra, an
/// IPv4-mapped address such as `::ffff:192.0.2.1` is the IPv4 address that it contains. Otherwise it keeps its 16 bytes,
/// so that every stored address has a literal.
pub(super) fn parsed_scalar(protocol: ClientProtocol, ty: &Type, value: Bytes) -> Bytes {
    let is_mapped = |octets: [u8; 16]| Ipv6Addr::from(octets).to_ipv4_mapped().is_some();
    match (protocol, ty) {
        (ClientProtocol::Native, Type::Inet) if value[..].try_into().is_ok_and(is_mapped) => {
            value.slice(12..)
        }
        _ => value,
    }
}
