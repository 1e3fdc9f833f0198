//! One store's turn in a round.

use super::results::{RouteResults, StoreResults};
use super::store::{Route, Store, StoreWorkload, ValueSize};
use crate::data::random_bytes;
use crate::generator::{Exchange, Generator};
use crate::system::{cpu_time, has_busy_thread};
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use xtask::process::sleep;

/// Servers are idle if this many samples in a row find none of their threads busy.
const IDLE_SAMPLES: usize = 5;
const SAMPLE_SECONDS: f64 = 0.02;
/// Number of samples after which a measurement begins although the servers are busy.
const SAMPLES_MAX: usize = 250;

/// Measures the workloads of one size by every route on new servers, for up to `duration` each, and adds to `results`.
pub(super) fn all_workloads(
    store: &dyn Store,
    size: ValueSize,
    duration: Duration,
    results: &mut StoreResults,
) -> Result<()> {
    let values = random_bytes(size.keys * size.bytes)?;
    let exchanges = |route: &Route| {
        let encode = |(key, value)| (route.encode)(&format!("key{:07}-{key:04}", size.bytes), value);
        Vec::from_iter(values.chunks(size.bytes).enumerate().map(encode))
    };

    let route = &store.routes(StoreWorkload { is_put: true, size, clients: size.fill_clients })?[0];
    let mut generator = Generator::connect(&route.addresses, size.fill_clients)?;
    generator.run_once(&exchanges(route)).context("cannot create the keys")?;

    for workload in StoreWorkload::of_size(size) {
        let label = workload.label();
        for route in store.routes(workload)? {
            let results = results.route_mut(&label, route.name);
            measure(&store.pids(), workload, &route, &exchanges(&route), duration, results)
                .with_context(|| format!("{label}, by {}", route.name))?;
        }
    }
    Ok(())
}

/// Warms up new connections with at most one request for each key, and then adds one measurement to `results`.
fn measure(
    pids: &[u32],
    workload: StoreWorkload,
    route: &Route,
    exchanges: &[Exchange],
    duration: Duration,
    results: &mut RouteResults,
) -> Result<()> {
    wait_until_idle(pids)?;
    let mut generator = Generator::connect(&route.addresses, workload.clients)?;
    generator.run(exchanges, duration / 4, 1)?;

    let passes_max = if workload.is_put { workload.size.overwrites_max } else { usize::MAX };
    let run = || generator.run(exchanges, duration, passes_max);
    let ((load, generator_us), server_us) = cpu_time(pids, || cpu_time(&[std::process::id()], run))?;
    ensure!(load.succeeded() > 0, "every request failed: {}", load.last_failure);
    if load.failed > 0 {
        eprintln!("{}: {} requests failed: {}", workload.label(), load.failed, load.last_failure);
    }

    results.rate.push(load.rate);
    results.p99_ms.push(load.latencies_ms.percentile(99));
    results.server_cpu_us.push(server_us / load.succeeded() as f64);
    results.generator_cpu_us.push(generator_us / load.succeeded() as f64);
    results.failed += load.failed;
    Ok(())
}

/// Waits for the work that the last workload has left behind, such as flushes.
fn wait_until_idle(pids: &[u32]) -> Result<()> {
    let mut idle_samples = 0;
    for _ in 0..SAMPLES_MAX {
        sleep(SAMPLE_SECONDS);
        idle_samples = if has_busy_thread(pids)? { 0 } else { idle_samples + 1 };
        if idle_samples == IDLE_SAMPLES {
            break;
        }
    }
    Ok(())
}
