//! Front end for the line-based text protocol.
//!
//! A [`connection`] splits the bytes into statements (`input`), preserves their order (`pipeline`) and
//! executes them in its [`TextSession`], which needs no socket.

pub mod connection;
mod input;
mod pipeline;
pub(crate) mod reply;
mod session;
#[cfg(test)]
pub(crate) mod tests;

pub use session::TextSession;
