//! The measurements of a run.

use crate::stats::Measurements;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// All that is needed to write the pages.
#[derive(Serialize, Deserialize)]
pub(super) struct StoresRun {
    pub machine: String,
    pub rounds: u16,
    /// Duration of a measurement, unless it reaches its limit of overwrites first.
    pub seconds: f64,
    /// Dunlin, followed by the other stores.
    pub stores: [StoreResults; 3],
}

/// The measurements of one store.
#[derive(Serialize, Deserialize)]
pub(super) struct StoreResults {
    /// The name, and for another store than Dunlin the version.
    pub name: String,
    /// By the label of the workload, and then by the name of the route.
    pub workloads: BTreeMap<String, BTreeMap<String, RouteResults>>,
}

/// The measurements of one workload by one route. Rates and times are those of the requests that succeeded.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct RouteResults {
    /// Requests per second.
    pub rate: Measurements,
    pub p99_ms: Measurements,
    /// CPU time per request of all servers, and of the generator.
    pub server_cpu_us: Measurements,
    pub generator_cpu_us: Measurements,
    /// Number of the requests that failed in all rounds.
    pub failed: u64,
}

impl StoreResults {
    pub(super) fn new(name: String) -> StoreResults {
        StoreResults { name, workloads: BTreeMap::new() }
    }

    /// Returns the measurements of a workload by a route, which are empty at first.
    pub(super) fn route_mut(&mut self, label: &str, route: &str) -> &mut RouteResults {
        self.workloads.entry(label.to_owned()).or_default().entry(route.to_owned()).or_default()
    }

    /// Returns the measurements of the route with the highest median rate. They are empty if the workload has not run.
    pub(super) fn fastest(&self, label: &str) -> RouteResults {
        let routes = self.workloads.get(label).into_iter().flat_map(BTreeMap::values);
        routes
            .max_by(|one, other| one.rate.median().total_cmp(&other.rate.median()))
            .cloned()
            .unwrap_or_default()
    }
}
