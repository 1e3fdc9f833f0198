//! Client front ends: the listener and the connections of the text protocol, of HTTP and of Cassandra's
//! native protocol.
//!
//! A [`ClientListener`] accepts connections on one port. One driver (`driver`) runs every connection:
//! it owns the stream, the timeouts and the backpressure. The port's codec ([`text`] or [`native`]) decodes
//! requests, has [`dunlin_query`] execute them and encodes the responses. For [`http`], hyper takes the
//! place of the driver.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

mod codec;
pub mod descriptors;
mod driver;
mod future_set;
pub mod http;
mod listener;
pub mod native;
mod output;
mod port;
mod protocol_sniff;
pub mod receive_budget;
mod stream;
pub mod text;
mod timeouts;

pub use listener::{ClientListener, Protocol, SharedAcceptor};
pub use port::ClientPort;
