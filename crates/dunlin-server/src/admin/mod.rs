//! The admin API: the HTTP server (`http`) and the handlers of its endpoints (`handlers`).

mod handlers;
mod http;

pub use handlers::{AdminApi, AdminError};
pub(crate) use http::host_names;
pub use http::{AdminGuard, serve};
