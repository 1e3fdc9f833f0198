//! Similarity of two vectors of floats. The order of the additions is fixed, so all nodes compute the same result.
//!
//! The functions `similarity_*` follow Cassandra: sums have single precision, and the results for unit vectors range
//! from 0 to 1. That rounds close neighbours to the same value, so a search ranks by an unscaled score in double
//! precision.

use crate::error::{PlanResult, invalid};
use bytes::Bytes;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::value::validate::float_bytes;
use dunlin_types::schema::{ColumnDef, Similarity};

/// Number of independent partial sums, which lets the compiler use SIMD instructions. It determines the rounding, and
/// nodes compare each other's scores, so changing it changes the internode protocol.
const LANES: usize = 4;

/// Returns the score by which `ANN OF` ranks two encoded vectors: the cosine, the negated squared distance, or the
/// dot product. Higher is more similar. Returns `None` if their dimensions differ, or the score is not finite.
///
/// The score is never `-0.0`, so `>` and `total_cmp` order scores alike.
pub fn score(similarity: Similarity, a: &[u8], b: &[u8]) -> Option<f64> {
    if a.len() != b.len() {
        return None;
    }
    let score = match similarity {
        Similarity::Cosine => {
            let [xx, yy, xy] = sum_terms(a, b, |x, y| [x * x, y * y, x * y]);
            xy / (xx * yy).sqrt()
        }
        Similarity::Euclidean => -sum_terms(a, b, |x, y| [(x - y) * (x - y)])[0],
        Similarity::DotProduct => sum_terms(a, b, |x, y| [x * y])[0],
    };
    // Adding zero turns -0.0 into 0.0.
    score.is_finite().then_some(score + 0.0)
}

/// Sums each of `N` terms over the pairs of components of two encoded vectors of equal length.
fn sum_terms<const N: usize>(a: &[u8], b: &[u8], terms: impl Fn(f64, f64) -> [f64; N]) -> [f64; N] {
    let widen = |bytes: &[u8; 4]| f64::from(f32::from_be_bytes(*bytes));
    let (a_blocks, a_rest) = a.as_chunks::<4>().0.as_chunks::<LANES>();
    let (b_blocks, b_rest) = b.as_chunks::<4>().0.as_chunks::<LANES>();
    let mut partial_sums = [[0.0_f64; LANES]; N];
    for (a_block, b_block) in a_blocks.iter().zip(b_blocks) {
        for (lane, (x, y)) in a_block.iter().zip(b_block).enumerate() {
            for (lanes, term) in partial_sums.iter_mut().zip(terms(widen(x), widen(y))) {
                lanes[lane] += term;
            }
        }
    }
    let mut sums = partial_sums.map(|lanes| lanes.iter().sum::<f64>());
    for (x, y) in a_rest.iter().zip(b_rest) {
        for (sum, term) in sums.iter_mut().zip(terms(widen(x), widen(y))) {
            *sum += term;
        }
    }
    sums
}

/// Evaluates one of the functions `similarity_*`.
pub(crate) fn call(similarity: Similarity, a: &[u8], b: &[u8]) -> PlanResult<Bytes> {
    if similarity == Similarity::Cosine && [a, b].iter().any(|vector| floats(vector).all(|x| x == 0.0)) {
        return Err(invalid("similarity_cosine() is not defined for a vector of zeros"));
    }
    Ok(float_bytes(compute(similarity, a, b)))
}

/// Checks that the index on `column` can score a vector that is written or searched for.
pub(crate) fn check_scorable(similarity: Similarity, column: &ColumnDef, vector: &[u8]) -> PlanResult<()> {
    let squared_length: f32 = floats(vector).map(|x| x * x).sum();
    let problem = if !squared_length.is_finite() {
        "it contains NaN, Infinity or numbers whose squares overflow"
    } else if similarity == Similarity::Cosine && squared_length == 0.0 {
        "cosine similarity is not defined for a vector of zeros"
    } else {
        return Ok(());
    };
    Err(invalid(format!("the index on column {} cannot score this vector: {problem}", Quoted(&column.name))))
}

fn compute(similarity: Similarity, a: &[u8], b: &[u8]) -> f32 {
    let pairs = floats(a).zip(floats(b));
    match similarity {
        Similarity::Cosine => {
            let [xx, yy, xy] =
                pairs.fold([0.0_f32; 3], |[xx, yy, xy], (x, y)| [xx + x * x, yy + y * y, xy + x * y]);
            #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
            let cosine = (f64::from(xy) / (f64::from(xx) * f64::from(yy)).sqrt()) as f32;
            cosine.midpoint(1.0)
        }
        Similarity::Euclidean => 1.0 / (1.0 + pairs.map(|(x, y)| (x - y) * (x - y)).sum::<f32>()),
        Similarity::DotProduct => pairs.map(|(x, y)| x * y).sum::<f32>().midpoint(1.0),
    }
}

fn floats(vector: &[u8]) -> impl Iterator<Item = f32> {
    vector.as_chunks().0.iter().copied().map(f32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn score_of(similarity: Similarity, a: &[f32], b: &[f32]) -> Option<f64> {
        let encode = |vector: &[f32]| Vec::from_iter(vector.iter().flat_map(|x| x.to_be_bytes()));
        score(similarity, &encode(a), &encode(b))
    }

    #[test]
    fn every_component_counts_once() {
        for dimension in 1..20_u8 {
            let a = Vec::from_iter((1..=dimension).map(f32::from));
            let b = Vec::from_iter(a.iter().map(|x| x * -2.0));
            let squares: f64 = a.iter().map(|x| f64::from(x * x)).sum();
            assert_eq!(score_of(Similarity::Cosine, &a, &b), Some(-1.0));
            assert_eq!(score_of(Similarity::Euclidean, &a, &b), Some(-9.0 * squares));
            assert_eq!(score_of(Similarity::DotProduct, &a, &b), Some(-2.0 * squares));
        }
    }

    #[test]
    fn score_is_finite_and_never_negative_zero() {
        for similarity in [Similarity::Cosine, Similarity::Euclidean, Similarity::DotProduct] {
            for other in [&[f32::NAN, 1.0][..], &[f32::INFINITY, 1.0], &[1.0]] {
                assert_eq!(score_of(similarity, &[1.0, 1.0], other), None);
            }
        }
        assert_eq!(score_of(Similarity::Cosine, &[1.0, 1.0], &[0.0, 0.0]), None);
        assert_eq!(score_of(Similarity::Euclidean, &[1.0], &[1.0]).map(f64::to_bits), Some(0));
    }
}
