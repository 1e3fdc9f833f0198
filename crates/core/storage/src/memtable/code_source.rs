//! Reads of a memtable's vector indexes.

use super::Memtable;
use super::postings::{MemtableIndex, next_stripe};
use crate::codes::{CodeQuery, CodeSource, RowEstimate};
use crate::error::EngineError;
use dunlin_types::{Token, TokenRange};

/// The bits of a place that have the number of a row in its stripe. The others are those of the row's token.
const ROW_MASK: u64 = (1 << u32::BITS) - 1;

fn index_of<'a>(memtable: &'a Memtable, query: &CodeQuery) -> Option<&'a MemtableIndex> {
    memtable.indexes.iter().find(|index| index.extractor.id() == query.index)
}

impl CodeSource for Memtable {
    fn estimate(
        &self,
        query: &CodeQuery,
        tokens: TokenRange,
        visitor: &mut dyn FnMut(&[RowEstimate]) -> Result<(), EngineError>,
    ) -> Result<bool, EngineError> {
        let Some(index) = index_of(self, query) else { return Ok(self.is_empty()) };

        let mut estimates = Vec::new();
        let stripes = std::iter::successors(Some(tokens.first), |token| next_stripe(*token));
        for first in stripes.take_while(|first| *first <= tokens.last) {
            // Blocks are only appended, so writers need wait for no more than one.
            let blocks = index.stripe(first).read().codes.blocks.len();
            for number in 0..blocks {
                let stripe = index.stripe(first).read();
                let place_of = |row: u32| {
                    let (token, _) = stripe.rows.get(row as usize)?;
                    tokens.contains(*token).then_some((token.0 & !ROW_MASK) | u64::from(row))
                };
                let block = &stripe.codes.blocks[number].bytes;
                if query.estimate_block(block, place_of, &mut estimates).is_none() {
                    return Ok(false);
                }
                drop(stripe);
                visitor(&estimates)?;
            }
        }
        Ok(true)
    }

    fn copy_row(
        &self,
        query: &CodeQuery,
        place: u64,
        key: &mut Vec<u8>,
        record: &mut Vec<u8>,
    ) -> Result<Option<Token>, EngineError> {
        let token = index_of(self, query).and_then(|index| {
            let stripe = index.stripe(Token(place)).read();
            let (token, stored) = stripe.rows.get((place & ROW_MASK) as usize)?;
            stored[..].clone_into(key);
            Some(*token)
        });
        Ok(token.filter(|token| self.get(*token, key, |stored, _| stored.clone_into(record)).is_some()))
    }
}
