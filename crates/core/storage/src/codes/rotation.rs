//! The rotation that vectors undergo before they are encoded or searched for.

use dunlin_types::schema::Similarity;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Number of dimensions to whose next multiple a vector is padded with zeros.
const WORD_BITS: usize = 64;

/// Decodes a vector of big-endian floats, scales it to length 1 for the cosine, pads it, and applies a fixed
/// pseudo-random rotation. That preserves all scores, and makes the errors of estimates independent of the axes.
#[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
pub(super) fn rotated(similarity: Similarity, encoded: &[u8]) -> Vec<f32> {
    let floats = encoded.as_chunks::<4>().0.iter().map(|bytes| f64::from(f32::from_be_bytes(*bytes)));
    let scale = match similarity {
        Similarity::Cosine => {
            floats.clone().map(|x| x * x).sum::<f64>().max(f64::MIN_POSITIVE).sqrt().recip()
        }
        _ => 1.0,
    };
    let mut vector = vec![0.0_f32; floats.len().max(1).next_multiple_of(WORD_BITS)];
    for (to, x) in vector.iter_mut().zip(floats) {
        *to = (x * scale) as f32;
    }

    // A transform needs a power of two, so one covers the start of the vector and one its end.
    let width = 1_usize << vector.len().ilog2();
    for (round, start) in [(0, 0), (1, vector.len() - width)] {
        for (number, word) in (0_u64..).zip(vector.as_chunks_mut::<WORD_BITS>().0) {
            let signs = xxh3_64_with_seed(&number.to_le_bytes(), round);
            for (bit, x) in word.iter_mut().enumerate() {
                *x = f32::from_bits(x.to_bits() ^ (u32::from((signs >> bit) & 1 == 1) << 31));
            }
        }
        hadamard(&mut vector[start..start + width]);
    }

    vector
}

/// Applies the orthonormal Walsh-Hadamard transform to a number of values that is a power of two.
fn hadamard(values: &mut [f32]) {
    for half in (0..values.len().ilog2()).map(|stage| 1_usize << stage) {
        for part in values.chunks_exact_mut(2 * half) {
            let (low, high) = part.split_at_mut(half);
            for (a, b) in low.iter_mut().zip(high) {
                (*a, *b) = (*a + *b, *a - *b);
            }
        }
    }
    let scale = (values.len() as f32).sqrt().recip();
    for x in values.iter_mut() {
        *x *= scale;
    }
}
