//! Server-side codec for Cassandra's native protocol, versions 3 and 4.
//!
//! The crate is pure: no I/O, no schema, no execution. It follows `native_protocol_v4.spec` of Apache
//! Cassandra; the comments cite its sections. Start with [`frame`] (framing), then [`request`] and
//! [`response`].

pub mod column;
pub mod frame;
pub mod request;
pub mod response;
pub mod wire;

pub use column::{ColumnSpecs, ColumnType};
pub use frame::{FrameCompression, FrameFormat, NativeFrame, NativeFrameError, ProtocolVersion};
pub use request::NativeRequest;
pub use response::NativeResponse;
