//! The configuration file: TOML, in which any key can be overridden by an environment variable.

mod env;
mod keys;
mod load;
#[cfg(test)]
mod tests;

pub(crate) use keys::{changed_keys, value_of};
pub(crate) use load::with_value;
pub use load::{load, load_with_errors, parse, parse_with_errors};
