//! Small files in the `system/` directory, each holding one value and replaced atomically as a whole.
//!
//! A file consists of the line `dunlin NAME VERSION`, a 16-byte BLAKE3 checksum of the content, and the content.

use crate::file_digests;
use crate::fs::{Fs, if_found, read_file, replace_file};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::{fmt, io};

/// Directory of the state files, relative to the data directory.
pub const DIR: &str = "system";
const CHECKSUM_BYTES: usize = 16;

/// The path, version and encoding of a file that holds a `T`. Displays as its path.
pub struct StateFile<T> {
    path: &'static str,
    version: u32,
    encode: fn(&T) -> Vec<u8>,
    decode: fn(&[u8]) -> Result<T, Box<dyn Error>>,
    has_digest: bool,
}

impl<T: Serialize + DeserializeOwned> StateFile<T> {
    /// Describes a file whose content is JSON. The keys of all maps in `T` must be strings or numbers.
    pub const fn json(path: &'static str, version: u32) -> StateFile<T> {
        StateFile::new(
            path,
            version,
            |value| serde_json::to_vec(value).expect("plain values always serialise to JSON"),
            |bytes| Ok(serde_json::from_slice(bytes)?),
        )
    }
}

impl<T> StateFile<T> {
    /// Describes a file with an encoding of its own. `path` is relative to the data directory.
    pub const fn new(
        path: &'static str,
        version: u32,
        encode: fn(&T) -> Vec<u8>,
        decode: fn(&[u8]) -> Result<T, Box<dyn Error>>,
    ) -> StateFile<T> {
        StateFile { path, version, encode, decode, has_digest: false }
    }

    /// Makes every write record the file's [digest](file_digests), by which a start detects an older copy.
    #[must_use]
    pub const fn with_digest(self) -> StateFile<T> {
        StateFile { has_digest: true, ..self }
    }

    /// Returns the path, relative to the data directory.
    pub const fn path(&self) -> &'static str {
        self.path
    }

    /// Reads the value, or returns `None` if the file does not exist. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable. The kind is `InvalidData` if it is corrupt or has another version.
    pub fn load(&self, fs: &dyn Fs) -> io::Result<Option<T>> {
        let Some(bytes) = if_found(read_file(fs, self.path))? else { return Ok(None) };
        let rest =
            bytes.strip_prefix(self.head().as_bytes()).ok_or_else(|| corrupt(self.path, "unknown format"))?;
        let (_, content) = rest
            .split_first_chunk()
            .filter(|(sum, content)| checksum(content) == **sum)
            .ok_or_else(|| corrupt(self.path, "its checksum does not match"))?;
        (self.decode)(content).map(Some).map_err(|error| corrupt(self.path, &error.to_string()))
    }

    /// Replaces the file atomically; the new content is durable on return. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written. It then has either its old or its new content.
    pub fn save(&self, fs: &dyn Fs, value: &T) -> io::Result<()> {
        let content = (self.encode)(value);
        let replace = if self.has_digest { file_digests::replace } else { replace_file };
        replace(fs, self.path, &[self.head().as_bytes(), &checksum(&content), &content].concat())
    }

    fn head(&self) -> String {
        format!("dunlin {} {}\n", self.path.rsplit('/').next().unwrap_or_default(), self.version)
    }
}

impl<T> fmt::Display for StateFile<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.path)
    }
}

/// Returns the checksum that state files use.
pub fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *blake3::hash(bytes).as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes")
}

/// Returns the error for a file whose content is invalid.
pub fn corrupt(path: &str, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{path} is corrupt: {reason}"))
}
