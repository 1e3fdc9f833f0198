//! Answers as text for people.

mod clients;
mod explain;
mod hearing;
mod hints;
mod names;
mod plan;
mod repair;
mod ring;
mod status;
mod storage;
pub(crate) mod tasks;
mod traffic;
mod versions;

use crate::args::{HintsVerb, Verb};
use crate::hints::Waited;
use crate::http::read;
use bytesize::ByteSize;
use comfy_table::{Table, presets};
use dunlin_admin::{Endpoint, Endpoints, LoggingLevel, Setting, Sstables, Staged, Version};
use dunlin_terminal::printable;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt::Write as _;

/// Ends of names that say in what their values are counted.
const UNITS: [&str; 3] = ["_bytes", "_s", "_us"];

/// What is said of a change that has come about.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Done {
    /// In words.
    pub done: String,
}

/// Text that ends in a newline. Whatever names the node gives, none of them steers a terminal.
pub fn text(verb: &Verb, answer: &Value) -> anyhow::Result<String> {
    Ok(rendered(verb, answer)?.lines().map(|line| printable(line) + "\n").collect())
}

fn rendered(verb: &Verb, answer: &Value) -> anyhow::Result<String> {
    Ok(match verb {
        Verb::Status => status::text(&read(answer)?),
        Verb::Failuredetector => hearing::text(&read(answer)?),
        Verb::Selftest(_) => read::<dunlin_check::real::Report>(answer)?.to_string(),
        Verb::Tasks { cancel: None } => tasks::text(&read(answer)?),
        Verb::Tasks { cancel: Some(id) } => format!("task {id} ends at its next step\n"),
        Verb::Ring => ring::text(&read(answer)?),
        Verb::Listsnapshots => storage::snapshots(&read(answer)?),
        Verb::Snapshot { cluster: true, .. } => storage::taken_everywhere(&read(answer)?),
        Verb::Snapshot { .. } => storage::taken(&read(answer)?),
        Verb::Verify { .. } => storage::verified(&read(answer)?),
        Verb::Scrub { data_dir: None, .. } => storage::scrubbed(&read(answer)?),
        Verb::Hints { verb: Some(HintsVerb::Wait { .. }) } => {
            let Waited { waited_for } = read(answer)?;
            format!("{waited_for} hints waited for, all of them gone\n")
        }
        Verb::Hints { .. } | Verb::Listpendinghints => hints::text(&read(answer)?),
        Verb::Repair(what) if what.cancel => repair::cancelled(read(answer)?),
        Verb::Repair(_) => repair::text(&read(answer)?),
        Verb::Plan { .. } => plan::text(&read(answer)?),
        Verb::Wait { .. } | Verb::Join { .. } | Verb::Replace { .. } | Verb::Stopdaemon => {
            read::<Done>(answer)?.done + "\n"
        }
        Verb::Setlogginglevel { .. } => {
            let LoggingLevel { level, was } = read(answer)?;
            format!("log.level is {level}, and was {was}\n")
        }
        Verb::Decommission { .. } | Verb::Removenode { .. } => match read::<Done>(answer) {
            Ok(Done { done }) => done + "\n",
            Err(_) => begun(&read(answer)?),
        },
        Verb::Abort { .. } => format!("the change of {} is taken back\n", read::<Staged>(answer)?.name),
        Verb::Config { verb: None } => toml(answer),
        Verb::Config { .. } => setting(&read(answer)?),
        Verb::Version { all: true } => versions::text(&read(answer)?)?,
        Verb::Version { .. } => read::<Version>(answer)?.version + "\n",
        Verb::Clientstats => clients::text(&read(answer)?),
        Verb::Toppartitions { .. } => traffic::partitions(&read(answer)?),
        Verb::Proxyhistograms => traffic::proxy(&read(answer)?),
        Verb::Tablehistograms { .. } => traffic::table(&read(answer)?),
        Verb::Explain(_) => explain::text(&read(answer)?),
        Verb::Getendpoints(_) => read::<Endpoints>(answer)?.endpoints.iter().map(line).collect(),
        Verb::Getsstables(_) => {
            read::<Sstables>(answer)?.sstables.iter().map(|path| printable(path) + "\n").collect()
        }
        _ => tree(names::for_people(verb.name(), answer).as_ref().unwrap_or(answer), 0),
    })
}

