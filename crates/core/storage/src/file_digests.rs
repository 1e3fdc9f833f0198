//! Digests of the files that are replaced as a whole, which reveal a file that was exchanged for another copy of it
//! (invariant R15; `design/decisions/rollback.md`).
//!
//! A digest is the name of an empty file, `commitlog/digests/<file name>/<hash>.digest`. It is durable before the file
//! gets that content, and the others are removed afterwards. After a crash or an error at any step, the file's content
//! therefore has a digest. After a successful change, no earlier content has one.
//!
//! Every function blocks on disk I/O. Calls for one file must not overlap. A `content` of `None` is a missing file.

use crate::fs::{
    Fs, OpenMode, create_dirs, if_found, install_temporary, parent, read_file, remove_tree, write_temporary,
};
use std::io;

/// Parent directory of all digests. It is with the commit log, so that all other files are checked against the log.
pub const DIR: &str = "commitlog/digests";
/// Digest of a file that does not exist.
const ABSENT: &str = "absent.digest";

/// Runs `write`, which must durably give the file at `path` the new `content`, and records that content's digest.
///
/// # Errors
///
/// Fails if `write` fails or the digests cannot be changed. The file then has its old or its new content.
pub fn change<T>(
    fs: &dyn Fs,
    path: &str,
    content: Option<&[u8]>,
    write: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let dir = directory(path);
    let new = digest(content);
    let mut old = list(fs, &dir)?;
    if old == [new.as_str()] {
        return write();
    }

    let add =
        |name: &str| fs.open(&format!("{dir}/{name}"), OpenMode::Truncate).and_then(|_| fs.sync_dir(&dir));
    // The first change must leave a match for the missing file. An earlier attempt may not have made that durable.
    if old.iter().all(|name| name == ABSENT) {
        create_dirs(fs, &dir)?;
        add(ABSENT)?;
        old = vec![ABSENT.to_owned()];
    }

    // Both digests exist during the write, so the file matches one of them after any crash.
    add(&new)?;
    let written = write()?;
    old.iter().filter(|name| **name != new).try_for_each(|name| fs.remove(&format!("{dir}/{name}")))?;
    fs.sync_dir(&dir)?;
    Ok(written)
}

/// Creates the directory for the digests of a file that will be written later. A directory takes a block of the commit
/// log's volume, unlike a digest, and that volume may be full by then.
pub(crate) fn prepare(fs: &dyn Fs, path: &str) -> io::Result<()> {
    fs.create_dir(&directory(path))
}

/// Replaces a file like [`crate::fs::replace_file`], and records its digest.
pub(crate) fn replace(fs: &dyn Fs, path: &str, bytes: &[u8]) -> io::Result<()> {
    // This comes first, so that retries on a full disk leave no digests behind.
    write_temporary(fs, path, bytes)?;
    change(fs, path, Some(bytes), || install_temporary(fs, path))
}

/// Returns whether this data directory's last change of the file at `path` may have left `content`.
///
/// # Errors
///
/// Fails if the digests cannot be listed.
pub fn matches(fs: &dyn Fs, path: &str, content: Option<&[u8]>) -> io::Result<bool> {
    Ok(is_listed(&list(fs, &directory(path))?, content))
}

/// Returns whether a file [`matches()`] its digests. If it does, removes those that an interrupted change has left.
///
/// # Errors
///
/// Fails if the file cannot be read, or its digests cannot be listed or removed.
pub fn check(fs: &dyn Fs, path: &str) -> io::Result<bool> {
    let names = list(fs, &directory(path))?;
    let is_match = is_listed(&names, if_found(read_file(fs, path))?.as_deref());
    if is_match && names.len() > 1 {
        accept(fs, path)?;
    }
    Ok(is_match)
}

/// Makes the present content of a file the only one that matches.
///
/// # Errors
///
/// Fails if the file cannot be read, or its digests cannot be changed.
pub fn accept(fs: &dyn Fs, path: &str) -> io::Result<()> {
    // The file may be visible but not durable, if a process died just after it had renamed it.
    change(fs, path, if_found(read_file(fs, path))?.as_deref(), || fs.sync_dir(parent(path)))
}

/// Removes the digests of a file that is no longer needed. The removal is not synced.
pub(crate) fn remove(fs: &dyn Fs, path: &str) -> io::Result<()> {
    remove_tree(fs, &directory(path))
}

fn is_listed(names: &[String], content: Option<&[u8]>) -> bool {
    names.contains(&digest(content)) || (names.is_empty() && content.is_none())
}

fn directory(path: &str) -> String {
    format!("{DIR}/{}", path.rsplit('/').next().unwrap_or_default())
}

fn digest(content: Option<&[u8]>) -> String {
    content
        .map_or_else(|| ABSENT.to_owned(), |bytes| format!("{}.digest", &blake3::hash(bytes).to_hex()[..32]))
}

fn list(fs: &dyn Fs, dir: &str) -> io::Result<Vec<String>> {
    Ok(if_found(fs.list(dir))?.into_iter().flatten().map(|entry| entry.name).collect())
}
