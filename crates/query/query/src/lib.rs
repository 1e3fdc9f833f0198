//! Statement execution for all client protocols: admission control, authentication, paging and the system
//! tables.
//!
//! A front end gets a [`PlannedStatement`] from its [`Entrance`], passes it to [`execute::run`], and encodes the [`QueryResult`] or
//! [`QueryError`] in its own protocol. Nothing here needs a socket, so the simulator runs the same code.
//!
//! `auth`, [`limits`] and [`tracking`] have the state that [`ClientServices`] holds, and do not depend on it.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

mod auth;
mod cas;
pub mod context_token;
mod diagnostics;
pub mod entrance;
pub mod error;
pub mod execute;
pub mod limits;
mod list_editor;
pub mod load;
pub mod logins;
pub mod pacer;
mod replan;
mod request_budget;
mod result;
pub mod routing;
mod row_state;
pub mod schema;
mod select;
pub mod services;
pub mod statement;
pub mod system;
pub mod tracked;
pub mod tracking;
mod watch;
mod write;

pub use auth::secret::FileSecret;
pub use cas::CasStatement;
#[cfg(feature = "testing")]
pub use cas::{condition_seeds, fuzz_condition};
pub use diagnostics::LONE_WARNING;
pub use entrance::{Entrance, LONG_BYTES};
pub use error::QueryError;
pub use request_budget::{Metering, RequestBudget};
pub use result::{ConditionResult, QueryResponse, QueryResult, QueryRows, WrittenVersion, fallback_warning};
#[cfg(feature = "testing")]
pub use select::fuzz_page;
pub use services::{ClientBackend, ClientServices, ClientSettings};
pub use statement::PlannedStatement;
pub use tracking::table_access::TableAccess;
