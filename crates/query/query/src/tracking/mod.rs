//! What operators see of a node's clients: connections, running statements, the audit log, traces and the use of tables.
//! [`tracked`](crate::tracked) reports each statement and login here.

pub mod audit;
pub mod connected;
pub mod running;
pub(crate) mod table_access;
pub mod trace_export;
