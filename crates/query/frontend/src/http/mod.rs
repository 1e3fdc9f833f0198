//! The HTTP interface, which `docs/reference/http.md` specifies.
//!
//! hyper parses the requests of a `connection`. `routes` checks access and picks a handler: `key` for one key, `many`
//! and `key_list` for several, `listing` for a range, `events` for a watch. A handler builds a `statement` with bound values,
//! has the `session` `plan` and execute it like that of any other protocol, and encodes its `rows` or its `problem`. `query`
//! does so for a statement that the client has written (`client_statement`). `health` answers load balancers,
//! and `refusal` the connections beyond the limit.

pub mod accept;
mod client_statement;
pub(crate) mod connection;
mod decode;
mod events;
mod health;
mod key;
mod key_list;
mod listing;
mod many;
mod origin;
mod plan;
mod problem;
mod query;
pub(crate) mod refusal;
mod request;
mod response;
mod routes;
mod rows;
pub(crate) mod session;
mod statement;
#[cfg(test)]
mod tests;
mod timed_stream;
mod write_headers;

#[cfg(feature = "testing")]
pub use connection::serve_in_memory;
pub use origin::OriginPolicy;
pub use session::basic_credentials;
