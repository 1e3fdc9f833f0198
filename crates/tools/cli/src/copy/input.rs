//! The bytes of a file or stream, decompressed if they start like a gzip file (RFC 1952).

use bytes::{Buf, BytesMut};
use flate2::write::MultiGzDecoder;
use std::io::{self, ErrorKind, Write as _};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Number of bytes read from the input at a time.
const READ_BYTES: usize = 256 << 10;
/// The first bytes of a gzip file.
pub const GZIP_START: [u8; 3] = [0x1f, 0x8b, 0x08];

/// Returns whether these are the first bytes of a gzip file. One of them may be corrupt: no text has the other two.
pub fn starts_like_gzip(bytes: &[u8]) -> bool {
    bytes.iter().zip(GZIP_START).filter(|(byte, expected)| *byte == expected).count() >= GZIP_START.len() - 1
}

enum InputEncoding {
    /// Too few bytes have been read to tell.
    Unknown,
    Plain,
    Gzip(MultiGzDecoder<Vec<u8>>),
}

/// Streaming reader that holds a bounded number of bytes, however well the input is compressed.
pub struct DecodedInput<R> {
    input: R,
    encoding: InputEncoding,
    /// Bytes that were read but not yet decoded.
    pending: BytesMut,
    bytes_read: u64,
    has_ended: bool,
}

impl<R: AsyncRead + Unpin> DecodedInput<R> {
    /// Creates a reader that detects compression if `may_be_compressed`.
    pub fn new(input: R, may_be_compressed: bool) -> DecodedInput<R> {
        let encoding = if may_be_compressed { InputEncoding::Unknown } else { InputEncoding::Plain };
        DecodedInput { input, encoding, pending: BytesMut::new(), bytes_read: 0, has_ended: false }
    }

    /// Returns the input. Only if it may be compressed has it been read ahead.
    pub fn into_inner(self) -> R {
        self.input
    }

    /// Returns the number of bytes of the input, before decompression, that have been decoded.
    pub fn position(&self) -> u64 {
        self.bytes_read - self.pending.len() as u64
    }

    /// Appends the next bytes to `out`, and returns their number, which is 0 only at the end. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the input cannot be read, or is a corrupt or truncated gzip file.
    pub async fn read(&mut self, out: &mut BytesMut) -> io::Result<usize> {
        let before = out.len();
        while out.len() == before {
            let pending = &mut self.pending;
            match &mut self.encoding {
                InputEncoding::Unknown if starts_like_gzip(pending) => {
                    self.encoding = InputEncoding::Gzip(MultiGzDecoder::new(Vec::new()));
                }
                InputEncoding::Unknown if self.has_ended || pending.len() >= GZIP_START.len() => {
                    self.encoding = InputEncoding::Plain;
                }
                InputEncoding::Plain if !pending.is_empty() => out.unsplit(pending.split()),
                InputEncoding::Plain if self.has_ended => break,
                InputEncoding::Gzip(decoder) if !pending.is_empty() => {
                    // One write decompresses at most the decoder's own buffer.
                    let consumed = decoder.write(pending).map_err(|error| invalid("corrupt", &error))?;
                    if consumed == 0 {
                        return Err(invalid("corrupt", &ErrorKind::InvalidData.into()));
                    }
                    pending.advance(consumed);
                    out.extend_from_slice(&std::mem::take(decoder.get_mut()));
                }
                InputEncoding::Gzip(decoder) if self.has_ended => {
                    decoder.try_finish().map_err(|error| invalid("truncated or corrupt", &error))?;
                    out.extend_from_slice(&std::mem::take(decoder.get_mut()));
                    self.encoding = InputEncoding::Plain;
                }
                _ => {
                    pending.reserve(READ_BYTES);
                    let read = self.input.read_buf(pending).await?;
                    self.bytes_read += read as u64;
                    self.has_ended = read == 0;
                }
            }
        }

        Ok(out.len() - before)
    }
}

fn invalid(state: &str, cause: &io::Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the gzip data is {state} ({cause}): get a complete copy"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::write::GzEncoder;
    use futures::FutureExt;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    /// Decodes a file that arrives in two parts.
    fn decoded(file: &[u8], split: usize) -> io::Result<BytesMut> {
        let (first, second) = file.split_at(split);
        let (mut input, mut out) =
            (DecodedInput::new(AsyncReadExt::chain(first, second), true), BytesMut::new());
        while input.read(&mut out).now_or_never().unwrap()? > 0 {}
        assert_eq!(input.position(), file.len() as u64);
        Ok(out)
    }

    #[test]
    fn all_members_are_read_however_they_arrive() {
        let file = [gzip(b"a,1\nb,"), gzip(b""), gzip(b"2\n")].concat();
        for split in 0..file.len() {
            assert_eq!(decoded(&file, split).unwrap(), &b"a,1\nb,2\n"[..]);
        }
        for plain in [&b""[..], b"\x1f", b"\x1f,1\n"] {
            assert_eq!(decoded(plain, plain.len().min(1)).unwrap(), plain);
        }
    }

    #[test]
    fn a_truncated_or_changed_file_is_an_error() {
        let member = gzip(b"a,1\nb,2\n");
        let mut file = member.repeat(2);
        for length in (2..file.len()).filter(|length| *length != member.len()) {
            let error = decoded(&file[..length], 0).unwrap_err().to_string();
            assert!(error.contains("truncated"), "{length}: {error}");
        }
        file[member.len() - 5] ^= 1;
        assert!(decoded(&file, 0).unwrap_err().to_string().contains("corrupt"));
    }

    #[test]
    fn a_read_returns_a_bounded_part_of_a_well_compressed_file() {
        let file = gzip(&vec![b'x'; 2 * READ_BYTES]);
        let length =
            DecodedInput::new(&file[..], true).read(&mut BytesMut::new()).now_or_never().unwrap().unwrap();
        assert!((1..=READ_BYTES).contains(&length));
    }
}
