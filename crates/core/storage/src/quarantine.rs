//! The directory that keeps corrupt and displaced files for an operator. The engine never reads them.

use crate::fs::{Fs, create_dirs};
use std::io;

/// Path of the directory.
const QUARANTINE_DIR: &str = "quarantine";

/// Maximum number of quarantined files with the same name.
const COPIES_MAX: u32 = 1000;

/// Hard-links a file into the quarantine directory and returns the new path.
pub(crate) fn quarantine(fs: &dyn Fs, file: &str) -> io::Result<String> {
    let name = file.rsplit('/').next().unwrap_or_default();
    create_dirs(fs, QUARANTINE_DIR)?;
    let mut path = format!("{QUARANTINE_DIR}/{name}");
    let mut copies = 0;
    // An existing file of that name may be from an earlier attempt, or a different SSTable: sequence numbers
    // repeat after a restore.
    while let Err(e) = fs.hard_link(file, &path) {
        if e.kind() != io::ErrorKind::AlreadyExists || copies == COPIES_MAX {
            return Err(e);
        }
        copies += 1;
        path = format!("{QUARANTINE_DIR}/{name}.{copies}");
    }
    fs.sync_dir(QUARANTINE_DIR)?;
    Ok(path)
}
