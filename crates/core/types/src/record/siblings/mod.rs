//! The record of a `siblings` table: the writes of one row that no later write has removed.
//!
//! A write removes the cells that it has seen, in the places that it changes, and nothing else. A *place* is a column,
//! an element of a collection, or the row marker. `design/decisions/causal-cells.md` has the argument.
//!
//! | module | subject |
//! |---|---|
//! | `set` | the record, its merge, and writes of whole rows |
//! | `cell_map` | the cells of writes that may have lost others, each with its dot |
//! | `change` | partial writes and renewals |
//! | `objects` | what a patch of a document leaves of the members around it |
//! | `counters` | increments and deletions of counters |
//! | `layers` | the rows that a read shows |
//! | `format6` | rows of data format 6, which have copies of the cells of earlier writes |

mod cell_map;
mod change;
mod counters;
mod format6;
mod layers;
mod objects;
mod set;

pub(super) use cell_map::{MapJoin, join_maps, read_layers};
pub use change::{ChangeError, own_row};
pub use counters::IncrementError;
pub use layers::RemainingCells;
pub use objects::DOCUMENT_OBJECT;
pub(super) use set::{CopyRank, SIBLINGS_KIND};
pub use set::{SiblingSet, SiblingValue};
