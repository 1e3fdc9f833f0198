//! The cached chunks of one wide partition, and their encoding in checkpoints.

use super::leaf::LeafRead;
use bytes::Bytes;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes};
use dunlin_types::partition::key;
use dunlin_types::record::RangeTombstones;
use dunlin_types::{CheckedRecord, Key, Micros, Record};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, Weak};

/// Approximate memory of a cached chunk without its key, in bytes.
const CHUNK_BYTES: usize = 256;
/// Maximum number of chunks that one lookup examines.
const LOOKUP_MAX: usize = 1024;
/// Encoded in place of a chunk's zero bits: the chunks between the bounds are as in the previous checkpoint.
const UNCHANGED: u8 = 0xff;

/// Consecutive records of one token. It starts after the last key of the previous chunk.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    /// Inclusive upper bound of the keys; `None` for the token's last chunk.
    pub(crate) last: Option<Key>,
    /// Number of zero bits in which the hash of `last` ends.
    pub(crate) zeros: u32,
    pub(crate) read: LeafRead,
    /// Whether the last checkpoint has this chunk.
    pub(crate) is_saved: bool,
}

impl Chunk {
    fn reaches(&self, key: &[u8]) -> bool {
        self.last.as_ref().is_none_or(|last| last.as_bytes() >= key)
    }

    fn ends_at(&self, key: &[u8]) -> bool {
        self.last.as_ref().is_some_and(|last| last.as_bytes() == key)
    }

    fn bytes(&self) -> usize {
        CHUNK_BYTES + self.last.as_ref().map_or(0, |last| last.as_bytes().len())
    }
}

/// Keys of a token that are not cached. While it exists, the cache notes writes that its reader may have missed.
pub(crate) struct ChunkGap {
    /// Key after which the next cached chunk starts; `None` if there is none.
    pub(crate) upto: Option<Key>,
    id: Arc<()>,
}

/// The cache's side of a [`ChunkGap`].
struct GapReader {
    id: Weak<()>,
    /// Key after which the reader's next chunk starts.
    after: Bytes,
    /// Start of the lowest write that reached beyond `after` since the gap was opened.
    first_written: Option<Vec<u8>>,
}

/// The cached chunks of one token.
#[derive(Default)]
pub(crate) struct PartitionChunks {
    /// Disjoint chunks by their exclusive lower bound, which is empty for the first.
    chunks: BTreeMap<Bytes, Chunk>,
    readers: Vec<GapReader>,
    /// Approximate memory of the chunks.
    pub(crate) bytes: usize,
}

impl PartitionChunks {
    /// Removes the chunks that overlap the inclusive range from `first` to `last`, or to the end.
    fn remove(&mut self, first: &[u8], last: Option<&[u8]>) {
        let before_end = (Unbounded, last.map_or(Unbounded, Excluded));
        while let Some((after, chunk)) = self.chunks.range::<[u8], _>(before_end).next_back()
            && chunk.reaches(first)
        {
            let after = after.clone();
            self.bytes -= chunk.bytes();
            self.chunks.remove(&after);
        }
    }

    fn insert(&mut self, after: Bytes, chunk: Chunk) {
        self.remove(&key::successor(&after), chunk.last.as_ref().map(Key::as_bytes));
        self.bytes += chunk.bytes();
        self.chunks.insert(after, chunk);
    }

    /// Notes a change to the keys from `first` to `last`, or to the end.
    pub(crate) fn invalidate(&mut self, first: &[u8], last: Option<&[u8]>) {
        self.remove(first, last);
        self.readers.retain(|reader| reader.id.strong_count() > 0);
        for GapReader { after, first_written, .. } in &mut self.readers {
            if last.is_none_or(|last| *after < last) && first_written.as_deref().is_none_or(|key| first < key)
            {
                *first_written = Some(first.to_vec());
            }
        }
    }

    /// Notes the write of a record under the key `at`.
    pub(crate) fn written(&mut self, at: &[u8], record: &CheckedRecord<'_>) -> Result<(), DecodeError> {
        for entry in record.entries() {
            let at = &[at, entry.suffix].concat()[..];
            if Record::is_range_tombstones(entry.bytes) {
                let (prefix, _) = key::split(at).ok_or(DecodeError { what: "storage key", offset: 0 })?;
                for (range, _) in RangeTombstones::decode(entry.bytes)?.intervals() {
                    self.invalidate(&[prefix, &range.start].concat(), Some(&[prefix, &range.end].concat()));
                }
            }
            self.invalidate(at, Some(at));
        }
        Ok(())
    }

