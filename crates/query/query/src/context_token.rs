//! Context tokens: causal contexts encoded as opaque text for clients.
//!
//! A keyed tag binds each token to its table and key. A corrupt token, or one for another key, is rejected,
//! so it cannot supersede versions that the client never read. The token of a read ends with the digest of its
//! row, which `IF CONTEXT` compares.

use crate::error::QueryError;
use crate::row_state::RowDigest;
use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use dunlin_cql::limits::TOKEN_TEXT_BYTES_MAX;
use dunlin_types::codec::{ByteReader, DecodeError, put_varint};
use dunlin_types::{Context, Dot, ErrorCode, Key, TableDef};
use siphasher::sip128::{Hasher128, SipHasher24};
use std::cmp::Ordering;
use std::hash::Hasher;

/// Token format version, stored in the first byte.
const VERSION: u8 = 2;
/// Length of the authentication tag in bytes.
const TAG_BYTES: usize = 12;

/// Reason for rejecting a context token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// The text is not a well-formed token.
    #[error("the context token is corrupt")]
    Corrupt,
    /// The tag does not match: the token belongs to another key, table or cluster, or is corrupt.
    #[error("the context token does not belong to this key")]
    OtherKey,
    /// The table was truncated after the token was issued.
    #[error("the context token is from before the table was truncated: read the key again")]
    Truncated,
    /// The token was issued after a `TRUNCATE` of which this node has not heard yet.
    #[error("the context token is newer than this node's definition of the table; retry the statement")]
    SchemaBehind,
    /// `IF CONTEXT` was given the token of a write, which does not describe the whole row.
    #[error("IF CONTEXT needs the context of a read, but this one is from a write: select CONTEXT(column)")]
    NotOfRead,
}

impl From<BadToken> for QueryError {
    fn from(error: BadToken) -> QueryError {
        let code = if error == BadToken::SchemaBehind { ErrorCode::NotReady } else { ErrorCode::BadContext };
        QueryError::not_applied(code, error.to_string())
    }
}

/// Encodes and verifies context tokens with a secret that all nodes of a cluster derive identically.
#[derive(Clone)]
pub struct ContextTokens {
    secret: [u8; 16],
}

impl ContextTokens {
    /// Derives the secret from `material`, which is shared by the cluster and unknown to clients: the
    /// partitioner key and the cluster id.
    pub fn new(material: &[u8]) -> ContextTokens {
        let derived = blake3::derive_key("dunlin context token v1", material);
        ContextTokens { secret: *derived.first_chunk().expect("a derived key has 32 bytes") }
    }

    /// Encodes `context` as a token bound to `table` and `key`.
    pub fn seal(&self, table: &TableDef, key: &Key, context: &Context) -> String {
        self.seal_parts(table, key, context, &[])
    }

    /// Like [`Self::seal`], for a read that has found a row with this digest.
    pub(crate) fn seal_read(
        &self,
        table: &TableDef,
        key: &Key,
        context: &Context,
        digest: RowDigest,
    ) -> String {
        self.seal_parts(table, key, context, &digest.0.to_le_bytes())
    }

    fn seal_parts(&self, table: &TableDef, key: &Key, context: &Context, digest: &[u8]) -> String {
        let entries = context.vector().len() + context.intervals().len();
        let mut bytes = Vec::with_capacity(1 + TAG_BYTES + size_of::<Dot>() * (entries + 1));
        bytes.push(VERSION);
        bytes.extend_from_slice(&[0; TAG_BYTES]);
        put_varint(&mut bytes, table.truncations);
        context.encode(&mut bytes);
        bytes.extend_from_slice(digest);
        let tag = self.tag(table, key, &bytes[1 + TAG_BYTES..]);
        bytes[1..=TAG_BYTES].copy_from_slice(&tag);
        BASE64URL_NOPAD.encode(&bytes)
    }

