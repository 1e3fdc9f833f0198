//! Zstandard compression of the pieces of a stream. Pieces share no state, so each thread needs only one context
//! for all its connections.

use bytes::BytesMut;
use std::cell::RefCell;
use zstd::bulk::{Compressor, Decompressor};

/// Maximum size of a piece before compression, in bytes.
pub(super) const PIECE_PLAIN_MAX: usize = 64 << 10;
/// Maximum size of a compressed piece, in bytes. Data that does not shrink grows by less than 1/128.
pub(super) const PIECE_COMPRESSED_MAX: usize = PIECE_PLAIN_MAX + PIECE_PLAIN_MAX / 128;
/// Zstandard level: the fastest that has entropy coding, from which a lone small message gains most.
const LEVEL: i32 = 1;
/// Size of the sample from which the compressibility of a large message is estimated, in bytes.
const SAMPLE_BYTES: usize = 4 << 10;

thread_local! {
    static COMPRESSOR: RefCell<Compressor<'static>> =
        RefCell::new(Compressor::new(LEVEL).expect("the level is valid"));
    static DECOMPRESSOR: RefCell<(Decompressor<'static>, Vec<u8>)> =
        RefCell::new((Decompressor::default(), vec![0; PIECE_PLAIN_MAX]));
}

/// Appends the compressed form of `plain` to `out`, and returns its size.
pub(super) fn compress(plain: &[u8], out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.resize(start + zstd::zstd_safe::compress_bound(plain.len()), 0);
    let length = COMPRESSOR
        .with_borrow_mut(|context| context.compress_to_buffer(plain, &mut out[start..]))
        .expect("the buffer has room for the worst case");
    out.truncate(start + length);
    length
}

/// Appends the content of a piece to `out`. Returns `None` if it is malformed or exceeds [`PIECE_PLAIN_MAX`].
pub(super) fn decompress(compressed: &[u8], out: &mut BytesMut) -> Option<()> {
    DECOMPRESSOR.with_borrow_mut(|(context, plain)| {
        let length = context.decompress_to_buffer(compressed, plain.as_mut_slice()).ok()?;
        out.extend_from_slice(&plain[..length]);
        Some(())
    })
}

/// Returns whether a sample from the middle of `body` shrinks by an eighth. SSTable blocks that are already
/// compressed do not, and compressing them again would cost about as much CPU time as sending them.
pub(super) fn is_compressible(body: &[u8]) -> bool {
    let length = body.len().min(SAMPLE_BYTES);
    let start = (body.len() - length) / 2;
    compress(&body[start..start + length], &mut Vec::new()) < length - length / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_bytes_are_incompressible_but_fit_a_piece() {
        let mut random = vec![0; PIECE_PLAIN_MAX];
        blake3::Hasher::new().finalize_xof().fill(&mut random);
        assert!(!is_compressible(&random) && !is_compressible(&[]));
        assert!(is_compressible(&random[..1000].repeat(100)));
        let (mut compressed, mut plain) = (Vec::new(), BytesMut::new());
        assert!(compress(&random, &mut compressed) <= PIECE_COMPRESSED_MAX);
        assert_eq!(decompress(&compressed, &mut plain), Some(()));
        assert_eq!(&plain[..], &random[..]);
    }
}
