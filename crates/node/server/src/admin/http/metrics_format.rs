//! Content negotiation for `/metrics`: Prometheus text or OpenMetrics.

use axum::http::HeaderMap;
use dunlin_frontend::http::accept;
use std::fmt::Write as _;

/// Content type of the Prometheus text format, which every scraper supports.
const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Converts OpenMetrics text to the format that an `Accept` header prefers, and returns it with its content type.
/// That is Prometheus text unless the header requests OpenMetrics.
pub(super) fn negotiate(headers: &HeaderMap, open_metrics: String) -> (&'static str, String) {
    if accept::prefers(headers, OPEN_METRICS, &[TEXT]) {
        (OPEN_METRICS, open_metrics)
    } else {
        (TEXT, to_prometheus_text(&open_metrics))
    }
}

/// Converts OpenMetrics to Prometheus text, which has no units or end marker, and declares a counter's help
/// and type under its `_total` sample name.
fn to_prometheus_text(open_metrics: &str) -> String {
    let mut out = String::with_capacity(open_metrics.len());
    let mut help = "";
    for line in open_metrics.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ').map_or("", |(_, help)| help);
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
        {
            let total = if kind == "counter" { "_total" } else { "" };
            let _ = writeln!(out, "# HELP {name}{total} {help}\n# TYPE {name}{total} {kind}");
        } else if !line.starts_with('#') {
            out.push_str(line);
            out.push('\n');
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn negotiate(accept: &str, open_metrics: String) -> (&'static str, String) {
        let headers = HeaderMap::from_iter([(axum::http::header::ACCEPT, accept.parse().unwrap())]);
        super::negotiate(&headers, open_metrics)
    }

    #[test]
    fn format_follows_accept_header() {
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,\
                          text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for (accept, form) in [
            ("", TEXT),
            ("*/*", TEXT),
            ("text/html, text/plain", TEXT),
            ("text/plain;version=0.0.4", TEXT),
            ("text/plain, application/openmetrics-text; q=0.5", TEXT),
            ("application/openmetrics-text; q=0", TEXT),
            ("application/openmetrics-text; version=1.0.0", OPEN_METRICS),
            (prometheus, OPEN_METRICS),
        ] {
            assert_eq!(negotiate(accept, String::new()).0, form, "{accept}");
        }
    }

    #[test]
    fn counter_help_uses_total_suffix_in_text_format() {
        let open = "# HELP a_seconds A.\n# TYPE a_seconds histogram\n# UNIT a_seconds seconds\na_seconds_sum 0.5\n\
                    # HELP b B b.\n# TYPE b counter\nb_total{c=\"d\"} 1\n# EOF\n";
        assert_eq!(
            negotiate(TEXT, open.to_owned()).1,
            "# HELP a_seconds A.\n# TYPE a_seconds histogram\na_seconds_sum 0.5\n\
             # HELP b_total B b.\n# TYPE b_total counter\nb_total{c=\"d\"} 1\n"
        );
        assert_eq!(negotiate(OPEN_METRICS, open.to_owned()).1, open);
    }
}
