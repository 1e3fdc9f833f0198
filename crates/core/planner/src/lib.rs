//! Plans CQL statements into operations, evaluates their expressions, and applies schema changes.
//!
//! The crate is pure: it has no clock, I/O or cluster access. Start with [`plan()`], which validates a
//! [statement](dunlin_cql::Statement) against the schema and the session, and returns a typed [`Operation`]. A
//! [`PreparedStatement`] does the validation once, for many executions with different bound values. Functions such
//! as `now()` use the node's clock through [`FunctionSources`].

mod error;
pub mod expression;
mod meter;
pub mod operation;
mod plan;
mod protocol;
mod result;
pub mod schema;
mod type_name;
pub mod value;

pub use meter::{MemoryAccount, Meter};
pub use operation::{InMemoryQuery, Operation};
pub use plan::{
    BatchBuilder, FunctionSources, InMemorySelect, PlanCache, PlanError, PreparedStatement, SessionState,
    StatementShape, conflict_mode, plan, plan_metered, prefix_index_statement, user_table,
};
pub use protocol::ClientProtocol;
pub use result::{CellFormat, ResultCells, ResultColumn};
