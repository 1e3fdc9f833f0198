//! Replacement for the crate's `view` module, with only what `views` uses. The real one keeps that private.

use dunlin_ring::{Fence, Layout};
use std::sync::Arc;

pub struct View {
    pub fence: Fence,
    pub layouts: Vec<Arc<Layout>>,
    /// The view of which this is a worker's copy.
    pub original: Option<Arc<View>>,
}

impl View {
    /// Returns a view that reads from the layout with this version.
    pub fn new(read: u64) -> View {
        View { fence: Fence { read, ..Fence::default() }, layouts: Vec::new(), original: None }
    }

    pub fn copy(self: &Arc<View>, _previous: Option<&View>) -> View {
        View { fence: self.fence, layouts: Vec::new(), original: Some(Arc::clone(self)) }
    }
}
