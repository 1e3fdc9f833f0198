//! Estimates of the scores of a block's rows.
//!
//! The instruction set is chosen at run time. Floats undergo the same operations in the same order with each, and none
//! is fused, so all machines compute the same estimates.

use super::block::{CodeBlock, CodeGroup, GROUP_CODES, GroupField};
use super::estimates::{ABSENT, BlockEstimates, GroupEstimates};
use super::products::{ByteComponents, HALF_CODES, SignTables};
use super::rotation::rotated;
use dunlin_types::schema::{IndexId, Similarity};
use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x16};
use std::cell::Cell;

/// Allowance for rounding in single precision, relative to the lengths of the vectors.
const ROUNDING: f64 = 1e-5;

/// Says whether a search wants the row of a code.
pub(crate) type CodeFilter<'a> = &'a dyn Fn(u32) -> bool;

/// A vector that is searched for in an index, prepared for estimates.
pub(crate) struct CodeQuery {
    pub(crate) index: IndexId,
    /// Estimate below which rows may be left out. The search raises it between blocks.
    pub(crate) cutoff: Cell<f32>,
    similarity: Similarity,
    instructions: Level,
    rotated: Vec<ByteComponents>,
}

impl CodeQuery {
    /// Prepares a vector of big-endian floats.
    pub(crate) fn new(index: IndexId, similarity: Similarity, vector: &[u8]) -> CodeQuery {
        let rotated =
            rotated(similarity, vector).as_chunks().0.iter().map(|part| part.map(f64::from)).collect();
        CodeQuery {
            index,
            cutoff: Cell::new(f32::NEG_INFINITY),
            similarity,
            instructions: Level::new(),
            rotated,
        }
    }

    /// Returns the estimates of a block's codes, or of those that `filter` accepts. One that cannot be computed is
    /// infinite. Returns `None` if the block is malformed, or has another dimension.
    pub(crate) fn estimate_block(
        &self,
        block: &[u8],
        filter: Option<CodeFilter<'_>>,
    ) -> Option<BlockEstimates> {
        let block = CodeBlock::parse(block).filter(|block| block.centre.len() == 8 * self.rotated.len())?;
        Some(dispatch!(self.instructions, simd => self.estimate_with(simd, block, filter)))
    }

    #[inline(always)]
    fn estimate_with<S: Simd>(
        &self,
        simd: S,
        block: CodeBlock<'_>,
        filter: Option<CodeFilter<'_>>,
    ) -> BlockEstimates {
        let relative = RelativeQuery::new(simd, self.similarity, &self.rotated, block.centre);
        let cutoff = self.cutoff.get().max(ABSENT.next_up());
        let groups = block.groups();
        let mut estimates = BlockEstimates { groups: Vec::with_capacity(groups.len()), codes: 0 };

        for group in groups {
            let mut scores = relative.scores(simd, &group);
            scores[group.count..].fill(ABSENT);
            estimates.codes += group.count;
            if let Some(is_wanted) = filter {
                let codes = scores[..group.count].iter_mut().zip(group.rows);
                for (score, _) in codes.filter(|(_, row)| !is_wanted(u32::from_le_bytes(**row))) {
                    *score = ABSENT;
                    estimates.codes -= 1;
                }
            }

            let (first, second) = scores.split_at(HALF_CODES);
            let best = f32x16::from_slice(simd, first).max(f32x16::from_slice(simd, second)).reduce_max();
            if best >= cutoff {
                estimates.groups.push(GroupEstimates { scores, rows: *group.rows, best });
            }
        }
        estimates
    }
}

/// A query, relative to the centre of a block.
struct RelativeQuery {
    /// Score of the centre, which allows for rounding.
    base: f32,
    /// The multiple of the centre that is subtracted from the query.
    weight: f32,
    /// The remainder and its length, which allows for rounding.
    rest: SignTables,
    distance: f32,
}

impl RelativeQuery {
    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
    fn new<S: Simd>(
        simd: S,
        similarity: Similarity,
        query: &[ByteComponents],
        stored: &[[u8; 4]],
    ) -> RelativeQuery {
        let mut centre = vec![[0.0; 8]; query.len()];
        for (to, from) in centre.as_flattened_mut().iter_mut().zip(stored) {
            *to = f32::from_le_bytes(*from).into();
        }
        let [qq, cc, qc] = [product(query, query), product(&centre, &centre), product(query, &centre)];
        let is_euclidean = similarity == Similarity::Euclidean;
        let weight = if is_euclidean { 1.0 } else { qc / f64::max(cc, f64::MIN_POSITIVE) };

        let mut rest = centre;
        for (x, q) in rest.as_flattened_mut().iter_mut().zip(query.as_flattened()) {
            *x = q - weight * *x;
        }
        let distance = product(&rest, &rest).sqrt();
        let rounding = ROUNDING * (f64::sqrt(qq) + f64::abs(weight) * f64::sqrt(cc));
        let base = if is_euclidean {
            rounding * (distance + rounding) - distance * distance
        } else {
            rounding * f64::sqrt(cc) + qc
        };

        RelativeQuery {
            base: (base + f64::from(f32::MIN_POSITIVE)) as f32,
            weight: weight as f32,
            rest: SignTables::new(simd, &rest),
            // The factor that multiplies the distance is about a tenth of the residual's length.
            distance: (distance + 10.0 * rounding) as f32,
        }
    }

    /// Returns the estimates of a group, including its padding. One that cannot be computed is infinite.
    #[inline(always)]
    fn scores<S: Simd>(&self, simd: S, group: &CodeGroup<'_>) -> [f32; GROUP_CODES] {
        let [of_product, of_weight, of_distance] = group.factors;
        let mut scores = [0.0; GROUP_CODES];
        for (half, products) in self.rest.products(simd, group.bits).into_iter().enumerate() {
            let sums = floats(simd, of_product, half) * products
                + floats(simd, of_weight, half) * self.weight
                + floats(simd, of_distance, half) * self.distance
                + self.base;
            let checked = sums.is_finite().select(sums, f32x16::splat(simd, f32::INFINITY));
            checked.store_slice(&mut scores[half * HALF_CODES..][..HALF_CODES]);
        }
        scores
    }
}

/// Returns the floats of one half of a group.
#[inline(always)]
fn floats<S: Simd>(simd: S, field: &GroupField, half: usize) -> f32x16<S> {
    f32x16::from_fn(simd, |lane| f32::from_le_bytes(field[half * HALF_CODES + lane]))
}

/// Returns the dot product of two vectors. The eight partial sums let the compiler use SIMD instructions.
#[inline(always)]
fn product(a: &[ByteComponents], b: &[ByteComponents]) -> f64 {
    let mut sums = [0.0; 8];
    for (a, b) in a.iter().zip(b) {
        for (lane, sum) in sums.iter_mut().enumerate() {
            *sum += a[lane] * b[lane];
        }
    }
    sums.iter().sum()
}

#[cfg(test)]
mod tests;
