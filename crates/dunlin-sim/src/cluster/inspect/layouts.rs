//! One layout of each version is ever complete, and its members hold what they own.

use crate::cluster::{Cluster, Running};
use crate::oracle::Rule;
use dunlin_replication::view::View;
use dunlin_ring::{Layout, LayoutStamp};
use dunlin_types::consistency::majority;
use dunlin_types::{HostId as NodeId, Key, KeyRef, Record, TableId, Token};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What was seen of layouts in a run.
#[derive(Default)]
pub(in crate::cluster) struct Layouts {
    /// Those that some node took for complete, by version.
    complete: BTreeMap<u64, Arc<Layout>>,
    /// Of those that some node was about to change to.
    owed: BTreeMap<LayoutStamp, Vec<Owed>>,
    /// From before any layout that is not in `owed` was known, so before anybody copied for it.
    holdings: Holdings,
}

/// By key, what each node held durably.
type Holdings = BTreeMap<(TableId, Token, Key), BTreeMap<NodeId, Record>>;

/// What a node that gains a key has to get.
struct Owed {
    heir: NodeId,
    table: TableId,
    token: Token,
    key: Key,
    /// What each former owner held durably before anybody copied, as far as that could be seen.
    held: Vec<Option<Record>>,
}

impl Layouts {
    /// The version of the newest complete layout that the node is a member of: those before it are retired there.
    pub fn complete_at(&self, node: NodeId) -> Option<u64> {
        self.complete.values().rev().find(|layout| layout.contains(node)).map(|layout| layout.version)
    }
}

impl Cluster {
    pub(super) fn inspect_layouts(&self, nodes: &[Running]) {
        let layouts = &mut *self.layouts.lock();
        for running in nodes {
            let view = running.node.view();
            let Some((complete, candidates)) = view.layouts.split_first() else { continue };
            for (at, candidate) in (1..).zip(candidates) {
                let owed = || owed(&layouts.holdings, &view, at);
                layouts.owed.entry(LayoutStamp::of(candidate)).or_insert_with(owed);
            }
            match layouts.complete.insert(complete.version, complete.clone()) {
                None => {
                    let owed = layouts.owed.insert(LayoutStamp::of(complete), Vec::new());
                    owed.iter().flatten().for_each(|owed| self.inspect_heir(nodes, owed, complete.version));
                }
                Some(other) if other.digest() != complete.digest() => {
                    let message = format!("two layouts of version {} are complete", complete.version);
                    self.violate(Rule::LayoutsForked, message);
                }
                Some(_) => {}
            }
        }
    }

    /// Notes what the nodes hold, unless copies may rightly come to hold less.
    pub(super) fn note_holdings(&self, nodes: &[Running], (keyspace, table): (&str, &str), keys: &[Key]) {
        if self.options.forgets() || self.options.buffered > 0.0 {
            return;
        }
        let mut holdings = BTreeMap::new();
        for running in nodes {
            let (view, engine) = (running.node.view(), running.node.store.engine());
            let (Some(layout), Some(def)) = (view.layouts.first(), view.schema.table(keyspace, table)) else {
                continue;
            };
            for key in keys {
                let token = layout.token(def.key_type, key);
                let found = engine.get(KeyRef::new(def.id, token, key)).ok().flatten();
                if let Some(found) = found.filter(|found| found.visible_at <= engine.durable()) {
                    let of_key: &mut BTreeMap<_, _> =
                        holdings.entry((def.id, token, key.clone())).or_default();
                    of_key.insert(running.node.host(), found.record);
                }
            }
        }
        self.layouts.lock().holdings = holdings;
    }

    /// A new owner has joined into its copy what a majority of the former ones held.
    fn inspect_heir(&self, nodes: &[Running], owed: &Owed, version: u64) {
        let Some(heir) = find(nodes, owed.heir).filter(|_| self.disks_lost() == 0) else { return };
        let Ok(found) = heir.node.store.engine().get(KeyRef::new(owed.table, owed.token, &owed.key)) else {
            return;
        };
        let lacks = |held: &&Record| {
            found.as_ref().is_none_or(|found| {
                let mut joined = found.record.clone();
                joined.merge(held);
                joined != found.record
            })
        };
        let lacked = owed.held.iter().flatten().filter(lacks).count();
        self.world.note("new owner inspected", &[]);
        if owed.held.len() - lacked < majority(owed.held.len()) {
            let (name, key, owners) = (&heir.node.config.node.name, &owed.key, owed.held.len());
            let message = format!(
                "layout {version} is complete, and {name} lacks what {lacked} of {owners} former owners held of {key:?}"
            );
            self.violate(Rule::OwnedUnheld, message);
        }
    }
}

fn find(nodes: &[Running], node: NodeId) -> Option<&Running> {
    nodes.iter().find(|running| running.node.host() == node)
}

/// Of the view's layout at that place.
fn owed(holdings: &Holdings, view: &View, at: usize) -> Vec<Owed> {
    let mut owed = Vec::new();
    for ((table, token, key), holders) in holdings {
        let Some(placed) = view.table(*table).map(|table| &table.keyspace.placed) else { continue };
        let former = placed[0].replicas(*token);
        for &heir in placed[at].replicas(*token).iter().filter(|owner| !former.contains(owner)) {
            let held = former.iter().map(|owner| holders.get(owner).cloned()).collect();
            owed.push(Owed { heir, table: *table, token: *token, key: key.clone(), held });
        }
    }
    owed
}
