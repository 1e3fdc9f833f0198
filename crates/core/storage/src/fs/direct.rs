//! The system calls for direct I/O (`O_DIRECT`) on Linux, which bypasses the page cache.
// This file implements the I/O trait that the lint against std::fs refers to.
#![allow(clippy::disallowed_methods)]

use super::AlignedBuffer;
use rustix::fs::{AtFlags, OFlags, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags};
use std::fs;
use std::io::{self, IoSlice};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Opens a file for direct I/O, and returns it with its alignment in bytes. Returns `None` if the file system does
/// not support direct I/O or needs a larger alignment than [`AlignedBuffer`] provides.
pub(super) fn open(path: &Path, write: bool) -> io::Result<Option<(fs::File, usize)>> {
    let flags = OFlags::DIRECT.bits() as i32;
    match fs::OpenOptions::new().read(true).write(write).custom_flags(flags).open(path) {
        Ok(file) => Ok(direct_block_bytes(&file).map(|block_bytes| (file, block_bytes))),
        // A file system without direct I/O rejects the flag with `EINVAL`.
        Err(e) if e.kind() == io::ErrorKind::InvalidInput => Ok(None),
        Err(e) => Err(e),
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

/// Writes with `RWF_DSYNC`: one system call that returns when the data is durable, which is a single command on most
/// disks. Returns `false` if the kernel does not support that.
pub(super) fn write_synced_at(
    file: &fs::File,
    block_bytes: usize,
    offset: u64,
    bytes: &[u8],
) -> io::Result<bool> {
    let mut done = 0;
    while done < bytes.len() {
        let part = [IoSlice::new(&bytes[done..])];
        match rustix::io::pwritev2(file, &part, offset + done as u64, ReadWriteFlags::DSYNC) {
            Ok(n) if done + n == bytes.len() => break,
            // The remainder must be aligned too, so a partially written block is written again.
            Ok(n) if n >= block_bytes => done = (done + n) & !(block_bytes - 1),
            Ok(_) => return Err(io::Error::from(io::ErrorKind::WriteZero)),
            Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(false),
            Err(e) => return Err(e.into()),
        }
    }
    Ok(true)
}
