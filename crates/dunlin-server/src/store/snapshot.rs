//! A snapshot, with what only this node knows of it: whoever asks for it may be another one.

use super::{EngineJob, Shared};
use dunlin_admin::Origin;
use dunlin_replication::store::KeepRequest;

impl Shared {
    pub(super) fn snapshot_job(&self, KeepRequest { name, created, about }: KeepRequest) -> EngineJob {
        let (lost, runtime) = (self.lost.clone(), self.runtime.clone());
        Box::new(move |engine| {
            let lost_before = lost.all();
            let archived_us = engine.archive_stats().and_then(|stats| stats.newest).map(|newest| newest.0);
            let completed = || {
                let Ok(mut origin) = serde_json::from_slice::<Origin>(&about) else { return about.to_vec() };
                let mut in_doubt = lost.all();
                in_doubt.extend(lost_before.clone());
                origin.tables_in_doubt = in_doubt.keys().map(ToString::to_string).collect();
                (origin.archived_us, origin.completed_us) = (archived_us, runtime.wall().0);
                serde_json::to_vec_pretty(&origin).expect("plain values are always JSON")
            };
            engine.snapshot_with(&name, created, &completed).map(drop)
        })
    }
}
