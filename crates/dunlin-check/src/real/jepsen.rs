//! A history as Jepsen writes them (EDN, one operation a line), for checkers of others.
//!
//! Each key is a register, and a write's value is its number; a deletion writes `nil`. Every operation is a process of its own.

use super::record::Record;
use crate::oracle::{KeyId, Outcome, write_of};
use crate::time::Nanos;
use dunlin_types::Consistency;
use std::io::{self, Write};

/// How an operation says what it does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// `:f :txn :value [[:w KEY VALUE]]`: Elle's model `rw-register`.
    Elle,
    /// `:f :write :value [KEY VALUE]`: independent registers, for Knossos and Porcupine.
    Register,
}

/// The beginning or the end of an operation.
struct Event {
    at: Nanos,
    kind: &'static str,
    process: usize,
    is_write: bool,
    key: KeyId,
    value: String,
    level: Consistency,
}

impl Record {
    /// Writes the history in the order of time. A read that showed siblings has their set for its value, which no register has.
    pub fn export(&self, dialect: Dialect, out: &mut impl Write) -> io::Result<()> {
        for (index, Event { at, kind, process, is_write, key, value, level }) in
            self.events().iter().enumerate()
        {
            let does = match (dialect, is_write) {
                (Dialect::Elle, true) => format!(":txn :value [[:w {key} {value}]]"),
                (Dialect::Elle, false) => format!(":txn :value [[:r {key} {value}]]"),
                (Dialect::Register, true) => format!(":write :value [{key} {value}]"),
                (Dialect::Register, false) => format!(":read :value [{key} {value}]"),
            };
            writeln!(
                out,
                "{{:index {index} :time {at} :process {process} :type :{kind} :f {does} :level :{level}}}"
            )?;
        }
        out.flush()
    }

    fn events(&self) -> Vec<Event> {
        let (writes, mut events) = (&self.history.writes, Vec::new());
        for (process, write) in writes.iter().enumerate() {
            let value = if write.is_delete { "nil".to_owned() } else { process.to_string() };
            // Of the last two it is not kept when the client gave up; to a checker that makes no difference.
            let end = match write.outcome {
                Outcome::Acknowledged(at) => (at, "ok"),
                Outcome::NotApplied => (write.invoked, "fail"),
                Outcome::Unknown => (write.invoked, "info"),
            };
            for (at, kind) in [(write.invoked, "invoke"), end] {
                let (key, value, level) = (write.key, value.clone(), write.level);
                events.push(Event { at, kind, process, is_write: true, key, value, level });
            }
        }
        for (process, read) in (writes.len()..).zip(&self.history.reads) {
            for (at, kind, value) in
                [(read.invoked, "invoke", shown(&[])), (read.completed, "ok", shown(&read.values))]
            {
                events.push(Event {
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
        // Operations that touch in time overlap.
        events.sort_by_key(|event| (event.at, event.kind != "invoke"));
        events
    }
}

/// What nobody wrote is -1.
fn shown(values: &[String]) -> String {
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

    fn exported(dialect: Dialect) -> String {
        let mut out = Vec::new();
        Record::load(HISTORY.as_bytes()).unwrap().export(dialect, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_operation_begins_and_ends_in_the_order_of_time() {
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
        assert_eq!(exported(Dialect::Register), expected);
        let elle = exported(Dialect::Elle);
        assert!(
            elle.contains(":f :txn :value [[:w 7 0]]") && elle.contains(":f :txn :value [[:r 7 nil]]"),
            "{elle}"
        );
    }
}
