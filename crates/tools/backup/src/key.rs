//! The key of an encrypted backup store.

use anyhow::bail;
use dunlin_storage::fs::Fs;
use std::str::FromStr;
use std::sync::Arc;

const INVALID: &str = "a backup key is one age identity: generate it with `age-keygen -o FILE`";

/// A function that returns a file system whose files are stored encrypted in the given one.
type EncryptionLayer = Arc<dyn Fn(Arc<dyn Fs>) -> Arc<dyn Fs> + Send + Sync>;

/// The secret key of an encrypted backup store. It is parsed from an age identity file with one identity.
/// Without the feature `encryption`, parsing always fails.
#[derive(Clone)]
pub struct BackupKey {
    pub(crate) id: String,
    pub(crate) encrypt: EncryptionLayer,
}

impl BackupKey {
    /// Returns 16 hexadecimal digits that identify the key without revealing it.
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl FromStr for BackupKey {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<BackupKey> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let (Some(line), None) = (lines.next(), lines.next()) else { bail!(INVALID) };
        let id = blake3::Hash::from(blake3::derive_key("dunlin backup key id", line.as_bytes()));
        Ok(BackupKey { id: id.to_hex()[..16].to_owned(), encrypt: encryption_with(line)? })
    }
}

#[cfg(not(feature = "encryption"))]
fn encryption_with(_: &str) -> anyhow::Result<EncryptionLayer> {
    bail!(
        "this binary was built without support for encrypted backups; build it with `--features encryption`"
    )
}

#[cfg(feature = "encryption")]
fn encryption_with(identity: &str) -> anyhow::Result<EncryptionLayer> {
    use crate::encryption::{AgeKey, EncryptedFs};
    use anyhow::Context;

    let key = Arc::new(AgeKey::parse(identity).context(INVALID)?);
    Ok(Arc::new(move |inner: Arc<dyn Fs>| -> Arc<dyn Fs> {
        Arc::new(EncryptedFs { inner, key: Arc::clone(&key) })
    }))
}
