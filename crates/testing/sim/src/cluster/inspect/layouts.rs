//! Checks of ring layouts (versions of the token ring): nodes never finish two different layouts with the
//! same version, and new owners store the data of the ranges that they gained.

use super::layout_tracker::{RequiredTransfer, StoredRecords};
use crate::cluster::stored::range_deleted_at;
use crate::cluster::{RunningNode, SimCluster};
use bytes::Bytes;
use dunlin_check::oracle::Rule;
use dunlin_peers::view::{LayoutPlacement, View};
use dunlin_ring::{Layout, LayoutStamp, Member};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::consistency::majority;
use dunlin_types::record::BundleMember;
use dunlin_types::record::trim::trim_expiring;
use dunlin_types::{HostId as NodeId, Key, KeyRef, Record, TokenRange};
use std::collections::BTreeMap;
use std::sync::Arc;

impl SimCluster {
    pub(super) fn inspect_layouts(&self, nodes: &[RunningNode]) {
        let layouts = &mut *self.layouts.lock();
        for running in nodes {
            let view = running.node.view();
            let Some((complete, candidates)) = view.layouts.split_first() else { continue };
            for (at, candidate) in (1..).zip(candidates) {
                let required = || required_transfers(&layouts.holdings, &view, at);
                layouts.required.entry(LayoutStamp::of(candidate)).or_insert_with(required);
            }
            match layouts.complete.insert(complete.version, complete.clone()) {
                None => {
                    let required = layouts.required.insert(LayoutStamp::of(complete), Vec::new());
                    // An owner that was absent gets its data later, and serves none until then.
                    let was_present =
                        |one: &&RequiredTransfer| !view.missed.gains.contains_key(&one.new_owner);
                    for required in required.iter().flatten().filter(was_present) {
                        self.inspect_new_owner(nodes, required, complete.version);
                    }
                }
                Some(other) if other.digest() != complete.digest() => {
                    let message =
                        format!("two different ring layouts of version {} took effect", complete.version);
                    self.report_violation(Rule::LAYOUTS_FORKED, message);
                }
                Some(_) => {}
            }
        }
    }

    /// Returns the latest layout that any node has completed, and a running node that has; `None` if there is none.
    pub(crate) fn latest_completed(&self) -> Option<(RunningNode, Arc<Layout>)> {
        let layout = self.layouts.lock().complete.values().next_back()?.clone();
        let has_completed = |running: &RunningNode| {
            running.node.view().layouts.first().is_some_and(|own| own.version == layout.version)
        };
        Some((self.running_all().into_iter().find(has_completed)?, layout))
    }

    /// Notes whether the ring's members or their places have changed since the workload's table was created.
    pub(super) fn inspect_members(&self, nodes: &[RunningNode], (keyspace, table): (&str, &str)) {
        let tracker = &mut *self.layouts.lock();
        let views = nodes.iter().map(|running| running.node.view());
        for view in views.filter(|view| view.schema.table(keyspace, table).is_some()) {
            for placed in view.keyspace(keyspace).iter().flat_map(|keyspace| &keyspace.placements) {
                let layout = &placed.layout;
                tracker.placements.entry(LayoutStamp::of(layout)).or_insert_with(|| placed.clone());
                let first = tracker.first.get_or_insert_with(|| layout.clone());
                tracker.has_changed |= !layout.members.iter().map(place).eq(first.members.iter().map(place));
            }
        }
    }

    /// Returns whether `running` can tell that the ring layouts so far have hidden no deletion from a watcher: it knows
    /// them all, and they have the same owners, or there was one join that replaced at most one of several.
    pub fn knows_that_owners_stayed(&self, running: &RunningNode, table: (&str, &str)) -> bool {
        self.inspect_members(std::slice::from_ref(running), table);
        let (view, tracker) = (running.node.view(), self.layouts.lock());
        let (Some(keyspace), Some(first)) = (view.keyspace(table.0), tracker.placements.values().next())
        else {
            return true;
        };
        let may_join = tracker.placements.len() == 2;
        let keeps_owners = |later: &LayoutPlacement| {
            let is_in_place =
                |member: &Member| later.layout.member(member.host).map(place) == Some(place(member));
            first.layout.members.iter().all(is_in_place)
                && later.layout.vnodes.iter().all(|vnode| {
                    let token = later.layout.range_of(vnode).first;
                    let (old, new) = (first.replicas(token), later.replicas(token));
                    let left = old.iter().filter(|host| !new.contains(host)).count();
                    left <= usize::from(may_join && old.len() > 1)
                        && new
                            .iter()
                            .all(|host| old.contains(host) || (may_join && !first.layout.contains(*host)))
                })
        };
        keyspace.retired.iter().chain(&view.layouts).any(|layout| layout.version <= first.layout.version)
            && tracker.placements.values().all(keeps_owners)
    }