    /// Verifies a token against `table` and `key`, and returns the context in it. The empty text is the empty
    /// context of every key.
    ///
    /// # Errors
    ///
    /// Fails if the text is too long or malformed, if its tag does not match this table, key and cluster, or if a
    /// `TRUNCATE` lies between the token and `table`.
    pub fn open(&self, table: &TableDef, key: &Key, text: &str) -> Result<Context, BadToken> {
        if text.is_empty() {
            return Ok(Context::new());
        }
        let TokenBody { truncations, context, .. } = self.verify(table, key, text)?;
        match truncations.cmp(&table.truncations) {
            Ordering::Less => Err(BadToken::Truncated),
            Ordering::Equal => Ok(context),
            Ordering::Greater => Err(BadToken::SchemaBehind),
        }
    }

    /// Checks that a token is empty, or from a read of `key`. A `TRUNCATE` since that read is no error: it has changed
    /// the row like any deletion.
    pub(crate) fn check_read(&self, table: &TableDef, key: &Key, text: &str) -> Result<(), BadToken> {
        if text.is_empty() || self.verify(table, key, text)?.digest.is_some() {
            Ok(())
        } else {
            Err(BadToken::NotOfRead)
        }
    }

    fn verify(&self, table: &TableDef, key: &Key, text: &str) -> Result<TokenBody, BadToken> {
        let (tag, body) = split_token(text)?;
        let expected = self.tag(table, key, &body);
        // Compare in constant time, so that the tag cannot be guessed byte by byte.
        let differs = tag.iter().zip(expected).fold(0, |all, (a, b)| all | (a ^ b));
        if differs != 0 {
            return Err(BadToken::OtherKey);
        }
        TokenBody::decode(&body).map_err(|_| BadToken::Corrupt)
    }

    /// Returns the start of the 128-bit `SipHash-2-4` (Aumasson, Bernstein 2012), a MAC for short messages.
    fn tag(&self, table: &TableDef, key: &Key, body: &[u8]) -> [u8; TAG_BYTES] {
        let mut hasher = SipHasher24::new_with_key(&self.secret);
        // The length prefix keeps the boundary between key and body unambiguous.
        hasher.write([table.lineage.0, key.as_bytes().len() as u64].map(u64::to_le_bytes).as_flattened());
        hasher.write(key.as_bytes());
        hasher.write(body);
        *hasher.finish128().as_bytes().first_chunk().expect("the hash has 16 bytes")
    }
}

/// The part of a token that follows its tag.
struct TokenBody {
    truncations: u64,
    context: Context,
    digest: Option<RowDigest>,
}

impl TokenBody {
    fn decode(body: &Bytes) -> Result<TokenBody, DecodeError> {
        let mut reader = ByteReader::new(body);
        let truncations = reader.varint("truncations")?;
        let context = Context::decode(&mut reader)?;
        let digest = match reader.remaining() {
            0 => None,
            _ => Some(RowDigest(u64::from_le_bytes(reader.array("digest")?))),
        };
        reader.finish("context token")?;
        Ok(TokenBody { truncations, context, digest })
    }
}

/// Returns the tag and the encoded body of a token.
fn split_token(text: &str) -> Result<([u8; TAG_BYTES], Bytes), BadToken> {
    if text.len() > TOKEN_TEXT_BYTES_MAX {
        return Err(BadToken::Corrupt);
    }
    let bytes = Bytes::from(BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| BadToken::Corrupt)?);
    match bytes.strip_prefix(&[VERSION]).and_then(<[u8]>::split_first_chunk) {
        Some((tag, body)) if !body.is_empty() => Ok((*tag, bytes.slice_ref(body))),
        _ => Err(BadToken::Corrupt),
    }
}

