//! The file of the batch log (`docs/formats.md`). Every function blocks on disk I/O.
//!
//! Batches are appended. Removals are not recorded, because replaying a batch again is harmless; the file is
//! rewritten once it consists mostly of removed batches.

use crate::message::hints::LoggedBatch;
use bytes::Bytes;
use dunlin_storage::fs::{self, Fs, FsFile, OpenMode};
use dunlin_transport::codec;
use dunlin_types::codec::{ByteReader, put_bytes};
use std::io;
use std::sync::Arc;

const PATH: &str = "hints/batches.log";
/// Magic bytes at the start of the file; the last two are the format version.
const MAGIC: &[u8; 8] = b"DNLBAT01";
/// Number of bytes by which the file may exceed twice its size after the last rewrite.
const SLACK_BYTES: u64 = 4 << 20;

/// The file, open for appending.
pub(super) struct BatchFile {
    file: Arc<dyn FsFile>,
    length: u64,
    length_max: u64,
}

impl BatchFile {
    /// Replaces the file atomically and durably.
    pub fn create(fs: &dyn Fs, batches: &[Arc<LoggedBatch>]) -> io::Result<BatchFile> {
        let bytes = encode(MAGIC.to_vec(), batches);
        fs::replace_file(fs, PATH, &bytes)?;
        let length = bytes.len() as u64;
        Ok(BatchFile { file: fs.open(PATH, OpenMode::Write)?, length, length_max: 2 * length + SLACK_BYTES })
    }

    /// Appends durably. After a failure the end of the file is unknown, so it cannot be appended to again.
    pub fn append(self, batches: &[Arc<LoggedBatch>]) -> io::Result<BatchFile> {
        let bytes = encode(Vec::new(), batches);
        self.file.write_at(self.length, &bytes)?;
        self.file.sync()?;
        Ok(BatchFile { length: self.length + bytes.len() as u64, ..self })
    }

    pub fn is_full(&self) -> bool {
        self.length > self.length_max
    }
}

fn encode(mut out: Vec<u8>, batches: &[Arc<LoggedBatch>]) -> Vec<u8> {
    for batch in batches {
        let body = codec::encode(&**batch);
        put_bytes(&mut out, &body);
        out.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
    }
    out
}

/// Returns the stored batches, up to the first that is torn or corrupt.
pub(super) fn read(fs: &dyn Fs) -> io::Result<Vec<LoggedBatch>> {
    let bytes = match fs::read_file(fs, PATH) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes?,
    };
    let Some(content) = bytes.strip_prefix(MAGIC) else {
        tracing::warn!(path = PATH, "the batch log has an invalid header; its batches will not be replayed");
        return Ok(Vec::new());
    };
    let mut reader = ByteReader::from_slice(content);
    let mut ignored_bytes = 0;
    let next = || {
        ignored_bytes = reader.remaining();
        let (body, sum): (Bytes, _) = (reader.bytes("batch").ok()?, reader.array("checksum").ok()?);
        (crc32fast::hash(&body).to_le_bytes() == sum).then(|| codec::decode(&body).ok())?
    };
    let batches = std::iter::from_fn(next).collect();
    if ignored_bytes > 0 {
        tracing::warn!(
            path = PATH,
            ignored_bytes,
            "the batch log has a torn or corrupt batch; it and any later batches will not be replayed"
        );
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::fs::MemFs;
    use dunlin_types::{Actor, Dot, Generation, HostId};

    #[test]
    fn corrupt_file_yields_a_prefix_of_its_batches() {
        let (fs, actor) = (MemFs::new(), Actor { host: HostId([1; 16]), generation: Generation(1) });
        fs.create_dir("hints").unwrap();
        let batches = [1, 2, 3].map(|counter| LoggedBatch { id: Dot { actor, counter }, writes: Vec::new() });
        let shared = batches.clone().map(Arc::new);
        BatchFile::create(&fs, &shared[..1]).unwrap().append(&shared[1..]).unwrap();
        assert_eq!(read(&fs).unwrap(), batches);
        let whole = fs::read_file(&fs, PATH).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            for corrupt in [&whole[..at], &flipped] {
                fs::replace_file(&fs, PATH, corrupt).unwrap();
                let intact = at.saturating_sub(MAGIC.len()) * 3 / (whole.len() - MAGIC.len());
                assert_eq!(read(&fs).unwrap(), batches[..intact]);
            }
        }
    }
}
