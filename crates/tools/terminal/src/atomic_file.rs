//! An output file that appears under its name only when it is complete.
//!
//! It is written as `NAME.RANDOM.partial`, which is removed unless a signal kills the process.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: the commands write real files")]

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use tempfile::TempPath;

/// An output file that replaces `path` on [`AtomicFile::commit`], and is discarded if dropped before that.
pub struct AtomicFile {
    file: BufWriter<File>,
    /// The path that the file gets on commit.
    pub path: PathBuf,
    temporary: TempPath,
}

impl AtomicFile {
    /// Creates a temporary file in the directory of `path`, with the permissions of the file that it will replace.
    ///
    /// # Errors
    ///
    /// Fails if `path` has no file name or the file cannot be created.
    pub fn create(path: PathBuf) -> io::Result<AtomicFile> {
        let mut prefix =
            path.file_name().ok_or_else(|| io::Error::other("the path has no file name"))?.to_owned();
        prefix.push(".");
        let replaced = std::fs::metadata(&path).ok().map(|replaced| replaced.permissions());
        // Whoever opened the file before its mode was narrowed could read it later.
        let mode = replaced.as_ref().map_or(0o666, |permissions| permissions.mode());
        let open = |temporary: &Path| File::options().write(true).create_new(true).mode(mode).open(temporary);
        let created = tempfile::Builder::new()
            .prefix(&prefix)
            .suffix(".partial")
            .make_in(path.with_file_name("."), open)?;
        let (file, temporary) = created.into_parts();
        if let Some(permissions) = replaced {
            // The umask may have removed some.
            file.set_permissions(permissions)?;
        }
        Ok(AtomicFile { file: BufWriter::new(file), path, temporary })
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
    /// Fails if flushing, fsync or renaming fails.
    pub fn commit(self) -> io::Result<()> {
        self.file.into_inner()?.sync_all()?;
        self.temporary.persist(&self.path)?;
        match File::open(self.path.with_file_name(".")) {
            // A directory that can only be written cannot be synced.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            directory => directory?.sync_all(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};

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

    #[test]
    fn dropped_file_leaves_only_the_one_that_it_would_replace() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("export.csv");
        fs::write(&path, "old").unwrap();
        AtomicFile::create(path.clone()).unwrap().write_all(b"new").unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
    }
}
