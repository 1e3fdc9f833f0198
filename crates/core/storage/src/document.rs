//! Container format of checksum, magic, version and body. It is used for the small files that are replaced
//! atomically, the header of a commit log segment and the footer of an SSTable.

use crate::checksum::{checksum, u32_at, u64_at};
use crate::error::EngineError;
use crate::fs::{Fs, if_found, read_file, replace_file};
use dunlin_types::codec::{DecodeError, stable};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Size of the header that precedes the body.
pub(crate) const HEADER_BYTES: usize = 16;

/// Magic number and version of one kind of file.
pub(crate) struct DocumentFormat {
    pub(crate) magic: [u8; 4],
    pub(crate) version: u32,
}

impl DocumentFormat {
    /// Returns the file content: the header followed by `value` in the stable encoding.
    pub(crate) fn encode(&self, value: &impl Serialize) -> Vec<u8> {
        self.with_header(&stable::encode(value))
    }

    /// Returns the header followed by `body`.
    pub(crate) fn with_header(&self, body: &[u8]) -> Vec<u8> {
        let checked = [&self.magic[..], &self.version.to_le_bytes(), body].concat();
        [&checksum(0, &checked).to_le_bytes()[..], &checked].concat()
    }

    /// Verifies the checksum, magic and version of `bytes`, which are at `offset` of a file, and returns the body.
    /// Corruption is reported as `what`.
    pub(crate) fn verify<'a>(
        &self,
        bytes: &'a [u8],
        path: &str,
        offset: u64,
        what: &str,
    ) -> Result<&'a [u8], EngineError> {
        let corrupt = || EngineError::corrupt(path, offset, what);
        let sum = checksum(0, bytes.get(8..).ok_or_else(corrupt)?);
        if u64_at(bytes, 0) != Some(sum) || bytes.get(8..12) != Some(&self.magic[..]) {
            return Err(corrupt());
        }
        // The version is checked after the checksum, so that a flipped bit is reported as corruption.
        let version = u32_at(bytes, 12).ok_or_else(corrupt)?;
        if version != self.version {
            return Err(EngineError::Version { file: path.to_owned(), version, known: self.version });
        }
        Ok(&bytes[HEADER_BYTES..])
    }

    /// Verifies a whole file and decodes its body. A malformed body is reported as `what`.
    pub(crate) fn decode<'a, T: Deserialize<'a>>(
        &self,
        path: &str,
        bytes: &'a [u8],
        what: &'static str,
    ) -> Result<T, EngineError> {
        let body = self.verify(bytes, path, 0, "bad file checksum or magic number")?;
        stable::decode(body, what).map_err(|error| malformed(path, error))
    }

    /// Reads and [decodes](DocumentFormat::decode) a file. Returns `None` if it does not exist.
    pub(crate) fn load<T: DeserializeOwned>(
        &self,
        fs: &dyn Fs,
        path: &str,
        what: &'static str,
    ) -> Result<Option<T>, EngineError> {
        read(fs, path)?.map(|bytes| self.decode(path, &bytes, what)).transpose()
    }
}

/// Replaces a file atomically and durably. After an error, it has either its old or its new content.
pub(crate) fn write(fs: &dyn Fs, path: &str, bytes: &[u8]) -> Result<(), EngineError> {
    replace_file(fs, path, bytes).map_err(|e| EngineError::io(format!("write {path}"), &e))
}

/// Reads a whole file. Returns `None` if it does not exist.
pub(crate) fn read(fs: &dyn Fs, path: &str) -> Result<Option<Vec<u8>>, EngineError> {
    if_found(read_file(fs, path)).map_err(|e| EngineError::io(format!("read {path}"), &e))
}

pub(crate) fn malformed(path: &str, e: DecodeError) -> EngineError {
    EngineError::corrupt(path, (HEADER_BYTES + e.offset) as u64, e.what)
}
