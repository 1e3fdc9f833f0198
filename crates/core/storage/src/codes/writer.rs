//! Encodes vectors, and divides their codes into blocks.

use super::block::EncodedCodes;
use super::rotation::rotated;
use crate::terms::TermExtractor;
use dunlin_types::schema::Similarity;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

/// Number of codes in the first block, whose centre is a single vector. Each further block has twice as many.
const BLOCK_CODES_MIN: usize = 16;
const BLOCK_CODES_MAX: usize = 1024;
/// Number of standard deviations of its error that are added to an estimate. It trades speed for recall.
const DEVIATIONS: f64 = 1.5;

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
    /// identifies the record. Returns the number of bytes added, or `None` if there is no such vector.
    pub(crate) fn push(
        &mut self,
        extractor: &dyn TermExtractor,
        (key, record): (&[u8], &[u8]),
        row: u32,
        is_new: impl Fn(&[u8]) -> bool,
    ) -> Option<usize> {
        let similarity = extractor.similarity()?;
        let mut hashes = SmallVec::<u64, 2>::new();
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
        (!hashes.is_empty()).then_some(added)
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
        self.blocks.push_mut(EncodedCodes::new(&self.centre, first_row)).bytes.len()
    }

    /// Appends the code of a rotated vector to the last block, and returns the number of bytes added.
    #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
    fn encode(&mut self, similarity: Similarity, vector: &[f32], row: u32) -> usize {
        let mut bits = SmallVec::<u8, 128>::from_elem(0, vector.len() / 8);

        // The products of the residual with itself, with its signs and with the centre.
        let [mut squares, mut absolute, mut along_centre] = [0.0_f64; 3];
        for (at, ((x, centre), sum)) in vector.iter().zip(&self.centre).zip(&mut self.sum).enumerate() {
            let (x, centre) = (f64::from(*x), f64::from(*centre));
            let residual = x - centre;
            *sum += x;
            bits[at / 8] |= u8::from(residual.is_sign_positive()) << (at % 8);
            squares += residual * residual;
            absolute += residual.abs();
            along_centre += residual * centre;
        }
        self.count += 1;

        let dimension = vector.len() as f64;
        let scale = if absolute == 0.0 { 0.0 } else { squares / absolute };
        let error = DEVIATIONS * ((scale * scale * dimension - squares).max(0.0) / (dimension - 1.0)).sqrt();
        let factors = match similarity {
            Similarity::Euclidean => [2.0 * scale, -squares, 2.0 * error],
            _ => [scale, along_centre, error],
        };

        let block = self.blocks.last_mut().expect("a block was started");
        block.push(row, factors.map(|factor| factor as f32), &bits)
    }
}
