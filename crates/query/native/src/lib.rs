//! Server-side codec for Cassandra's native protocol, versions 3 to 5.
//!
//! The crate is pure: no I/O, no schema, no execution. It follows `native_protocol_v4.spec` of Apache
//! Cassandra; the comments cite its sections. Start with [`frame`] (framing), then [`request`] and
//! [`response`]. Version 5 (`native_protocol_v5.spec`) wraps the frames in the checksummed units of [`segment`].

pub mod column;
mod error;
pub mod frame;
pub mod request;
pub mod response;
pub mod segment;
pub mod wire;

pub use column::{ColumnSpecs, ColumnType};
pub use frame::{FrameCompression, FrameFormat, NativeFrame, NativeFrameError, ProtocolVersion};
pub use request::NativeRequest;
pub use response::NativeResponse;
