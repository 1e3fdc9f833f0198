//! Checks a whole gzip input before its first row is used. The checksum of a member follows its data, so rows that are
//! loaded while they are decompressed could be wrong.

use super::format::is_gzip;
use super::input::{DecodedInput, GZIP_START, starts_like_gzip};
use crate::progress::with_progress;
use crate::sort_directory::temporary_directory;
use anyhow::{Context as _, ensure};
use bytes::BytesMut;
use dunlin_terminal::ProgressReporter;
use std::cell::Cell;
use std::io::Cursor;
use std::path::Path;
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncSeekExt as _};

/// Number of bytes at the start of a file that show whether it is text.
const START_BYTES: u64 = 1 << 10;

/// An input that is either not compressed, or intact.
pub type CheckedInput = Box<dyn AsyncRead + Unpin>;

/// Returns the contents of a file, which may be a pipe or a device, once they are known not to be corrupt gzip data.
///
/// # Errors
///
/// Fails like [`checked_stream`].
pub async fn checked_file(mut file: File, path: &Path) -> anyhow::Result<CheckedInput> {
    if !file.metadata().await?.is_file() {
        return checked_stream(file).await;
    }
    let start = read_start(&mut file, START_BYTES).await?;
    if starts_like_gzip(&start) {
        check_members(&mut file).await?;
    } else if is_gzip(path) {
        // A download may have decompressed the file without renaming it.
        let is_text = start.iter().all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace());
        ensure!(
            is_text && !start.is_empty(),
            "the gzip data is truncated or corrupt (it has no header): get a complete copy"
        );
    }
    file.rewind().await?;
    Ok(Box::new(file))
}

/// Returns the contents of a stream. If they are compressed, they are first copied to a temporary file and checked.
///
/// # Errors
///
/// Fails if the input cannot be read or copied, or is corrupt or truncated gzip data.
pub async fn checked_stream(mut stream: impl AsyncRead + Unpin + 'static) -> anyhow::Result<CheckedInput> {
    let start = read_start(&mut stream, GZIP_START.len() as u64).await?;
    let is_compressed = starts_like_gzip(&start);
    let mut stream = Cursor::new(start).chain(stream);
    if !is_compressed {
        return Ok(Box::new(stream));
    }

    let directory = temporary_directory();
    let cannot_copy = || {
        let directory = directory.display();
        format!(
            "cannot copy the gzip data to {directory} to check it: set TMPDIR to another directory, or name a file"
        )
    };
    let mut file = File::from_std(tempfile::tempfile_in(&directory).with_context(cannot_copy)?);
    let mut stream = tokio::io::BufReader::with_capacity(1 << 20, &mut stream);
    tokio::io::copy_buf(&mut stream, &mut file).await.with_context(cannot_copy)?;
    check_members(&mut file).await?;
    file.rewind().await?;
    Ok(Box::new(file))
}

async fn read_start(input: impl AsyncRead + Unpin, length: u64) -> std::io::Result<Vec<u8>> {
    let mut start = Vec::new();
    input.take(length).read_to_end(&mut start).await?;
    Ok(start)
}

/// Decompresses a file from its start, and discards the result.
async fn check_members(file: &mut File) -> std::io::Result<()> {
    file.rewind().await?;
    let (length, position) = (file.metadata().await?.len(), Cell::new(0));
    let check = async {
        let (mut input, mut bytes) = (DecodedInput::new(file, true), BytesMut::new());
        while input.read(&mut bytes).await? > 0 {
            bytes.clear();
            position.set(input.position());
        }
        Ok(())
    };
    let text = || ("checking the gzip data".to_owned(), Some(position.get() as f64 / length as f64));
    with_progress(ProgressReporter::start(), text, check).await
}
