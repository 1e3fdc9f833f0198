//! Reads of a memtable's vector indexes.

use super::Memtable;
use super::postings::{MemtableIndex, next_stripe, stripe_tokens};
use crate::codes::{BlockEstimates, CodeFilter, CodeQuery, CodeSource};
use crate::error::EngineError;
use dunlin_types::{Token, TokenRange};

fn index_of<'a>(memtable: &'a Memtable, query: &CodeQuery) -> Option<&'a MemtableIndex> {
    memtable.indexes.iter().find(|index| index.extractor.id() == query.index)
}

/// A part is a stripe, identified by one of its tokens.
impl CodeSource for Memtable {
    fn estimate(
        &self,
        query: &CodeQuery,
        tokens: TokenRange,
        visitor: &mut dyn FnMut(u64, BlockEstimates) -> Result<(), EngineError>,
    ) -> Result<bool, EngineError> {
        let Some(index) = index_of(self, query) else { return Ok(self.is_empty()) };

        let stripes = std::iter::successors(Some(tokens.first), |token| next_stripe(*token));
        for first in stripes.take_while(|first| *first <= tokens.last) {
            let covered = stripe_tokens(first);
            let is_partial = !tokens.contains(covered.first) || !tokens.contains(covered.last);
            // Blocks are only appended, so writers need wait for no more than one.
            let blocks = index.stripe(first).read().codes.blocks.len();
            for number in 0..blocks {
                let stripe = index.stripe(first).read();
                let is_wanted = |row: u32| {
                    stripe.rows.get(row as usize).is_some_and(|(token, _)| tokens.contains(*token))
                };
                let filter = is_partial.then_some::<CodeFilter<'_>>(&is_wanted);
                let Some(estimates) = query.estimate_block(&stripe.codes.blocks[number].bytes, filter) else {
                    return Ok(false);
                };
                drop(stripe);
                visitor(first.0, estimates)?;
            }
        }
        Ok(true)
    }

    fn copy_row(
        &self,
        query: &CodeQuery,
        part: u64,
        row: u32,
        key: &mut Vec<u8>,
        record: &mut Vec<u8>,
    ) -> Result<Option<Token>, EngineError> {
        let token = index_of(self, query).and_then(|index| {
            let stripe = index.stripe(Token(part)).read();
            let (token, stored) = stripe.rows.get(row as usize)?;
            stored[..].clone_into(key);
            Some(*token)
        });
        Ok(token.filter(|token| self.get(*token, key, |stored, _| stored.clone_into(record)).is_some()))
    }
}
