//! Secrets read from files, such as the admin token and the superuser password.

use anyhow::{Context, ensure};
use arc_swap::ArcSwap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Minimum length of a secret in bytes, long enough to prevent guessing.
const BYTES_MIN: usize = 16;

/// A secret read from a file; it can be reloaded while the node runs.
pub struct FileSecret {
    /// Configuration key that names the file, for error messages.
    key: &'static str,
    file: PathBuf,
    /// Hash of the secret. Hashes are compared so that timing does not reveal where two secrets differ.
    hash: ArcSwap<blake3::Hash>,
}

impl FileSecret {
    /// Reads the secret from `file`, configured under `key`. Returns `None` if the path is empty.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or does not contain a single token of at least 16 printable ASCII
    /// characters.
    pub fn read(key: &'static str, file: &Path) -> anyhow::Result<Option<FileSecret>> {
        if file.as_os_str().is_empty() {
            return Ok(None);
        }
        Ok(Some(FileSecret { key, file: file.to_owned(), hash: ArcSwap::from_pointee(hash(key, file)?) }))
    }

    /// Creates a secret from a string, for nodes that have no file to read. It cannot be reloaded.
    #[cfg(feature = "testing")]
    pub fn fixed(key: &'static str, secret: &str) -> FileSecret {
        FileSecret { key, file: PathBuf::new(), hash: ArcSwap::from_pointee(blake3::hash(secret.as_bytes())) }
    }

    /// Reloads the secret from its file.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or holds no valid secret. The previous secret then stays in effect.
    pub fn reload(&self) -> anyhow::Result<()> {
        self.hash.store(Arc::new(hash(self.key, &self.file)?));
        Ok(())
    }

    /// Returns whether `candidate`, ignoring surrounding whitespace, equals the secret.
    pub fn matches(&self, candidate: &str) -> bool {
        FileSecret::fingerprint_of(candidate) == self.fingerprint()
    }

    /// Returns the fingerprint of the current secret.
    pub(crate) fn fingerprint(&self) -> blake3::Hash {
        **self.hash.load()
    }

    /// Returns the fingerprint of the secret that `candidate` matches.
    pub(crate) fn fingerprint_of(candidate: &str) -> blake3::Hash {
        blake3::hash(candidate.trim().as_bytes())
    }
}

impl fmt::Debug for FileSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the secret in {}", self.file.display())
    }
}

/// Reads and validates the secret in a file and returns its hash. Surrounding whitespace is ignored.
#[allow(
    clippy::disallowed_methods,
    reason = "I/O boundary: read before the node and its I/O traits exist, and on an operator's request"
)]
fn hash(key: &str, file: &Path) -> anyhow::Result<blake3::Hash> {
    let shown = file.display();
    let text = std::fs::read_to_string(file).with_context(|| format!("{key} {shown}"))?;
    let secret = text.trim();
    ensure!(
        secret.len() >= BYTES_MIN && secret.bytes().all(|byte| byte.is_ascii_graphic()),
        "{key} {shown}: the file must contain a single token of {BYTES_MIN} or more letters, digits and \
         symbols; generate one with `openssl rand -hex 32`"
    );
    Ok(blake3::hash(secret.as_bytes()))
}
