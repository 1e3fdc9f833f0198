//! The positions of a statement's literals, which the splitter notes while it looks for the statement's end.

/// Maximum number of positions that are noted for one statement.
const STARTS_MAX: usize = 1024;

/// The positions in one statement, outside of quotes and comments, of each byte that may start a literal, a collection
/// or a bind marker. A UUID that begins with a letter is represented by its hyphens.
#[derive(Debug, Clone, Default)]
pub struct LiteralStarts {
    /// Ascending offsets from the end of the previous statement.
    offsets: Vec<usize>,
    /// Offset of the statement's end.
    pub(super) end: usize,
}

impl LiteralStarts {
    pub(super) fn clear(&mut self) {
        self.offsets.clear();
    }

    pub(super) fn note(&mut self, offset: usize) {
        if self.offsets.len() < STARTS_MAX {
            self.offsets.push(offset);
        }
    }

    /// Returns the positions as offsets in `text`, which is the statement, possibly without leading whitespace. Returns
    /// `None` if there were too many to note.
    pub fn within(&self, text: &str) -> Option<impl Iterator<Item = usize>> {
        let trimmed = self.end - text.len();
        (self.offsets.len() < STARTS_MAX).then(|| self.offsets.iter().map(move |offset| offset - trimmed))
    }
}
