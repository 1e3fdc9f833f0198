//! A replica's part of query execution: it evaluates conditions on encoded records, extracts the terms of secondary
//! indexes, and finds the candidates of index queries. No other part of the store knows the types of values.

mod candidates;
mod index_terms;
mod nearest;
mod row_filter;

pub(crate) use candidates::find_candidates;
pub use index_terms::term_extractors;
pub(crate) use row_filter::ReplicaRowFilter;
