//! `COPY table [(column, ...)] FROM|TO 'file.csv'|STDIN|STDOUT [WITH option = value [AND ...]]`.
//!
//! FROM ([`load`]): [`records`] splits the file into CSV records, [`mapping`] maps file columns to table
//! columns, [`values`] validates cells, [`rows`] builds statements, and [`sender`]s pipeline them. A row that
//! fails transiently (node failure, timeout) is retried, with the same request id where a duplicate write
//! would create a sibling. An invalid row is counted and reported with its line number while the rest is
//! loaded; [`progress`] tracks both.
//!
//! TO ([`unload`]): pages through the table into a file that appears atomically.
//!
//! `dunlin load` reads files in the same way, but [`encoder`] turns their rows into records instead of statements.

pub mod dialect;
mod encoder;
mod load;
pub mod mapping;
mod progress;
pub mod records;
mod rows;
mod sender;
mod statement;
mod unload;
pub mod values;

pub use encoder::{CsvEncoder, EncodedLine};
pub use load::{Source, load, read_mapping};
pub use progress::{CopyProgress, STALL_TIMEOUT, start_progress};
pub use statement::{CopyDirection, CopyStatement, parse};
pub use unload::unload;
