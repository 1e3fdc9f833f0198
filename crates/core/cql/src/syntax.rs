//! From text to a syntax tree and back: [`splitter`] finds the end of each statement, [`lexer`] and the parser turn
//! it into a [`statement::Statement`], and printing that gives text that parses to the same tree.

pub mod complete;
pub mod error;
pub mod lexer;
pub mod literal;
pub mod name;
pub(crate) mod parser;
pub(crate) mod print;
pub mod redact;
pub mod splitter;
pub mod statement;
pub mod term;
pub mod type_name;
