//! Exports a history in Jepsen's format (EDN, one operation per line) for external checkers.
//!
//! Each key is a register and a write's value is its id; a delete writes `nil`. Every operation is its own
//! process.

use super::saved_run::SavedRun;
use dunlin_check::oracle::{KeyId, WriteOutcome, write_of};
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

impl SavedRun {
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
        let writes = &self.record.history.writes;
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
        for (process, read) in (writes.len()..).zip(&self.record.history.reads) {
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
