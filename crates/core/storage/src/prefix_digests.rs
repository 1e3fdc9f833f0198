//! Digests of the files that are appended to, which reveal a file that has lost durable content (invariant R15;
//! `docs/internals/decisions/rollback.md`).
//!
//! A digest is the name of an empty file, `commitlog/digests/prefixes/<path>@<length>@<hash>.digest`. It states that
//! the file begins with certain bytes. It is written only after those are durable, and is durably removed before the
//! file is deleted or replaced. Any digest that a crash leaves is therefore true, and writing one needs no fsync.
//!
//! Every function that takes a file system blocks on disk I/O. Calls for one file must not overlap.

use crate::fs::{Fs, OpenMode, create_dirs, if_found, read_file};
use std::io;

const DIR: &str = "commitlog/digests/prefixes";
/// Stands for `/` in the name of a digest. No path may contain it, or `@`.
const SEPARATOR: &str = "+";

/// The digest of a file that is being written from its start.
#[derive(Default)]
pub struct PrefixDigest {
    hasher: Box<blake3::Hasher>,
    /// Path of the digest that was last recorded.
    recorded: Option<String>,
}

impl PrefixDigest {
    /// Takes note of bytes that were appended to the file.
    pub fn append(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
    }

    /// Records that the file at `path` and all appended bytes are durable. A failure is ignored: it leaves at most
    /// the digest of a shorter prefix.
    pub fn record(&mut self, fs: &dyn Fs, path: &str) {
        let new = format!("{DIR}/{}", name(path, self.hasher.count(), self.hasher.finalize()));
        let written = match self.recorded.take() {
            Some(old) if old == new => Ok(()),
            Some(old) => fs.rename(&old, &new),
            None => fs.open(&new, OpenMode::Truncate).map(drop),
        };
        self.recorded = written.is_ok().then_some(new);
    }
}

/// Durably removes the digests of the file at `path`, or of all files in that directory. Call it before they are
/// deleted or replaced.
///
/// # Errors
///
/// Fails if the digests cannot be listed or removed. The files must then stay as they are.
pub fn remove(fs: &dyn Fs, path: &str) -> io::Result<()> {
    let Some(entries) = if_found(fs.list(DIR))? else { return Ok(()) };
    let start = path.replace('/', SEPARATOR);
    for entry in entries {
        let rest = entry.name.strip_prefix(start.as_str());
        if rest.is_some_and(|rest| rest.starts_with('@') || rest.starts_with(SEPARATOR)) {
            fs.remove(&format!("{DIR}/{}", entry.name))?;
        }
    }
    // Also if none was listed: an earlier removal may not be durable yet.
    fs.sync_dir(DIR)
}

/// Returns the paths of the files that are missing or no longer begin with their recorded bytes. Call it at every
/// start: nothing is recorded before its first call.
///
/// # Errors
///
/// Fails if a file cannot be read, or the directory of the digests cannot be listed or created.
pub fn find_mismatches(fs: &dyn Fs) -> io::Result<Vec<String>> {
    create_dirs(fs, DIR)?;
    let mut paths = Vec::new();
    for entry in fs.list(DIR)? {
        let mut fields = entry.name.split('@');
        let (Some(path), Some(Ok(length))) = (fields.next(), fields.next().map(str::parse::<usize>)) else {
            continue;
        };
        let path = path.replace(SEPARATOR, "/");
        let content = if_found(read_file(fs, &path))?.unwrap_or_default();
        let found = content.get(..length).map(|prefix| name(&path, length as u64, blake3::hash(prefix)));
        if found != Some(entry.name) && !paths.contains(&path) {
            paths.push(path);
        }
    }
    Ok(paths)
}

fn name(path: &str, length: u64, hash: blake3::Hash) -> String {
    format!("{}@{length}@{}.digest", path.replace('/', SEPARATOR), &hash.to_hex()[..32])
}
