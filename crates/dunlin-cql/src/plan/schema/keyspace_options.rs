//! Validation of keyspace options.

use super::with::{self, SubOptions, boolean, check_options, config};
use crate::error::PlanResult;
use crate::statement::WithOption;
use dunlin_types::limits::{REPLICATION_FACTOR_MAX, REPLICATION_FACTORS_SUM_MAX};
use dunlin_types::schema::{KeyspaceDef, Replication};
use std::collections::BTreeMap;

const KEYSPACE_OPTIONS: [&str; 3] = ["replication", "sloppy_quorum", "durable_writes"];
const REPLICATION: &str = "replication must be {'class': 'SimpleStrategy', 'replication_factor': n} \
     or {'class': 'NetworkTopologyStrategy', 'data center': n, ...}";

pub(super) fn set_keyspace_options(def: &mut KeyspaceDef, options: Vec<WithOption>) -> PlanResult<()> {
    check_options(&options, &KEYSPACE_OPTIONS)?;
    for WithOption { name, value } in options {
        match (name.as_str(), value) {
            ("replication", value) => def.replication = replication(with::map(&name, value)?)?,
            ("sloppy_quorum", value) => def.sloppy_quorum = boolean(&name, value)?,
            (_, value) => def.durable_writes = boolean(&name, value)?,
        }
    }
    Ok(())
}

/// Parses the `replication` option. For `NetworkTopologyStrategy`, a `replication_factor` stays among the data
/// centers, together with any zeros that override it, because only the cluster knows what it expands to.
fn replication(mut options: SubOptions) -> PlanResult<Replication> {
    let class = with::class(&options).to_owned();
    options.remove("class");
    match (class.as_str(), options.get("replication_factor")) {
        ("SimpleStrategy", Some(count)) if options.len() == 1 => {
            factor("replication_factor", count, 1).map(Replication::Simple)
        }
        ("NetworkTopologyStrategy", default) => {
            let factors = options.iter().map(|(name, count)| Ok((name.clone(), factor(name, count, 0)?)));
            let mut factors: BTreeMap<String, u32> = factors.collect::<PlanResult<_>>()?;
            factors.retain(|_, count| *count > 0 || default.is_some());
            match factors.values().sum() {
                0 => Err(config(REPLICATION)),
                1..=REPLICATION_FACTORS_SUM_MAX => Ok(Replication::NetworkTopology(factors)),
                _ => Err(config(format!(
                    "a key can have at most {REPLICATION_FACTORS_SUM_MAX} replicas across all data centers"
                ))),
            }
        }
        _ => Err(config(REPLICATION)),
    }
}

fn factor(key: &str, count: &str, min: u32) -> PlanResult<u32> {
    count.parse().ok().filter(|n| (min..=REPLICATION_FACTOR_MAX).contains(n)).ok_or_else(|| {
        config(format!("the replica count for {key:?} must be between {min} and {REPLICATION_FACTOR_MAX}"))
    })
}
