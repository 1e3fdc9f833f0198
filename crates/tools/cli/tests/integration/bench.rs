//! Tests of `dunlin bench` against a real node.

use crate::scripted::{dunlin, outcome};
use crate::served::ServerProcess;

#[test]
fn context_mix_writes_four_times_after_each_read() {
    let node = ServerProcess::plain();
    let options = "bench --mix context --seconds 1 --clients 1 --keys 3 --format json --host";
    let arguments: Vec<_> = options.split(' ').chain([node.host.as_str()]).collect();
    let (status, out, err) = outcome(&dunlin(&arguments));
    assert_eq!(status, 0, "{out}{err}");
    let report: serde_json::Value = serde_json::from_str(&out).unwrap();
    let [reads, writes] = ["reads", "writes"].map(|kind| report["mixes"][0][kind]["count"].as_u64().unwrap());
    assert!((4 * (reads - 1)..=4 * reads).contains(&writes), "{report}");
}

#[test]
fn every_client_sends_once_even_if_the_measurement_has_ended() {
    let node = ServerProcess::plain();
    let options = "bench --mix context --seconds 0.000000001 --clients 3 --keys 3 --format json --host";
    let arguments: Vec<_> = options.split(' ').chain([node.host.as_str()]).collect();
    let (status, out, err) = outcome(&dunlin(&arguments));
    assert_eq!(status, 0, "{out}{err}");
    let report: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(report["mixes"][0]["reads"]["count"], 3, "{report}");
}
