//! Cuts the SSTables of a table into slices of the ring, which different nodes restore.
//!
//! A slice has every copy of its keys, so a value is never written without the tombstone that another part has for it.

use dunlin_admin::{BackupSlice, BackupSliceFile, slice_count};
use dunlin_storage::snapshot::{SstFile, SstOutline};
use dunlin_types::{Token, TokenRange};
use std::collections::{BTreeMap, BTreeSet};

/// The slices of one table that have not been written.
pub struct SliceQueue {
    /// The store and the options of every slice.
    template: BackupSlice,
    /// The files that no slice has reached, with the lowest first token at the end.
    ahead: Vec<(SstFile, SstOutline)>,
    /// The files that may reach into the next slice.
    current: Vec<(SstFile, SstOutline)>,
    /// The ranges of the slices that have not been cut.
    uncut: std::vec::IntoIter<TokenRange>,
    /// The remainders of slices that were taken, by their first tokens.
    returned: BTreeMap<Token, BackupSlice>,
    /// First tokens of the slices that are taken.
    taken: BTreeSet<Token>,
}

impl SliceQueue {
    /// Cuts the tokens of `template` into at least `jobs` slices, unless they would be very small.
    pub fn new(template: BackupSlice, mut files: Vec<(SstFile, SstOutline)>, jobs: usize) -> SliceQueue {
        files.retain(|(_, outline)| outline.tokens.overlaps(template.tokens));
        files.sort_by_key(|(_, outline)| std::cmp::Reverse(outline.tokens.first));
        let bytes: u64 = files.iter().map(|(_, outline)| outline.bytes).sum();
        SliceQueue {
            uncut: template.tokens.split(slice_count(bytes, jobs)).into_iter(),
            template,
            ahead: files,
            current: Vec::new(),
            returned: BTreeMap::new(),
            taken: BTreeSet::new(),
        }
    }

    /// Takes the first slice that is free, which must then be [released](SliceQueue::release).
    pub fn take(&mut self) -> Option<BackupSlice> {
        let slice = self.returned.pop_first().map(|(_, slice)| slice).or_else(|| self.cut())?;
        self.taken.insert(slice.tokens.first);
        Some(slice)
    }

    /// Gives back a slice, of which the records from the token and key `next` remain to be written, if any do.
    pub fn release(&mut self, slice: BackupSlice, next: Option<(Token, Vec<u8>)>) {
        assert!(self.taken.remove(&slice.tokens.first), "a slice is released once");
        if let Some((first, from_key)) = next {
            assert!(slice.tokens.contains(first), "slices do not overlap");
            let tokens = TokenRange { first, ..slice.tokens };
            self.returned.insert(first, BackupSlice { tokens, from_key, ..slice });
        }
    }

    /// Returns the token below which all records have been written; `None` if all have.
    pub fn written_before(&self) -> Option<Token> {
        let uncut = self.uncut.as_slice().first().map(|range| &range.first);
        [self.taken.first(), self.returned.keys().next(), uncut].into_iter().flatten().min().copied()
    }

    /// Returns the next slice that has a file.
    fn cut(&mut self) -> Option<BackupSlice> {
        for tokens in self.uncut.by_ref() {
            while let Some(file) = self.ahead.pop_if(|(_, outline)| outline.tokens.first <= tokens.last) {
                self.current.push(file);
            }
            self.current.retain(|(_, outline)| outline.tokens.last >= tokens.first);

            let select = |(file, outline): &(SstFile, SstOutline)| {
                let ranges = file.ranges.within(tokens).within(outline.tokens).to_vec();
                let SstFile { path, table, sequence, .. } = file.clone();
                let footer_hash = outline.footer_hash;
                (!ranges.is_empty()).then_some(BackupSliceFile { path, table, sequence, ranges, footer_hash })
            };
            let files: Vec<_> = self.current.iter().filter_map(select).collect();
            if !files.is_empty() {
                return Some(BackupSlice { files, tokens, ..self.template.clone() });
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::TableId;

    const MIB: u64 = 1 << 20;

    fn range(first: u64, last: u64) -> TokenRange {
        TokenRange { first: Token(first), last: Token(last) }
    }

    /// Returns a queue for the tokens 0 to 399. Each file has its tokens, and those that its node owned.
    fn queue(files: &[(TokenRange, TokenRange)], bytes: u64, jobs: usize) -> SliceQueue {
        let file = |(sequence, (tokens, held)): (u64, &(TokenRange, TokenRange))| {
            let file = SstFile { path: String::new(), table: TableId(1), sequence, ranges: (*held).into() };
            (file, SstOutline { tokens: *tokens, bytes, footer_hash: [0; 32] })
        };
        let template = BackupSlice {
            location: String::new(),
            key_id: None,
            files: Vec::new(),
            tokens: range(0, 399),
            from_key: Vec::new(),
            skip_corrupt: false,
        };
        SliceQueue::new(template, (0..).zip(files).map(file).collect(), jobs)
    }

    #[test]
    fn slice_has_the_files_that_reach_into_it_within_the_ranges_of_their_nodes() {
        let all = TokenRange::ALL;
        let files = [(range(5, 100), all), (range(0, 399), range(90, 110)), (range(350, 900), all)];
        let mut queue = queue(&files, 2 * MIB, 4);
        let ranges_of = |slice: BackupSlice| {
            let mut files: Vec<_> =
                slice.files.into_iter().map(|file| (file.sequence, file.ranges)).collect();
            files.sort_by_key(|(sequence, _)| *sequence);
            files
        };
        let slices: Vec<_> = std::iter::from_fn(|| queue.take()).map(ranges_of).collect();
        let expected = [
            vec![(0, vec![range(5, 99)]), (1, vec![range(90, 99)])],
            vec![(0, vec![range(100, 100)]), (1, vec![range(100, 110)])],
            vec![(2, vec![range(350, 399)])],
        ];
        assert_eq!(slices, expected);
    }

    #[test]
    fn number_of_slices_follows_the_size_and_the_jobs() {
        let files = [(TokenRange::ALL, TokenRange::ALL)];
        for (bytes, slices) in [(1, 1), (3 * MIB, 3), (256 * MIB, 6), (2304 * MIB, 9)] {
            let mut queue = queue(&files, bytes, 6);
            assert_eq!(std::iter::from_fn(|| queue.take()).count(), slices, "{bytes}");
        }
    }

    #[test]
    fn checkpoint_passes_no_unwritten_record() {
        let mut queue = queue(&[(TokenRange::ALL, TokenRange::ALL)], 256 * MIB, 4);
        let [first, second] = [(); 2].map(|()| queue.take().unwrap());
        queue.release(second, None);
        assert_eq!(queue.written_before(), Some(Token(0)));
        queue.release(first, Some((Token(40), b"key".to_vec())));
        assert_eq!(queue.written_before(), Some(Token(40)));

        let rest = queue.take().unwrap();
        assert_eq!((rest.tokens, &rest.from_key[..]), (range(40, 99), &b"key"[..]));
        queue.release(rest, None);
        assert_eq!(queue.written_before(), Some(Token(200)));
        while let Some(slice) = queue.take() {
            queue.release(slice, None);
        }
        assert_eq!(queue.written_before(), None);
    }
}
