//! One version number for all file formats in a data directory or a backup, so that a build that cannot read them stops
//! before it modifies any file.

use std::fmt::Display;

/// Format of the files that this build writes. Incremented whenever any file format or the meaning of stored keys
/// changes (`design/compatibility.md`). Stored as `format_version` in `node.toml` and in the metadata of snapshots.
pub const FORMAT: u32 = 7;
/// Format of the first release. Lower numbers are those of development builds, and are rejected.
pub const FIRST_FORMAT: u32 = 6;

/// Error for a data directory or a snapshot in a format that this build cannot read.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnsupportedFormat(String);

/// Checks the `format_version` that `subject` records along with the software version `written_by`.
///
/// The files of early development builds have no `format_version`.
///
/// # Errors
///
/// Fails unless the format is one from [`FIRST_FORMAT`] to [`FORMAT`].
pub fn check(
    subject: impl Display,
    format: Option<i64>,
    written_by: Option<&str>,
) -> Result<(), UnsupportedFormat> {
    let writer = written_by.map_or("the release".to_owned(), |version| format!("dunlin {version}"));
    Err(UnsupportedFormat(match format {
        Some(found) if (i64::from(FIRST_FORMAT)..=i64::from(FORMAT)).contains(&found) => return Ok(()),
        Some(found) if found >= i64::from(FIRST_FORMAT) => format!(
            "{subject} has format {found}, but this build reads none above {FORMAT}; nothing was changed. Use {writer}, \
             which wrote it, or restore a backup from before the upgrade"
        ),
        _ => format!(
            "{subject} is from a development build before release 0.1.0; nothing was changed. Use that build, or start \
             a new cluster on empty directories. To keep the data, serve it with that build, and run this \
             build's `dunlin migrate copy --from OLD_NODE --to NEW_NODE` (docs/using/migration.md)"
        ),
    }))
}
