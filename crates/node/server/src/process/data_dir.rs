//! Requirements on the directories in a node's data directory: they are private, and on one volume.
// This module inspects real files.
#![allow(clippy::disallowed_methods)]

use anyhow::ensure;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The directories that have rows, statements or password hashes.
const PRIVATE: [&str; 9] =
    ["archive", "audit", "commitlog", "hints", "quarantine", "replaced", "snapshots", "system", "tables"];
/// The directories between which SSTables are hard-linked, each with the number of levels of directories in it that may
/// have been given a volume.
const LINKED: [(&str, usize); 3] = [("quarantine", 0), ("snapshots", 0), ("tables", 2)];

/// Takes the access of other users from directories that were created or copied under a lax umask. The data directory
/// itself may serve other purposes, and keeps its mode. Logs a warning for a directory of another owner.
pub(super) fn make_private(data_dir: &Path) {
    for dir in PRIVATE.map(|name| data_dir.join(name)) {
        if let Ok(found) = fs::metadata(&dir)
            && found.mode() & 0o007 != 0
            && let Err(error) = fs::set_permissions(&dir, Permissions::from_mode(found.mode() & 0o7700))
        {
            tracing::warn!(%error, "{} is open to all users of this machine: run chmod 700 on it", dir.display());
        }
    }
}

/// Checks that SSTables can be hard-linked into snapshots. Changes nothing.
///
/// # Errors
///
/// Names a directory that is on another volume than the data directory.
pub(super) fn check_volumes(data_dir: &Path) -> anyhow::Result<()> {
    let mut pending: Vec<(PathBuf, usize)> =
        LINKED.map(|(name, levels)| (data_dir.join(name), levels)).into();
    while let Some((dir, levels)) = pending.pop() {
        if !dir.is_dir() {
            continue;
        }
        ensure!(
            !is_other_volume(data_dir, &dir),
            "{} is on another file system or mount than {}, so snapshots and backups would fail: move its contents \
             into the data directory, or put the whole data directory on that volume",
            dir.display(),
            data_dir.display()
        );
        if levels > 0 {
            let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
            pending.extend(entries.map(|entry| (entry.path(), levels - 1)));
        }
    }
    Ok(())
}

fn is_other_volume(one: &Path, other: &Path) -> bool {
    let device = |dir| fs::metadata(dir).map(|found| found.dev()).ok();
    // Two mounts of one file system have the same device. Linux compares them before it looks for the file to rename.
    let renamed = fs::rename(one.join("no such file"), other.join("no such file"));
    device(one) != device(other) || renamed.is_err_and(|error| error.kind() == ErrorKind::CrossesDevices)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_of_rows_are_closed_to_other_users() {
        let dir = tempfile::tempdir().unwrap();
        let modes = [("tables", 0o755, 0o700), ("audit", 0o750, 0o750), ("other", 0o755, 0o755)];
        for (name, before, _) in modes {
            fs::create_dir(dir.path().join(name)).unwrap();
            fs::set_permissions(dir.path().join(name), Permissions::from_mode(before)).unwrap();
        }
        make_private(dir.path());
        for (name, _, after) in modes {
            assert_eq!(fs::metadata(dir.path().join(name)).unwrap().mode() & 0o777, after, "{name}");
        }
    }

    #[test]
    fn directory_of_sstables_on_another_volume_is_rejected() {
        for (path, is_linked) in
            [("tables", true), ("tables/ks/t", true), ("snapshots", true), ("commitlog", false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let link = dir.path().join(path);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            check_volumes(dir.path()).unwrap();

            std::os::unix::fs::symlink("/dev", &link).unwrap();
            let error = check_volumes(dir.path()).err().map(|error| error.to_string());
            assert_eq!(
                error.is_some_and(|error| error.starts_with(link.to_str().unwrap())),
                is_linked,
                "{path}"
            );
        }
    }
}
