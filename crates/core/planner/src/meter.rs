//! The limit on the work of one step of a request: planning it, computing one row, or reading a system table.
//!
//! Work is counted instead of timed, so a statement succeeds or fails alike on every node and in the simulator. A unit
//! is about a nanosecond. Each byte that a step produces costs at least one, which also bounds its temporary memory.

use crate::error::{PlanError, too_large};
use dunlin_cql::limits::{STEP_UNITS_BASE, STEP_UNITS_MAX};
use std::cell::Cell;
use std::fmt;

/// Source of the memory that a request keeps after a step.
pub trait MemoryAccount {
    /// Reserves `bytes` more.
    ///
    /// # Errors
    ///
    /// Fails if the request or the node has too little memory left.
    fn hold(&self, bytes: usize) -> Result<(), PlanError>;
}

/// Counter of the work of one step, which fails when the step exceeds its allowance.
pub struct Meter<'a> {
    used: Cell<u64>,
    allowed: Cell<u64>,
    row_bytes: Cell<usize>,
    memory: Option<&'a dyn MemoryAccount>,
}

impl<'a> Meter<'a> {
    /// Creates a meter that allows [`STEP_UNITS_BASE`] units.
    #[inline]
    pub fn new(memory: &'a dyn MemoryAccount) -> Meter<'a> {
        Meter { allowed: Cell::new(STEP_UNITS_BASE), memory: Some(memory), ..Meter::unlimited() }
    }

    /// Creates a meter that never fails, for tools and for work that is bounded in another way.
    #[inline]
    pub fn unlimited() -> Meter<'a> {
        Meter { used: Cell::new(0), allowed: Cell::new(u64::MAX), row_bytes: Cell::new(0), memory: None }
    }

    /// Raises the allowance for an input of `bytes`, up to [`STEP_UNITS_MAX`]. A large input can then be processed a few
    /// times, like a small one.
    #[inline]
    pub fn allow(&self, bytes: usize, units_per_byte: u64) {
        let allowed = self.allowed.get();
        self.allowed
            .set(allowed.saturating_add(bytes as u64 * units_per_byte).min(STEP_UNITS_MAX).max(allowed));
    }

    /// Returns the units counted so far.
    #[inline]
    pub fn used(&self) -> u64 {
        self.used.get()
    }

    /// Returns the size of the result rows that the step has computed so far.
    #[inline]
    pub fn row_bytes(&self) -> usize {
        self.row_bytes.get()
    }

    /// Counts work, if possible before it is done.
    #[inline]
    pub(crate) fn charge(&self, units: u64) -> Result<(), PlanError> {
        self.used.set(self.used.get().saturating_add(units));
        if self.used.get() > self.allowed.get() { Err(exhausted()) } else { Ok(()) }
    }

    /// Reserves memory that outlives the step, and counts the work of copying and sending it.
    #[inline]
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), PlanError> {
        self.charge(2 * bytes as u64)?;
        self.memory.map_or(Ok(()), |memory| memory.hold(bytes))
    }

    /// Like [`Meter::hold`], for a cell of a result row.
    #[inline]
    pub(crate) fn hold_cell(&self, bytes: usize) -> Result<(), PlanError> {
        self.row_bytes.set(self.row_bytes.get() + bytes);
        self.hold(bytes)
    }
}

#[cold]
fn exhausted() -> PlanError {
    too_large(
        "the statement needs too much computation for its values or for a row: use fewer or simpler items, \
         conditions and function calls",
    )
}

impl fmt::Debug for Meter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Meter({} of {})", self.used.get(), self.allowed.get())
    }
}
