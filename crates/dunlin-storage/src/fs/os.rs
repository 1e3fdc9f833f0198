//! [`Fs`] implementation for the operating system's file system.
// This file implements the I/O trait that the lint against std::fs refers to.
#![allow(clippy::disallowed_methods)]

use super::descriptor::Descriptor;
use super::{Advice, AlignedBuffer, DirEntry, Fs, FsFile, LockGuard, OpenMode, Space, check_path};
use rustix::fs::{AtFlags, FallocateFlags, OFlags, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags};
use std::fs;
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The real file system, rooted at a data directory.
#[derive(Debug, Clone)]
pub struct OsFs {
    root: PathBuf,
}

impl OsFs {
    /// Uses `root` as the data directory, creating it if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created.
    pub fn new(root: impl Into<PathBuf>) -> io::Result<OsFs> {
        let root = root.into();
        fs::create_dir_all(&root)?;
        Ok(OsFs { root })
    }

    /// Returns the path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    fn path(&self, path: &str) -> io::Result<PathBuf> {
        check_path(path)?;
        Ok(if path.is_empty() { self.root.clone() } else { self.root.join(path) })
    }
}

impl Fs for OsFs {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn FsFile>> {
        if matches!(mode, OpenMode::Direct | OpenMode::ReadDirect)
            && let Some(file) = DirectFile::open(&self.path(path)?, mode == OpenMode::Direct)?
        {
            return Ok(Arc::new(file));
        }
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read | OpenMode::ReadDirect => &mut options,
            OpenMode::Write | OpenMode::Direct => options.write(true),
            OpenMode::CreateNew => options.write(true).create_new(true),
            OpenMode::Truncate => options.write(true).create(true).truncate(true),
        };
        Ok(Arc::new(OsFile::new(options.open(self.path(path)?)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from)?, self.path(to)?)
    }

    fn hard_link(&self, from: &str, to: &str) -> io::Result<()> {
        fs::hard_link(self.path(from)?, self.path(to)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.path(path)?)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        fs::remove_dir(self.path(path)?)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        let full = self.path(path)?;
        match fs::create_dir(&full) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && full.is_dir() => Ok(()),
            other => other,
        }
    }

    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(self.path(path)?)? {
            let entry = entry?;
            let name = entry.file_name().into_string().map_err(|name| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("file name is not valid UTF-8: {}", name.display()),
                )
            })?;
            let metadata = match entry.metadata() {
                // Removed or renamed since the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other?,
            };
            let is_dir = metadata.is_dir();
            entries.push(DirEntry { name, is_dir, bytes: if is_dir { 0 } else { metadata.len() } });
        }
        // The operating system's order is arbitrary, but callers such as log recovery rely on name order.
        entries.sort();
        Ok(entries)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        fs::File::open(self.path(path)?)?.sync_all()
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn LockGuard>> {
        let file = fs::OpenOptions::new().create(true).truncate(false).write(true).open(self.path(path)?)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(OsLock { _file: file })),
            Err(fs::TryLockError::WouldBlock) => Err(io::Error::from(io::ErrorKind::WouldBlock)),
            Err(fs::TryLockError::Error(e)) => Err(e),
        }
    }

    fn space(&self) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(&self.root)?;
        Ok(Space {
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            // Not `f_bfree`, which includes the blocks reserved for root.
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }
}

/// File lock that is released when its descriptor is closed.
struct OsLock {
    _file: fs::File,
}

impl LockGuard for OsLock {}

struct OsFile {
    file: Descriptor,
    /// Whether reads with `RWF_NOWAIT` are worth trying; cleared when the system rejects one.
    supports_nowait: AtomicBool,
}

impl OsFile {
    fn new(file: fs::File) -> OsFile {
        OsFile { file: file.into(), supports_nowait: AtomicBool::new(true) }
    }

