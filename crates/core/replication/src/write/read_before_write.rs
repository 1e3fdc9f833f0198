//! The client reads that precede a write whose effect depends on the stored rows, in either kind of table.

use crate::coordinator::{Coordinator, GetOutcome, GetRequest, PutRequest};
use crate::quorum::errors::not_applied;
use crate::quorum::failure::Failure;
use crate::read::found_hints::UndeliveredHints;
use crate::write::confirmed_time::confirmed_time;
use dunlin_types::codec::DecodeError;
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::record::row::Row;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Key, Record};

/// Maximum number of rows of one write that are read at a time.
pub(crate) const ROWS_IN_PARALLEL: usize = 32;

impl PutRequest {
    /// Returns a read at the level of this write, or at ONE if that is ANY.
    pub(crate) fn read_of(&self, key: &Key, slice: Option<Slice>) -> GetRequest {
        let consistency =
            if self.consistency == Consistency::Any { Consistency::One } else { self.consistency };
        GetRequest {
            slice,
            is_strict: self.is_strict,
            ..GetRequest::new(&self.table, key.clone(), consistency, self.timeout)
        }
    }
}

impl Coordinator {
    /// Reads the row with this key suffix at the level of a write that depends on it, and returns its siblings.
    ///
    /// # Errors
    ///
    /// Fails like [`Coordinator::get`], but with a write error that says `applied=no`.
    pub async fn read_row_for(
        &self,
        write: &PutRequest,
        suffix: &[u8],
    ) -> Result<Vec<Row>, Box<ClusterError>> {
        // A slice includes the range tombstones that only some replicas have.
        let slice = write.table.is_clustered().then(|| {
            Slice::new(KeyRange::single(suffix).intersection(&KeyRange::rows()).into_iter().collect())
        });
        let (found, _) = self.read_for(write, &write.read_of(&write.key_of(&[])?, slice)).await?;
        let now = confirmed_time(&self.core, write.consistency, write.timeout).await?;

        let record =
            if let Some(Record::Bundle(bundle)) = &found { bundle.get(suffix) } else { found.as_ref() };
        record
            .map_or(Ok(Vec::new()), |record| record.sibling_rows(now))
            .map_err(|error| corrupt(write, &error))
    }

    /// Performs a client read on behalf of a write, and reports its failure as that of the write. An owner must respond.
    /// Also returns the number of fallback replicas that did.
    pub(crate) async fn read_for(
        &self,
        write: &PutRequest,
        read: &GetRequest,
    ) -> Result<(Option<Record>, u32), Box<ClusterError>> {
        let found = self
            .read_with_hints(read)
            .await
            .map_err(|failure| failure.into_read_before_write_error(write.consistency))?;
        if !found.has_owner {
            return Err(no_owner(write.consistency));
        }

        let record = found.record.map(|record| record.decode()).transpose();
        Ok((record.map_err(|error| corrupt(write, &error))?, found.fallbacks))
    }

    /// Like [`Coordinator::read_key`], but first reads the [`UndeliveredHints`], if the request counts any.
    async fn read_with_hints(&self, read: &GetRequest) -> Result<GetOutcome, Box<Failure>> {
        let core = &*self.core;
        let mut target = self.read_target(core.views.load(), read)?;
        // Also at ALL, where no fallback replica counts for the read itself.
        target.allow_fallbacks();
        if read.is_strict || !target.is_sloppy {
            return self.read_key(read).await;
        }

        let deadline = core.runtime.mono().after(read.timeout);
        let hints = UndeliveredHints::read(self, &target, (&read.key, read.slice.as_ref()), deadline).await?;
        let read = GetRequest { timeout: core.remaining(deadline), ..read.clone() };
        self.read_key_with(&read, Some(&hints)).await
    }
}

/// Returns the error of a write that depends on rows which only the owners have.
pub(super) fn no_owner(level: Consistency) -> Box<ClusterError> {
    let message = "the write must first read what it deletes or changes, and no owner of the key responds: retry \
                   later, or delete or replace a whole row with the context of a read";
    Box::new(ClusterError { required: 1, ..*not_applied(ErrorCode::Unavailable, message, level) })
}

fn corrupt(write: &PutRequest, error: &DecodeError) -> Box<ClusterError> {
    not_applied(
        ErrorCode::WriteFailure,
        format!("the read before the write failed: {error}"),
        write.consistency,
    )
}
