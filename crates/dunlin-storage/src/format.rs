//! One version number for all file formats in a data directory, so that a build that cannot read them stops
//! before it modifies any file.

use std::path::Path;

/// Format of the data directories that this build reads and writes. Incremented whenever any file format
/// or the meaning of stored keys changes. Stored as `data_format` in `node.toml`.
pub const FORMAT: u32 = 5;

/// Error for a data directory in a format that this build cannot read.
#[derive(Debug, thiserror::Error)]
#[error("{file} {problem}; nothing was changed. Use {writer}, which wrote it, or {remedy}")]
pub struct UnsupportedFormat {
    file: String,
    problem: String,
    writer: String,
    remedy: &'static str,
}

/// Checks the `data_format` that `file` records along with the software version `written_by`.
///
/// Development builds before format 1 numbered their formats from 1 too, under the key `format`. Their
/// directories are recognised by having no `data_format`.
///
/// # Errors
///
/// Fails unless the format is [`FORMAT`].
pub fn check(
    file: &Path,
    data_format: Option<i64>,
    written_by: Option<&str>,
) -> Result<(), UnsupportedFormat> {
    let problem = match data_format {
        Some(found) if found == i64::from(FORMAT) => return Ok(()),
        Some(found) => format!("has format {found}, but this build reads format {FORMAT}"),
        None => "is from an earlier development build, whose files this build cannot read".to_owned(),
    };
    let remedy = match data_format > Some(FORMAT.into()) {
        true => "restore a backup from before the upgrade",
        false => {
            "start a new cluster on empty directories. To keep the data, export it with `COPY ... TO` on that \
             build, and import it with `COPY ... FROM`"
        }
    };
    let writer =
        written_by.map_or("the build".to_owned(), |version| format!("the build of dunlin {version}"));
    Err(UnsupportedFormat { file: file.display().to_string(), problem, writer, remedy })
}
