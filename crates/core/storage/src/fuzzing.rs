//! Entry points to the engine's decoders for fuzzing (`tests/fuzz/`) and the simulator; not part of the public API.
//! They accept arbitrary bytes and must not panic. Those that open a whole engine are in `dunlin-testkit`.

use crate::checkpoint;
use crate::checksum::{checksum, u32_at};
use crate::commit_log::frame::{FRAME_HEADER_BYTES, FrameHeader, LogFrame, LogRecordReader, seal};
use crate::commit_log::recovery::{LogFiles, read_header};
use crate::commit_log::segment;
use crate::fs::{Fs, read_file};
use crate::manifest;
use crate::observer::TableObserver;
use dunlin_types::TableId;

pub use crate::sstable::fuzzing as sstable;

/// Path of the catalog in a data directory.
pub const CATALOG_PATH: &str = manifest::CATALOG;

/// Returns the path of a commit log segment.
pub fn segment_path(id: u64) -> String {
    segment::path(id)
}

/// Returns the path of the manifest of the table stored in `dir`.
pub fn manifest_path(dir: &str, table: TableId) -> String {
    manifest::manifest_path(dir, table)
}

/// Fuzzes commit log decoding, using `data` first as a frame and then as a frame payload.
pub fn log_frame(data: &[u8]) {
    let read_u64 = |at| crate::checksum::u64_at(data, at).unwrap_or_default();
    if let Some(frame) = LogFrame::parse(data, 0, read_u64(16), read_u64(24)) {
        frame.is_intact(data);
        read_all(LogRecordReader::new(data, &frame));
    }
    let mut sealed = vec![0; FRAME_HEADER_BYTES];
    sealed.extend_from_slice(data);
    let header =
        FrameHeader { segment: 1, position: 4096, previous: 2, synced: 0, low: 0, records: u32::MAX };
    seal(&mut sealed, data.len(), &header);
    let frame = LogFrame::parse(&sealed, 0, 1, 4096).expect("a sealed frame must parse");
    assert!(frame.is_intact(&sealed));
    read_all(LogRecordReader::new(&sealed, &frame));
}

fn read_all(mut records: LogRecordReader<'_>) {
    while records.next_record().is_some() {}
}

/// Recomputes the checksum of every commit log frame, so that corruption goes undetected as if checksums were
/// not verified.
///
/// # Errors
///
/// Fails if a segment cannot be read or written, or its header is corrupt.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
pub fn reseal_log(fs: &dyn Fs) -> Result<(), Box<dyn std::error::Error>> {
    for (id, _) in LogFiles::list(fs)?.segments {
        let (header, mut previous) = read_header(fs, id)?;
        let mut bytes = read_file(fs, &segment::path(id))?;
        let mut at = header.block_bytes;
        while let Some(frame) = LogFrame::parse(&bytes, at as usize, id, header.base + at) {
            previous =
                seal(&mut bytes[frame.at..], frame.payload.len(), &FrameHeader { previous, ..frame.header });
            at += frame.bytes(header.block_bytes);
        }
        crate::fs::replace_file(fs, &segment::path(id), &bytes)?;
    }
    Ok(())
}

/// Fuzzes the decoding of a checkpoint file, as it is and with corrected checksums. Returns whether `observer`
/// restored a checkpoint with the fingerprint 0.
pub fn checkpoint_file(data: &[u8], table: TableId, observer: &dyn TableObserver) -> bool {
    let mut sealed = data.to_vec();
    let mut at = checkpoint::HEADER.len();
    let mut chain = table.0;
    while let Some(length) = u32_at(&sealed, at + 9)
        && let Some(frame) = sealed[at..].get_mut(..checkpoint::FRAME_HEADER_BYTES + length as usize)
    {
        chain = checksum(chain, &frame[8..]);
        frame[..8].copy_from_slice(&chain.to_le_bytes());
        at += frame.len();
    }
    let restore = |file: &[u8]| {
        checkpoint::parse(file, table, 0).is_some_and(|parsed| observer.restore(table, &parsed.parts).is_ok())
    };
    restore(data) || restore(&sealed)
}

/// Returns a copy of a catalog or table manifest with a corrected checksum.
pub fn with_valid_checksum(data: &[u8]) -> Vec<u8> {
    let mut bytes = data.to_vec();
    if let Some((sum, rest)) = bytes.split_first_chunk_mut::<8>() {
        *sum = checksum(0, rest).to_le_bytes();
    }
    bytes
}
