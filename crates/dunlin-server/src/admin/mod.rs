//! The admin API: the HTTP server (`http`) and the handlers of its endpoints (`handlers`).

mod handlers;
mod http;

pub use handlers::{AdminApi, AdminError};
pub use http::AdminGuard;
pub(crate) use http::{HttpListener, admin_routes, host_names, metrics_routes};