    /// Samples the records that the nodes store durably. Skipped if replicas may legitimately lose data,
    /// through tombstone purging or buffered writes.
    pub(super) fn sample_stored_records(
        &self,
        nodes: &[RunningNode],
        (keyspace, table): (&str, &str),
        keys: impl FnOnce() -> Vec<Key>,
    ) {
        if self.options.purges_tombstones() || self.options.buffered > 0.0 {
            return;
        }
        let (keys, mut holdings) = (keys(), BTreeMap::new());
        for running in nodes {
            let (view, engine) = (running.node.view(), running.node.store.engine());
            let (Some(layout), Some(def)) = (view.layouts.first(), view.schema.table(keyspace, table)) else {
                continue;
            };
            for key in &keys {
                let token = layout.token(def, key);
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

    /// Checks that a new owner's replica includes the records of a majority of the former owners.
    fn inspect_new_owner(&self, nodes: &[RunningNode], required: &RequiredTransfer, version: u64) {
        let Some(new_owner) = find(nodes, required.new_owner).filter(|_| self.disks_lost() == 0) else {
            return;
        };
        if !new_owner.node.ranges.may_serve(required.table, TokenRange::single(required.token)) {
            return;
        }
        let Ok(found) =
            new_owner.node.store.engine().get(KeyRef::new(required.table, required.token, &required.key))
        else {
            return;
        };
        let deleted =
            range_deleted_at(new_owner.node.store.engine(), required.table, required.token, &required.key);
        let lacks = |held: &&Record| {
            let mut held = (*held).clone();
            deleted.is_none_or(|at| held.retain_after(at))
                && found.as_ref().is_none_or(|found| {
                    let mut joined = found.record.clone();
                    joined.merge(&held);
                    // Replicas trim expired values at different times.
                    without_expiring_data(&joined) != without_expiring_data(&found.record)
                })
        };
        let lacked = required.held.iter().flatten().filter(lacks).count();
        self.world.trace_event("streamed data checked on new owner", &[]);
        if required.held.len() - lacked < majority(required.held.len()) {
            let (name, key, owners) = (&new_owner.node.config.node.name, &required.key, required.held.len());
            let message = format!(
                "ring layout {version} took effect, but new owner {name} lacks data that {lacked} of \
                 {owners} former owners stored for {key:?}"
            );
            self.report_violation(Rule::OWNER_MISSING_DATA, message);
        }
    }
}

fn without_expiring_data(record: &Record) -> Bytes {
    let bytes = record.to_bytes();
    trim_expiring(&bytes).ok().flatten().unwrap_or(bytes)
}

/// Returns the properties of a member that determine which replicas it holds.
fn place(member: &Member) -> (NodeId, &str, &str, u32) {
    (member.host, &member.data_center, &member.rack, member.weight)
}

fn find(nodes: &[RunningNode], node: NodeId) -> Option<&RunningNode> {
    nodes.iter().find(|running| running.node.host() == node)
}

/// Returns the keys that each new owner must receive when the ring changes from `view.layouts[0]` to
/// `view.layouts[at]`.
fn required_transfers(holdings: &StoredRecords, view: &View, at: usize) -> Vec<RequiredTransfer> {
    let mut required = Vec::new();
    for ((table, token, key), holders) in holdings {
        let Some(placed) = view.table(*table).map(|table| &table.keyspace.placements) else { continue };
        let former = placed[0].replicas(*token);
        for &new_owner in placed[at].replicas(*token).iter().filter(|owner| !former.contains(owner)) {
            let held = former.iter().map(|owner| holders.get(owner).cloned()).collect();
            required.push(RequiredTransfer {
                new_owner,
                table: *table,
                token: *token,
                key: key.clone(),
                held,
            });
        }
    }
    required
}
