//! `COPY table [(column, ...)] FROM|TO 'file.csv'|STDIN|STDOUT [WITH option = value [AND ...]]`.
//!
//! FROM ([`load`]): [`integrity`] checks a compressed file, [`input`] decompresses it,
//! [`records`] splits it into CSV records or JSON objects, and
//! [`layout`] finds its separator and header, which give the [`mapping`] to table columns. [`cells`], [`spelling`] and
//! [`values`] validate cells, [`rows`] and [`writes`] build statements, and [`sender`]s pipeline them. A row that
//! fails transiently (node failure, timeout) is retried, with the same request id where a duplicate write
//! would create a sibling. An invalid row is counted and reported with its line number while the rest is
//! loaded; [`progress`] tracks both. An increment must count once, so a load of counters also keeps a [`tally`], sends a
//! row again only if [`repeats`] allows it, and leaves a file from which to [`resume`] if it ends early.
//!
//! TO ([`unload`]): pages through the table into an [`output`], and watches for [`losses`].
//!
//! `dunlin load` reads files in the same way, but [`encoder`] turns their rows into records instead of statements.

mod cells;
mod dates;
mod dialect;
mod encoder;
mod expiry;
mod format;
mod formulas;
mod header;
mod input;
mod integrity;
mod json_lines;
mod layout;
mod load;
mod losses;
pub mod mapping;
mod names;
mod numbers;
mod output;
mod progress;
pub mod records;
mod repeats;
mod resume;
mod rows;
mod scanner;
mod sender;
mod spelling;
mod statement;
mod tally;
mod timestamps;
mod unload;
pub mod values;
mod writes;

pub use encoder::{EncodedLine, LineEncoder};
pub use integrity::{CheckedInput, checked_file, checked_stream};
pub use load::{load, read_mapping};
pub use progress::{CopyProgress, STALL_TIMEOUT};
pub use statement::{CopyDirection, CopyStatement, parse};
pub use unload::unload;
