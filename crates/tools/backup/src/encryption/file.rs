//! Adapts the encrypting and decrypting streams of the `age` crate to [`FsFile`].

use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor, Identity, Recipient};
use dunlin_storage::fs::{FsFile, unsupported};
use parking_lot::Mutex;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::iter::once;
use std::sync::Arc;

/// Maximum size of a header, which `age` reads into memory before it is authenticated.
const HEADER_BYTES_MAX: usize = 4096;
/// Size of a header's last line, `--- MAC`, with the line breaks before and after it.
const LAST_LINE_BYTES: usize = 49;

/// Gives one message to all errors about a file's content, and keeps an error of the store.
fn explain(error: io::Error) -> io::Error {
    let message =
        "decryption failed: the file was changed, truncated or renamed, or was not written with this key";
    match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => io::Error::new(ErrorKind::InvalidData, message),
        _ => error,
    }
}

/// A file and a position in it.
struct FileCursor {
    file: Arc<dyn FsFile>,
    offset: u64,
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(self.offset, buffer)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl Write for FileCursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for FileCursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(by) => self.offset.checked_add_signed(by),
            SeekFrom::End(by) => self.file.length()?.checked_add_signed(by),
        };
        self.offset = offset.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}

/// An age file that is either read at any offset, or written sequentially and completed by `sync`. It buffers one
/// chunk of 64 KiB; a reader has it both encrypted and decrypted.
pub struct EncryptedFile(Mutex<AgeStream>);

enum AgeStream {
    /// The stream, and the size of its content in bytes.
    Reading(StreamReader<BufReader<FileCursor>>, u64),
    Writing(StreamWriter<FileCursor>),
    Closed,
}

impl EncryptedFile {
    /// Opens `file` for reading, and authenticates its header and its length.
    ///
    /// # Errors
    ///
    /// Fails with `InvalidData` if `identity` cannot decrypt the file, or on an I/O error.
    pub fn open(file: Arc<dyn FsFile>, identity: &dyn Identity) -> io::Result<EncryptedFile> {
        let mut start = [0; HEADER_BYTES_MAX];
        file.read_at(0, &mut start)?;
        if !start.windows(LAST_LINE_BYTES).any(|line| line.starts_with(b"\n--- ") && line.ends_with(b"\n")) {
            return Err(explain(ErrorKind::InvalidData.into()));
        }
        let decryptor = Decryptor::new_buffered(BufReader::new(FileCursor { file, offset: 0 }));
        let mut reader = match decryptor.and_then(|decryptor| decryptor.decrypt(once(identity))) {
            Ok(reader) => reader,
            Err(DecryptError::Io(error)) => return Err(explain(error)),
            Err(_) => return Err(explain(ErrorKind::InvalidData.into())),
        };
        let length = reader.seek(SeekFrom::End(0)).map_err(explain)?;
        Ok(EncryptedFile(Mutex::new(AgeStream::Reading(reader, length))))
    }

    /// Writes a header for `recipient` to the empty `file`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn create(file: Arc<dyn FsFile>, recipient: &dyn Recipient) -> io::Result<EncryptedFile> {
        let encryptor = Encryptor::with_recipients(once(recipient)).map_err(io::Error::other)?;
        let writer = encryptor.wrap_output(FileCursor { file, offset: 0 })?;
        Ok(EncryptedFile(Mutex::new(AgeStream::Writing(writer))))
    }
}

impl FsFile for EncryptedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut stream = self.0.lock();
        let AgeStream::Reading(reader, length) = &mut *stream else {
            return unsupported();
        };
        let count = length.saturating_sub(offset).min(buffer.len() as u64) as usize;
        reader.seek(SeekFrom::Start(offset.min(*length))).map_err(explain)?;
        reader.read_exact(&mut buffer[..count]).map_err(explain)?;
        Ok(count)
    }

    // As in object storage, the offset is ignored: callers write sequentially.
    fn write_at(&self, _: u64, bytes: &[u8]) -> io::Result<()> {
        let mut stream = self.0.lock();
        let AgeStream::Writing(writer) = &mut *stream else { return unsupported() };
        writer.write_all(bytes)
    }

    fn length(&self) -> io::Result<u64> {
        if let AgeStream::Reading(_, length) = *self.0.lock() { Ok(length) } else { unsupported() }
    }

    fn sync(&self) -> io::Result<()> {
        let stream = std::mem::replace(&mut *self.0.lock(), AgeStream::Closed);
        if let AgeStream::Writing(writer) = stream { writer.finish()?.file.sync() } else { unsupported() }
    }
}
