//! Records that come back from a backup: they are joined into every copy as they are, with their versions and times.

use super::Coordinator;
use super::errors::Outcomes;
use super::spread::Spread;
use dunlin_types::error::Applied;
use dunlin_types::{ClusterError, Consistency, Durability, Key, Record, TableDef};
use std::time::Duration;

impl Coordinator {
    /// Has every owner of a key join a record, durably. May be repeated. An error says whether some may have it.
    pub async fn put_back(
        &self,
        table: &TableDef,
        key: Key,
        record: Record,
        timeout: Duration,
    ) -> Result<(), Box<ClusterError>> {
        let core = &self.core;
        let target = self.target(core.views.load(), table, &key, Consistency::All)?;
        // A hint would be dropped: its values are older than `gc_grace_seconds`, as a rule.
        if target.stand_ins.mask() != 0 {
            return Err(target.fell_short(&target.tally(), &Outcomes::new()).unavailable(Some(Applied::No)));
        }
        let deadline = core.runtime.mono().after(timeout);
        Spread::new(self, target, (&key, &record), Durability::Synced, deadline).run().await.map(drop)
    }
}
