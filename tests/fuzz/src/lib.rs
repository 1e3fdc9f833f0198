//! Fuzz targets, one function each. `fuzz_targets/` has a binary for each, and `tests/tests/integration/fuzz.rs` in the
//! main workspace replays the corpora through the same functions.

pub mod targets;
