//! [`FsFile`] implementation for the operating system's files, with or without its page cache.
//!
//! Only Linux can tell whether a read would wait for the disk. Elsewhere, every read is assumed to wait.

use super::FsFile;
use rustix::fs::FallocateFlags;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::Builder;
#[cfg(target_os = "linux")]
use {
    super::{Advice, direct},
    rustix::io::{Errno, ReadWriteFlags},
    std::sync::atomic::{AtomicBool, Ordering},
    std::{io::IoSliceMut, num::NonZeroU64},
};

/// Open file that is closed in the background if it has been deleted, so that any thread may drop it.
///
/// The file system frees a deleted file's blocks when its last descriptor is closed, which takes long for a
/// large file. That descriptor may belong to a read that outlived a compaction (invariant E2).
pub(super) struct OsFile {
    file: Option<File>,
    /// Alignment of direct I/O in bytes; 0 if the file was not opened for that.
    block_bytes: usize,
    /// Whether reads with `RWF_NOWAIT` are worth trying; cleared when the system rejects one.
    #[cfg(target_os = "linux")]
    supports_nowait: AtomicBool,
}

impl OsFile {
    pub(super) fn new(file: File, block_bytes: usize) -> OsFile {
        OsFile {
            file: Some(file),
            block_bytes,
            #[cfg(target_os = "linux")]
            supports_nowait: AtomicBool::new(block_bytes == 0),
        }
    }

    fn file(&self) -> &File {
        self.file.as_ref().expect("the file is taken only when it is dropped")
    }
}

impl FsFile for OsFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        // A direct read that stops inside a block can only mean end of file, and continuing from there would be
        // unaligned.
        while done < buffer.len() && done.is_multiple_of(self.block_bytes.max(1)) {
            match self.file().read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(done)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> bool {
        if !self.supports_nowait.load(Ordering::Relaxed) {
            return false;
        }
        let wanted = buffer.len();
        match rustix::io::preadv2(self.file(), &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT)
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

    #[cfg(target_os = "linux")]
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
        let _ = rustix::fs::fadvise(self.file(), offset, bytes, advice);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file().write_all_at(bytes, offset)
    }

    #[cfg(target_os = "linux")]
    fn write_synced_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.block_bytes > 0 && direct::write_synced_at(self.file(), self.block_bytes, offset, bytes)? {
            return Ok(());
        }
        self.write_at(offset, bytes)?;
        self.sync()
    }

    fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file().metadata()?.len())
    }

    fn set_length(&self, bytes: u64) -> io::Result<()> {
        self.file().set_len(bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        // On macOS, the call also truncates a longer file.
        let skipped_up_to = if cfg!(target_os = "linux") { 0 } else { self.length()? };
        if bytes > skipped_up_to {
            rustix::fs::fallocate(self.file(), FallocateFlags::empty(), 0, bytes)?;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        // On macOS this is `F_FULLFSYNC`, which flushes the drive's cache; a plain `fsync` there does not.
        self.file().sync_data()
    }
}

/// Maximum number of deleted files that wait to be closed. Further ones are closed by the thread that drops them.
const QUEUED_MAX: usize = 1024;

/// Queue of the thread that closes deleted files, which starts with the first of them.
static CLOSER: LazyLock<SyncSender<File>> = LazyLock::new(|| {
    let (sender, files) = sync_channel::<File>(QUEUED_MAX);
    if let Err(error) = Builder::new().name("dunlin-close".into()).spawn(move || files.iter().for_each(drop))
    {
        tracing::warn!(%error, "cannot start the thread that closes deleted files; requests may wait for that");
    }
    sender
});

impl Drop for OsFile {
    fn drop(&mut self) {
        let is_deleted = |file: &File| file.metadata().is_ok_and(|metadata| metadata.nlink() == 0);
        if let Some(file) = self.file.take().filter(is_deleted) {
            // On an error the file comes back and is closed here.
            drop(CLOSER.try_send(file));
        }
    }
}
