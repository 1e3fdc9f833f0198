//! Codes of a vector index: one bit for each dimension, from which a search estimates scores.
//!
//! The method is RaBitQ (Gao and Long, SIGMOD 2024). A vector is rotated, and a centre is subtracted. The code has the
//! signs of that *residual* and three factors. Memtables and SSTables store codes in the same blocks, each with its own
//! centre. See `docs/internals/decisions/vector-index.md` for the formulas, and `docs/internals/formats.md` for the layout.

use crate::error::EngineError;
use crate::terms::TermExtractor;
use dunlin_types::schema::{IndexId, Similarity};
use dunlin_types::{Token, TokenRange};
use smallvec::SmallVec;
use std::cell::Cell;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Number of dimensions to whose next multiple a vector is padded with zeros.
const WORD_BITS: usize = 64;
/// Size of a code without its bits: the row and three factors.
const HEAD_BYTES: usize = 16;
/// Number of codes in the first block, whose centre is a single vector. Each further block has twice as many.
const BLOCK_CODES_MIN: usize = 16;
const BLOCK_CODES_MAX: usize = 1024;
/// Number of standard deviations of its error that are added to an estimate. It trades speed for recall.
const DEVIATIONS: f64 = 1.5;
/// Allowance for rounding in single precision, relative to the lengths of the vectors.
const ROUNDING: f64 = 1e-5;

/// A row's place in its memtable or SSTable, and a score that its vector is unlikely to exceed.
pub(crate) type RowEstimate = (u64, f32);

/// A memtable or an SSTable, as a vector search reads it.
pub(crate) trait CodeSource {
    /// Calls `visitor`, without a lock, with the estimates of one block after another. They include all rows in
    /// `tokens` that reach the query's cutoff. Returns `false` if there may be such rows, but no index.
    fn estimate(
        &self,
        query: &CodeQuery,
        tokens: TokenRange,
        visitor: &mut dyn FnMut(&[RowEstimate]) -> Result<(), EngineError>,
    ) -> Result<bool, EngineError>;

    /// Copies this source's key and record at a place from [`CodeSource::estimate`], and returns its token.
    fn copy_row(
        &self,
        query: &CodeQuery,
        place: u64,
        key: &mut Vec<u8>,
        record: &mut Vec<u8>,
    ) -> Result<Option<Token>, EngineError>;
}

/// A block that a [`CodeWriter`] has built.
pub(crate) struct EncodedCodes {
    pub(crate) bytes: Vec<u8>,
    /// Row of the first code, and the number of codes.
    pub(crate) first_row: u32,
    pub(crate) count: usize,
}

/// Builder of blocks of codes. The centre of a block is the mean of the one before it, so no vector is buffered.
#[derive(Default)]
pub(crate) struct CodeWriter {
    /// The encoded blocks, of which the last may still grow. The owner may remove them all.
    pub(crate) blocks: Vec<EncodedCodes>,
    centre: Vec<f32>,
    /// Sum and number of the vectors in the last block, and the number at which it is full.
    sum: Vec<f64>,
    count: usize,
    capacity: usize,
}

impl CodeWriter {
    /// Appends a code for each distinct vector of a record that `is_new` accepts, all to one block. `row`
    /// identifies the record. Returns the number of bytes added.
    pub(crate) fn push(
        &mut self,
        extractor: &dyn TermExtractor,
        (key, record): (&[u8], &[u8]),
        row: u32,
        is_new: impl Fn(&[u8]) -> bool,
    ) -> usize {
        let Some(similarity) = extractor.similarity() else { return 0 };
        let mut hashes = SmallVec::<[u64; 2]>::new();
        let mut added = 0;
        extractor.terms(key, record, &mut |term| {
            let hash = xxh3_64(term);
            if hashes.contains(&hash) || !is_new(term) {
                return;
            }
            let vector = rotated(similarity, term);
            if hashes.is_empty() && (self.blocks.is_empty() || self.count >= self.capacity) {
                added += self.start_block(&vector, row);
            }
            added += self.encode(similarity, &vector, row);
            hashes.push(hash);
        });
        added
    }

