//! Inputs of an expression that change from one execution to the next.

use crate::error::{PlanResult, invalid};
use crate::value::BoundValue;
use crate::value::build::OmittedFields;
use dunlin_types::Micros;
use dunlin_types::runtime::{Clock, Rng, SharedRuntime};
use std::cell::{Cell, OnceCell};
use std::fmt;
use std::sync::Arc;

/// Clock and random number generator for functions such as `now()` and `uuid()`. The server supplies them, so
/// this crate stays pure.
#[derive(Clone)]
pub struct FunctionSources {
    clock: Arc<dyn Clock>,
    rng: Arc<dyn Rng>,
}

impl FunctionSources {
    /// Creates sources backed by a node's runtime.
    pub fn new(runtime: SharedRuntime) -> FunctionSources {
        FunctionSources::from_parts(Arc::clone(&runtime) as Arc<dyn Clock>, runtime)
    }

    pub(crate) fn from_parts(clock: Arc<dyn Clock>, rng: Arc<dyn Rng>) -> FunctionSources {
        FunctionSources { clock, rng }
    }

    fn random(&self) -> [u8; 16] {
        let halves = [self.rng.random(), self.rng.random()];
        (u128::from(halves[0]) << 64 | u128::from(halves[1])).to_be_bytes()
    }
}

impl PartialEq for FunctionSources {
    fn eq(&self, other: &FunctionSources) -> bool {
        Arc::ptr_eq(&self.clock, &other.clock) && Arc::ptr_eq(&self.rng, &other.rng)
    }
}

impl fmt::Debug for FunctionSources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FunctionSources")
    }
}

/// Bound values, time and randomness for one execution of a statement.
#[derive(Debug)]
pub struct Environment<'a> {
    pub(crate) values: &'a [BoundValue],
    pub(crate) sources: Option<&'a FunctionSources>,
    pub(super) omitted: OmittedFields,
    now: OnceCell<Micros>,
    /// Number of `timeuuid` values generated so far.
    timeuuids: Cell<u64>,
}

impl<'a> Environment<'a> {
    /// Creates an environment with one value for each bind marker, in the order of the text. Without
    /// `sources`, functions such as `now()` fail.
    pub fn new(values: &'a [BoundValue], sources: Option<&'a FunctionSources>) -> Environment<'a> {
        Environment {
            values,
            sources,
            omitted: OmittedFields::default(),
            now: OnceCell::new(),
            timeuuids: Cell::new(0),
        }
    }

    fn required_sources(&self) -> PlanResult<&FunctionSources> {
        self.sources
            .ok_or_else(|| invalid("functions such as now() and uuid() can only be evaluated on a node"))
    }

    pub(super) fn random(&self) -> PlanResult<[u8; 16]> {
        Ok(self.required_sources()?.random())
    }

    /// Returns the statement's time. The clock is read once, so all calls in a statement see the same value.
    pub(super) fn now(&self) -> PlanResult<Micros> {
        let sources = self.required_sources()?;
        Ok(*self.now.get_or_init(|| sources.clock.wall()))
    }

    /// Returns the time for a new `timeuuid`, in units of 100 ns since 1970. It increases with each call, so
    /// the rows of a batch that are keyed by `now()` sort in the order of their statements.
    pub(super) fn next_tick(&self) -> PlanResult<u64> {
        let earlier = self.timeuuids.replace(self.timeuuids.get() + 1);
        Ok(self.now()?.0.saturating_mul(10).saturating_add(earlier))
    }
}
