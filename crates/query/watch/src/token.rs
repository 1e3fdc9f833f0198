//! Resume tokens: a watcher's progress as opaque text.
//!
//! A keyed tag binds a token to its cluster, its scope and the name of its table. Nothing is decoded before the
//! tag has been verified. The table's id is in the contents instead, so that TRUNCATE is a reset and not an error.

use crate::progress::WatchProgress;
use data_encoding::BASE64URL_NOPAD;
use dunlin_ring::Layout;
use dunlin_types::codec::stable;
use dunlin_types::watch::WatchScope;
use dunlin_types::{ClusterError, ErrorCode, TableDef};
use parking_lot::Mutex;

/// Format of the contents, stored in the first byte. An authentic token of another format leads to a reset.
const VERSION: u8 = 1;

/// The token that a worker has opened last. The watchers that get one page return with its token one after the other.
#[derive(Default)]
pub(crate) struct LastToken(Mutex<Option<OpenedToken>>);

struct OpenedToken {
    material: Vec<u8>,
    text: String,
    tokens: WatchTokens,
    progress: Option<WatchProgress>,
}

impl LastToken {
    /// Returns the tokens of a scope, and what was sealed in `text`, if there is one. Fails like [`WatchTokens::open`].
    pub fn open(
        &self,
        material: Vec<u8>,
        text: Option<&str>,
    ) -> Result<(WatchTokens, Option<WatchProgress>), Box<ClusterError>> {
        let Some(text) = text else { return Ok((WatchTokens::new(&material), None)) };
        let mut last = self.0.lock();
        // The time of this comparison can reveal only a token that the watcher could ask for.
        last.take_if(|last| last.material != material || last.text != text);
        let opened = if let Some(opened) = &*last {
            opened
        } else {
            let tokens = WatchTokens::new(&material);
            let progress = tokens.open(text)?;
            last.insert(OpenedToken { material, text: text.to_owned(), tokens, progress })
        };
        Ok((opened.tokens.clone(), opened.progress.clone()))
    }
}

/// Returns the key material of the tokens of a scope. It is the same on all nodes, and unknown to clients.
pub(crate) fn key_material(layout: &Layout, table: &TableDef, scope: &WatchScope) -> Vec<u8> {
    stable::encode(&(layout.partitioner_key, layout.cluster.0, &table.keyspace, &table.name, scope))
}

/// Encodes and verifies the tokens of one scope.
#[derive(Clone)]
pub(crate) struct WatchTokens {
    secret: [u8; 32],
}

impl WatchTokens {
    fn new(material: &[u8]) -> WatchTokens {
        WatchTokens { secret: blake3::derive_key("dunlin watch token v1", material) }
    }

    /// Returns the token for `progress`. Without progress, the next page begins with a reset.
    pub fn seal(&self, progress: Option<&WatchProgress>) -> String {
        self.sign(&stable::encode(&progress))
    }

    fn sign(&self, contents: &[u8]) -> String {
        let body = [&[VERSION], contents].concat();
        BASE64URL_NOPAD.encode(&[&body[..], blake3::keyed_hash(&self.secret, &body).as_bytes()].concat())
    }

    /// Returns what was sealed in a token. Fails with INVALID if the token is not one of this scope.
    pub fn open(&self, text: &str) -> Result<Option<WatchProgress>, Box<ClusterError>> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).unwrap_or_default();
        let parts = bytes.split_last_chunk::<{ blake3::OUT_LEN }>();
        // `blake3::Hash` compares in constant time.
        match parts.filter(|(body, tag)| blake3::keyed_hash(&self.secret, body) == **tag) {
            Some(([VERSION, contents @ ..], _)) => {
                Ok(stable::decode(contents, "resume token").unwrap_or(None))
            }
            Some(_) => Ok(None),
            None => Err(Box::new(ClusterError::new(
                ErrorCode::Invalid,
                "the resume token is corrupt, or belongs to another cluster, table or set of rows: repeat the \
                 statement that returned it, or omit SINCE to start again",
            ))),
        }
    }
}

/// Fuzz target: opens arbitrary bytes as a resume token, and as the contents of one with a valid tag.
///
/// # Panics
///
/// Panics if accepted contents do not round-trip.
#[cfg(feature = "testing")]
pub fn fuzz_watch_token(data: &[u8]) {
    let tokens = WatchTokens { secret: [1; 32] };
    drop(tokens.open(&String::from_utf8_lossy(data)));
    let progress = tokens.open(&tokens.sign(data)).expect("the tag is valid");
    assert_eq!(tokens.open(&tokens.seal(progress.as_ref())), Ok(progress));
}

/// Returns valid inputs of [`fuzz_watch_token`].
#[cfg(feature = "testing")]
pub fn watch_token_seeds() -> Vec<Vec<u8>> {
    vec![stable::encode(&Some(sample_progress()))]
}

#[cfg(any(test, feature = "testing"))]
fn sample_progress() -> WatchProgress {
    use dunlin_types::{ConflictMode, HostId, Micros, TableId};
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::Siblings);
    let mut progress = WatchProgress::new(&table, Some("dc"), false, Micros(5));
    progress.follow(HostId([1; 16]), Micros(0), Micros(5)).start = Some(9);
    progress
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_equals_the_golden_file() {
        let path = format!("{}/tests/golden/resume-token-{VERSION}", env!("CARGO_MANIFEST_DIR"));
        let token = WatchTokens { secret: [1; 32] }.seal(Some(&sample_progress()));
        dunlin_testkit::golden::assert_equal(path, token);
    }

    #[test]
    fn last_token_stands_only_for_the_same_text_and_scope() {
        let last = LastToken::default();
        let open = |scope: &[u8], text: &str| last.open(scope.into(), Some(text)).map(|opened| opened.1).ok();
        let tokens = WatchTokens::new(b"a");
        let [text, reset] = [Some(&sample_progress()), None].map(|progress| tokens.seal(progress));
        for (scope, other, expected) in
            [(b"a", &reset[..], Some(None)), (b"b", &text, None), (b"a", "", None)]
        {
            assert_eq!(open(b"a", &text), Some(Some(sample_progress())));
            assert_eq!(open(b"a", &text), Some(Some(sample_progress())));
            assert_eq!(open(scope, other), expected);
        }
    }

    #[test]
    fn only_the_unchanged_token_opens_and_only_with_its_secret() {
        let progress = sample_progress();
        let tokens = WatchTokens { secret: [1; 32] };
        let text = tokens.seal(Some(&progress));
        assert_eq!(tokens.open(&text), Ok(Some(progress)));
        assert_eq!(tokens.open(&tokens.seal(None)), Ok(None));
        assert!(WatchTokens { secret: [2; 32] }.open(&text).is_err());
        for at in 0..text.len() {
            assert!(tokens.open(&text[..at]).is_err());
            for letter in ["A", "g", "é"] {
                let changed = [&text[..at], letter, &text[at + 1..]].concat();
                assert_eq!(tokens.open(&changed).is_ok(), changed == text);
            }
        }
    }
}