    /// Starts a block for the vector `first` of `first_row`, and returns its size.
    #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
    fn start_block(&mut self, first: &[f32], first_row: u32) -> usize {
        self.centre = match self.count {
            0 => first.to_vec(),
            count => self.sum.iter().map(|sum| (sum / count as f64) as f32).collect(),
        };
        self.capacity = (2 * self.count).clamp(BLOCK_CODES_MIN, BLOCK_CODES_MAX);
        (self.sum, self.count) = (vec![0.0; first.len()], 0);
        if let Some(full) = self.blocks.last_mut() {
            full.bytes.shrink_to_fit();
        }
        let dimension = u32::try_from(first.len()).expect("a record is smaller than 4 GiB");
        let centre = self.centre.iter().flat_map(|x| x.to_le_bytes());
        let bytes = dimension.to_le_bytes().into_iter().chain(centre).collect();
        self.blocks.push_mut(EncodedCodes { bytes, first_row, count: 0 }).bytes.len()
    }

    /// Appends the code of a rotated vector to the last block, and returns its size.
    #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
    fn encode(&mut self, similarity: Similarity, vector: &[f32], row: u32) -> usize {
        let mut bits = SmallVec::<[u8; 128]>::from_elem(0, vector.len() / 8);

        // The products of the residual and of its signs, with the residual and with the centre.
        let [mut squares, mut absolute, mut along_centre, mut signs_along_centre] = [0.0_f64; 4];
        for (at, ((x, centre), sum)) in vector.iter().zip(&self.centre).zip(&mut self.sum).enumerate() {
            let (x, centre) = (f64::from(*x), f64::from(*centre));
            let residual = x - centre;
            *sum += x;
            bits[at / 8] |= u8::from(residual.is_sign_positive()) << (at % 8);
            squares += residual * residual;
            absolute += residual.abs();
            along_centre += residual * centre;
            signs_along_centre += 1.0_f64.copysign(residual) * centre;
        }
        self.count += 1;

        let dimension = vector.len() as f64;
        let scale = if absolute == 0.0 { 0.0 } else { squares / absolute };
        let error = DEVIATIONS * ((scale * scale * dimension - squares).max(0.0) / (dimension - 1.0)).sqrt();
        let factors = match similarity {
            Similarity::Euclidean => [2.0 * scale, -squares - 2.0 * scale * signs_along_centre, 2.0 * error],
            _ => [scale, along_centre - scale * signs_along_centre, error],
        };

        let block = self.blocks.last_mut().expect("a block was started");
        block.count += 1;
        block.bytes.extend(row.to_le_bytes());
        block.bytes.extend(factors.into_iter().flat_map(|factor| (factor as f32).to_le_bytes()));
        block.bytes.extend_from_slice(&bits);
        HEAD_BYTES + bits.len()
    }
}

/// A parsed block of codes.
pub(crate) struct CodeBlock<'a> {
    centre: &'a [[u8; 4]],
    codes: std::slice::ChunksExact<'a, u8>,
}

impl<'a> CodeBlock<'a> {
    /// Returns `None` if the block is malformed. Ignores the trailer of an SSTable part, which is shorter than a code.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<CodeBlock<'a>> {
        let (dimension, rest) = bytes.split_first_chunk()?;
        let dimension = usize::try_from(u32::from_le_bytes(*dimension)).ok()?;
        let (centre, codes) = rest.split_at_checked(dimension.checked_mul(4)?)?;
        let codes = codes.chunks_exact(HEAD_BYTES + dimension / 8);
        Some(CodeBlock { centre: centre.as_chunks().0, codes })
    }

    /// Returns the row of each code.
    pub(crate) fn rows(self) -> impl Iterator<Item = u32> {
        self.codes.filter_map(|code| code.first_chunk().copied().map(u32::from_le_bytes))
    }
}

/// A vector that is searched for in an index, prepared for estimates.
pub(crate) struct CodeQuery {
    pub(crate) index: IndexId,
    /// Estimate below which rows are left out. The search raises it between blocks.
    pub(crate) cutoff: Cell<f32>,
    similarity: Similarity,
    rotated: Vec<f32>,
    /// For each byte of a code's bits and each of its values: the product of those eight signs with `rotated`.
    tables: Vec<[f32; 256]>,
}

