//! What no client can see, judged by looking into the nodes while they run: layouts (oracle 12) and queues (oracle 14).

mod calls;
mod layouts;
mod queues;

pub(super) use calls::watched;
pub(super) use layouts::Layouts;
pub(super) use queues::are_drained;

use super::Cluster;
use crate::executor::{MILLISECOND, Nanos};
use dunlin_types::Key;
use std::sync::Arc;

/// Time between two looks. What comes and goes in between is not judged.
const LOOK_EVERY: Nanos = 50 * MILLISECOND;
/// What the nodes hold is read at every so many looks.
const LOOKS_PER_NOTE: u64 = 10;

impl Cluster {
    /// Looks into every node, over and over. `keys` gives those that were written to the table so far.
    pub async fn inspect(self: Arc<Self>, table: (&str, &str), keys: impl Fn() -> Vec<Key>) {
        for look in 0u64.. {
            let nodes = self.running_all();
            self.inspect_layouts(&nodes);
            if look % LOOKS_PER_NOTE == 0 {
                self.note_holdings(&nodes, table, &keys());
            }
            nodes.into_iter().for_each(|running| self.inspect_queues(&running.node));
            self.world.sleep(LOOK_EVERY).await;
        }
    }
}
