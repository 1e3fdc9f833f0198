//! Reads callgrind's output files.

use std::collections::BTreeMap;

/// The costs in one or more output files.
#[derive(Default)]
pub struct CallgrindCosts {
    /// Instructions by function, excluding the functions it calls.
    pub instructions: BTreeMap<String, f64>,
    /// Number of calls to the allocator.
    pub allocations: f64,
}

impl CallgrindCosts {
    /// Adds the costs in the text of one output file.
    pub(crate) fn add(&mut self, text: &str) {
        let mut names = BTreeMap::new();
        let (mut function, mut callee) = ("", "");
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            let number = |text: &str, index| {
                text.split(' ').nth(index).and_then(|field| field.parse().ok()).unwrap_or(0.0)
            };
            match line.split_once('=') {
                Some(("fn", reference)) => function = resolve(&mut names, reference),
                Some(("cfn", reference)) => callee = resolve(&mut names, reference),
                Some(("calls", fields)) => {
                    if callee.contains("__rust_alloc") {
                        self.allocations += number(fields, 0);
                    }
                    // The next line is the inclusive cost of the call.
                    lines.next();
                }
                _ if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) => {
                    *self.instructions.entry(function.to_owned()).or_default() += number(line, 1);
                }
                _ => {}
            }
        }
    }
}

/// Returns a function's name. The first reference to a function is `(7) name`, and later ones are `(7)`.
fn resolve<'a>(names: &mut BTreeMap<&'a str, &'a str>, reference: &'a str) -> &'a str {
    let (id, name) = reference.split_once(' ').unwrap_or((reference, ""));
    names.entry(id).or_insert(name)
}

#[cfg(test)]
mod tests {
    #[test]
    fn costs_of_calls_are_excluded_and_allocations_counted() {
        let mut costs = super::CallgrindCosts::default();
        costs.add("fn=(1) main\n3 10\ncfn=(2) __rust_alloc\ncalls=4 9\n* 900\n+1 5\nfn=(2)\n9 900\n");
        assert_eq!((costs.instructions["main"], costs.instructions["__rust_alloc"]), (15.0, 900.0));
        assert_eq!(costs.allocations, 4.0);
    }
}
