//! The `Fs` I/O trait, through which all of a node's file operations go.
//!
//! Paths are relative to the data directory, separated by `/`, and contain no `.` or `..`. File content is
//! durable after [`FsFile::sync`]. A create, rename or remove is durable after [`Fs::sync_dir`] on the
//! containing directory (on both, for a rename across directories), and a new directory after `sync_dir` on
//! its parent. There are no other durability or ordering guarantees, and the simulated disk, `MemFs` in
//! `dunlin-testkit`, may lose anything else in a crash.
//!
//! [`os::OsFs`] is the real file system. The conformance suite in `dunlin-testkit` tests both implementations
//! against this contract.

mod aligned;
#[cfg(target_os = "linux")]
mod direct;
// The `MemFs` that `dunlin-testkit` exports implements the `Fs` of another copy of this crate, so unit tests
// compile their own.
#[cfg(test)]
#[path = "../../../../testing/testkit/src/fs/mod.rs"]
pub mod memory;
pub mod os;
mod os_file;

pub use aligned::AlignedBuffer;
#[cfg(test)]
pub use memory::MemFs;
pub use os::OsFs;

use std::io;
use std::sync::Arc;

/// Access mode for [`Fs::open`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Opens an existing file read-only.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Creates a file for reading and writing; fails if it exists.
    CreateNew,
    /// Opens a file for reading and writing, creating or truncating it.
    Truncate,
    /// Opens an existing file for direct I/O writes that bypass the page cache (see [`FsFile::block_bytes`]).
    /// Falls back to [`OpenMode::Write`] if the file system lacks support. Reads need a separate handle.
    Direct,
    /// Opens an existing file for direct I/O reads that bypass the page cache. Falls back to
    /// [`OpenMode::Read`] if the file system lacks support.
    ReadDirect,
}

/// Hint about future reads of a file, for [`FsFile::advise`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advice {
    /// Reads through this handle are scattered, so only the requested pages should be fetched.
    Random,
    /// A range will be read soon, so it should be fetched in the background.
    WillNeed {
        /// Start of the range, in bytes.
        offset: u64,
        /// Length of the range, in bytes.
        bytes: u64,
    },
}

/// Entry of a directory listing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DirEntry {
    /// File name: the last component of the path.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
    /// File size in bytes; 0 for a directory.
    pub bytes: u64,
}

/// Total and free space of a file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Total capacity in bytes.
    pub total_bytes: u64,
    /// Free bytes available to this process.
    pub free_bytes: u64,
}

/// Returns the error of an operation that a file system does not have.
pub fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

/// File system interface, rooted at one data directory. Hard links, locks, free space and [`FsFile::set_length`] are
/// [`unsupported`] by default: a node needs them, but a backup store does not.
pub trait Fs: Send + Sync {
    /// Opens a file.
    ///
    /// # Errors
    ///
    /// Fails with `NotFound` if the mode requires an existing file, with `AlreadyExists` for
    /// [`OpenMode::CreateNew`] on an existing file, or on an I/O error.
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn FsFile>>;
    /// Renames a file, atomically replacing any file at `to`.
    ///
    /// # Errors
    ///
    /// Fails if `from` or the directory of `to` does not exist, or on an I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Creates a hard link. Each link is removed independently, and renaming one link over another to the
    /// same file does nothing.
    ///
    /// # Errors
    ///
    /// Fails if `to` exists, `from` or the directory of `to` does not, or on an I/O error.
    fn hard_link(&self, _from: &str, _to: &str) -> io::Result<()> {
        unsupported()
    }
    /// Unlinks a file. Open handles keep working.
    ///
    /// # Errors
    ///
    /// Fails if the file does not exist, or on an I/O error.
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Removes an empty directory.
    ///
    /// # Errors
    ///
    /// Fails if the directory is missing or not empty, or on an I/O error.
    fn remove_dir(&self, path: &str) -> io::Result<()>;
    /// Creates a directory unless it exists. The empty path is the data directory itself.
    ///
    /// # Errors
    ///
    /// Fails if the parent does not exist, or on an I/O error.
    fn create_dir(&self, path: &str) -> io::Result<()>;
    /// Lists a directory, sorted by name.
    ///
    /// # Errors
    ///
    /// Fails if the directory does not exist, or on an I/O error.
    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>>;
    /// Fsyncs a directory, making its entries durable.
    ///
    /// # Errors
    ///
    /// Fails if the directory does not exist, or on an I/O error.
    fn sync_dir(&self, path: &str) -> io::Result<()>;
    /// Takes an exclusive lock on a file, creating it if needed. The lock excludes other processes and other
    /// callers in this process until the guard is dropped or the process exits.
    ///
    /// # Errors
    ///
    /// Fails with `WouldBlock` if the file is already locked, or on an I/O error.
    fn lock(&self, _path: &str) -> io::Result<Box<dyn LockGuard>> {
        unsupported()
    }
    /// Returns the total and free space of the file system.
    ///
    /// # Errors
    ///
    /// Fails if the file system cannot be queried.
    fn space(&self) -> io::Result<Space> {
        unsupported()
    }
}

