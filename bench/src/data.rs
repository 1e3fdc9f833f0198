//! Random values, and files of them for `COPY FROM`.

use anyhow::Result;
use std::fs::File;
use std::io::{BufWriter, Read, Write};
use std::path::Path;

/// Size of the random text from which values are cut; much larger than LZ4's window, so values do not compress.
pub(crate) const POOL_BYTES: usize = 4 << 20;
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// Returns bytes that do not compress.
pub(crate) fn random_bytes(count: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Returns random text that needs no quotes in CSV and no escapes in CQL.
pub(crate) fn random_text(bytes: usize) -> Result<Vec<u8>> {
    let mut text = random_bytes(bytes)?;
    for byte in &mut text {
        *byte = ALPHABET[usize::from(*byte) % ALPHABET.len()];
    }
    Ok(text)
}

/// Writes a CSV file with a random value of `value_bytes` bytes for each key number.
pub(crate) fn write_csv(path: &Path, keys: impl Iterator<Item = usize>, value_bytes: usize) -> Result<()> {
    let pool = random_text(POOL_BYTES + value_bytes)?;
    let mut file = BufWriter::new(File::create(path)?);
    for key in keys {
        // A prime stride gives every key a different offset.
        let offset = key * 104_729 % POOL_BYTES;
        write!(file, "key{key},")?;
        file.write_all(&pool[offset..offset + value_bytes])?;
        file.write_all(b"\n")?;
    }
    Ok(file.flush()?)
}
