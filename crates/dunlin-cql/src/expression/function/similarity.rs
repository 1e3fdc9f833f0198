//! Similarity of two vectors of floats. As in Cassandra, sums have single precision, and the scores of unit
//! vectors range from 0 to 1.

use crate::error::{PlanResult, invalid};
use crate::value::validate::float_bytes;
use bytes::Bytes;

/// Measure of similarity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Similarity {
    /// (1 + cosine) / 2.
    Cosine,
    /// 1 / (1 + squared distance).
    Euclidean,
    /// (1 + dot product) / 2.
    DotProduct,
}

impl Similarity {
    /// Returns the score of two vectors of one dimension, as a `float`.
    pub(super) fn apply(self, a: &[u8], b: &[u8]) -> PlanResult<Bytes> {
        let sum = |term: fn(f32, f32) -> f32| floats(a).zip(floats(b)).map(|(x, y)| term(x, y)).sum::<f32>();
        Ok(float_bytes(match self {
            Similarity::Cosine if [a, b].iter().any(|vector| floats(vector).all(|x| x == 0.0)) => {
                return Err(invalid("similarity_cosine() is not defined for a vector of zeros"));
            }
            Similarity::Cosine => {
                let lengths = (f64::from(sum(|x, _| x * x)) * f64::from(sum(|_, y| y * y))).sqrt();
                #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
                let cosine = (f64::from(sum(|x, y| x * y)) / lengths) as f32;
                cosine.midpoint(1.0)
            }
            Similarity::Euclidean => 1.0 / (1.0 + sum(|x, y| (x - y) * (x - y))),
            Similarity::DotProduct => sum(|x, y| x * y).midpoint(1.0),
        }))
    }
}

fn floats(vector: &[u8]) -> impl Iterator<Item = f32> {
    vector.as_chunks().0.iter().copied().map(f32::from_be_bytes)
}