    /// Reads until the buffer is full or the file ends. A read that stops inside a block can only mean end of
    /// file, and continuing from there would be unaligned.
    fn read_blocks_at(&self, block_bytes: usize, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() && done.is_multiple_of(block_bytes) {
            match self.file.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(done)
    }
}

impl FsFile for OsFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_blocks_at(1, offset, buffer)
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> bool {
        if !self.supports_nowait.load(Ordering::Relaxed) {
            return false;
        }
        let wanted = buffer.len();
        match rustix::io::preadv2(&self.file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT)
        {
            // A short read is a partly cached range, and Linux 5.9 and 5.10 return 0 for an uncached one.
            Ok(read) => read == wanted,
            // Rejected by the file system (tmpfs, for example), the kernel or a seccomp filter.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => {
                self.supports_nowait.store(false, Ordering::Relaxed);
                false
            }
            Err(_) => false,
        }
    }

    fn advise(&self, advice: Advice) {
        let (offset, bytes, advice) = match advice {
            Advice::Random => (0, None, rustix::fs::Advice::Random),
            // To the kernel, a length of zero means the rest of the file.
            Advice::WillNeed { bytes: 0, .. } => return,
            Advice::WillNeed { offset, bytes } => {
                (offset, NonZeroU64::new(bytes), rustix::fs::Advice::WillNeed)
            }
        };
        // Reads are correct without the hint.
        let _ = rustix::fs::fadvise(&self.file, offset, bytes, advice);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_length(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        if bytes > 0 {
            rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, bytes)?;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// File opened for direct I/O (`O_DIRECT`), bypassing the page cache.
struct DirectFile {
    file: OsFile,
    block_bytes: usize,
}

impl DirectFile {
    /// Opens a file for direct I/O. Returns `None` if the file system does not support it or needs a larger
    /// alignment than [`AlignedBuffer`] provides.
    fn open(path: &Path, write: bool) -> io::Result<Option<DirectFile>> {
        let flags = OFlags::DIRECT.bits() as i32;
        let file = match fs::OpenOptions::new().read(true).write(write).custom_flags(flags).open(path) {
            Ok(file) => file,
            // A file system without direct I/O rejects the flag with `EINVAL`.
            Err(e) if e.kind() == io::ErrorKind::InvalidInput => return Ok(None),
            Err(e) => return Err(e),
        };
        let Some(block_bytes) = direct_block_bytes(&file) else { return Ok(None) };
        Ok(Some(DirectFile { file: OsFile::new(file), block_bytes }))
    }
}

/// Returns the file's direct I/O alignment as reported by Linux 6.1 and later, or a safe default if it is not
/// reported. `None` if direct I/O is unusable.
fn direct_block_bytes(file: &fs::File) -> Option<usize> {
    let Ok(stat) = rustix::fs::statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else {
        return Some(AlignedBuffer::ALIGNMENT);
    };
    if stat.stx_mask & StatxFlags::DIOALIGN.bits() == 0 {
        return Some(AlignedBuffer::ALIGNMENT);
    }
    let block = stat.stx_dio_mem_align.max(stat.stx_dio_offset_align) as usize;
    (stat.stx_dio_mem_align > 0 && block.is_power_of_two() && block <= AlignedBuffer::ALIGNMENT)
        .then_some(block)
}

impl FsFile for DirectFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_blocks_at(self.block_bytes, offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    /// Writes with `RWF_DSYNC`: one system call that returns when the data is durable, which is a single
    /// command on most disks.
    fn write_synced_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            let part = [IoSlice::new(&bytes[done..])];
            match rustix::io::pwritev2(&self.file.file, &part, offset + done as u64, ReadWriteFlags::DSYNC) {
                Ok(n) if done + n == bytes.len() => break,
                // The remainder must be aligned too, so a partially written block is written again.
                Ok(n) if n >= self.block_bytes => done = (done + n) & !(self.block_bytes - 1),
                Ok(_) => return Err(io::Error::from(io::ErrorKind::WriteZero)),
                Err(Errno::INTR) => {}
                // The kernel does not support `RWF_DSYNC`: fall back to a write and an fsync.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    self.write_at(offset, bytes)?;
                    return self.sync();
                }
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    }

    fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn set_length(&self, bytes: u64) -> io::Result<()> {
        self.file.set_length(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}
