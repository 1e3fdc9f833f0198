//! Evaluates the shipped alert rules against metrics scraped from real nodes.
//!
//! Rules wait for minutes or days, so the last two scrapes are extrapolated for `promtool test rules`:
//! counters keep their rate, ages that grew advance by one second per second, and all other values stay
//! constant.

use dunlin_tests::cluster::{LocalCluster, TIMEOUT, scrape};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../conf/prometheus/alerts.yaml");
const AGES: [&str; 4] = ["_age_seconds{", "_oldest_seconds{", "_lag_seconds{", "_uptime_seconds{"];

pub fn text() -> String {
    std::fs::read_to_string(RULES).expect("the rules")
}

/// One scrape of all nodes: the series that any rule mentions, labelled as Prometheus would label them.
pub struct Scrape(Instant, BTreeMap<String, f64>);

impl Scrape {
    pub fn of(cluster: &LocalCluster) -> Scrape {
        let (rules, mut series) = (text(), BTreeMap::new());
        for node in (1..).take_while(|node| cluster.dir.join(format!("n{node}")).exists()) {
            let scraped = match TcpStream::connect(("127.0.0.1", cluster.admin_port(node))) {
                Ok(_) => scrape(cluster, node) + "up 1",
                Err(_) => "up 0".to_owned(),
            };
            for (sample, value) in
                scraped.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
            {
                let (name, labels) = sample.split_once('{').unwrap_or((sample, "}"));
                if rules.contains(name) {
                    let mut value = value.parse::<f64>().expect("a number");
                    // promtool's clock starts at zero. A timestamp of zero means never.
                    if name.ends_with("_timestamp_seconds") && value > 0.0 {
                        value -= jiff::Timestamp::now().as_second() as f64;
                    }
                    series.insert(format!("{name}{{job=\"dunlin\",instance=\"n{node}\",{labels}"), value);
                }
            }
        }
        Scrape(Instant::now(), series)
    }
}

/// Returns the interval of samples and evaluations, in minutes, for a test of `minutes`. promtool's time is proportional
/// to their number.
fn step_minutes(minutes: u32) -> u32 {
    if minutes < 24 * 60 { 2 } else { 10 }
}

fn extrapolate(scrapes: &[Scrape], minutes: u32) -> Vec<Value> {
    let [.., before, last] = scrapes else { panic!("at least two scrapes are required") };
    let interval = step_minutes(minutes);
    let series = |(name, value): (&String, &f64)| {
        let grown = before.1.get(name).map_or(0.0, |before| (value - before).max(0.0));
        let per_second = if name.contains("_total{") {
            grown / (last.0 - before.0).as_secs_f64()
        } else {
            f64::from(grown > 0.0 && AGES.iter().any(|age| name.contains(age)))
        };
        let seen: Vec<String> =
            scrapes.iter().map(|scrape| scrape.1.get(name).unwrap_or(value).to_string()).collect();
        let (step, steps) = (per_second * f64::from(interval * 60), minutes / interval);
        json!({ "series": name, "values": format!("{} {value}+{step}x{steps}", seen.join(" ")) })
    };
    last.1.iter().map(series).collect()
}

/// Checks that, of the alerts selected by `matcher`, exactly `alerts` fire after `minutes`. The error is
/// promtool's output.
pub fn fire(scrapes: &[Scrape], minutes: u32, matcher: &str, alerts: &[&str]) -> Result<(), String> {
    let expected =
        alerts.iter().map(|alert| json!({ "labels": format!("{{alertname=\"{alert}\"}}"), "value": 1 }));
    let query = json!({
        "expr": format!("group by (alertname) (ALERTS{{alertstate=\"firing\", alertname{matcher}}})"),
        "eval_time": format!("{minutes}m"),
        "exp_samples": expected.collect::<Vec<_>>(),
    });
    let step = format!("{}m", step_minutes(minutes));
    let test = json!({ "interval": step, "input_series": extrapolate(scrapes, minutes), "promql_expr_test": [query] });
    let file = tempfile::NamedTempFile::new().expect("a file");
    let tests = json!({ "rule_files": [RULES], "evaluation_interval": step, "tests": [test] });
    std::fs::write(&file, format!("{tests:#}")).expect("the test file is written");
    let output =
        Command::new("promtool").args(["test", "rules"]).arg(file.path()).output().expect("promtool runs");
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}

/// Repeatedly scrapes before and after running `work`, until [`fire`] succeeds.
pub fn wait_for_alerts(
    cluster: &LocalCluster,
    minutes: u32,
    matcher: &str,
    alerts: &[&str],
    work: impl Fn(),
) {
    let deadline = Instant::now() + 2 * TIMEOUT;
    loop {
        let before = Scrape::of(cluster);
        work();
        // Ages have a resolution of one second.
        std::thread::sleep(Duration::from_millis(1100));
        let Err(said) = fire(&[before, Scrape::of(cluster)], minutes, matcher, alerts) else { return };
        assert!(Instant::now() < deadline, "{said}");
    }
}

/// Asserts that the cluster raises these alerts if its current behaviour continues for `minutes`.
pub fn raises(cluster: &LocalCluster, minutes: u32, alerts: &[&str], work: impl Fn()) {
    wait_for_alerts(cluster, minutes, &format!("=~\"{}\"", alerts.join("|")), alerts, work);
}
