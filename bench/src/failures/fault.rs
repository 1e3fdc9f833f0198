//! The faults of one node. They act on a process from outside, and so are the same for both databases.

use anyhow::Result;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use std::path::Path;
use xtask::process::{Background, command, require, root, signal, sleep};

/// Seconds of load before a fault begins.
const LEAD_SECONDS: u32 = 1;
/// Seconds that a node gets to notice its hung disk.
const NOTICE_SECONDS: u32 = 5;

/// A fault. They are injected in this order, so the killed node need not be restarted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
pub(super) enum NodeFault {
    None,
    Freeze,
    Stutter,
    HungDisk,
    HungCoordinatorDisk,
    Kill,
}

impl NodeFault {
    pub(super) fn label(self) -> &'static str {
        match self {
            NodeFault::None => "no fault",
            NodeFault::Freeze => "frozen for 9 s",
            NodeFault::Stutter => "frozen for 0.8 s of each second",
            NodeFault::HungDisk => "hung disk",
            NodeFault::HungCoordinatorDisk => "hung disk, clients of that node",
            NodeFault::Kill => "killed",
        }
    }

    pub(super) fn hangs_disk(self) -> bool {
        matches!(self, NodeFault::HungDisk | NodeFault::HungCoordinatorDisk)
    }

    /// Returns the second of the load from which requests count.
    pub(super) fn counts_from(self) -> u32 {
        if self.hangs_disk() { LEAD_SECONDS + NOTICE_SECONDS } else { 0 }
    }

    /// Injects the fault into a process whose load has just begun. A disk hangs until the result is dropped, and the
    /// calls that hang are written to `trace`.
    pub(super) fn inject(self, pid: u32, trace: &Path) -> Result<Option<Background>> {
        sleep(LEAD_SECONDS.into());
        match self {
            NodeFault::None => {}
            NodeFault::Freeze => freeze(pid, 9.0)?,
            NodeFault::Stutter => {
                for _ in 0..10 {
                    freeze(pid, 0.8)?;
                    sleep(0.2);
                }
            }
            NodeFault::HungDisk | NodeFault::HungCoordinatorDisk => {
                require(&[("strace", "Debian package strace")])?;
                let mut script = command(root().join("tests/chaos/faulty-disk.sh"), &format!("{pid} hang"));
                return Background::spawn(script.arg(trace), &trace.with_extension("log")).map(Some);
            }
            NodeFault::Kill => signal(pid, Signal::KILL)?,
        }
        Ok(None)
    }
}

fn freeze(pid: u32, seconds: f64) -> Result<()> {
    signal(pid, Signal::STOP)?;
    sleep(seconds);
    signal(pid, Signal::CONT)
}
