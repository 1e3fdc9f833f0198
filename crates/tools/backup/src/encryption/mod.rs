//! Encryption of a backup store, as a file system that stores every file of another one in the age format
//! (<https://c2sp.org/age>). Names are unchanged, and listings give the encrypted sizes.

mod file;
#[cfg(test)]
mod tests;

use age::secrecy::ExposeSecret;
use age::{DecryptError, EncryptError, Identity, Recipient, pq, x25519};
use age_core::format::{FileKey, Stanza};
use dunlin_storage::fs::{DirEntry, Fs, FsFile, OpenMode, unsupported};
use file::EncryptedFile;
use std::io;
use std::sync::Arc;

/// Type of the header stanza that binds a file to its path.
const PATH_STANZA: &str = "dunlin-path";

/// An age identity, and the keys that are derived from it.
pub struct AgeKey {
    identity: Box<dyn Identity + Send + Sync>,
    recipient: Box<dyn Recipient + Send + Sync>,
    /// Key of the MAC that binds a file to its path.
    mac_key: [u8; 32],
}

impl AgeKey {
    /// Parses an X25519 or a post-quantum identity. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<AgeKey> {
        let mac_key = blake3::derive_key("dunlin backup path", text.as_bytes());
        if let Ok(key) = text.parse::<x25519::Identity>() {
            return Some(AgeKey { recipient: Box::new(key.to_public()), identity: Box::new(key), mac_key });
        }
        let key = text.parse::<pq::Identity>().ok()?;
        Some(AgeKey { recipient: Box::new(key.to_public()), identity: Box::new(key), mac_key })
    }
}

/// The age recipient and identity of one path. Anyone with the public key can write an age file, so this adds a stanza
/// to the header: a MAC of the file key and the path, which takes the secret key to compute. Other programs ignore it.
struct PathKey<'a> {
    key: &'a AgeKey,
    path: &'a str,
}

impl PathKey<'_> {
    fn mac(&self, file_key: &FileKey) -> blake3::Hash {
        blake3::Hasher::new_keyed(&self.key.mac_key)
            .update(file_key.expose_secret())
            .update(self.path.as_bytes())
            .finalize()
    }
}

impl Recipient for PathKey<'_> {
    #[allow(clippy::disallowed_types, reason = "the signature is that of the age crate")]
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, std::collections::HashSet<String>), EncryptError> {
        let (mut stanzas, labels) = self.key.recipient.wrap_file_key(file_key)?;
        let body = self.mac(file_key).as_bytes().to_vec();
        stanzas.push(Stanza { tag: PATH_STANZA.to_owned(), args: Vec::new(), body });
        Ok((stanzas, labels))
    }
}

impl Identity for PathKey<'_> {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        self.key.identity.unwrap_stanza(stanza)
    }

    fn unwrap_stanzas(&self, stanzas: &[Stanza]) -> Option<Result<FileKey, DecryptError>> {
        let file_key = stanzas.iter().find_map(|stanza| self.unwrap_stanza(stanza))?.ok()?;
        let stanza = stanzas.iter().find(|stanza| stanza.tag == PATH_STANZA)?;
        // `Hash` compares in constant time.
        (self.mac(&file_key) == stanza.body[..]).then_some(Ok(file_key))
    }
}

/// A file system whose files are stored encrypted in `inner`. Like object storage, it supports only files that are
/// written once and in order. Reading a file that fails authentication gives the error `InvalidData`.
pub struct EncryptedFs {
    pub inner: Arc<dyn Fs>,
    pub key: Arc<AgeKey>,
}

/// Returns the name that a file has once it is complete. The file is bound to that name.
fn final_path(path: &str) -> &str {
    path.strip_suffix(".tmp").unwrap_or(path)
}

impl Fs for EncryptedFs {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn FsFile>> {
        let key = PathKey { key: &self.key, path: final_path(path) };
        match mode {
            OpenMode::Read => Ok(Arc::new(EncryptedFile::open(self.inner.open(path, mode)?, &key)?)),
            OpenMode::Truncate => Ok(Arc::new(EncryptedFile::create(self.inner.open(path, mode)?, &key)?)),
            _ => unsupported(),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if final_path(from) == to { self.inner.rename(from, to) } else { unsupported() }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.inner.remove_dir(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        self.inner.list(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.inner.sync_dir(path)
    }
}
