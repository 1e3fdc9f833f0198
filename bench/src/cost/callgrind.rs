//! Reads callgrind's output, in which every call stack has its own cost, and sums it by stage.

use crate::stages;
use anyhow::{Context, Result};
use std::collections::BTreeMap;

/// Options of valgrind for such output. Callers beyond the number that is given here are not seen.
pub(super) const OPTIONS: &str =
    "--tool=callgrind --separate-callers=60 --separate-recs=1 --compress-mangled=yes --dump-line=no";

/// Parts of the names of functions whose work follows the time, and not the requests. `$` stands for a name's end.
/// They are not counted, nor is anything that they call.
const BACKGROUND: &[&str] = &[
    "membership::gossip",
    "membership::handler",
    "membership::shared",
    "membership::time_keeper",
    "MembershipMessage",
    "TombstonePurger",
    "exchange::schedule",
    "StatusReporter",
    "worker_ports::run",
    "AuditWriter",
    "Validity::of",
    "update_keys",
    "Engine>::maintenance",
    "recovery::run",
    // This samples a number of requests in each second.
    "RequestSampler::sample$",
];

/// The classification of a function, or of a stack of functions.
#[derive(Clone, Copy, Default)]
struct Attribution {
    is_background: bool,
    stage: Option<&'static str>,
}

impl Attribution {
    fn of_function(name: &str) -> Attribution {
        let terminated = format!("{name}$");
        let is_background = BACKGROUND.iter().any(|part| terminated.contains(part));
        Attribution { is_background, stage: stages::of_function(name) }
    }

    fn called_by(self, caller: Attribution) -> Attribution {
        Attribution {
            is_background: self.is_background || caller.is_background,
            stage: self.stage.or(caller.stage),
        }
    }
}

/// Returns the instructions of each stage in an output file.
pub(super) fn instructions_by_stage(text: &str) -> Result<BTreeMap<&'static str, f64>> {
    let mut instructions = BTreeMap::new();
    let mut known = BTreeMap::new();
    let mut current = Attribution::default();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        match line.split_once('=') {
            Some(("fn", reference)) => current = resolve(&mut known, reference)?,
            Some(("cfn", reference)) => drop(resolve(&mut known, reference)?),
            // The next line is the inclusive cost of the call.
            Some(("calls", _)) => drop(lines.next()),
            _ if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) => {
                let count: f64 = line.split_whitespace().nth(1).map_or(Ok(0.0), str::parse)?;
                if !current.is_background {
                    *instructions.entry(current.stage.unwrap_or(stages::SCHEDULER)).or_default() += count;
                }
            }
            _ => {}
        }
    }
    Ok(instructions)
}

/// Looks up a reference such as `(7)`. The first one also has a definition: `(7) name` for a function, or
/// `(7) (2)'(5)` for a stack, with its innermost function first.
fn resolve<'a>(known: &mut BTreeMap<&'a str, Attribution>, reference: &'a str) -> Result<Attribution> {
    let look_up =
        |id: &str| known.get(id).copied().with_context(|| format!("callgrind has not defined {id}"));
    let Some((id, definition)) = reference.split_once(' ') else { return look_up(reference) };

    let is_stack = definition
        .strip_prefix('(')
        .is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    let attribution = if is_stack {
        let mut callers = definition.split('\'');
        callers.try_fold(Attribution::default(), |callee, id| {
            look_up(id).map(|caller| callee.called_by(caller))
        })?
    } else {
        Attribution::of_function(definition)
    };
    known.insert(id, attribution);
    Ok(attribution)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_belong_to_the_innermost_stage_unless_background_work_has_called_it() {
        let lines = [
            "fn=(1) (below main)",
            "fn=(2) dunlin_query::execute",
            "fn=(3) dunlin_storage::read",
            "fn=(4) memcpy",
            "fn=(5) dunlin_repair::purge::TombstonePurger::run",
            "fn=(6) (2)'(1)\n0 10",
            "cfn=(7) (4)'(3)'(2)'(1)\ncalls=2 0\n0 200",
            "fn=(7)\n0 200",
            "fn=(8) (4)'(3)'(5)'(1)\n0 3000",
            "fn=(9) (4)'(1)\n0 4\ntotals: 3214",
        ];
        let expected = [("execution", 10.0), ("storage", 200.0), (stages::SCHEDULER, 4.0)];
        assert_eq!(instructions_by_stage(&lines.join("\n")).unwrap(), expected.into());
    }
}
