//! Content of one simulated file: the page cache, the durable bytes and the unsynced changes between them.

use super::faults::CrashRng;

/// Sector size: the unit that a disk writes atomically.
pub(crate) const SECTOR_BYTES: usize = 512;

#[derive(Clone, Debug)]
enum FileContentChange {
    Write { offset: usize, bytes: Vec<u8> },
    Length(usize),
}

/// Content of a simulated file. Invariant: unless an fsync has failed, `cache` equals `durable` with all of
/// `pending` applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileContent {
    /// Content visible to reads.
    cache: Vec<u8>,
    /// Content that is guaranteed to be on disk.
    durable: Vec<u8>,
    /// Changes since the last sync, in order.
    pending: Vec<FileContentChange>,
}

/// Policy that decides which of a file's unsynced changes survive a simulated crash.
#[derive(Clone, Copy)]
enum Survival {
    None,
    All,
    /// The first `whole` changes survive, plus a prefix of the next one's sectors.
    Prefix {
        whole: usize,
    },
    /// An arbitrary subset of the sectors of each change survives.
    Sectors,
}

impl FileContent {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.cache
    }

    /// Returns whether there are unsynced changes that a crash could lose.
    pub(crate) fn is_dirty(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        apply(&mut self.cache, offset, bytes);
        self.pending.push(FileContentChange::Write { offset, bytes: bytes.to_vec() });
    }

    pub(crate) fn set_length(&mut self, length: usize) {
        self.cache.resize(length, 0);
        self.pending.push(FileContentChange::Length(length));
    }

    pub(crate) fn sync(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            match change {
                FileContentChange::Write { offset, bytes } => apply(&mut self.durable, offset, &bytes),
                FileContentChange::Length(length) => self.durable.resize(length, 0),
            }
        }
    }

    /// Makes only the last write durable, leaving other writes unsynced.
    pub(crate) fn sync_last(&mut self) {
        if self.pending.iter().any(|change| matches!(change, FileContentChange::Length(_))) {
            // Persisting a length change commits the file system journal, which also persists all earlier
            // writes.
            return self.sync();
        }
        let Some(FileContentChange::Write { offset, bytes }) = self.pending.pop() else { return };
        apply(&mut self.durable, offset, &bytes);
        // Patch overlapping earlier writes, so that applying them later cannot undo this one.
        for change in &mut self.pending {
            let FileContentChange::Write { offset: earlier, bytes: old } = change else { continue };
            let from = offset.max(*earlier);
            let to = (offset + bytes.len()).min(*earlier + old.len());
            if from < to {
                old[from - *earlier..to - *earlier].copy_from_slice(&bytes[from - offset..to - offset]);
            }
        }
    }

    /// Simulates a failure of the last (direct) write: a random part of it reaches the disk, and reads see
    /// the result. Returns the number of changes lost.
    pub(crate) fn fail_last(&mut self, rng: &mut CrashRng) -> u64 {
        let others = self.pending.len().saturating_sub(1);
        let last = self.pending.split_off(others);
        let rest = std::mem::replace(&mut self.pending, last);
        let lost = self.persist_random_subset(rng);
        self.pending = rest;
        self.drop_cache();
        lost
    }

    /// Simulates a failed fsync on Linux: the pages are marked clean whether or not they were written.
    /// Returns the number of changes that did not fully reach the disk.
    pub(crate) fn fail_sync(&mut self, rng: &mut CrashRng) -> u64 {
        self.persist_random_subset(rng)
    }

    /// Simulates a power failure, keeping a random part of the unsynced changes. Returns the number of
    /// changes that did not fully survive.
    pub(crate) fn crash(&mut self, rng: &mut CrashRng) -> u64 {
        let lost = self.persist_random_subset(rng);
        self.cache.clone_from(&self.durable);
        lost
    }

    /// Evicts clean pages, so that reads see the durable content plus the pending changes.
    pub(crate) fn drop_cache(&mut self) {
        self.cache.clone_from(&self.durable);
        for change in &self.pending {
            match change {
                FileContentChange::Write { offset, bytes } => apply(&mut self.cache, *offset, bytes),
                FileContentChange::Length(length) => self.cache.resize(*length, 0),
            }
        }
    }

    /// Flips one bit of the stored file, simulating bit rot. Returns `false` if `offset` is past the end of
    /// the file.
    pub(crate) fn flip_bit(&mut self, offset: usize, bit: u8) -> bool {
        let mask = 1u8 << (bit % 8);
        if let Some(byte) = self.durable.get_mut(offset) {
            *byte ^= mask;
        }
        self.cache.get_mut(offset).map(|byte| *byte ^= mask).is_some()
    }

    fn persist_random_subset(&mut self, rng: &mut CrashRng) -> u64 {
        let pending = std::mem::take(&mut self.pending);
        let survival = match rng.below(5) {
            0 => Survival::None,
            1 => Survival::All,
            2 | 3 => Survival::Prefix { whole: rng.below(pending.len() as u64 + 1) as usize },
            _ => Survival::Sectors,
        };
        let mut lost = 0;
        for (i, change) in pending.iter().enumerate() {
            lost += u64::from(!self.survive(i, change, survival, rng));
        }
        lost
    }

    /// Writes to the durable content the part of `change`, the `i`-th unsynced change, that survives under
    /// `survival`. Returns whether all of it survived.
    fn survive(
        &mut self,
        i: usize,
        change: &FileContentChange,
        survival: Survival,
        rng: &mut CrashRng,
    ) -> bool {
        let (offset, bytes) = match change {
            FileContentChange::Length(length) => {
                let kept = match survival {
                    Survival::None => false,
                    Survival::All => true,
                    Survival::Prefix { whole } => i < whole,
                    Survival::Sectors => rng.coin(),
                };
                if kept {
                    self.durable.resize(*length, 0);
                }
                return kept;
            }
            FileContentChange::Write { offset, bytes } => (*offset, bytes),
        };
        let sectors = sectors(offset, bytes.len());
        let torn_at = match survival {
            Survival::Prefix { whole } if i == whole => rng.below(sectors.len() as u64 + 1) as usize,
            Survival::Prefix { whole } if i > whole => 0,
            Survival::None => 0,
            _ => sectors.len(),
        };
        let mut whole = true;
        for (n, (from, to)) in sectors.into_iter().enumerate() {
            let kept = n < torn_at && (!matches!(survival, Survival::Sectors) || rng.coin());
            if kept {
                apply(&mut self.durable, offset + from, &bytes[from..to]);
            } else if matches!(survival, Survival::Sectors) && rng.coin() {
                // The new length reached the disk but the data did not, leaving a zero-filled hole.
                let length = self.durable.len().max(offset + to);
                self.durable.resize(length, 0);
            }
            whole &= kept;
        }
        whole
    }
}

fn apply(image: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if image.len() < offset {
        image.resize(offset, 0);
    }
    // Appending does not fill with zeros first, which is slow in a build for tests.
    let (inside, beyond) = bytes.split_at(bytes.len().min(image.len() - offset));
    image[offset..][..inside.len()].copy_from_slice(inside);
    image.extend_from_slice(beyond);
}

/// Splits a write at the file's sector boundaries. Returns (start, end) offsets relative to the write.
fn sectors(offset: usize, length: usize) -> Vec<(usize, usize)> {
    let mut parts = Vec::new();
    let mut from = 0;
    while from < length {
        let to = (SECTOR_BYTES - (offset + from) % SECTOR_BYTES + from).min(length);
        parts.push((from, to));
        from = to;
    }
    parts
}
