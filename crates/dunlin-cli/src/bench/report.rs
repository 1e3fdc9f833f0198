//! Formats benchmark results as text or JSON.

use super::plan::BenchPlan;
use super::stats::MixResult;
use dunlin_terminal::{StdoutError, outln, printable};
use hdrhistogram::Histogram;
use serde_json::{Map, Value, json};

const PERCENTILES: [(&str, f64); 4] = [("p50", 50.0), ("p95", 95.0), ("p99", 99.0), ("p999", 99.9)];

fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1000.0
}

/// Prints the results of one workload mix as text.
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn text(plan: &BenchPlan, outcome: &MixResult) -> Result<(), StdoutError> {
    let total = outcome.total();
    outln!(
        "{}: {:.0} operations/s at {} with {} clients, {} bytes, {} ({total} in {:.1} s)",
        outcome.mix.name(),
        total as f64 / outcome.seconds,
        plan.settings.consistency,
        plan.args.clients,
        plan.args.value_size,
        plan.args.durability,
        outcome.seconds
    )?;
    let served = plan.args.rate.map(|_| ("all, measured from send time", &outcome.served));
    for (label, histogram) in
        [("reads", &outcome.reads), ("writes", &outcome.writes)].into_iter().chain(served)
    {
        if !histogram.is_empty() {
            let figures: Vec<String> = PERCENTILES
                .iter()
                .map(|(name, p)| format!("{name} {:.0} us", micros(histogram.value_at_percentile(*p))))
                .collect();
            outln!("  {label}: {}, max {:.0} us", figures.join(", "), micros(histogram.max()))?;
        }
    }
    for (error, count) in &outcome.errors {
        outln!("  errors: {count} x {}", printable(error))?;
    }
    Ok(())
}

/// Returns the results of one workload mix as JSON.
pub fn json(outcome: &MixResult) -> Value {
    let side = |histogram: &Histogram<u64>| {
        let mut object = Map::new();
        object.insert("count".into(), histogram.len().into());
        for (name, p) in PERCENTILES {
            object.insert(format!("{name}_us"), micros(histogram.value_at_percentile(p)).into());
        }
        object.insert("max_us".into(), micros(histogram.max()).into());
        Value::Object(object)
    };
    json!({
        "mix": outcome.mix.name(),
        "seconds": outcome.seconds,
        "operations_per_second": outcome.total() as f64 / outcome.seconds,
        "reads": side(&outcome.reads),
        "writes": side(&outcome.writes),
        "served": side(&outcome.served),
        "errors": outcome.errors,
    })
}

/// Returns the run's settings and the results of all mixes as one JSON object.
pub fn summary(plan: &BenchPlan, mixes: &[Value]) -> Value {
    let args = &plan.args;
    json!({
        "clients": args.clients, "rate": args.rate, "pipeline": args.pipeline, "value_bytes": args.value_size,
        "keys": args.keys, "consistency": plan.settings.consistency.name(), "durability": args.durability,
        "table": plan.table.to_string(), "conflicts": args.table.is_none().then(|| args.conflicts.table_mode().name()),
        "hosts": plan.settings.hosts, "mixes": mixes,
    })
}
