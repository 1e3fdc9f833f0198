//! Page tokens: the position at which a read resumes. Opaque text, protected by a checksum but not secret.

use crate::error::QueryError;
use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use dunlin_types::codec::stable;
use dunlin_types::{ErrorCode, Key, TableId, Token};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
const CHECK_BYTES: usize = 4;

/// The point up to which a statement has been read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ReadPosition {
    /// Token of the last partition; zero unless the statement scans.
    pub token: Token,
    /// Key of the last partition or, with clustering columns, its prefix.
    pub key: Key,
    /// If that partition has more rows: the key suffix at which it was cut, and the number of rows returned.
    pub within: Option<(Bytes, u64)>,
}

/// Contents of a page token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct PageCursor {
    pub position: ReadPosition,
    /// Number of rows remaining under the statement's `LIMIT`.
    pub left: Option<u64>,
}

pub(super) fn invalid_page_token() -> QueryError {
    QueryError::not_applied(
        ErrorCode::Invalid,
        "invalid page token: it is corrupt or belongs to another statement",
    )
}

impl PageCursor {
    /// Encodes the position as a page token bound to `table`.
    pub fn seal(&self, table: TableId) -> String {
        let mut bytes = stable::encode(&(VERSION, self));
        let sum = checksum(table, &bytes);
        bytes.extend_from_slice(&sum);
        BASE64URL_NOPAD.encode(&bytes)
    }

    /// Decodes a page token. Returns `None` if it is corrupt or belongs to another table.
    pub fn open(table: TableId, text: &str) -> Option<PageCursor> {
        let mut bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
        let given_checksum = bytes.split_off(bytes.len().checked_sub(CHECK_BYTES)?);
        if bytes.first() != Some(&VERSION) || checksum(table, &bytes) != given_checksum[..] {
            return None;
        }
        // No token is issued once the `LIMIT` is reached, so such a token is invalid.
        stable::decode::<PageCursor>(&bytes[1..], "page token").ok().filter(|page| page.left != Some(0))
    }
}

/// Fuzz entry point: decodes `data` as a page token with a valid checksum, which any client can compute, and
/// checks that accepted tokens round-trip.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub fn fuzz_page(data: &[u8]) {
    let text = BASE64URL_NOPAD.encode(&[data, &checksum(TableId(1), data)].concat());
    if let Some(page) = PageCursor::open(TableId(1), &text) {
        assert_eq!(PageCursor::open(TableId(1), &page.seal(TableId(1))), Some(page));
    }
}

fn checksum(table: TableId, bytes: &[u8]) -> [u8; CHECK_BYTES] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&table.0.to_le_bytes());
    hasher.update(bytes);
    let hash = hasher.finalize();
    hash.as_bytes()[..CHECK_BYTES].try_into().expect("a BLAKE3 hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn token_equals_the_golden_file() {
        let within = Some((Bytes::from_static(b"cut"), 300));
        let position = ReadPosition { token: Token(9), key: Key::new("key").unwrap(), within };
        let path = format!("{}/tests/golden/page-token-{VERSION}", env!("CARGO_MANIFEST_DIR"));
        dunlin_testkit::golden::assert_equal(path, PageCursor { position, left: Some(5) }.seal(TableId(7)));
    }

    proptest! {
        #[test]
        fn token_is_valid_only_for_its_table(
            key in prop::collection::vec(any::<u8>(), 1..20),
            token: u64,
            left: Option<u64>,
            within: Option<(Vec<u8>, u64)>,
        ) {
            let left = left.map(|n| n.max(1));
            let within = within.map(|(cut, rows)| (cut.into(), rows));
            let position = ReadPosition { token: Token(token), key: Key::new(key).unwrap(), within };
            let page = PageCursor { position, left };
            let text = page.seal(TableId(7));
            prop_assert_eq!(PageCursor::open(TableId(7), &text), Some(page.clone()));
            prop_assert_eq!(PageCursor::open(TableId(8), &text), None);
            let spent = PageCursor { left: Some(0), ..page };
            prop_assert_eq!(PageCursor::open(TableId(7), &spent.seal(TableId(7))), None);
        }

        #[test]
        fn arbitrary_text_is_rejected(text in "[A-Za-z0-9_-]{0,60}") {
            prop_assert_eq!(PageCursor::open(TableId(7), &text), None);
        }
    }
}
