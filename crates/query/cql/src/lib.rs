//! Dunlin's CQL dialect: parses text into statements, plans statements into operations, and encodes replies.
//!
//! The crate is pure: it has no clock, I/O or cluster access. A [`Splitter`] cuts a byte stream into statement
//! texts, and [`parse`] turns each into a [`Statement`]. A result is a [`CqlReply`], which servers encode and
//! clients decode with [`text::reply::ReplyReader`]. Start with [`syntax::statement`], the syntax tree.
//!
//! # Features
//!
//! `planner` (enabled by default) adds what only a server needs. Its function `plan` validates a statement
//! against the schema and the session and returns a typed `Operation`. Functions such as `now()` use the node's
//! clock through `FunctionSources`. A `PreparedStatement` does the validation once, for many executions with
//! different bound values. Clients disable this feature.

#[cfg(feature = "planner")]
mod error;
#[cfg(feature = "planner")]
pub mod expression;
pub mod limits;
#[cfg(feature = "planner")]
mod meter;
#[cfg(feature = "planner")]
pub mod operation;
#[cfg(feature = "planner")]
mod plan;
#[cfg(feature = "planner")]
mod result;
#[cfg(feature = "planner")]
pub mod schema;
pub mod syntax;
pub mod system;
pub mod text;
pub mod value;

#[cfg(feature = "planner")]
pub use meter::{MemoryAccount, Meter};
#[cfg(feature = "planner")]
pub use operation::{InMemoryQuery, Operation};
#[cfg(feature = "planner")]
pub use plan::{
    BatchBuilder, ClientProtocol, FunctionSources, InMemorySelect, PlanCache, PlanError, PreparedStatement,
    SessionState, StatementShape, conflict_mode, plan, plan_metered, user_table,
};
#[cfg(feature = "planner")]
pub use result::{CellFormat, ResultCells, ResultColumn};
pub use syntax::error::SyntaxError;
pub use syntax::literal::Literal;
pub use syntax::parser::{parse, parse_definition, parse_with_markers};
pub use syntax::splitter::Splitter;
pub use syntax::statement::Statement;
pub use text::reply::{Body, CqlReply, ReplyCell};
pub use value::prefix::prefix_end;
