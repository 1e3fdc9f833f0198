//! Exports a history in Jepsen's format (EDN, one operation per line) for external checkers.
//!
//! Each key is a register and a write's value is its id; a delete writes `nil`. Every operation is its own
//! process.

use super::record::RunRecord;
use crate::oracle::{KeyId, WriteOutcome, write_of};
use dunlin_types::Consistency;
use dunlin_types::time::Nanos;
use std::io::{self, Write};

/// The operation format of an exported Jepsen history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JepsenFormat {
    /// `:f :txn :value [[:w KEY VALUE]]`: Elle's model `rw-register`.
    Elle,
    /// `:f :write :value [KEY VALUE]`: independent registers, for Knossos and Porcupine.
    Register,
}

/// The invocation or completion of an operation.
struct JepsenEvent {
    at: Nanos,
    kind: &'static str,
    process: usize,
    is_write: bool,
    key: KeyId,
    value: String,
    level: Consistency,
}

impl RunRecord {
    /// Writes the history in Jepsen format, in time order. A read that returned siblings has their set as its
    /// value, which no register can hold.
    ///
    /// # Errors
    ///
    /// Fails if `out` cannot be written.
    pub fn export(&self, format: JepsenFormat, out: &mut impl Write) -> io::Result<()> {
        for (index, JepsenEvent { at, kind, process, is_write, key, value, level }) in
            self.events().iter().enumerate()
        {
            let operation = match (format, is_write) {
                (JepsenFormat::Elle, true) => format!(":txn :value [[:w {key} {value}]]"),
                (JepsenFormat::Elle, false) => format!(":txn :value [[:r {key} {value}]]"),
                (JepsenFormat::Register, true) => format!(":write :value [{key} {value}]"),
                (JepsenFormat::Register, false) => format!(":read :value [{key} {value}]"),
            };
            writeln!(
                out,
                "{{:index {index} :time {at} :process {process} :type :{kind} :f {operation} :level :{level}}}"
            )?;
        }
        out.flush()
    }

    fn events(&self) -> Vec<JepsenEvent> {
        let writes = &self.history.writes;
        let mut events = Vec::new();
        for (process, write) in writes.iter().enumerate() {
            let value = if write.is_delete { "nil".to_owned() } else { process.to_string() };
            // The completion time of failed and unknown writes is not recorded; it makes no difference to a
            // checker.
            let end = match write.outcome {
                WriteOutcome::Acknowledged(at) => (at, "ok"),
                WriteOutcome::NotApplied => (write.invoked, "fail"),
                WriteOutcome::Unknown => (write.invoked, "info"),
            };
            for (at, kind) in [(write.invoked, "invoke"), end] {
                let key = write.key;
                let value = value.clone();
                let level = write.level;
                events.push(JepsenEvent { at, kind, process, is_write: true, key, value, level });
            }
        }
        for (process, read) in (writes.len()..).zip(&self.history.reads) {
            for (at, kind, value) in
                [(read.invoked, "invoke", edn_values(&[])), (read.completed, "ok", edn_values(&read.values))]
            {
                events.push(JepsenEvent {
                    at,
                    kind,
                    process,
                    is_write: false,
                    key: read.key,
                    value,
                    level: read.level,
                });
            }
        }
        // Sort invocations first on ties, so that operations sharing a timestamp count as overlapping.
        events.sort_by_key(|event| (event.at, event.kind != "invoke"));
        events
    }
}

/// Formats a read's values as EDN; a value that names no write becomes -1.
fn edn_values(values: &[String]) -> String {
    let number = |value: &String| write_of(value).map_or("-1".to_owned(), |write| write.to_string());
    let numbers: std::collections::BTreeSet<String> = values.iter().map(number).collect();
    match &Vec::from_iter(numbers)[..] {
        [] => "nil".to_owned(),
        [one] => one.clone(),
        several => format!("#{{{}}}", several.join(" ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HISTORY: &str = r#"{"terms":{"mode":"siblings","copies":[3,0],"disks_lost":0,"sloppy":false,"clocks_apart":0,"in_real_time":true}}
{"write":[0,{"key":7,"basis":"upsert","level":"Quorum","invoked":10,"outcome":{"acknowledged":30}}]}
{"write":[1,{"key":7,"basis":"upsert","level":"One","invoked":20,"outcome":"unknown"}]}
{"write":[2,{"key":7,"basis":"upsert","level":"One","is_delete":true,"invoked":50,"outcome":"not_applied"}]}
{"read":{"key":7,"level":"All","invoked":30,"completed":40,"values":["w1","w0"]}}"#;

    fn exported(format: JepsenFormat) -> String {
        let mut out = Vec::new();
        RunRecord::load(HISTORY.as_bytes()).unwrap().export(format, &mut out).unwrap();
        String::from_utf8(out).unwrap()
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
}
