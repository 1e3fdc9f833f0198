//! Small metadata files in the `system/` directory, each replaced atomically as a whole.
//!
//! A file consists of a text line naming its kind and format, a 16-byte BLAKE3 checksum of the content, and
//! the content.

use crate::fs::{Fs, read_file, replace_file};
use bytes::Bytes;
use std::io;

/// Directory of the metadata files, relative to the data directory.
pub const DIR: &str = "system";
const SUM_BYTES: usize = 16;

/// Returns the checksum of `bytes`.
pub fn sum(bytes: &[u8]) -> [u8; SUM_BYTES] {
    let hash = blake3::hash(bytes);
    hash.as_bytes()[..SUM_BYTES].try_into().expect("a BLAKE3 hash has 32 bytes")
}

/// Returns the error for a file whose content is invalid.
pub fn corrupt(file: &str, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{file} is corrupt: {reason}"))
}

/// Reads a file and returns its content, or `None` if it does not exist.
///
/// # Errors
///
/// Fails if the file is unreadable or has a wrong header or checksum.
pub fn read(fs: &dyn Fs, file: &str, head: &str) -> io::Result<Option<Bytes>> {
    let bytes = match read_file(fs, file) {
        Ok(bytes) => Bytes::from(bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if !bytes.starts_with(head.as_bytes()) {
        return Err(corrupt(file, "unknown format"));
    }
    let rest = bytes.slice(head.len()..);
    if rest.len() < SUM_BYTES || sum(&rest[SUM_BYTES..]) != rest[..SUM_BYTES] {
        return Err(corrupt(file, "its checksum does not match"));
    }
    Ok(Some(rest.slice(SUM_BYTES..)))
}

/// Atomically replaces a file; the new content is durable on return.
///
/// # Errors
///
/// Fails if the file cannot be written.
pub fn write(fs: &dyn Fs, file: &str, head: &str, content: &[u8]) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(head.len() + SUM_BYTES + content.len());
    bytes.extend_from_slice(head.as_bytes());
    bytes.extend_from_slice(&sum(content));
    bytes.extend_from_slice(content);
    replace_file(fs, file, &bytes)
}
