//! Replacement for the crate's `view` module, with only what `views` uses. The real one keeps that private.

use dunlin_ring::Fence;
use std::sync::Arc;

pub struct View {
    pub fence: Fence,
    /// The view of which this is a worker's copy.
    pub original: Option<Arc<View>>,
}

impl View {
    /// Returns a view that reads from the layout with this version.
    pub fn new(read: u64) -> View {
        View { fence: Fence { read, ..Fence::default() }, original: None }
    }

    pub fn copy(self: &Arc<View>, _previous: Option<&View>) -> View {
        View { fence: self.fence, original: Some(Arc::clone(self)) }
    }
}
