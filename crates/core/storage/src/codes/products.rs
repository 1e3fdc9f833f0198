//! The products of one vector with the signs of a group of codes, by SIMD instructions.
//!
//! The vector is rounded to small integers. The sums over any four of them then fit a table of 16 bytes, in which one
//! instruction looks up four bits of many codes (André, Kermarrec and Le Scouarnec, VLDB 2015). The arithmetic is
//! exact, so every instruction set gives the same result.
//!
//! Functions that take a [`Simd`] are inlined, because only their caller is compiled for that instruction set.

use super::block::GROUP_CODES;
use fearless_simd::prelude::*;
use fearless_simd::{f32x16, i8x16, i8x32, i16x16, u8x32};

/// Number of codes whose floats are computed together.
pub(super) const HALF_CODES: usize = GROUP_CODES / 2;
/// Greatest sum of the magnitudes of eight components before rounding, which adds at most 4. Any sum fits an `i8`.
const BYTE_SUM_MAX: f64 = 123.0;
/// Number of such sums that fit an `i16`.
const SUMS_MAX: usize = 256;
/// Adding this to a small number rounds it to an integer, which the lowest bits of the sum have in two's complement.
/// Unlike a cast, that needs no check of the range.
const TO_INTEGER: f64 = (3_u64 << 51) as f64;

/// The components of a vector that correspond to one byte of a code's bits.
pub(super) type ByteComponents = [f64; 8];

/// A vector that is prepared for products with signs.
pub(super) struct SignTables {
    /// For the lower and the upper half of each byte, and each of its values: the sum of the integers whose bit is set.
    tables: Vec<[[i8; 16]; 2]>,
    /// Sum of all integers.
    sum: f32,
    /// The value that the integer 1 stands for.
    unit: f32,
}

impl SignTables {
    /// Rounds a vector, which changes it by a few percent of its length. Products with one that is not finite are arbitrary.
    #[inline(always)]
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the integers are scaled to fit, and the unit is rounded"
    )]
    pub(super) fn new<S: Simd>(simd: S, vector: &[ByteComponents]) -> SignTables {
        let mut largest = f64::MIN_POSITIVE * BYTE_SUM_MAX;
        for part in vector {
            largest = largest.max(part.iter().map(|x| x.abs()).sum());
        }
        let scale = BYTE_SUM_MAX / largest;

        let mut sum = 0;
        let mut tables = vec![[[0; 16]; 2]; vector.len()];
        for (pair, part) in tables.iter_mut().zip(vector) {
            for (table, half) in pair.iter_mut().zip(part.as_chunks::<4>().0) {
                let mut sums = i8x16::splat(simd, 0);
                for (bit, x) in half.iter().enumerate() {
                    let integer = (x * scale + TO_INTEGER).to_bits() as i8;
                    sums += i8x16::from_fn(simd, |value| -i8::from((value >> bit) & 1 == 1)) & integer;
                    sum += i32::from(integer);
                }
                sums.store_array(table);
            }
        }
        SignTables { tables, sum: sum as f32, unit: (largest / BYTE_SUM_MAX) as f32 }
    }

    /// Returns the products of the rounded vector with the signs of the codes in the two halves of a group. A bit
    /// that is set stands for 1, and another for -1.
    #[inline(always)]
    pub(super) fn products<S: Simd>(&self, simd: S, bits: &[[u8; GROUP_CODES]]) -> [f32x16<S>; 2] {
        // These are integers below 2^24, which a float has exactly.
        let mut totals = [f32x16::splat(simd, -self.sum); 2];
        for (tables, bits) in self.tables.chunks(SUMS_MAX).zip(bits.chunks(SUMS_MAX)) {
            let mut sums = [i16x16::splat(simd, 0); 2];
            for ([lower, upper], bytes) in tables.iter().zip(bits) {
                let bytes = u8x32::load_array_ref(simd, bytes);
                let (first, second) =
                    (look_up(simd, lower, bytes & 15) + look_up(simd, upper, bytes >> 4)).widen();
                sums = [sums[0] + first, sums[1] + second];
            }
            for (total, sums) in totals.iter_mut().zip(sums) {
                let (first, second) = sums.widen();
                *total += first.combine(second).to_float::<f32x16<S>>() * 2.0;
            }
        }
        [totals[0] * self.unit, totals[1] * self.unit]
    }
}

#[inline(always)]
fn look_up<S: Simd>(simd: S, table: &[i8; 16], indices: u8x32<S>) -> i8x32<S> {
    i8x32::block_splat(i8x16::load_array_ref(simd, table)).swizzle_dyn_within_blocks(indices)
}