    /// Returns the valid chunk that follows the key `after`, or else opens the gap that does.
    pub(crate) fn lookup(&mut self, after: Bytes, horizon: Micros) -> Result<Chunk, ChunkGap> {
        let mut later = self.chunks.range::<Bytes, _>((Included(&after), Unbounded)).zip(0..);
        let is_valid = |chunk: &Chunk| (chunk.read.from..=chunk.read.upto).contains(&horizon);
        let upto = match later.find(|((_, chunk), examined)| is_valid(chunk) || *examined == LOOKUP_MAX) {
            Some(((start, chunk), _)) if *start == after => return Ok(chunk.clone()),
            next => next.and_then(|((start, _), _)| Key::new(start.clone()).ok()),
        };
        let id = Arc::new(());
        self.readers.retain(|reader| reader.id.strong_count() > 0);
        self.readers.push(GapReader { id: Arc::downgrade(&id), after, first_written: None });
        Err(ChunkGap { upto, id })
    }

    /// Adds the next chunk of a gap, unless a write may have changed it.
    pub(crate) fn store(&mut self, gap: &ChunkGap, chunk: &Chunk) -> Option<()> {
        let reader = self.readers.iter_mut().find(|reader| reader.id.as_ptr() == Arc::as_ptr(&gap.id))?;
        if reader.first_written.as_ref().is_some_and(|written| chunk.reaches(written)) {
            return None;
        }
        let last = chunk.last.as_ref().map(Key::bytes);
        let after = std::mem::replace(&mut reader.after, last.cloned().unwrap_or_default());
        self.insert(after, chunk.clone());
        Some(())
    }

    /// Joins adjacent chunks whose boundary has fewer than `bits` zero bits. Returns the number of records.
    pub(crate) fn coarsen(&mut self, bits: u32) -> u64 {
        let mut chunks: Vec<(Bytes, Chunk)> = std::mem::take(&mut self.chunks).into_iter().collect();
        chunks.dedup_by(|(after, next), (_, chunk)| {
            let joins = chunk.zeros < bits && chunk.ends_at(after);
            if joins {
                *chunk = Chunk { read: chunk.read.join(next.read), is_saved: false, ..next.clone() };
            }
            joins
        });
        self.chunks = chunks.into_iter().collect();
        self.bytes = self.chunks.values().map(Chunk::bytes).sum();
        self.chunks.values().map(|chunk| u64::from(chunk.read.records)).sum()
    }

    /// Appends the chunks to `out`. Unless `whole` is set, those of the last call are only referred to.
    pub(crate) fn encode(&mut self, whole: bool, out: &mut Vec<u8>) {
        let mut chunks = self.chunks.iter_mut().peekable();
        while let Some((after, mut chunk)) = chunks.next() {
            let is_unchanged = std::mem::replace(&mut chunk.is_saved, true) && !whole;
            while let Some((_, next)) =
                chunks.next_if(|(start, next)| is_unchanged && next.is_saved && chunk.ends_at(start))
            {
                chunk = next;
            }
            put_bytes(out, after);
            put_bytes(out, chunk.last.as_ref().map_or(&[], Key::as_bytes));
            if is_unchanged {
                out.push(UNCHANGED);
            } else {
                out.push(u8::try_from(chunk.zeros).unwrap_or(u8::MAX));
                chunk.read.encode(out);
            }
        }
    }

    /// Turns the chunks of the preceding checkpoint into those that `reader` describes.
    pub(crate) fn updated(mut self, reader: &mut ByteReader<'_>) -> Result<PartitionChunks, DecodeError> {
        let mut end = Some(Bytes::new());
        while reader.remaining() > 0 {
            let bad = reader.error("bounds of a chunk");
            let after = reader.bytes("chunk start")?;
            let last = Key::new(reader.bytes("chunk end")?).ok();
            let previous = std::mem::replace(&mut end, last.as_ref().map(|last| last.bytes().clone()));
            let ascends = |previous: &Bytes| *previous <= after && end.as_ref().is_none_or(|end| after < end);
            self.remove(&key::successor(&previous.filter(ascends).ok_or(bad)?), Some(&after));

            let zeros = reader.u8("zero bits")?;
            if zeros != UNCHANGED {
                self.insert(
                    after,
                    Chunk { last, zeros: zeros.into(), read: LeafRead::decode(reader)?, is_saved: true },
                );
            }
        }

        if let Some(end) = end {
            self.remove(&key::successor(&end), None);
        }
        Ok(self)
    }
}
