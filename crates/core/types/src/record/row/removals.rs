//! The places that a write to a `siblings` table empties.

use std::collections::BTreeSet;

/// Removed paths with their columns. Each stands for all paths that begin with it.
///
/// No path of an element begins with that of another, so a whole path removes one element. A part of a path removes a
/// member of a document with all below it, and the empty path a whole column.
#[derive(Default)]
pub(in crate::record) struct RemovedPaths<'a>(BTreeSet<(u16, &'a [u8])>);

impl RemovedPaths<'_> {
    /// Returns whether a path of `column` begins with a removed one.
    pub fn cover(&self, column: u16, mut path: &[u8]) -> bool {
        let removed: &BTreeSet<(u16, &[u8])> = &self.0;
        while let Some((_, before)) = removed.range(..=(column, path)).next_back().filter(|at| at.0 == column)
        {
            let shared = path.iter().zip(*before).take_while(|(one, other)| one == other).count();
            if shared == before.len() {
                return true;
            }
            // A longer prefix of the path would sort after `before`.
            path = &path[..shared];
        }
        false
    }
}

impl<'a> Extend<(u16, &'a [u8])> for RemovedPaths<'a> {
    fn extend<I: IntoIterator<Item = (u16, &'a [u8])>>(&mut self, paths: I) {
        self.0.extend(paths);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_path_is_covered_by_its_prefixes(
            removed in prop::collection::vec((0u16..2, "[ab]{0,4}"), 0..6),
            (column, path) in (0u16..2, "[ab]{0,5}"),
        ) {
            let mut removals = RemovedPaths::default();
            removals.extend(removed.iter().map(|(column, path)| (*column, path.as_bytes())));
            let expected = removed.iter().any(|(of, prefix)| *of == column && path.starts_with(prefix));
            prop_assert_eq!(removals.cover(column, path.as_bytes()), expected);
        }
    }
}
