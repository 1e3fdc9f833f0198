//! Encrypted files, in the streaming format `AES256_GCM_HKDF_4KB` of Tink
//! (<https://developers.google.com/tink/streaming-aead/aes_gcm_hkdf_streaming>).
//!
//! A file is a header and a sequence of segments, each encrypted with AES-256-GCM. The file's key is derived from the
//! backup key, a random salt and the file's path, so a file cannot be read under another name. A segment's nonce has
//! its number and says whether it is the last, so segments cannot be reordered or removed.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use dunlin_storage::fs::{FsFile, read_exact_at};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, PoisonError};

/// Size of a key, and of a salt.
pub const KEY_BYTES: usize = 32;
/// Size of the random start of a file's nonces.
const NONCE_PREFIX_BYTES: usize = 7;
/// Size of the header: its own length in one byte, the salt and the nonce prefix.
const HEADER_BYTES: usize = 1 + KEY_BYTES + NONCE_PREFIX_BYTES;
/// Stored size of every segment but the last. The first includes the header.
const SEGMENT_BYTES: u64 = 4096;
/// Size of the authentication tag at the end of a segment.
const TAG_BYTES: u64 = 16;
/// Size of a full segment without its tag.
const CONTENT_BYTES: u64 = SEGMENT_BYTES - TAG_BYTES;

/// Returns the size of the content of a file whose encrypted size is `stored_bytes`.
pub fn plain_bytes(stored_bytes: u64) -> u64 {
    stored_bytes.saturating_sub(HEADER_BYTES as u64 + stored_bytes.div_ceil(SEGMENT_BYTES) * TAG_BYTES)
}

/// Returns the number of the segment that has the byte of the content at `offset`.
fn segment_of(offset: u64) -> u64 {
    (offset + HEADER_BYTES as u64) / CONTENT_BYTES
}

/// Returns the offset in the content at which a segment starts.
fn plain_start(segment: u64) -> u64 {
    (segment * CONTENT_BYTES).saturating_sub(HEADER_BYTES as u64)
}

/// Returns the offset in the encrypted file at which a segment starts.
fn stored_start(segment: u64) -> u64 {
    (segment * SEGMENT_BYTES).max(HEADER_BYTES as u64)
}

fn not_authentic() -> io::Error {
    let message =
        "decryption failed: the file was changed, truncated or renamed, or was not encrypted with this key";
    io::Error::new(ErrorKind::InvalidData, message)
}

fn unsupported<T>() -> io::Result<T> {
    Err(ErrorKind::Unsupported.into())
}

/// The key and the nonces of one file.
struct FileCipher {
    key: LessSafeKey,
    header: [u8; HEADER_BYTES],
}

impl FileCipher {
    fn new(key: &[u8; KEY_BYTES], path: &str, header: [u8; HEADER_BYTES]) -> io::Result<FileCipher> {
        let (extracted, info) =
            (Salt::new(HKDF_SHA256, &header[1..=KEY_BYTES]).extract(key), [path.as_bytes()]);
        let derived = extracted.expand(&info, &AES_256_GCM).map_err(io::Error::other)?;
        Ok(FileCipher { key: LessSafeKey::new(derived.into()), header })
    }

    fn nonce(&self, segment: u64, is_last: bool) -> io::Result<Nonce> {
        let number = u32::try_from(segment).map_err(|_| ErrorKind::FileTooLarge)?;
        let mut nonce = [u8::from(is_last); NONCE_LEN];
        nonce[..NONCE_PREFIX_BYTES].copy_from_slice(&self.header[1 + KEY_BYTES..]);
        nonce[NONCE_PREFIX_BYTES..NONCE_LEN - 1].copy_from_slice(&number.to_be_bytes());
        Ok(Nonce::assume_unique_for_key(nonce))
    }
}

/// An encrypted file that is open for reading at any offset. It buffers nothing.
pub struct DecryptingReader {
    file: Arc<dyn FsFile>,
    cipher: FileCipher,
    stored_bytes: u64,
}

impl DecryptingReader {
    /// Reads the header, and authenticates the last segment and with it the file's length.
    ///
    /// # Errors
    ///
    /// Fails with `InvalidData` if the file was not written with this key and path, or on an I/O error.
    pub fn open(file: Arc<dyn FsFile>, key: &[u8; KEY_BYTES], path: &str) -> io::Result<DecryptingReader> {
        let mut header = [0; HEADER_BYTES];
        if file.read_at(0, &mut header)? < HEADER_BYTES || usize::from(header[0]) != HEADER_BYTES {
            return Err(not_authentic());
        }
        let (cipher, stored_bytes) = (FileCipher::new(key, path, header)?, file.length()?);
        let reader = DecryptingReader { file, cipher, stored_bytes };
        reader.decrypt(stored_bytes.saturating_sub(1) / SEGMENT_BYTES)?;
        Ok(reader)
    }