/// Sections of keys as TOML: its texts, numbers and lists are written as in JSON.
fn toml(answer: &Value) -> String {
    let mut out = String::new();
    for (section, keys) in answer.as_object().into_iter().flatten() {
        let _ = writeln!(out, "{}[{section}]", if out.is_empty() { "" } else { "\n" });
        for (key, value) in keys.as_object().into_iter().flatten() {
            let _ = writeln!(out, "{key} = {value}");
        }
    }
    out
}

fn setting(Setting { key, value, was, live }: &Setting) -> String {
    let remark = match (was, live) {
        (Some(was), _) => {
            format!("was {was}; until SIGHUP or a restart, so put it in the configuration file too")
        }
        (None, true) => "`nodetool config set` changes it at once".to_owned(),
        (None, false) => "a change needs the configuration file and a restart".to_owned(),
    };
    format!("{key} = {value}  # {remark}\n")
}

/// What becomes of a change that nobody waits for.
fn begun(Staged { name, .. }: &Staged) -> String {
    format!(
        "{name} is leaving the cluster: the others copy what it holds, or held, first\n\
         `nodetool status` shows how far it is, `nodetool wait` returns when it is done, `nodetool abort {name}` takes it back\n"
    )
}

/// The address first, for scripts that want no more.
fn line(Endpoint { address, name, up, host_id, rack }: &Endpoint) -> String {
    let known = |text: &Option<String>| text.as_deref().map_or("-".to_owned(), printable);
    let (name, host_id, up) = (printable(name), printable(host_id), if *up { "yes" } else { "no" });
    format!("{}  host_id={host_id}  name={name}  rack={}  up={up}\n", known(address), known(rack))
}

/// Objects as aligned `name : value` lines, lists of objects as tables, nested ones indented.
fn tree(value: &Value, depth: usize) -> String {
    let pad = "  ".repeat(depth);
    let mut out = String::new();
    match value {
        Value::Object(map) => {
            let width = map.iter().map(|(name, value)| label(name, value).len()).max().unwrap_or(0);
            for (name, value) in map {
                match value {
                    Value::Object(inner) if !inner.is_empty() => {
                        let _ = write!(out, "{pad}{name}:\n{}", tree(value, depth + 1));
                    }
                    Value::Array(list) if !list.is_empty() && list.iter().all(Value::is_object) => {
                        let _ = writeln!(out, "{pad}{name}:\n{}", table(list, &pad));
                    }
                    _ => {
                        let _ = writeln!(out, "{pad}{:width$} : {}", label(name, value), named(name, value));
                    }
                }
            }
        }
        Value::Array(list) if !list.is_empty() && list.iter().all(Value::is_object) => {
            out = table(list, &pad) + "\n"
        }
        other => {
            let _ = writeln!(out, "{pad}{}", cell(other));
        }
    }
    out
}

fn table(list: &[Value], pad: &str) -> String {
    let mut columns: Vec<&String> = Vec::new();
    for row in list {
        for name in row.as_object().into_iter().flat_map(|map| map.keys()) {
            if !columns.contains(&name) {
                columns.push(name);
            }
        }
    }
    // What a row is about comes first; the rest is in the order of the alphabet.
    let subjects = ["name", "node", "peer", "table", "task", "target", "pool name", "snapshot name"];
    columns.sort_by_key(|name| !subjects.contains(&name.to_lowercase().as_str()));
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(columns.iter().map(|name| {
        // The unit goes with the values that have it.
        let units = list.iter().map(|row| label(name, &row[name.as_str()]));
        units.min_by_key(|label| label.len()).unwrap_or(name).to_owned()
    }));
    for row in list {
        table.add_row(columns.iter().map(|c| named(c, &row[c.as_str()])));
    }
    lines(&mut table).lines().map(|line| format!("{pad}{line}")).collect::<Vec<_>>().join("\n")
}