/// Returns the digest in a token that a node has [checked](ContextTokens::check_read).
pub(crate) fn read_digest(text: &str) -> Result<RowDigest, BadToken> {
    if text.is_empty() {
        return Ok(RowDigest::default());
    }
    let (_, body) = split_token(text)?;
    TokenBody::decode(&body).map_err(|_| BadToken::Corrupt)?.digest.ok_or(BadToken::NotOfRead)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::{Actor, ConflictMode, Generation, HostId, TableId};
    use proptest::prelude::*;

    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

    fn key(name: &str) -> Key {
        Key::new(name.to_owned()).unwrap()
    }

    fn table(id: u64) -> TableDef {
        TableDef::key_value(TableId(id), "ks", "t", ConflictMode::Siblings)
    }

    #[test]
    fn token_tells_on_which_side_of_a_truncation_it_was_issued() {
        let tokens = ContextTokens::new(b"cluster");
        let truncated = TableDef { id: TableId(2), truncations: 1, ..table(1) };
        let open =
            |issued, known| tokens.open(known, &key("a"), &tokens.seal(issued, &key("a"), &Context::new()));
        let original = table(1);
        assert_eq!(open(&original, &truncated), Err(BadToken::Truncated));
        assert_eq!(open(&truncated, &original), Err(BadToken::SchemaBehind));
    }

    #[test]
    fn token_equals_the_golden_file() {
        let actor = Actor { host: HostId([1; 16]), generation: Generation(2) };
        let mut context = Context::new();
        context.advance(actor, 3);
        context.add_dot(Dot { actor, counter: 300 });
        let path = format!("{}/tests/golden/context-token-{VERSION}", env!("CARGO_MANIFEST_DIR"));
        let token = ContextTokens::new(b"cluster").seal(&table(1), &key("a"), &context);
        dunlin_testkit::golden::assert_equal(path, token);
    }

    prop_compose! {
        fn contexts()(entries in prop::collection::vec((0..4u8, 1..9u64, 0..100u64, any::<bool>()), 0..8)) -> Context {
            let mut context = Context::new();
            for (host, generation, counter, single) in entries {
                let actor = Actor { host: HostId([host; 16]), generation: Generation(generation) };
                if single { context.add_dot(Dot { actor, counter }) } else { context.advance(actor, counter) }
            }
            context
        }
    }

    proptest! {
        #[test]
        fn token_opens_only_for_its_own_key(context in contexts()) {
            let tokens = ContextTokens::new(b"cluster");
            let text = tokens.seal(&table(1), &key("a"), &context);
            prop_assert!(text.bytes().all(|b| ALPHABET.contains(&b)));
            prop_assert_eq!(tokens.open(&table(1), &key("a"), &text), Ok(context));
            prop_assert_eq!(tokens.open(&table(1), &key("b"), &text), Err(BadToken::OtherKey));
            prop_assert_eq!(tokens.open(&table(2), &key("a"), &text), Err(BadToken::OtherKey));
            prop_assert_eq!(ContextTokens::new(b"other").open(&table(1), &key("a"), &text), Err(BadToken::OtherKey));
        }

        #[test]
        fn modified_or_truncated_token_is_rejected(context in contexts(), at: prop::sample::Index, letter in 0..64usize, cut: prop::sample::Index) {
            let tokens = ContextTokens::new(b"cluster");
            let text = tokens.seal(&table(1), &key("a"), &context);
            let mut changed = text.clone().into_bytes();
            let at = at.index(changed.len());
            changed[at] = ALPHABET[letter];
            let changed = String::from_utf8(changed).unwrap();
            prop_assert_eq!(tokens.open(&table(1), &key("a"), &changed).is_ok(), changed == text);
            let cut = &text[..=cut.index(text.len() - 1)];
            prop_assert!(tokens.open(&table(1), &key("a"), cut).is_err());
        }

        #[test]
        fn arbitrary_text_is_rejected(text in ".+") {
            prop_assert!(ContextTokens::new(b"cluster").open(&table(1), &key("a"), &text).is_err());
        }
    }
}
