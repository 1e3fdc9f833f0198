//! Requests for one key: a `read`, which may ask for a `range` of the value; a `write`, also to a part of a `document`; and
//! the increment of a `counter`.

mod counter;
mod document;
mod range;
mod read;
mod representation;
mod write;

pub(super) use read::read;
pub(super) use write::{value_bytes_max, write};
