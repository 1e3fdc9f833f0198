//! Encodes the canonical bytes of a `last_write_wins` record directly, without building a
//! [`dunlin_types::Record`].

use dunlin_types::codec::put_varint;

const HOST: [u8; 16] = *b"enginebench-host";
/// Size of the record header: record kind, host id and value flags.
const HEAD: usize = 1 + 16 + 1;
/// First byte of a row that has a single cell.
pub const SINGLE_CELL: u8 = 1;

/// Encodes a value written at `written` (microseconds).
pub fn encode(written: u64, value: &[u8], out: &mut Vec<u8>) {
    out.clear();
    out.push(2);
    out.extend_from_slice(&HOST);
    out.push(1);
    put_varint(out, written);
    put_varint(out, 1 + value.len() as u64);
    out.push(SINGLE_CELL);
    out.extend_from_slice(value);
}

/// Returns the value in a record produced by [`encode`].
pub fn value(record: &[u8]) -> Option<&[u8]> {
    let rest = after_varint(record.get(HEAD..)?)?;
    after_varint(rest)?.strip_prefix(&[SINGLE_CELL])
}

fn after_varint(bytes: &[u8]) -> Option<&[u8]> {
    let last = bytes.iter().position(|b| b & 0x80 == 0)?;
    Some(&bytes[last + 1..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::record::{LwwRecord, Record, RecordValue};
    use dunlin_types::{HostId, Micros};

    #[test]
    fn encoding_matches_the_record_type() {
        let (written, data) = (1_700_000_000_000_000, vec![9; 300]);
        let mut bytes = Vec::new();
        encode(written, &data, &mut bytes);
        let value = RecordValue { written: Micros(written), expires: None, data: Some(data.clone().into()) };
        let record = Record::Latest(LwwRecord::new(HostId(HOST), value));
        assert_eq!(bytes, record.to_bytes());
        assert_eq!(super::value(&bytes), Some(data.as_slice()));
    }
}
