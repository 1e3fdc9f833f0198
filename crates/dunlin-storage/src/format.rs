//! One number for all formats in a node's data directory, so that an older build stops before it touches any file.

/// What this build writes; it reads this and every earlier one. Raised whenever any file gets a version that the build
/// before cannot read. A node keeps it in `node.toml`.
pub const FORMAT: u32 = 1;

/// The directory is of a newer build.
#[derive(Debug, thiserror::Error)]
#[error(
    "{file} has format {found}, this build knows formats up to {FORMAT}; nothing was changed. Use {}, which wrote it; to \
     downgrade, restore a backup from before the upgrade",
    written_by.as_ref().map_or("the version of dunlin".to_owned(), |version| format!("dunlin {version}"))
)]
pub struct NewerFormat {
    file: String,
    found: i64,
    written_by: Option<String>,
}

/// Whether this build may use a directory whose `file` names that format and that version of the software.
pub fn check(file: &std::path::Path, found: i64, written_by: Option<&str>) -> Result<(), NewerFormat> {
    if found <= i64::from(FORMAT) {
        return Ok(());
    }
    Err(NewerFormat { file: file.display().to_string(), found, written_by: written_by.map(str::to_owned) })
}
