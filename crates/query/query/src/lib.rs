//! Statement execution for both client protocols: admission control, authentication, paging and the system
//! tables.
//!
//! A front end passes a [`PlannedStatement`] to [`execute::run`], and encodes the [`QueryResult`] or
//! [`QueryError`] in its own protocol. Nothing here needs a socket, so the simulator runs the same code.

pub mod admission;
pub mod audit;
pub mod budget;
mod cas;
pub mod concurrency_limit;
pub mod connected;
pub mod context_token;
mod costly;
mod diagnostics;
pub mod error;
pub mod execute;
mod list_editor;
pub mod load;
mod login_throttle;
pub mod logins;
pub mod pacer;
mod passwords;
pub mod quota;
#[cfg(test)]
mod quota_tests;
mod replan;
mod request_budget;
mod result;
pub mod role_limits;
pub mod routing;
pub mod running;
pub mod schema;
mod secret;
mod select;
pub mod services;
pub mod statement;
pub mod system;
mod table_access;
pub mod trace_export;
pub mod tracking;
mod watch;
mod write;

// `budget` and `quota` import this name from here, so that `tests/interleavings.rs` can substitute model-
// checked versions.
use std::sync::atomic;

pub use cas::CasStatement;
#[cfg(feature = "testing")]
pub use cas::{condition_seeds, fuzz_condition};
pub use error::QueryError;
pub use request_budget::{Metering, RequestBudget};
pub use result::{ConditionResult, QueryResponse, QueryResult, QueryRows};
pub use secret::FileSecret;
#[cfg(feature = "testing")]
pub use select::fuzz_page;
pub use services::{ClientBackend, ClientServices, ClientSettings};
pub use statement::PlannedStatement;
pub use table_access::TableAccess;
