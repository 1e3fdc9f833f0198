//! Tests of the check that every warning of a node has a fault that explains it.

use dunlin_check::oracle::Rule;
use dunlin_peers::store::StoreError;
use dunlin_sim::log_check::WarningCollector;
use dunlin_testkit::executor::SimWorld;
use dunlin_types::time::{Nanos, SECOND};

fn violated_rules(injected: &[&str], healed: Option<Nanos>) -> Vec<Rule> {
    let warnings = WarningCollector::default();
    warnings.collect(|| {
        tracing::info!("all is well");
        tracing::warn!(path = "a", "failed to write hints to disk");
    });
    let found = warnings.violations(|fault| injected.contains(&fault), healed);
    found.into_iter().map(|violation| violation.rule).collect()
}

#[test]
fn warnings_are_collected_in_every_run() {
    assert_eq!(violated_rules(&[], None), [Rule::UNEXPECTED_WARNING]);
    assert_eq!(violated_rules(&[], None), [Rule::UNEXPECTED_WARNING]);
}

#[test]
fn warning_is_a_violation_unless_a_fault_explains_it() {
    assert_eq!(violated_rules(&["full-disk"], None), []);
    assert_eq!(violated_rules(&["split"], None), [Rule::UNEXPECTED_WARNING]);
    let warnings = WarningCollector::default();
    warnings.collect(|| tracing::error!("something new"));
    assert_eq!(warnings.violations(|_| true, None).len(), 1);
}

#[test]
fn pause_explains_a_failed_write_only_if_the_store_was_overloaded() {
    for (error, violations) in [(StoreError::Overloaded, 0), (StoreError::Stopping, 1)] {
        let warnings = WarningCollector::default();
        warnings.collect(|| tracing::warn!(%error, "failed to write system/runs"));
        assert_eq!(warnings.violations(|fault| fault == "pause", None).len(), violations);
    }
}

#[test]
fn late_warning_is_not_excused_by_a_later_end_of_faults() {
    let (world, warnings) = (SimWorld::new(1), WarningCollector::default());
    let clock = world.clone();
    world.spawn_on_driver("late warning", async move {
        clock.sleep(100 * SECOND).await;
        tracing::warn!("failed to write hints to disk");
    });
    warnings.collect(|| world.run(200 * SECOND, || false));
    world.close();
    for (healed, violations) in [(50 * SECOND, 0), (30 * SECOND, 1)] {
        warnings.mark_late(Some(healed));
        assert_eq!(warnings.violations(|_| true, Some(200 * SECOND)).len(), violations);
    }
}
