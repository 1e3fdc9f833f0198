//! Values that the simulator writes, through statements or directly to a replica.

use dunlin_check::oracle::{WriteId, value_of, write_of};
use dunlin_types::record::row::Row;
use dunlin_types::schema::MARKER;
use dunlin_types::{Actor, Context, Generation, HostId, Record, RecordValue};

const PADDING: char = '.';

/// Returns the value of a write, followed by `padding` filler characters.
pub(crate) fn padded(write: WriteId, padding: u64) -> String {
    let mut text = value_of(write);
    text.extend(std::iter::repeat_n(PADDING, padding as usize));
    text
}

/// Strips the padding from a workload value. Any other text is returned unchanged.
pub(crate) fn unpadded(value: &str) -> String {
    let bare = value.trim_end_matches(PADDING);
    if write_of(bare).is_some() { bare.to_owned() } else { value.to_owned() }
}

/// Returns the record as if an additional write, numbered `change`, had reached only this replica.
pub(crate) fn changed(record: &Record, change: u64) -> Record {
    let host = HostId::from_words(1, 1);
    let data = Some(Row::encode_write([(MARKER, Some("".into()))].into_iter()));
    let mut record = record.clone();
    match &mut record {
        Record::Siblings(set) => {
            let written = set.values().iter().map(|(_, v)| v.written).max().unwrap_or_default();
            let value = RecordValue { written, expires: None, data };
            set.write(&Context::new(), Actor { host, generation: Generation(1) }, change, value);
        }
        Record::Latest(latest) => {
            latest.origin = host.into();
            latest.value = RecordValue { written: latest.value.written, expires: None, data };
            latest.value.written.0 += change;
        }
        Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => {}
    }
    record
}