/// Holds a lock until it is dropped.
pub trait LockGuard: Send + Sync {}

/// Open file with positional reads and writes, which can be shared between threads. Dropping it does not wait
/// for the disk, even if the file has been deleted.
pub trait FsFile: Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset` and returns the count, which is smaller only at the end
    /// of the file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Fills `buffer` from the page cache without waiting for the disk, and returns whether it did.
    ///
    /// `false` says nothing about the file and leaves `buffer` undefined: the range may be uncached, partly
    /// cached, unreadable or past the end, or the handle may not support such reads, as with direct I/O.
    /// Only [`FsFile::read_at`] can tell. A miss may start the disk read and sleep briefly to do so, so the
    /// caller must hold no lock.
    fn read_cached_at(&self, _offset: u64, _buffer: &mut [u8]) -> bool {
        false
    }
    /// Passes a hint to the page cache (`posix_fadvise`). It changes the result of no operation, and may wait
    /// for the disk.
    fn advise(&self, _advice: Advice) {}
    /// Writes all of `bytes` at `offset`, extending the file with zeros if needed.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, after which any part of the data may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Like [`FsFile::write_at`], but the written bytes and the file length they need are durable on return.
    /// Other writes are not necessarily synced.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, after which any part of the data may be durable.
    fn write_synced_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)?;
        self.sync()
    }
    /// Returns the direct I/O alignment, or 0 if the handle uses the page cache. The offset, length and
    /// memory address of every direct read and write must be a multiple of it ([`AlignedBuffer`] provides
    /// such addresses). It is a power of two, at most [`AlignedBuffer::ALIGNMENT`].
    fn block_bytes(&self) -> usize {
        0
    }
    /// Returns the file size in bytes.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn length(&self) -> io::Result<u64>;
    /// Truncates the file or extends it with zeros.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn set_length(&self, _bytes: u64) -> io::Result<()> {
        unsupported()
    }
    /// Preallocates disk space for the first `bytes` bytes, without writing them if the file system supports
    /// that. The file is at least that long afterwards.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full, or on another I/O error.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        const ZEROS: &[u8] = &[0; 64 << 10];
        let mut length = self.length()?;
        while length < bytes {
            let part = (bytes - length).min(ZEROS.len() as u64);
            self.write_at(length, &ZEROS[..part as usize])?;
            length += part;
        }
        Ok(())
    }
    /// Makes the content and length durable (`fdatasync`).
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. The state of everything written since the last successful sync is then unknown,
    /// even if a later sync succeeds.
    fn sync(&self) -> io::Result<()>;
}

/// Converts the error `NotFound` to `None`.
pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether a file is known not to exist. That is not so if it cannot be opened for another reason.
pub(crate) fn is_missing(fs: &dyn Fs, path: &str) -> bool {
    matches!(if_found(fs.open(path, OpenMode::Read)), Ok(None))
}

/// Reads exactly `length` bytes at `offset`.
///
/// # Errors
///
/// Fails with `UnexpectedEof` if the file is too short, or on an I/O error.
pub fn read_exact_at(file: &dyn FsFile, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    let got = file.read_at(offset, &mut bytes)?;
    if got < length {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
    }
    Ok(bytes)
}

/// Reads a whole file.
///
/// # Errors
///
/// Fails if the file cannot be opened or read.
pub fn read_file(fs: &dyn Fs, path: &str) -> io::Result<Vec<u8>> {
    let file = fs.open(path, OpenMode::Read)?;
    let length = usize::try_from(file.length()?).map_err(io::Error::other)?;
    read_exact_at(&*file, 0, length)
}

/// Creates a directory and its missing parents, durably.
///
/// # Errors
///
/// Fails if a directory cannot be created or synced.
pub fn create_dirs(fs: &dyn Fs, path: &str) -> io::Result<()> {
    let mut end = 0;
    while end < path.len() {
        end = path[end + 1..].find('/').map_or(path.len(), |at| end + 1 + at);
        fs.create_dir(&path[..end])?;
        fs.sync_dir(parent(&path[..end]))?;
    }
    Ok(())
}

/// Atomically and durably replaces a small file: writes a temporary file, fsyncs it, renames it and fsyncs
/// the directory.
///
/// # Errors
///
/// Fails on an I/O error. The file then has either the old or the new content, never a mixture.
pub fn replace_file(fs: &dyn Fs, path: &str, bytes: &[u8]) -> io::Result<()> {
    write_temporary(fs, path, bytes)?;
    install_temporary(fs, path)
}

/// Writes and fsyncs `<path>.tmp`, the first half of [`replace_file`].
///
/// # Errors
///
/// Fails on an I/O error, leaving `path` unchanged.
pub fn write_temporary(fs: &dyn Fs, path: &str, bytes: &[u8]) -> io::Result<()> {
    let file = fs.open(&format!("{path}.tmp"), OpenMode::Truncate)?;
    file.write_at(0, bytes)?;
    file.sync()
}

/// Renames `<path>.tmp` to `path` and fsyncs the directory, the second half of [`replace_file`].
///
/// # Errors
///
/// Fails on an I/O error, after which `path` has either the old or the new content.
pub fn install_temporary(fs: &dyn Fs, path: &str) -> io::Result<()> {
    fs.rename(&format!("{path}.tmp"), path)?;
    fs.sync_dir(parent(path))
}

/// Removes a directory recursively, if it exists. The removal is not synced.
///
/// # Errors
///
/// Fails if an entry cannot be listed or removed.
pub fn remove_tree(fs: &dyn Fs, path: &str) -> io::Result<()> {
    let Some(entries) = if_found(fs.list(path))? else { return Ok(()) };
    for entry in entries {
        let inner = format!("{path}/{}", entry.name);
        if entry.is_dir { remove_tree(fs, &inner)? } else { fs.remove(&inner)? }
    }
    fs.remove_dir(path)
}

/// Returns the parent directory of `path`; the empty string is the data directory.
pub fn parent(path: &str) -> &str {
    path.rfind('/').map_or("", |at| &path[..at])
}

/// Rejects absolute paths and paths with empty, `.` or `..` components.
///
/// # Errors
///
/// Fails if `path` is not valid.
pub fn check_path(path: &str) -> io::Result<()> {
    let bad = |part: &str| part.is_empty() || part == "." || part == "..";
    if !path.is_empty() && path.split('/').any(bad) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "invalid path {path:?}: must be relative to the data directory, without empty, '.' or '..' \
                 components"
            ),
        ));
    }
    Ok(())
}
