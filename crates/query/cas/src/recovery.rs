//! Recovery of Paxos proposals that their proposer abandoned, so that their changes reach the rows and their
//! registers can be purged without another statement on the partition.

use crate::proposer::Proposer;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::node::unfinished_registers::{RegisterAddress, StalledRegister, paxos_state};
use dunlin_peers::readiness::Readiness;
use dunlin_peers::store::StoreError;
use dunlin_peers::view::{CountedLayouts, TableView, View};
use dunlin_types::paxos::PaxosScope;
use dunlin_types::{Consistency, KeyRef, TableId, Token, TokenRange};
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two rounds, and thus the minimum time for which a register is left to its proposer.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// Pause after the scan of a table has failed.
const SCAN_RETRY_PAUSE: Duration = Duration::from_secs(30);
/// Timeout for finishing one register.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of registers that are recovered concurrently.
const CONCURRENCY: usize = 32;

/// Recovers abandoned proposals until the task is aborted.
pub async fn run(proposer: Arc<Proposer>, readiness: Arc<Readiness>) {
    let core = &*proposer.core;
    core.views.wait_until(|view| view.schema.has_paxos_tables()).await;
    futures::join!(index_tables(core), async {
        loop {
            core.runtime.sleep(ROUND_PAUSE).await;
            if readiness.not_ready_reason().is_none() {
                run_round(&proposer).await;
            }
        }
    });
}

/// Scans the Paxos tables whose registers the index may lack, as after a start.
async fn index_tables(core: &ReplicationCore) {
    loop {
        let view = core.views.load();
        let mut pause = ROUND_PAUSE;
        for table in view.tables().filter(|table| table.base.is_some()) {
            if let Err(error) = index_table(core, table.def.id).await {
                tracing::debug!(table = table.def.name, %error, "failed to scan Paxos state; will retry");
                pause = SCAN_RETRY_PAUSE;
            }
        }
        core.runtime.sleep(pause).await;
    }
}

async fn index_table(core: &ReplicationCore, table: TableId) -> Result<(), StoreError> {
    if !core.node.unfinished.begin_scan(table) {
        return Ok(());
    }

    let config = &core.node.config.repair;
    let mut after = None;
    loop {
        let page = core
            .local
            .store
            .scan(table, TokenRange::ALL, after, config.page_records, config.page_bytes)
            .await?;
        for entry in &page.entries {
            core.node.unfinished.note_record(KeyRef::new(table, entry.token, &entry.key), &entry.record);
        }
        if !page.more {
            core.node.unfinished.end_scan(table);
            return Ok(());
        }
        after = page.last_position();
        core.foreground.throttle(&*core.runtime, &page.entries).await;
    }
}

async fn run_round(proposer: &Arc<Proposer>) {
    let core = &*proposer.core;
    let due = core.node.unfinished.begin_round(|table| core.views.peek().is_paxos_table(*table));
    futures::stream::iter(due).for_each_concurrent(CONCURRENCY, |at| recover(proposer, at)).await;
}

/// Reads a register and, if it still holds changes, has the partition's proposer finish them.
async fn recover(proposer: &Arc<Proposer>, at: RegisterAddress) {
    let core = &*proposer.core;
    core.runtime.yield_now().await;
    let view = core.views.load();
    let Some(table @ &TableView { base: Some(base), .. }) = view.table(at.table) else { return };
    let key = KeyRef { table: at.table, token: at.token, key: &at.key[..] };
    let Ok(record) = core.local.store.read(key, None).await else { return };

    let changes =
        record.as_ref().and_then(paxos_state).and_then(|state| state.register().zip(state.oldest_change()));
    let Some(((partition, scope), oldest_change)) = changes else {
        return core.node.unfinished.confirm(&at, None);
    };
    core.node
        .unfinished
        .confirm(&at, Some(StalledRegister { table: base, partition: partition.clone(), oldest_change }));

    if !is_responsible(&view, table, at.token, &scope) {
        return;
    }
    match proposer.finish_register(base, partition, scope, TIMEOUT).await {
        Ok(()) => core.runtime.event("paxos_register_finished", base.0, at.token.0),
        Err(error) => tracing::debug!(table = %base, error.message, "failed to finish a Paxos proposal"),
    }
}

/// Returns whether this node recovers a register. That of another data centre is a copy made by repair, which also
/// brings its final state, unless that data centre has no replica any more.
fn is_responsible(view: &View, table: &TableView, token: Token, scope: &PaxosScope) -> bool {
    let replicas = view.replicas(table, token);
    let Some(own) = replicas.index_of(view.me) else { return false };
    let PaxosScope::Local(name) = scope else { return true };
    let needs = view.needs(table, &replicas, CountedLayouts::All, Consistency::LocalSerial, Some(&**name));
    needs.iter().all(|need| need.members.is_empty()) || needs.iter().any(|need| need.members.contains(own))
}
