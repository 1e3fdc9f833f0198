//! The check that keeps a client or tool on one cluster.

use crate::error::ClientError;
use std::sync::{Arc, OnceLock};

/// The id of the cluster that a client reached first, which every later connection must report too. Clones share it.
///
/// An address does not identify a cluster. Behind a tunnel, the addresses that nodes advertise may belong to other
/// nodes, and the address of a stopped node may be reused.
#[derive(Clone, Debug, Default)]
pub struct ClusterPin(Arc<OnceLock<String>>);

impl ClusterPin {
    /// Checks the cluster id that the node at `addr` reports, which is `None` if the node has joined no cluster. The
    /// first id is accepted and remembered.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Handshake`] if an id is remembered, and the node does not report it.
    pub fn check(&self, addr: &str, reported: Option<&str>) -> Result<(), ClientError> {
        let what = match reported {
            None if self.0.get().is_none() => return Ok(()),
            None => "it has not joined a cluster".to_owned(),
            Some(reported) => {
                let pinned = self.0.get_or_init(|| reported.to_owned());
                if pinned == reported {
                    return Ok(());
                }
                format!(
                    "it belongs to another cluster ({reported}) than the first node that was contacted ({pinned}): \
                     check the given and the advertised addresses, or restart the client if the cluster was replaced"
                )
            }
        };
        Err(ClientError::Handshake { addr: addr.to_owned(), what })
    }

    /// Returns a pin with the same id, if there is one yet, that is not shared with this one.
    pub(crate) fn detached(&self) -> ClusterPin {
        ClusterPin(Arc::new(OnceLock::clone(&self.0)))
    }
}
