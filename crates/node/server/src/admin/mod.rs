//! The admin API: the HTTP server (`http`) and the handlers of its endpoints (`handlers`).

mod handlers;
mod http;

pub use handlers::{AdminApi, AdminError};
pub use http::{AdminCaller, AdminGuard, admin_routes};
pub(crate) use http::{HttpListener, host_names, metrics_routes};
