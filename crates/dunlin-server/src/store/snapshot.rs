//! A snapshot, with what only this node knows of it: whoever asks for it may be another one.

use super::{EngineJob, Shared};
use dunlin_admin::Origin;
use dunlin_replication::store::KeepRequest;

impl Shared {
    pub(super) fn snapshot_job(&self, KeepRequest { name, created, about }: KeepRequest) -> EngineJob {
        let lost = self.lost.clone();
        Box::new(move |engine| {
            let lost_before = lost.all();
            let completed = || {
                let Ok(mut origin) = serde_json::from_slice::<Origin>(&about) else { return about.to_vec() };
                let mut in_doubt = lost.all();
                in_doubt.extend(lost_before.clone());
                origin.tables_in_doubt = in_doubt.keys().map(ToString::to_string).collect();
                serde_json::to_vec_pretty(&origin).expect("plain values are always JSON")
            };
            engine.snapshot_with(&name, created, &completed).map(drop)
        })
    }
}
