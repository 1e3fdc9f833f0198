//! Similarity of two vectors of floats. As in Cassandra, sums have single precision, and the scores of unit
//! vectors range from 0 to 1. The order of the additions is fixed, so all nodes compute the same score.

use crate::error::{PlanResult, invalid};
use crate::syntax::name::Quoted;
use crate::value::validate::float_bytes;
use bytes::Bytes;
use dunlin_types::schema::{ColumnDef, Similarity};

/// Returns the score by which `ANN OF` ranks two encoded vectors; higher is more similar. Returns `None` if their
/// dimensions differ, or the score is not finite.
pub fn score(similarity: Similarity, a: &[u8], b: &[u8]) -> Option<f32> {
    Some(compute(similarity, a, b)).filter(|score| score.is_finite() && a.len() == b.len())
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
