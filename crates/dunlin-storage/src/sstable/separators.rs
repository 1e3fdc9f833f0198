//! The part of the block index that locates keys within a token that spans several blocks.

use dunlin_types::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use dunlin_types::{Hlc, Micros};

/// Returns the shortest key that is greater than `before` and not greater than `key`, which follows it.
pub(super) fn separator<'a>(before: &[u8], key: &'a [u8]) -> &'a [u8] {
    let shared = before.iter().zip(key).take_while(|(a, b)| a == b).count();
    key.get(..=shared).unwrap_or(key)
}

/// For each block that continues the last token of the block before it: a separator key, and the latest write
/// time among the block's entries of that token. Empty if no token spans blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Separators {
    keys: Vec<u8>,
    /// End of the separator in `keys` and write time, for each block up to the last that has a separator.
    blocks: Vec<(usize, Hlc)>,
}

impl Separators {
    /// Sets the separator of a block, which must follow all that have one.
    pub(super) fn push(&mut self, block: usize, key: &[u8]) {
        self.blocks.resize(block, (self.keys.len(), Hlc::default()));
        self.keys.extend_from_slice(key);
        self.blocks.push((self.keys.len(), Hlc::default()));
    }

    /// Raises the write time of a block.
    pub(super) fn add_write(&mut self, block: usize, written: Hlc) {
        if let Some((_, latest)) = self.blocks.get_mut(block) {
            *latest = written.max(*latest);
        }
    }

    /// Returns the separator of a block; empty if the block begins with a new token.
    #[inline]
    pub(super) fn key(&self, block: usize) -> &[u8] {
        let Some(&(end, _)) = self.blocks.get(block) else { return &[] };
        &self.keys[block.checked_sub(1).map_or(0, |before| self.blocks[before].0)..end]
    }

    /// Returns the write time of a block; `None` if it has no separator.
    pub(super) fn written_max(&self, block: usize) -> Option<Hlc> {
        (!self.key(block).is_empty()).then(|| self.blocks[block].1)
    }

    pub(super) fn bytes(&self) -> usize {
        self.keys.len() + size_of_val(&self.blocks[..])
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.blocks.len() as u64);
        for block in 0..self.blocks.len() {
            put_bytes(out, self.key(block));
            if let Some(written) = self.written_max(block) {
                put_varint(out, written.0);
            }
        }
    }

    pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<Separators, DecodeError> {
        let mut separators = Separators::default();
        for block in 0..reader.count(1, "separators")? {
            if let key @ [_, ..] = reader.slice("separator")? {
                separators.push(block, key);
                separators.add_write(block, Micros(reader.varint("write time")?));
            }
        }
        separators.keys.shrink_to_fit();
        separators.blocks.shrink_to_fit();
        Ok(separators)
    }
}
