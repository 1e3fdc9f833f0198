//! Dunlin's rates beside those of another store.

/// The part of a benchmark's results that the README has.
#[derive(Default)]
pub(crate) struct RunSummary {
    pub comparisons: Vec<Comparison>,
    /// Whole lines about the setup, with warnings if the figures need any.
    pub note: String,
}

/// The rates of Dunlin and of another store in one run.
pub(crate) struct Comparison {
    /// The name and version of the other store.
    pub store: String,
    /// The label of each workload, and Dunlin's median rate divided by the other's.
    pub ratios: Vec<(String, f64)>,
}

impl Comparison {
    /// Returns the ratio of a workload, or NaN if it was not measured.
    pub(crate) fn ratio(&self, label: &str) -> f64 {
        self.ratios.iter().find(|(own, _)| own == label).map_or(f64::NAN, |(_, ratio)| *ratio)
    }

    /// Returns the labels of the workloads in which the other store is faster.
    pub(crate) fn losses(&self) -> Vec<&str> {
        self.ratios.iter().filter(|(_, ratio)| is_loss(*ratio)).map(|(label, _)| label.as_str()).collect()
    }
}

/// Returns whether a ratio is less than 1 when it is rounded to two decimals.
fn is_loss(ratio: f64) -> bool {
    ratio < 0.995
}

/// Formats a ratio of rates: a loss is bold, and NaN is a dash.
pub(crate) fn ratio_cell(ratio: f64) -> String {
    match ratio {
        _ if ratio.is_nan() => "–".to_owned(),
        _ if is_loss(ratio) => format!("**{ratio:.2}**"),
        ..10.0 => format!("{ratio:.2}"),
        _ => format!("{ratio:.1}"),
    }
}

/// Returns one line that names every workload in which another store is faster.
pub(crate) fn describe_losses(comparisons: &[Comparison]) -> String {
    let describe = |of_store: &[Comparison]| {
        let losses = Vec::from_iter(of_store.iter().flat_map(Comparison::losses));
        (!losses.is_empty()).then(|| format!("to {} ({})", of_store[0].store, losses.join("; ")))
    };
    let lost = Vec::from_iter(comparisons.chunk_by(|a, b| a.store == b.store).filter_map(describe));
    if lost.is_empty() {
        return "Dunlin has the higher rate in every workload that was measured.\n".to_owned();
    }
    format!("**Dunlin loses** {}.\n", lost.join(", and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ratio_that_shows_as_less_than_one_is_a_loss() {
        let cells = [0.994, 0.996, 15.31, f64::NAN].map(ratio_cell);
        assert_eq!(cells, ["**0.99**", "1.00", "15.3", "–"]);
    }

    #[test]
    fn store_with_several_comparisons_is_named_once() {
        let lost = |label: &str| Comparison { store: "A".to_owned(), ratios: vec![(label.to_owned(), 0.5)] };
        assert_eq!(describe_losses(&[lost("put"), lost("search")]), "**Dunlin loses** to A (put; search).\n");
    }
}
