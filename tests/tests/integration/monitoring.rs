//! Monitoring checks: every metric is documented, alerts and the dashboard use only existing metrics, and the
//! alert rules pass their tests. Checks that need `promtool` (Debian package prometheus) are skipped with a
//! notice if it is missing.

use dunlin_tests::cluster::{LocalCluster, scrape, statement, wait_until};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Environment variable that makes the test rewrite the table in docs/reference/metrics.md instead of comparing it.
const WRITE: &str = "DUNLIN_WRITE_DOCS";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/ is a subdirectory of the workspace")
        .to_owned()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Runs promtool, if installed, and panics with its output if it fails.
fn promtool(args: &[&str], input: &str) {
    if !dunlin_tests::tools::tool_available("promtool --version") {
        return;
    }
    let mut promtool = Command::new("promtool")
        .args(args)
        .current_dir(root())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool starts");
    promtool
        .stdin
        .take()
        .expect("stdin is piped")
        .write_all(input.as_bytes())
        .expect("promtool reads its input");
    let output = promtool.wait_with_output().expect("promtool exits");
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "promtool {}: {}", args.join(" "), String::from_utf8_lossy(&printed));
}

#[derive(Default)]
struct Metric {
    kind: String,
    help: String,
    labels: BTreeSet<String>,
}

/// Parses a scrape into metrics by name, with their help text, type and sample labels.
fn metrics(text: &str) -> BTreeMap<String, Metric> {
    let mut found: BTreeMap<String, Metric> = BTreeMap::new();
    let mut name = "";
    for line in text.lines() {
        if let Some((described, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            name = described;
            found.entry(name.to_owned()).or_default().help = help.trim_end_matches('.').to_owned();
        } else if let Some((_, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            found.entry(name.to_owned()).or_default().kind = kind.to_owned();
        } else if let Some((_, labels)) = line.split_once('{') {
            let names = labels.split("=\"").filter_map(|before| before.rsplit(['{', ',']).next());
            let names = names.filter(|label| !label.contains(['"', '}']) && *label != "le");
            found.entry(name.to_owned()).or_default().labels.extend(names.map(str::to_owned));
        }
    }
    found
}

/// Renders the metrics table of docs/reference/metrics.md.
fn table(metrics: &BTreeMap<String, Metric>) -> String {
    let mut table = "| metric | type | labels | unit | description |\n|---|---|---|---|---|\n".to_owned();
    for (name, Metric { kind, help, labels }) in metrics {
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        let base = name.strip_suffix("_total").unwrap_or(name);
        let unit = ["seconds", "bytes"].into_iter().find(|unit| base.ends_with(unit)).unwrap_or_default();
        let _ = writeln!(table, "| `{name}` | {kind} | {} | {unit} | {help} |", labels.join(", "));
    }
    table
}

/// Returns the metric names in the first column of docs/reference/metrics.md.
fn documented() -> BTreeSet<String> {
    let rows = read("docs/reference/metrics.md");
    rows.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next().map(str::to_owned)).collect()
}

#[test]
fn every_metric_is_documented() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(dir.path(), 3);
    // Some metrics appear only with an index, or after a repair.
    statement(cluster.client(1), "CREATE INDEX ON kv (value)").expect("a reply");
    wait_until("a repair reaches every replica", || cluster.nodetool(1, &["repair"]).status.success());

    let mut scraped = String::new();
    wait_until("clock skew and repair metrics appear", || {
        scraped = scrape(&cluster, 1);
        ["dunlin_clock_skew_seconds{", "dunlin_repaired_age_seconds{"]
            .iter()
            .all(|name| scraped.contains(name))
    });
    let (text, now) = (read("docs/reference/metrics.md"), table(&metrics(&scraped)));
    let (before, written) =
        text.split_at(text.find("| metric |").expect("docs/reference/metrics.md has its table"));
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(root().join("docs/reference/metrics.md"), format!("{before}{now}"))
            .expect("docs/reference/metrics.md is writable");
    } else {
        let new: Vec<&str> = now.lines().filter(|row| !written.lines().any(|old| old == *row)).collect();
        assert!(
            now == written,
            "docs/reference/metrics.md differs from a node's metrics; run with {WRITE}=1 to regenerate it: {new:#?}"
        );
    }
    promtool(&["check", "metrics"], &scraped);
    let bounded = "code consistency data_center file holder index lane operation peer priority reason rule table target task version worker";
    let labels: BTreeSet<String> = metrics(&scraped).into_values().flat_map(|metric| metric.labels).collect();
    assert_eq!(
        Vec::from_iter(labels).join(" "),
        bounded,
        "docs/reference/metrics.md must state the cardinality bound of every label"
    );
}

/// Returns the metric names mentioned in a text; histogram series are mapped to their base name.
fn named(text: &str) -> BTreeSet<String> {
    let tokens = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let metrics = tokens.filter(|token| token.starts_with("dunlin_") || token.starts_with("process_"));
    let base = |token: &str| {
        let series = ["_bucket", "_sum", "_count"].into_iter().find_map(|series| token.strip_suffix(series));
        series.unwrap_or(token).to_owned()
    };
    metrics.map(base).collect()
}

#[test]
fn alerts_and_dashboard_use_only_existing_metrics() {
    let documented = documented();
    assert!(documented.len() > 50, "docs/reference/metrics.md has its table");
    for file in
        ["conf/prometheus/alerts.yaml", "conf/prometheus/alerts_test.yaml", "conf/grafana/dunlin.json"]
    {
        let unknown: Vec<String> = named(&read(file)).difference(&documented).cloned().collect();
        assert!(unknown.is_empty(), "{file} uses unknown metrics: {unknown:?}");
    }
    serde_json::from_str::<serde_json::Value>(&read("conf/grafana/dunlin.json"))
        .expect("the dashboard is valid JSON");
}

#[test]
fn every_alert_is_explained_and_tested() {
    let (rules, tests, docs) = (
        read("conf/prometheus/alerts.yaml"),
        read("conf/prometheus/alerts_test.yaml"),
        read("docs/operating/alerts.md"),
    );
    let of = |key| rules.lines().filter_map(move |line| line.trim().strip_prefix(key));
    let alerts: Vec<&str> = of("- alert: ").collect();
    let links: Vec<&str> = of("runbook_url: docs/operating/alerts.md#").collect();
    assert!(alerts.len() > 10 && links.len() == alerts.len(), "each alert has a runbook link");
    for alert in alerts {
        assert!(docs.contains(alert), "docs/operating/alerts.md does not explain {alert}");
        assert!(tests.contains(alert), "alerts_test.yaml does not test {alert}");
    }
    let anchors: BTreeSet<String> =
        docs.lines().filter_map(|line| line.strip_prefix("## ")).map(str::to_lowercase).collect();
    for link in &links {
        assert!(anchors.contains(*link), "docs/operating/alerts.md has no heading {link}");
    }
    promtool(&["check", "rules", "conf/prometheus/alerts.yaml"], "");
    promtool(&["test", "rules", "conf/prometheus/alerts_test.yaml"], "");
}
