//! A batch that `dunlin load` or `dunlin backup restore` has sent.

use super::error::RestoreWriteError;
use super::sibling_load::SiblingLoad;
use super::write::BatchWriter;
use bytes::Bytes;
use dunlin_types::ConflictMode;

/// The origin of a batch of records.
#[derive(Clone, Copy, Debug)]
pub enum LoadSource {
    /// A backup.
    Backup,
    /// The file of a bulk load.
    File {
        /// Whether the load has found the table empty, and so has no earlier loads to supersede.
        was_empty: bool,
    },
}

/// Makes the records in the body of a [`LoadBatch`](dunlin_admin::LoadBatch) durable at the writer's level, and returns
/// their number. They may be in any order. Idempotent.
///
/// # Errors
///
/// Fails if the body is malformed, too few owners acknowledge it, the writer's purge check fails, a merge would lose
/// elements, or a bulk load would add a sibling to a row that has too many. Some records may have been written.
pub async fn load_records(
    writer: &BatchWriter,
    source: LoadSource,
    body: Bytes,
) -> Result<usize, RestoreWriteError> {
    let batch = writer.parse(body).await?;
    match source {
        LoadSource::File { was_empty: false } if writer.table.conflicts == ConflictMode::Siblings => {
            writer.check_owners(&batch)?;
            SiblingLoad::new(writer).write(&batch).await?;
        }
        LoadSource::Backup | LoadSource::File { .. } => writer.write(&batch).await?,
    }
    Ok(batch.count())
}
