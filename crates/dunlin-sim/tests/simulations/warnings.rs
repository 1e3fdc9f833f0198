//! Tests of the check that every warning of a node has a fault that explains it.

use dunlin_check::oracle::Rule;
use dunlin_sim::log_check::WarningCollector;
use dunlin_types::time::Nanos;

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
    assert_eq!(violated_rules(&[], None), [Rule::UnexpectedWarning]);
    assert_eq!(violated_rules(&[], None), [Rule::UnexpectedWarning]);
}

#[test]
fn warning_is_a_violation_unless_a_fault_explains_it() {
    assert_eq!(violated_rules(&["full-disk"], None), []);
    assert_eq!(violated_rules(&["split"], None), [Rule::UnexpectedWarning]);
    let warnings = WarningCollector::default();
    warnings.collect(|| tracing::error!("something new"));
    assert_eq!(warnings.violations(|_| true, None).len(), 1);
}
