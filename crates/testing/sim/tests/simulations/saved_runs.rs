//! Tests of history files: loading, checking, saving and exporting them.

use dunlin_check::oracle::Rule;
use dunlin_sim::real::{JepsenFormat, SavedRun};

/// A valid history: two writes of one key, the second superseding the first, each read back; and a third
/// write with an unknown outcome.
const VALID: &str = r#"{"terms":{"mode":"siblings","copies":[3,0],"disks_lost":0,"sloppy":false,"clocks_apart":0,"in_real_time":true}}
{"write":[0,{"key":7,"basis":"upsert","level":"Quorum","invoked":10,"outcome":{"acknowledged":20}}]}
{"write":[1,{"key":7,"basis":{"context":{"shown":[0],"at":40}},"level":"One","invoked":50,"outcome":{"acknowledged":60}}]}
{"write":[2,{"key":7,"basis":{"context":{"shown":[0],"at":40}},"level":"Quorum","invoked":70,"outcome":"unknown"}]}
{"read":{"key":7,"level":"Quorum","invoked":30,"completed":40,"values":["w0"]}}
{"read":{"key":7,"level":"All","invoked":90,"completed":95,"values":["w1"]}}
{"note":{"at":65,"text":"kill -9 n3"}}
{"end":[7,["w1"]]}
{"register":{"partition":1,"invoked":5,"conditions":[[0,"absent"]],"writes":[[0,8]],"responses":[[6,"unknown"],[9,{"applied":77}]]}}
{"counter":{"counter":1,"action":{"increment":3},"level":"Quorum","center":0,"invoked":5,"outcome":"unknown"}}
"#;

fn violated_rules(text: &str) -> Vec<Rule> {
    let run = SavedRun::load(text.as_bytes()).expect("the history is well formed");
    run.record.check().0.into_iter().map(|violation| violation.rule).collect()
}

#[test]
fn missing_acknowledged_write_is_reported() {
    assert_eq!(violated_rules(VALID), []);
    let unread = VALID.replace(r#""values":["w0"]"#, r#""values":[]"#);
    assert_eq!(violated_rules(&unread), [Rule::QUORUM_VISIBILITY]);
    let lost = VALID.replace(r#"[7,["w1"]]"#, "[7,[]]");
    assert_eq!(violated_rules(&lost), [Rule::ACKNOWLEDGED_WRITE_LOST, Rule::MONOTONIC_READS]);
}

#[test]
fn record_round_trips() {
    let mut saved = Vec::new();
    SavedRun::load(VALID.as_bytes()).unwrap().save(&mut saved).unwrap();
    let mut again = Vec::new();
    SavedRun::load(saved.as_slice()).unwrap().save(&mut again).unwrap();
    assert_eq!(String::from_utf8(saved), String::from_utf8(again.clone()));
    let serial = SavedRun::load(again.as_slice()).unwrap().serial;
    assert_eq!((serial.registers.len(), serial.counters.len()), (1, 1));
}

#[test]
fn invalid_line_is_reported_with_its_number() {
    for (from, to, says) in [
        ("[1,{", "[4,{", "line 3: found write 4, expected write 1"),
        ("\"completed\":40", "\"completed\":4", "line 5: the read completed before"),
        ("{\"note\"", "{\"rumour\"", "line 7: unknown variant"),
        ("{\"terms\"", "\n{\"terms\"", "line 1: "),
        ("[9,{", "[2,{", "line 9: the operation's times are out of order"),
        ("\"increment\":3", "\"increment\":64", "line 10: an increment's exponent"),
    ] {
        let error = SavedRun::load(VALID.replace(from, to).as_bytes()).unwrap_err();
        assert!(format!("{error:#}").contains(says), "{error:#}");
    }
}

const HISTORY: &str = r#"{"terms":{"mode":"siblings","copies":[3,0],"disks_lost":0,"sloppy":false,"clocks_apart":0,"in_real_time":true}}
{"write":[0,{"key":7,"basis":"upsert","level":"Quorum","invoked":10,"outcome":{"acknowledged":30}}]}
{"write":[1,{"key":7,"basis":"upsert","level":"One","invoked":20,"outcome":"unknown"}]}
{"write":[2,{"key":7,"basis":"upsert","level":"One","is_delete":true,"invoked":50,"outcome":"not_applied"}]}
{"read":{"key":7,"level":"All","invoked":30,"completed":40,"values":["w1","w0"]}}"#;

fn exported(format: JepsenFormat) -> String {
    let mut out = Vec::new();
    let run = SavedRun::load(HISTORY.as_bytes()).expect("the history is well formed");
    run.export(format, &mut out).expect("writing to memory succeeds");
    String::from_utf8(out).expect("the export is text")
}

#[test]
fn events_are_exported_in_time_order() {
    let expected = "\
{:index 0 :time 10 :process 0 :type :invoke :f :write :value [7 0] :level :QUORUM}
{:index 1 :time 20 :process 1 :type :invoke :f :write :value [7 1] :level :ONE}
{:index 2 :time 20 :process 1 :type :info :f :write :value [7 1] :level :ONE}
{:index 3 :time 30 :process 3 :type :invoke :f :read :value [7 nil] :level :ALL}
{:index 4 :time 30 :process 0 :type :ok :f :write :value [7 0] :level :QUORUM}
{:index 5 :time 40 :process 3 :type :ok :f :read :value [7 #{0 1}] :level :ALL}
{:index 6 :time 50 :process 2 :type :invoke :f :write :value [7 nil] :level :ONE}
{:index 7 :time 50 :process 2 :type :fail :f :write :value [7 nil] :level :ONE}
";
    assert_eq!(exported(JepsenFormat::Register), expected);
    let elle = exported(JepsenFormat::Elle);
    assert!(
        elle.contains(":f :txn :value [[:w 7 0]]") && elle.contains(":f :txn :value [[:r 7 nil]]"),
        "{elle}"
    );
}
