//! Typed expressions.
//!
//! A [`Typer`] resolves the names and types of a [`Term`](dunlin_cql::syntax::term::Term) once, when its statement is
//! prepared. The resulting [`Expression`] is evaluated at each execution, in an [`Environment`] that holds the
//! bound values. All values are in the native protocol's encoding; see [`dunlin_cql::value`].

mod calls;
pub mod condition;
pub(crate) mod cost;
mod elements;
pub(crate) mod function;
pub(crate) mod inputs;
pub(crate) mod json;
pub mod projection;
mod selection;
#[cfg(test)]
mod tests;
pub(crate) mod tree;
mod typer;
mod types;

pub use inputs::{Environment, FunctionSources};
pub use json::{JsonNumbers, JsonOutput, JsonString, JsonValues, to_json, write_json};
pub(crate) use json::{json_row, parsing_bytes};
pub use tree::Expression;
pub(crate) use typer::TypedMarker;
pub use typer::Typer;
