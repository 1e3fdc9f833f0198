//! Command-line interface of the simulator.

mod batch;
mod check;
mod clock;
mod commands;
mod log;
mod summary;

pub use batch::{run_all, run_isolated, supervise};
pub use clock::SimStopwatch;
pub use commands::{SimCli, execute};
