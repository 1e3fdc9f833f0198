//! The private temporary directory in which `dunlin load` and `dunlin backup restore` sort their records.
//!
//! A process locks its directory. One that is not locked belongs to a killed process, and the next command removes it.

use anyhow::Context as _;
use clap::Args;
use dunlin_backup::SortSpace;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use uuid::Uuid;

/// Start of the name of every such directory.
const PREFIX: &str = "dunlin-sort-";

#[derive(Args, Debug)]
pub struct SortArgs {
    /// Directory for temporary files [default: the variable TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR")]
    pub sort_dir: Option<PathBuf>,
    /// Bytes of rows to sort there before they are sent; more are loaded in several passes [default: half its free
    /// space, at most 64 GiB]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    pub sort_bytes: Option<u64>,
}

/// A directory that only this user can read, and that is removed when dropped.
pub struct SortDirectory {
    pub space: SortSpace,
    path: PathBuf,
    _lock: File,
}

impl SortDirectory {
    /// Creates the directory, after removing those of killed processes.
    ///
    /// # Errors
    ///
    /// Fails if it cannot be created or locked.
    pub fn create(args: &SortArgs) -> anyhow::Result<SortDirectory> {
        let parent = args.sort_dir.clone().unwrap_or_else(temporary_directory);
        let name = format!("{PREFIX}{}", Uuid::new_v4().simple());
        let unlocked = parent.join(format!(".{name}"));
        let path = parent.join(name);
        let create = || -> io::Result<File> {
            remove_abandoned(&parent)?;
            DirBuilder::new().mode(0o700).create(&unlocked)?;
            let lock = File::open(&unlocked)?;
            // On a file system without locks, no process can lock the directory to remove it either.
            let _ = lock.try_lock();
            std::fs::rename(&unlocked, &path).map(|()| lock)
        };
        let lock = create().with_context(|| {
            format!("cannot create a directory in {}: choose another with --sort-dir", parent.display())
        })?;
        Ok(SortDirectory { space: SortSpace::open(&path, args.sort_bytes)?, path, _lock: lock })
    }
}

impl Drop for SortDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

/// Returns the directory for large temporary files.
pub fn temporary_directory() -> PathBuf {
    // Unlike /tmp, it is usually not in memory.
    std::env::var_os("TMPDIR")
        .filter(|value| !value.is_empty())
        .map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

fn remove_abandoned(parent: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(parent)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
            && File::open(entry.path()).is_ok_and(|directory| directory.try_lock().is_ok())
        {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directories_of_ended_processes_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let args = SortArgs { sort_dir: Some(parent.path().to_owned()), sort_bytes: None };
        let (abandoned, other) = (parent.path().join("dunlin-sort-1"), parent.path().join("other"));
        for path in [&abandoned, &other] {
            std::fs::create_dir(path).unwrap();
        }
        let (first, second) = (SortDirectory::create(&args).unwrap(), SortDirectory::create(&args).unwrap());
        assert!(first.path.exists() && other.exists() && !abandoned.exists());
        drop((first, second));
        assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 1);
    }
}
