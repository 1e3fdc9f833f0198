//! `COPY table [(column, ...)] FROM|TO 'file.csv'|STDIN|STDOUT [WITH option = value [AND ...]]`.
//!
//! FROM ([`load`]): [`input`] decompresses the file, [`records`] splits it into CSV records or JSON lines,
//! [`mapping`] maps file columns to table columns, [`cells`] and [`values`] validate cells, [`rows`] builds
//! statements, and [`sender`]s pipeline them. A row that
//! fails transiently (node failure, timeout) is retried, with the same request id where a duplicate write
//! would create a sibling. An invalid row is counted and reported with its line number while the rest is
//! loaded; [`progress`] tracks both.
//!
//! TO ([`unload`]): pages through the table into a file that appears atomically.
//!
//! `dunlin load` reads files in the same way, but [`encoder`] turns their rows into records instead of statements.

mod cells;
mod dialect;
mod encoder;
mod format;
mod input;
mod json_lines;
mod load;
pub mod mapping;
mod progress;
pub mod records;
mod rows;
mod sender;
mod statement;
mod timestamps;
mod unload;
pub mod values;

pub use encoder::{EncodedLine, LineEncoder};
pub use load::{load, read_mapping};
pub use progress::{CopyProgress, STALL_TIMEOUT};
pub use statement::{CopyColumn, CopyDirection, CopyStatement, parse};
pub use unload::unload;