impl CodeQuery {
    /// Prepares a vector of big-endian floats.
    pub(crate) fn new(index: IndexId, similarity: Similarity, vector: &[u8]) -> CodeQuery {
        let rotated = rotated(similarity, vector);
        let table = |part: &[f32; 8]| {
            let mut table = [-part.iter().sum::<f32>(); 256];
            for byte in 1..table.len() {
                table[byte] = table[byte & (byte - 1)] + 2.0 * part[byte.trailing_zeros() as usize];
            }
            table
        };
        let tables = rotated.as_chunks().0.iter().map(table).collect();
        CodeQuery { index, cutoff: Cell::new(f32::NEG_INFINITY), similarity, rotated, tables }
    }

    /// Replaces `estimates` by those in a block that reach the cutoff, of rows to which `place_of` gives a place. One
    /// that cannot be computed is infinite. Returns `None` if the block is malformed, or has another dimension.
    pub(crate) fn estimate_block(
        &self,
        block: &[u8],
        place_of: impl Fn(u32) -> Option<u64>,
        estimates: &mut Vec<RowEstimate>,
    ) -> Option<()> {
        let block = CodeBlock::parse(block).filter(|block| block.centre.len() == self.rotated.len())?;
        let [base, weight, distance] = self.relative_to(block.centre);
        let tables = self.tables.as_chunks::<8>().0;
        let too_low = f32::MIN..self.cutoff.get();

        estimates.clear();
        for code in block.codes {
            let (head, bits) = code.split_first_chunk::<HEAD_BYTES>()?;
            let head = head.as_chunks::<4>().0;
            let mut product = 0.0_f32;
            for (tables, word) in tables.iter().zip(bits.as_chunks::<8>().0) {
                product +=
                    tables.iter().zip(word).map(|(table, byte)| table[usize::from(*byte)]).sum::<f32>();
            }

            let factor = |at: usize| f32::from_le_bytes(head[at]);
            let estimate = factor(1) * product + (base + factor(2) * weight + factor(3) * distance);
            if !too_low.contains(&estimate)
                && let Some(place) = place_of(u32::from_le_bytes(head[0]))
            {
                estimates.push((place, if estimate.is_finite() { estimate } else { f32::INFINITY }));
            }
        }
        Some(())
    }

    /// Returns the score of a block's centre, the multiple of the centre that is subtracted from the query, and the
    /// length of what remains. The first and the last allow for rounding.
    #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
    fn relative_to(&self, centre: &[[u8; 4]]) -> [f32; 3] {
        let pairs = self.rotated.iter().zip(centre);
        let pairs = pairs.map(|(q, c)| (f64::from(*q), f64::from(f32::from_le_bytes(*c))));
        let [qq, cc, qc] =
            pairs.clone().fold([0.0; 3], |[qq, cc, qc], (q, c)| [qq + q * q, cc + c * c, qc + q * c]);
        let is_euclidean = self.similarity == Similarity::Euclidean;
        let weight = if is_euclidean { 1.0 } else { qc / f64::max(cc, f64::MIN_POSITIVE) };
        let distance = pairs.map(|(q, c)| (q - weight * c) * (q - weight * c)).sum::<f64>().sqrt();
        let rounding = ROUNDING * (f64::sqrt(qq) + f64::abs(weight) * f64::sqrt(cc));
        let base = if is_euclidean {
            rounding * (distance + rounding) - distance * distance
        } else {
            rounding * f64::sqrt(cc) + qc
        };
        // The factor that multiplies the distance is about a tenth of the residual's length.
        [base + f64::from(f32::MIN_POSITIVE), weight, distance + 10.0 * rounding].map(|x| x as f32)
    }
}

/// Decodes a vector of big-endian floats, scales it to length 1 for the cosine, pads it, and applies a fixed
/// pseudo-random rotation. That preserves all scores, and makes the errors of estimates independent of the axes.
#[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
fn rotated(similarity: Similarity, encoded: &[u8]) -> Vec<f32> {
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
