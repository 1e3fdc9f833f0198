//! Rendering of admin API responses as human-readable text.

pub mod format;
pub mod names;
pub mod placement;
pub mod status;
pub mod storage;
pub mod traffic;

use dunlin_admin::Setting;
use dunlin_admin_client::AdminReply;
use dunlin_terminal::printable;
use format::tree;
use names::Labels;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The result of a subcommand, in both output formats.
pub struct CommandReport {
    /// The node's response as it was sent, or the result that `nodetool` has put together.
    pub json: Value,
    /// Newline-terminated text with control characters escaped, or the reason that the response cannot be parsed.
    pub text: anyhow::Result<String>,
    /// A problem that the result shows. It is reported after the result, and makes the exit status 1.
    pub failure: Option<anyhow::Error>,
}

impl CommandReport {
    /// Reports a response, which `render` turns into text.
    pub fn new<T: DeserializeOwned>(
        reply: AdminReply<T>,
        render: impl FnOnce(&T) -> String,
    ) -> CommandReport {
        CommandReport {
            text: reply.read().map(|value| escaped(&render(&value))),
            json: reply.json,
            failure: None,
        }
    }

    /// Reports a response that may show a problem, for which `check` fails.
    pub fn checked<T: DeserializeOwned>(
        reply: AdminReply<T>,
        render: impl FnOnce(&T) -> String,
        check: impl FnOnce(&T) -> anyhow::Result<()>,
    ) -> CommandReport {
        let failure = reply.read().and_then(|value| check(&value)).err();
        CommandReport { failure, ..CommandReport::new(reply, render) }
    }

    /// Reports every field of a response, including those that this build does not know.
    pub fn fields<T>(reply: AdminReply<T>) -> CommandReport {
        CommandReport::of_fields(&reply.json)
    }

    /// Like [`CommandReport::fields`], with Cassandra's labels.
    pub fn labelled<T>(reply: AdminReply<T>, labels: Labels) -> CommandReport {
        CommandReport::of(&reply.json, &tree(&names::renamed(&reply.json, labels), 0))
    }

    /// Reports a result with its text.
    pub fn of(result: &impl Serialize, text: &str) -> CommandReport {
        CommandReport { json: json!(result), text: Ok(escaped(text)), failure: None }
    }

    /// Reports every field of a result.
    pub fn of_fields(result: &impl Serialize) -> CommandReport {
        CommandReport::of(result, &tree(&json!(result), 0))
    }

    /// Reports what a subcommand has done, such as "n3 has left the cluster".
    pub fn done(message: &str) -> CommandReport {
        CommandReport::of(&BTreeMap::from([("done", message)]), &format!("{message}\n"))
    }
}

fn escaped(text: &str) -> String {
    text.lines().map(|line| printable(line) + "\n").collect()
}

/// Renders configuration sections as TOML, whose strings, numbers and lists have the same syntax as in JSON.
pub fn toml(response: &Value) -> String {
    let mut out = String::new();
    for (section, keys) in response.as_object().into_iter().flatten() {
        let _ = writeln!(out, "{}[{section}]", if out.is_empty() { "" } else { "\n" });
        for (key, value) in keys.as_object().into_iter().flatten() {
            let _ = writeln!(out, "{key} = {value}");
        }
    }
    out
}

/// Renders one setting, with a remark on how it can be changed.
pub fn setting(Setting { key, value, was, live }: &Setting) -> String {
    let remark = match (was, live) {
        (Some(was), _) => {
            format!("was {was}; lasts until SIGHUP or a restart, so also update the configuration file")
        }
        (None, true) => "can be changed at runtime with `nodetool config set`".to_owned(),
        (None, false) => "changing it requires editing the configuration file and restarting".to_owned(),
    };
    format!("{key} = {value}  # {remark}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::format::{age, cell, table};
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
    fn configuration_renders_as_toml() {
        let response = json!({ "admin": { "allow_open": false, "names": ["a", "b"] }, "node": { "name": "n\"1", "weight": 100 } });
        assert_eq!(
            toml(&response),
            "[admin]\nallow_open = false\nnames = [\"a\",\"b\"]\n\n[node]\nname = \"n\\\"1\"\nweight = 100\n"
        );
    }

    #[test]
    fn ages_use_the_two_largest_units() {
        for (seconds, expected) in
            [(0, "0 s"), (59, "59 s"), (61, "1 min 1 s"), (3_660, "1 h 1 min"), (90_000, "1 d 1 h")]
        {
            assert_eq!(age(seconds), expected);
        }
    }

    #[test]
    fn numbers_are_rounded_and_shown_with_units() {
        let response = json!({ "uptime_s": 148.737806458, "phi": 6.996477897460629e-15, "share": 0.5, "rtt_us": 1500, "up": true, "ports": [] });
        assert_eq!(
            tree(&response, 0),
            "phi    : 0\nports  : none\nrtt    : 1.5 ms\nshare  : 0.5\nup     : yes\nuptime : 2 min 28 s\n"
        );
        assert_eq!(table(&[json!({ "age_s": null }), json!({ "age_s": 90_000 })], ""), "age\n-\n1 d 1 h");
        assert_eq!(tree(&json!({ "latency_us": null }), 0), "latency : -\n");
        assert_eq!(cell(&json!({ "a": 1, "b_bytes": 2048 })), "a=1 b_bytes=2.0 KiB");
        assert_eq!(cell(&json!("\u{1b}[31m")), "\\x1b[31m");
    }
}