/// A table's lines, two spaces between columns and none at their ends.
pub(crate) fn lines(table: &mut Table) -> String {
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.to_string().lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

/// A name without the unit that its value shows.
fn label<'a>(name: &'a str, value: &Value) -> &'a str {
    let with_unit = UNITS.into_iter().find_map(|unit| name.strip_suffix(unit));
    with_unit.filter(|_| value.is_number()).unwrap_or(name)
}

/// A value whose name gives its unit.
fn named(name: &str, value: &Value) -> String {
    match (value.as_u64(), value.as_f64()) {
        (Some(bytes), _) if name.ends_with("bytes") || name == "Bytes" => size(bytes),
        (_, Some(seconds)) if name.ends_with("_s") => age(seconds.max(0.0) as u64),
        (_, Some(micros)) if name.ends_with("_us") => duration_us(micros),
        _ => cell(value),
    }
}

/// Microseconds for people.
pub(crate) fn duration_us(micros: f64) -> String {
    match micros.abs() {
        0.0..1000.0 => format!("{micros:.0} us"),
        1000.0..1_000_000.0 => format!("{:.1} ms", micros / 1000.0),
        _ => format!("{:.1} s", micros / 1_000_000.0),
    }
}

/// Seconds for people: the two largest units.
pub(crate) fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// Bytes for people.
pub(crate) fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// A value in one cell; control characters are shown, not obeyed.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::String(text) => printable(text),
        Value::Array(list) if list.is_empty() => "none".to_owned(),
        Value::Array(list) => list.iter().map(cell).collect::<Vec<_>>().join(", "),
        Value::Object(map) => map
            .iter()
            .map(|(name, value)| format!("{name}={}", named(name, value)))
            .collect::<Vec<_>>()
            .join(" "),
        Value::Number(number) => match number.as_f64().filter(|_| number.is_f64()) {
            Some(real) => rounded(real),
            None => number.to_string(),
        },
    }
}

/// Three digits behind the point at most.
fn rounded(real: f64) -> String {
    let text = format!("{real:.3}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn trees_are_aligned() {
        let text = tree(
            &json!({ "name": "n1", "load_bytes": 2048, "more": { "a": 1 }, "rows": [{ "x": 1, "y": null }] }),
            0,
        );
        for part in ["name : n1\n", "load : 2.0 KiB\n", "more:\n  a : 1\n", "rows:\n"] {
            assert!(text.contains(part), "{part:?} in {text}");
        }
    }

    #[test]
    fn a_configuration_is_a_file() {
        let answer = json!({ "admin": { "allow_open": false, "names": ["a", "b"] }, "node": { "name": "n\"1", "weight": 100 } });
        assert_eq!(
            toml(&answer),
            "[admin]\nallow_open = false\nnames = [\"a\",\"b\"]\n\n[node]\nname = \"n\\\"1\"\nweight = 100\n"
        );
    }

    #[test]
    fn ages() {
        for (seconds, expected) in
            [(0, "0 s"), (59, "59 s"), (61, "1 min 1 s"), (3_660, "1 h 1 min"), (90_000, "1 d 1 h")]
        {
            assert_eq!(age(seconds), expected);
        }
    }

    #[test]
    fn numbers_are_for_people() {
        let answer = json!({ "uptime_s": 148.737806458, "phi": 6.996477897460629e-15, "share": 0.5, "rtt_us": 1500, "up": true, "ports": [] });
        assert_eq!(
            tree(&answer, 0),
            "phi    : 0\nports  : none\nrtt    : 1.5 ms\nshare  : 0.5\nup     : yes\nuptime : 2 min 28 s\n"
        );
        assert_eq!(table(&[json!({ "age_s": null }), json!({ "age_s": 90_000 })], ""), "age\n-\n1 d 1 h");
        assert_eq!(cell(&json!({ "a": 1, "b_bytes": 2048 })), "a=1 b_bytes=2.0 KiB");
        assert_eq!(cell(&json!("\u{1b}[31m")), "\\x1b[31m");
    }

    #[test]
    fn endpoints_come_with_the_address_first() {
        let (address, name) = (Some("10.0.0.1".to_owned()), "n1".to_owned());
        let line = line(&Endpoint { address, name, up: true, ..Endpoint::default() });
        assert_eq!(line, "10.0.0.1  host_id=  name=n1  rack=-  up=yes\n");
    }
}
