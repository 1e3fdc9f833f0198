//! Compression of frame bodies (section 5).

use crate::wire::Malformed;
use bytes::{Buf, Bytes};

/// Upper bound on the decompressed bytes per compressed byte, for both algorithms.
const RATIO_MAX: usize = 255;

/// A compression algorithm that a client can choose in `STARTUP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameCompression {
    /// An LZ4 block, preceded by its decompressed length.
    Lz4,
    /// A raw Snappy block.
    Snappy,
}

impl FrameCompression {
    /// All supported algorithms.
    pub const ALL: [FrameCompression; 2] = [FrameCompression::Lz4, FrameCompression::Snappy];

    /// Returns the algorithm's name in `STARTUP` and `SUPPORTED`.
    pub fn name(self) -> &'static str {
        match self {
            FrameCompression::Lz4 => "lz4",
            FrameCompression::Snappy => "snappy",
        }
    }

    /// Returns the algorithm with this name, ignoring case.
    pub fn from_name(name: &str) -> Option<FrameCompression> {
        FrameCompression::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name))
    }

    /// Compresses a frame body. Returns `None` if it is too long for the algorithm.
    pub(crate) fn compress(self, body: &[u8]) -> Option<Vec<u8>> {
        match self {
            FrameCompression::Lz4 => {
                let length = u32::try_from(body.len()).ok()?;
                let mut block = lz4_flex::block::compress_prepend_size(body);
                // The library writes the length in little-endian order.
                *block.first_chunk_mut()? = length.to_be_bytes();
                Some(block)
            }
            FrameCompression::Snappy => snap::raw::Encoder::new().compress_vec(body).ok(),
        }
    }

    /// Decompresses a frame body.
    ///
    /// # Errors
    ///
    /// Fails if the body is malformed or its decompressed size exceeds `bytes_max`.
    pub fn decompress(self, mut body: &[u8], bytes_max: usize) -> Result<Bytes, Malformed> {
        const MALFORMED: Malformed = Malformed("compressed body");
        let length = match self {
            FrameCompression::Lz4 => body.try_get_u32().map_err(|_| MALFORMED)? as usize,
            FrameCompression::Snappy => snap::raw::decompress_len(body).map_err(|_| MALFORMED)?,
        };
        // Validate the declared length before allocating for it.
        if length > bytes_max || length > body.len().saturating_mul(RATIO_MAX) {
            return Err(MALFORMED);
        }
        let plain = match self {
            _ if length == 0 => Some(Vec::new()),
            FrameCompression::Lz4 => lz4_flex::block::decompress(body, length).ok(),
            FrameCompression::Snappy => snap::raw::Decoder::new().decompress_vec(body).ok(),
        };
        plain.filter(|plain| plain.len() == length).map(Bytes::from).ok_or(MALFORMED)
    }
}

#[cfg(test)]
mod tests {
    use super::FrameCompression::{self, Lz4, Snappy};

    #[test]
    fn blocks_decompress_within_the_size_limit() {
        for (algorithm, block) in [(Lz4, &b"\0\0\0\x02\x20hi"[..]), (Snappy, b"\x02\x04hi")] {
            assert_eq!(algorithm.decompress(block, 2).unwrap(), "hi");
            assert!(algorithm.decompress(block, 1).is_err());
        }
    }

    #[test]
    fn implausible_declared_lengths_are_rejected() {
        assert!(Lz4.decompress(&[0, 0xff, 0xff, 0xff, 1, 2, 3], usize::MAX).is_err());
        assert!(Snappy.decompress(&[0xff, 0xff, 0xff, 0x7f, 1, 2, 3], usize::MAX).is_err());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            for algorithm in FrameCompression::ALL {
                let _ = algorithm.decompress(&bytes, 1000);
            }
        }
    }
}