    fn decrypt(&self, segment: u64) -> io::Result<Vec<u8>> {
        let (start, end) = (stored_start(segment), stored_start(segment + 1).min(self.stored_bytes));
        let mut bytes = read_exact_at(&*self.file, start, end.saturating_sub(start) as usize)?;
        let nonce = self.cipher.nonce(segment, end == self.stored_bytes)?;
        let length = self
            .cipher
            .key
            .open_in_place(nonce, Aad::empty(), &mut bytes)
            .map_err(|_| not_authentic())?
            .len();
        bytes.truncate(length);
        Ok(bytes)
    }
}

impl FsFile for DecryptingReader {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = plain_bytes(self.stored_bytes).saturating_sub(offset).min(buffer.len() as u64) as usize;
        let mut done = 0;
        while done < wanted {
            let at = offset + done as u64;
            let segment = segment_of(at);
            let content = self.decrypt(segment)?;
            let rest = &content[(at - plain_start(segment)) as usize..];
            let count = rest.len().min(wanted - done);
            buffer[done..done + count].copy_from_slice(&rest[..count]);
            done += count;
        }
        Ok(done)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        unsupported()
    }

    fn length(&self) -> io::Result<u64> {
        Ok(plain_bytes(self.stored_bytes))
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        unsupported()
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// An encrypted file that is written sequentially, and completed by `sync`. Between writes it buffers one segment.
pub struct EncryptingWriter {
    file: Arc<dyn FsFile>,
    cipher: FileCipher,
    /// `None` once the file is complete or a write has failed, so that no nonce is used twice.
    open_segment: Mutex<Option<OpenSegment>>,
}

/// The segment that is being filled. Even a full one is encrypted only when it is known whether it is the last.
#[derive(Default)]
struct OpenSegment {
    number: u64,
    content: Vec<u8>,
}

impl EncryptingWriter {
    /// Writes a random header to the empty `file`, which can later be read only as `path`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn create(file: Arc<dyn FsFile>, key: &[u8; KEY_BYTES], path: &str) -> io::Result<EncryptingWriter> {
        let mut header = [HEADER_BYTES as u8; HEADER_BYTES];
        aws_lc_rs::rand::fill(&mut header[1..]).map_err(io::Error::other)?;
        file.write_at(0, &header)?;
        let cipher = FileCipher::new(key, path, header)?;
        Ok(EncryptingWriter { file, cipher, open_segment: Mutex::new(Some(OpenSegment::default())) })
    }

    fn take_segment(&self) -> io::Result<OpenSegment> {
        let segment = self.open_segment.lock().unwrap_or_else(PoisonError::into_inner).take();
        segment.ok_or_else(|| io::Error::other("the encrypted file is already closed"))
    }

    fn encrypt(&self, segment: &mut OpenSegment, is_last: bool) -> io::Result<()> {
        let nonce = self.cipher.nonce(segment.number, is_last)?;
        self.cipher
            .key
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut segment.content)
            .map_err(io::Error::other)
    }
}

impl FsFile for EncryptingWriter {
    fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
        unsupported()
    }

    fn write_at(&self, offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        let mut segment = self.take_segment()?;
        if offset != plain_start(segment.number) + segment.content.len() as u64 {
            return unsupported();
        }
        let (start, mut encrypted) = (stored_start(segment.number), Vec::new());
        loop {
            let capacity = (plain_start(segment.number + 1) - plain_start(segment.number)) as usize;
            let (fitting, rest) = bytes.split_at(bytes.len().min(capacity - segment.content.len()));
            segment.content.extend_from_slice(fitting);
            if rest.is_empty() {
                break;
            }
            self.encrypt(&mut segment, false)?;
            encrypted.append(&mut segment.content);
            segment.number += 1;
            bytes = rest;
        }
        self.file.write_at(start, &encrypted)?;
        *self.open_segment.lock().unwrap_or_else(PoisonError::into_inner) = Some(segment);
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        unsupported()
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        unsupported()
    }

    fn sync(&self) -> io::Result<()> {
        let mut segment = self.take_segment()?;
        self.encrypt(&mut segment, true)?;
        self.file.write_at(stored_start(segment.number), &segment.content)?;
        self.file.sync()
    }
}
