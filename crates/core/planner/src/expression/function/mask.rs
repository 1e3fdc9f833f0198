//! The data masking functions.

use super::numeric::low_bits;
use super::time::timeuuid_bound;
use crate::error::{PlanResult, invalid, too_large};
use bytes::Bytes;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::value::nested::join_elements;
use dunlin_types::schema::ColumnType;
use sha2::Digest;

/// Maximum size of a result of `mask_default`. Nested vectors multiply it.
const DEFAULT_BYTES_MAX: usize = 64 << 10;

/// Returns the value of `mask_default` for a type.
pub(super) fn default_value(ty: &ColumnType) -> PlanResult<Bytes> {
    use ColumnType as Type;
    Ok(Bytes::from_static(match ty {
        Type::Text | Type::Ascii => b"****",
        Type::Blob => &[],
        Type::Boolean | Type::Tinyint | Type::Varint => &[0],
        Type::Smallint => &[0; 2],
        Type::Duration => &[0; 3],
        Type::Int | Type::Float | Type::Inet | Type::List(_) | Type::Set(_) | Type::Map(_) => &[0; 4],
        Type::Date => &[0x80, 0, 0, 0],
        Type::Decimal => &[0; 5],
        Type::Bigint | Type::Counter | Type::Double | Type::Timestamp | Type::Time => &[0; 8],
        Type::Uuid => &[0; 16],
        Type::Timeuuid => return Ok(timeuuid_bound(0, 0, i8::MIN)),
        Type::Tuple(_) | Type::User(_) => return join_defaults(ty, ty.children().map(default_value)),
        Type::Vector(vector) => {
            return join_defaults(ty, std::iter::repeat_n(default_value(&vector.element), vector.dimension));
        }
    }))
}

fn join_defaults(ty: &ColumnType, defaults: impl Iterator<Item = PlanResult<Bytes>>) -> PlanResult<Bytes> {
    let mut elements = Vec::new();
    let mut bytes = 0;
    for element in defaults {
        let element = element?;
        bytes += element.len().max(1);
        if bytes > DEFAULT_BYTES_MAX {
            return Err(too_large(format!("the result of mask_default() exceeds {DEFAULT_BYTES_MAX} bytes")));
        }
        elements.push(Some(element));
    }
    Ok(join_elements(ty, &elements))
}

/// Replaces the inner or the outer characters of a text. `options` are the numbers of outer characters at the
/// start and at the end, and optionally the padding character.
pub(super) fn partial(
    ty: &ColumnType,
    text: &[u8],
    options: &[Option<Bytes>],
    masks_inner: bool,
) -> PlanResult<Bytes> {
    let option = |at: usize| options.get(at).and_then(Option::as_deref).filter(|value| !value.is_empty());
    let count = |at| option(at).and_then(|count| usize::try_from(low_bits(count)).ok()).unwrap_or(0);
    let padding = String::from_utf8_lossy(option(2).unwrap_or(b"*")).parse::<char>().ok();
    let padding = padding
        .filter(|c| c.is_ascii() || *ty == ColumnType::Text)
        .ok_or_else(|| invalid(format!("the padding of a mask must be a single {ty} character")))?;
    let text = String::from_utf8_lossy(text);
    let inner = count(0)..text.chars().count().saturating_sub(count(1));
    let masked =
        text.chars().enumerate().map(|(at, c)| if inner.contains(&at) == masks_inner { padding } else { c });
    Ok(masked.collect::<String>().into())
}

/// Hashes a value with the named algorithm, by default SHA-256.
pub(super) fn hash(value: &[u8], algorithm: Option<&Bytes>) -> PlanResult<Bytes> {
    let algorithm = String::from_utf8_lossy(algorithm.map_or(b"SHA-256", |name| name));
    Ok(match algorithm.to_ascii_uppercase().as_str() {
        "SHA-224" => Bytes::copy_from_slice(&sha2::Sha224::digest(value)),
        "SHA-256" => Bytes::copy_from_slice(&sha2::Sha256::digest(value)),
        "SHA-384" => Bytes::copy_from_slice(&sha2::Sha384::digest(value)),
        "SHA-512" => Bytes::copy_from_slice(&sha2::Sha512::digest(value)),
        _ => {
            return Err(invalid(format!(
                "hash algorithm {:?} is not supported: use SHA-224, SHA-256, SHA-384 or SHA-512",
                shorten(&algorithm)
            )));
        }
    })
}
