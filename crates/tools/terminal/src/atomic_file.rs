//! An output file that appears under its name only when it is complete.
//!
//! If the file system supports `O_TMPFILE`, the file has no name while it is written, so nothing is left
//! behind however the process exits. Otherwise it is written as `NAME.PID.partial`, which is removed unless a
//! signal kills the process.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: the commands write real files")]

use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// An output file that replaces `path` on [`AtomicFile::commit`], and is discarded if dropped before that.
pub struct AtomicFile {
    file: BufWriter<File>,
    /// The path that the file gets on commit.
    pub path: PathBuf,
    temporary: PathBuf,
    /// Whether the file currently exists under the `temporary` path.
    is_linked: bool,
}

impl AtomicFile {
    /// Creates a temporary file in the directory of `path`, with the permissions of the file that it will replace.
    ///
    /// # Errors
    ///
    /// Fails if `path` has no file name or the file cannot be created.
    pub fn create(path: PathBuf) -> io::Result<AtomicFile> {
        let mut name =
            path.file_name().ok_or_else(|| io::Error::other("the path has no file name"))?.to_owned();
        name.push(format!(".{}.partial", std::process::id()));
        let temporary = path.with_file_name(name);
        let (file, is_linked) = match create_unnamed(&path.with_file_name(".")) {
            Some(file) => (file, false),
            None => (File::create(&temporary)?, true),
        };
        let created = AtomicFile { file: BufWriter::new(file), path, temporary, is_linked };
        if let Ok(replaced) = std::fs::metadata(&created.path) {
            created.file.get_ref().set_permissions(replaced.permissions())?;
        }
        Ok(created)
    }

    /// Appends bytes to the file.
    ///
    /// # Errors
    ///
    /// Fails if the write fails.
    pub fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// Gives the file its final path, atomically and durably.
    ///
    /// # Errors
    ///
    /// Fails if flushing, fsync, linking or renaming fails.
    pub fn commit(&mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_all()?;
        if !self.is_linked {
            // `linkat` cannot replace a file, and an earlier process with the same pid may have left one.
            let _ = std::fs::remove_file(&self.temporary);
            linkat(CWD, descriptor_path(self.file.get_ref()), CWD, &self.temporary, AtFlags::SYMLINK_FOLLOW)?;
            self.is_linked = true;
        }
        std::fs::rename(&self.temporary, &self.path)?;
        self.is_linked = false;
        match File::open(self.path.with_file_name(".")) {
            // A directory that can only be written cannot be synced.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            directory => directory?.sync_all(),
        }
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if self.is_linked {
            let _ = std::fs::remove_file(&self.temporary);
        }
    }
}

fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Creates an unnamed file with `O_TMPFILE`. Returns `None` if the file system does not support it, or if
/// `/proc`, needed to link the file later, is not mounted.
#[cfg(target_os = "linux")]
fn create_unnamed(directory: &Path) -> Option<File> {
    use rustix::fs::{Mode, OFlags, open};
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = File::from(open(directory, flags, Mode::from_raw_mode(0o666)).ok()?);
    descriptor_path(&file).exists().then_some(file)
}

#[cfg(not(target_os = "linux"))]
fn create_unnamed(_directory: &Path) -> Option<File> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn replaced_file_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("export.csv");
        fs::write(&path, "old").unwrap();
        for mode in [0o600, 0o664] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            AtomicFile::create(path.clone()).unwrap().commit().unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, mode);
        }
    }
}
