//! The recent traces of a node, stored for clients to fetch.

use crate::message::trace::{TraceId, TraceSession};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most recent traces of statements that this node coordinated. They are kept in memory only.
#[derive(Default)]
pub struct TraceSessions(Mutex<VecDeque<Arc<TraceSession>>>);

impl TraceSessions {
    /// Maximum number of stored traces.
    pub const CAPACITY: usize = 64;

    /// Stores a trace, evicting the oldest if the store is full.
    pub fn insert(&self, session: TraceSession) {
        let mut sessions = self.0.lock();
        if sessions.len() == TraceSessions::CAPACITY {
            sessions.pop_front();
        }
        sessions.push_back(Arc::new(session));
    }

    /// Returns all stored traces, oldest first.
    pub fn all(&self) -> Vec<Arc<TraceSession>> {
        self.0.lock().iter().cloned().collect()
    }

    /// Returns the trace with this id, if it is still stored.
    pub fn get(&self, id: TraceId) -> Option<Arc<TraceSession>> {
        self.0.lock().iter().find(|session| session.id == id).cloned()
    }
}
