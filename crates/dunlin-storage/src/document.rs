//! Container format for small files that are replaced atomically: checksum, magic, version, body.

use crate::checksum::{checksum, u32_at, u64_at};
use crate::error::{EngineError, OpenError};
use bytes::Bytes;

/// Size of the header that precedes the body.
pub(crate) const HEADER_BYTES: usize = 16;

/// Returns the file content: the header followed by `body`.
pub(crate) fn encode(magic: [u8; 4], version: u32, body: &[u8]) -> Vec<u8> {
    let mut out = vec![0; 8];
    out.extend_from_slice(&magic);
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(body);
    let sum = checksum(0, &out[8..]);
    out[..8].copy_from_slice(&sum.to_le_bytes());
    out
}

/// Verifies the checksum, magic and version of a file, and returns its body.
pub(crate) fn decode(file: &str, bytes: Vec<u8>, magic: [u8; 4], known: u32) -> Result<Bytes, OpenError> {
    let corrupt = || OpenError::Engine(EngineError::corrupt(file, 0, "bad file checksum or magic number"));
    let sum = checksum(0, bytes.get(8..).ok_or_else(corrupt)?);
    if u64_at(&bytes, 0) != Some(sum) || bytes.get(8..12) != Some(&magic[..]) {
        return Err(corrupt());
    }
    // The version is checked after the checksum, so that a flipped bit is reported as corruption.
    let version = u32_at(&bytes, 12).ok_or_else(corrupt)?;
    if version != known {
        return Err(OpenError::Version { file: file.to_owned(), version, known });
    }
    Ok(Bytes::from(bytes).slice(HEADER_BYTES..))
}
