//! The state that the requests of one turn of a connection share.

use dunlin_query::ClientServices;
use dunlin_types::MonoTime;
use dunlin_types::schema::Schema;
use std::sync::Arc;

/// The time and the schema, read once for the requests that a connection accepts without reading or waiting in between.
/// All of them had arrived by then, so they see every change that was acknowledged before they were sent.
pub struct ConnectionTurn {
    /// The time at which the requests count as received.
    pub began: MonoTime,
    /// The schema under which they are planned. Permissions are checked again when they execute.
    pub schema: Arc<Schema>,
}

impl ConnectionTurn {
    pub fn begin(services: &ClientServices) -> ConnectionTurn {
        let schema = Arc::clone(&services.coordinator.core().views.peek().schema);
        ConnectionTurn { began: services.runtime().mono(), schema }
    }
}
