//! Runs a list of named steps, continuing after failures, and prints a summary.

use anyhow::{Result, ensure};
use std::time::Instant;

/// A named step.
pub type NamedStep<'a> = (&'static str, &'a dyn Fn() -> Result<()>);

/// Selection of steps by name.
#[derive(clap::Args, Default)]
pub struct StepFilter {
    /// Run only these steps
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    only: Vec<String>,
    /// Do not run these steps
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    skip: Vec<String>,
    /// Print the names of the selected steps instead of running them
    #[arg(long)]
    list: bool,
}

impl StepFilter {
    /// Runs the selected steps in order. Fails at the end if any of them failed.
    pub(crate) fn run(&self, steps: &[NamedStep<'_>]) -> Result<()> {
        let names: Vec<&str> = steps.iter().map(|(name, _)| *name).collect();
        for name in self.only.iter().chain(&self.skip) {
            ensure!(
                names.contains(&name.as_str()),
                "unknown step {name}; the steps are {}",
                names.join(", ")
            );
        }
        let selected = steps.iter().filter(|(name, _)| self.selects(name));
        if self.list {
            for (name, _) in selected {
                println!("{name}");
            }
            return Ok(());
        }
        let (mut summary, mut failed) = (Vec::new(), Vec::new());
        for (name, step) in selected {
            println!("\n=== {name}");
            let start = Instant::now();
            let outcome = step().map_or_else(
                |error| {
                    failed.push(*name);
                    format!("FAILED: {error:#}")
                },
                |()| "passed".to_owned(),
            );
            let line = format!("{name:<18}{:>6} s  {outcome}", start.elapsed().as_secs());
            println!("{line}");
            summary.extend(line.lines().next().map(str::to_owned));
        }
        println!("\n=== summary\n{}", summary.join("\n"));
        ensure!(failed.is_empty(), "failed steps: {}", failed.join(", "));
        Ok(())
    }

    fn selects(&self, step: &str) -> bool {
        let contains = |names: &[String]| names.iter().any(|name| name == step);
        (self.only.is_empty() || contains(&self.only)) && !contains(&self.skip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn failed_step_does_not_stop_later_steps() {
        let ran = Cell::new(false);
        let second = || {
            ran.set(true);
            Ok(())
        };
        let result =
            StepFilter::default().run(&[("first", &|| anyhow::bail!("broken")), ("second", &second)]);
        assert_eq!(result.unwrap_err().to_string(), "failed steps: first");
        assert!(ran.get());
    }

    #[test]
    fn steps_are_selected_by_known_names() {
        let steps: [NamedStep<'_>; 2] = [("good", &|| Ok(())), ("bad", &|| anyhow::bail!("broken"))];
        let names = |name: &str| vec![name.to_owned()];
        assert!(StepFilter { only: names("good"), ..StepFilter::default() }.run(&steps).is_ok());
        assert!(StepFilter { skip: names("bad"), ..StepFilter::default() }.run(&steps).is_ok());
        assert!(StepFilter { only: names("typo"), ..StepFilter::default() }.run(&steps).is_err());
    }
}
