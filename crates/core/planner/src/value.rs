//! How a node stores and compares [values](dunlin_cql::value): as keys, as the cells of a collection, as
//! documents, as the terms of an index, and as vectors.

pub mod document;
pub mod index_term;
pub mod json_object;
pub mod key;
pub mod multi_cell;
pub mod similarity;
pub(crate) mod text_options;
