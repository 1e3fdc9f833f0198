//! Tests of the estimates with every instruction set that the machine has.

use super::*;
use crate::codes::block::EncodedCodes;
use crate::codes::estimates::EstimateQueue;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Number of codes in a test block: two groups and a part of a third.
const CODES: u32 = 70;

fn instruction_sets() -> Vec<Level> {
    let best = Level::new();
    let mut levels = vec![Level::baseline(), best];
    #[cfg(target_arch = "x86_64")]
    levels.extend(best.as_sse4_2().map(Simd::level).into_iter().chain(best.as_avx2().map(Simd::level)));
    levels.dedup_by_key(|level| std::mem::discriminant(level));
    levels
}

/// Returns pseudo-random numbers from -1 to 1.
fn numbers(seed: u32, count: usize) -> Vec<f32> {
    let number = |at: usize| (xxh3_64_with_seed(&at.to_le_bytes(), seed.into()) % 2001) as f32 / 1000.0 - 1.0;
    (0..count).map(number).collect()
}

/// The factors and the bits of a code.
type PlainCode = ([f32; 3], Vec<u8>);

/// Returns codes with pseudo-random signs. The first two have those of `query` and their opposites.
fn codes(query: &[f32]) -> Vec<PlainCode> {
    let code = |row: u32| {
        let signs = match row {
            0 => query.to_vec(),
            1 => query.iter().map(|x| -x).collect(),
            _ => numbers(row, query.len()),
        };
        let byte = |part: &[f32]| part.iter().rev().fold(0, |byte, x| byte << 1 | u8::from(*x > 0.0));
        (numbers(1000 + row, 3).try_into().unwrap(), signs.chunks(8).map(byte).collect())
    };
    (0..CODES).map(code).collect()
}

/// Returns the rows that have an estimate in ascending order, each with it. `query` is already rotated.
fn estimates(
    instructions: Level,
    similarity: Similarity,
    [query, centre]: [&[f32]; 2],
    codes: &[PlainCode],
    filter: Option<CodeFilter<'_>>,
) -> Vec<(u32, f32)> {
    let mut block = EncodedCodes::new(centre, 0);
    for (row, (factors, bits)) in (0..).zip(codes) {
        block.push(row, *factors, bits);
    }
    let rotated = query.as_chunks().0.iter().map(|part| part.map(f64::from)).collect();
    let query = CodeQuery { instructions, rotated, ..CodeQuery::new(IndexId(1), similarity, &[]) };
    let estimates = query.estimate_block(&block.bytes, filter).unwrap();

    let (count, mut queue) = (estimates.codes, EstimateQueue::new());
    queue.push((), estimates);
    let mut all = Vec::from_iter(std::iter::from_fn(|| queue.pop()).map(|(score, (), row)| (row, score)));
    all.sort_by_key(|(row, _)| *row);
    assert_eq!(all.len(), count);
    all
}

/// Computes an estimate for a centre of zeros and the dot product, one component after the other.
#[expect(clippy::cast_possible_truncation, reason = "rounds as the tested code does")]
fn plain_estimate(query: &[f32], ([of_product, _, of_distance], bits): &PlainCode) -> f32 {
    let query = Vec::from_iter(query.iter().copied().map(f64::from));
    let largest = query.chunks(8).map(|part| part.iter().map(|x| x.abs()).sum::<f64>()).fold(0.0, f64::max);
    let signed = |(at, x): (usize, &f64)| if bits[at / 8] >> (at % 8) & 1 == 1 { *x } else { -x };
    let integers: f64 =
        query.iter().enumerate().map(signed).map(|x| (x * (123.0 / largest)).round_ties_even()).sum();

    let length = product(query.as_chunks().0, query.as_chunks().0).sqrt();
    let distance = (length + 10.0 * (ROUNDING * length)) as f32;
    of_product * (integers as f32 * (largest / 123.0) as f32) + of_distance * distance + f32::MIN_POSITIVE
}

#[test]
fn every_instruction_set_computes_what_plain_arithmetic_does() {
    // With equal components, every sum reaches its limit.
    for query in [numbers(99, 64), numbers(99, 192), numbers(99, 2112), vec![1.0; 8192], vec![-1.0; 2048]] {
        let (centre, codes) = (vec![0.0; query.len()], codes(&query));
        let expected = Vec::from_iter((0..).zip(codes.iter().map(|code| plain_estimate(&query, code))));
        for level in instruction_sets() {
            let found = estimates(level, Similarity::DotProduct, [&query, &centre], &codes, None);
            assert_eq!(found, expected, "{level:?}, {} dimensions", query.len());
        }
    }
}

#[test]
fn instruction_sets_agree_for_any_centre_and_for_extreme_numbers() {
    for similarity in [Similarity::Cosine, Similarity::Euclidean] {
        for scale in [1.0, 0.0, 1e-42, 1e30, f32::INFINITY, f32::NAN] {
            let query = Vec::from_iter(numbers(98, 128).iter().map(|x| x * scale));
            let (centre, codes) = (numbers(97, 128), codes(&query));
            let with = |level| estimates(level, similarity, [&query, &centre], &codes, None);

            let expected = with(Level::baseline());
            assert_eq!(expected.len(), codes.len());
            assert!(scale.is_finite() || expected.iter().all(|(_, score)| *score == f32::INFINITY));
            for level in instruction_sets() {
                assert_eq!(with(level), expected, "{level:?}, {similarity:?}, {scale}");
            }
        }
    }
}

#[test]
fn rounding_of_the_query_is_small_beside_the_error_of_a_code() {
    for dimension in [64, 1536] {
        let (query, centre) = (numbers(99, dimension), vec![0.0; dimension]);
        let codes = Vec::from_iter(codes(&query).into_iter().map(|(_, bits)| ([1.0, 0.0, 0.0], bits)));
        let found = estimates(Level::new(), Similarity::DotProduct, [&query, &centre], &codes, None);

        let squared_error = |((_, bits), (_, product)): (&PlainCode, (u32, f32))| {
            let signed = |(at, x): (usize, &f32)| if bits[at / 8] >> (at % 8) & 1 == 1 { *x } else { -x };
            (query.iter().enumerate().map(signed).sum::<f32>() - product).powi(2)
        };
        let deviation = (codes.iter().zip(found).map(squared_error).sum::<f32>() / CODES as f32).sqrt();
        // A code's own error is about 0.6 times the length.
        let length = query.iter().map(|x| x * x).sum::<f32>().sqrt();
        assert!(deviation < 0.04 * length, "{deviation} of {length}");
    }
}

#[test]
fn only_wanted_rows_have_estimates() {
    let query = numbers(99, 64);
    let is_wanted = |row: u32| row >= 32 && row.is_multiple_of(3);
    let found =
        estimates(Level::new(), Similarity::Cosine, [&query, &query], &codes(&query), Some(&is_wanted));
    assert!(found.iter().map(|(row, _)| *row).eq((0..CODES).filter(|row| is_wanted(*row))));
}
