//! Aligned memory buffer for direct I/O.

/// Growable byte buffer whose start address is a multiple of [`AlignedBuffer::ALIGNMENT`].
#[derive(Debug, Default)]
pub struct AlignedBuffer {
    /// Invariant: the content is `memory[start..]`, and `start` is the first aligned offset.
    memory: Vec<u8>,
    start: usize,
}

impl AlignedBuffer {
    /// Alignment in bytes: the page size, which is sufficient for all known disks.
    pub const ALIGNMENT: usize = 4096;

    /// Creates an empty buffer without allocating.
    pub const fn new() -> AlignedBuffer {
        AlignedBuffer { memory: Vec::new(), start: 0 }
    }

    /// Returns the allocated size in bytes.
    pub fn capacity(&self) -> usize {
        self.memory.capacity()
    }

    /// Clears the buffer, keeping its allocation.
    pub fn clear(&mut self) {
        self.memory.truncate(self.start);
    }

    /// Reserves `more` bytes and returns the underlying vector to append to. Appending more than that could
    /// reallocate and lose the alignment.
    pub fn reserve_for_append(&mut self, more: usize) -> &mut Vec<u8> {
        if self.memory.capacity() - self.memory.len() < more {
            self.reallocate((self.len() + more).max(2 * self.len()));
        }
        &mut self.memory
    }

    /// Appends bytes.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve_for_append(bytes.len()).extend_from_slice(bytes);
    }

    /// Truncates the buffer or extends it with zeros.
    pub fn resize(&mut self, bytes: usize) {
        let more = bytes.saturating_sub(self.len());
        self.reserve_for_append(more);
        // Growing may have changed the start offset.
        self.memory.resize(self.start + bytes, 0);
    }

    /// Releases the unused memory if the capacity exceeds `bytes`.
    pub fn shrink_above(&mut self, bytes: usize) {
        if self.capacity() > bytes {
            self.reallocate(self.len());
        }
    }

    fn reallocate(&mut self, bytes: usize) {
        let mut memory: Vec<u8> = Vec::with_capacity(bytes + AlignedBuffer::ALIGNMENT);
        // Distance from the allocation to the next aligned address.
        let start = memory.as_ptr().addr().wrapping_neg() & (AlignedBuffer::ALIGNMENT - 1);
        memory.resize(start, 0);
        memory.extend_from_slice(self);
        *self = AlignedBuffer { memory, start };
    }
}

impl std::ops::Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..]
    }
}

impl std::ops::DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }
}

#[cfg(test)]
mod tests {
    use super::AlignedBuffer;

    #[test]
    fn buffer_stays_aligned_while_growing() {
        let mut buffer = AlignedBuffer::new();
        let mut expected = Vec::new();
        for n in 1..3_000usize {
            let part = vec![n as u8; n % 90];
            buffer.extend_from_slice(&part);
            expected.extend_from_slice(&part);
            assert!(buffer.as_ptr().addr().is_multiple_of(AlignedBuffer::ALIGNMENT));
        }
        assert_eq!(&*buffer, expected);
        buffer.resize(200_000);
        expected.resize(200_000, 0);
        assert_eq!(&*buffer, expected);
        assert!(buffer.as_ptr().addr().is_multiple_of(AlignedBuffer::ALIGNMENT));
        let capacity = buffer.capacity();
        buffer.resize(10);
        assert_eq!(&*buffer, &expected[..10]);
        buffer.clear();
        assert!(buffer.is_empty());
        buffer.resize(100_000);
        assert_eq!((buffer.len(), buffer.capacity()), (100_000, capacity));
        assert!(buffer.iter().all(|&byte| byte == 0));
    }
}
