//! Dunlin's CQL dialect: its syntax, its values, and the replies of the text protocol.
//!
//! The crate is pure: it has no clock, I/O or cluster access. A [`Splitter`] cuts a byte stream into statement
//! texts, and [`parse`] turns each into a [`Statement`]. A result is a [`CqlReply`], which servers encode and
//! clients decode with [`text::reply::ReplyReader`]. Start with [`syntax::statement`], the syntax tree.

pub mod limits;
pub mod syntax;
pub mod system;
pub mod text;
pub mod value;

pub use syntax::error::SyntaxError;
pub use syntax::literal::Literal;
pub use syntax::parser::{parse, parse_definition, parse_with_markers};
pub use syntax::splitter::Splitter;
pub use syntax::statement::Statement;
pub use text::reply::{Body, CqlReply, ReplyCell};
pub use value::prefix::prefix_end;
