//! Warnings for operators, one line each, shown by `nodetool status` and the status page.

use super::work::age_s;
use dunlin_cluster::message::announced_revision;
use dunlin_gossip::key;
use dunlin_local_replica::warnings::{backlogs, find_corruption, name_of};
use dunlin_node::Node;
use dunlin_peers::node::large_siblings::SiblingSetSize;
use dunlin_peers::store::StoreError;
use dunlin_repair::streaming::resync::AMBIGUOUS_ROWS;
use dunlin_ring::too_few_nodes;
use dunlin_storage::ReadMode;
use dunlin_types::display::format_count;
use dunlin_types::{NotReadyReason, TableDef};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of keys with large sibling sets that are listed by name.
const KEYS_NAMED_MAX: usize = 3;
/// Lag of deletions behind the cluster's time, in seconds, from which there is a warning. A shorter one is usual on a
/// laptop, and after a cluster was switched off for some days.
const DELETION_LAG_S_MIN: u64 = 7 * 86_400;

/// Returns all warnings, grouped by topic, with cluster-wide topics first.
pub(super) fn lines(node: &Node) -> Vec<String> {
    let topics = [
        down_nodes,
        super::reachability::warnings,
        blocked_worker_ports,
        replicas,
        vnodes,
        split_clusters,
        builds,
        serving,
        lone_node,
        certificates,
        logins,
        super::changes::warnings,
        corrupt_or_lost_data,
        replaced_files,
        undone_writes,
        backlog,
        failed_cleanups,
        orphaned_tables,
        archive,
        hints,
        super::counted_hints::warnings,
        schema,
        clocks,
        horizons,
        siblings,
        large_partitions,
    ];
    topics.into_iter().flat_map(|topic| topic(node)).collect()
}

fn down_nodes(node: &Node) -> Vec<String> {
    let seen = node.membership.status().nodes();
    let down = seen.iter().filter(|n| !n.up && n.state != "left");
    down.map(|n| {
        let since = n.down_for.map_or_else(
            || "since before this node started".to_owned(),
            |d| format!("for {} s", d.as_secs()),
        );
        let why =
            node.membership.status().failure_of(n.host).map_or_else(String::new, |why| format!(": {why}"));
        format!("{} is down {since}{why}", n.name)
    })
    .collect()
}

/// Warns, until the next start, about the files whose lost content no other node can supply.
fn replaced_files(node: &Node) -> Vec<String> {
    let lines = node.replaced_files.iter().map(|path| {
        format!(
            "{path} was replaced by an older copy, or is missing or corrupt: no data is lost, but deletions by age \
             may lag, or a write that was retried across this start may be applied twice; a restart clears this warning"
        )
    });
    lines.collect()
}

/// Warns, until the next start, about the hints that a restore has undone.
fn undone_writes(node: &Node) -> Vec<String> {
    let view = node.view();
    let current = node.ranges.undone_writes().into_iter().filter(|(id, _)| view.table(*id).is_some());
    let lines = current.map(|(id, count)| {
        let (keyspace, table) = name_of(&view, id);
        format!(
            "hints for {keyspace}.{table} from before a restore or rollback of all replicas were discarded \
             ({count}): writes at ANY from before the replicas started again are lost, as are those that only \
             fallback replicas had; repeat those that the rollback was not meant to undo; a restart clears this warning"
        )
    });
    lines.collect()
}

fn failed_cleanups(node: &Node) -> Vec<String> {
    let view = node.view();
    let lines = node.cleanup.failures().into_iter().map(|(id, error)| {
        let (keyspace, table) = name_of(&view, id);
        let remedy = match error {
            StoreError::DiskFull(_) => "clear old snapshots (`nodetool listsnapshots`) or enlarge the disk",
            _ => "check the disk, and run `nodetool scrub` if an SSTable is corrupt",
        };
        format!(
            "cleanup of {keyspace}.{table} cannot proceed, so data that this node no longer owns stays on its disk: \
             {error}; {remedy}, and it continues by itself"
        )
    });
    lines.collect()
}

fn blocked_worker_ports(node: &Node) -> Vec<String> {
    dunlin_node::worker_ports::warnings(&node.routes, &node.membership)
}

/// Warns about keyspaces that require more replicas than there are nodes.
fn replicas(node: &Node) -> Vec<String> {
    let view = node.view();
    let Some(layout) = view.newest_layout() else { return Vec::new() };
    let short = view.schema.keyspaces().flat_map(|keyspace| {
        let found = too_few_nodes(&keyspace.replication, layout);
        found.into_iter().map(|found| {
            format!(
                "keyspace {}: {found}: add nodes, or ALTER KEYSPACE; requests that need a majority of the \
                 replicas may fail",
                keyspace.name
            )
        })
    });
    short.collect()
}

/// Warns if this node is configured with more vnodes than the ring has.
fn vnodes(node: &Node) -> Vec<String> {
    let view = node.view();
    let Some(layout) = view.newest_layout() else { return Vec::new() };
    Vec::from_iter(dunlin_cluster::vnodes_warning(node.config.cluster.vnodes, layout))
}

/// Warns about nodes that belong to a separately bootstrapped cluster with the same name.
fn split_clusters(node: &Node) -> Vec<String> {
    let name = &node.config.cluster.name;
    let strangers = node.membership.status().foreign_clusters();
    let line = |(cluster, address)| {
        format!(
            "the node at {address} belongs to another cluster named {name:?} ({cluster}): two clusters were \
             bootstrapped, and they will never merge; stop the nodes of the unwanted one, empty their data \
             directories and start them again"
        )
    };
    strangers.into_iter().map(line).collect()
}

fn lone_node(node: &Node) -> Vec<String> {
    if !node.view().is_lone {
        return Vec::new();
    }

    let mut lines = vec![format!("{}: start the members that are down", dunlin_query::LONE_WARNING)];
    if node.time.confirmed().is_none() {
        lines.push(
            "a lone node uses its clock only from the last time that it saved until node.lone_downtime_max_s later: \
             correct the clock, or if it is right, raise that setting and restart the node"
                .to_owned(),
        );
    }
    lines
}

fn serving(node: &Node) -> Vec<String> {
    let dir = node.config.node.data_dir.display();
    let own = node.readiness.reasons().into_iter().map(|(obstacle, why)| {
        if obstacle.affects_only_writes() {
            format!("this node takes no writes: {why} (data in {dir})")
        } else {
            format!("this node is not serving: {why}")
        }
    });
    let seen = node.membership.status().nodes().into_iter().filter(|n| n.up && n.host != node.host());
    // Joining nodes are skipped here; the topology change warnings give more detail.
    let chain = node.membership.chain();
    let joins = |host| chain.iter().flat_map(|c| c.pending_changes()).any(|(changed, _)| changed == host);
    let others =
        seen.filter(|n| n.not_ready != Some(NotReadyReason::Joining) || !joins(n.host)).filter_map(|n| {
            if n.state == "left" {
                return Some(format!("{} has left the cluster: its process can be stopped", n.name));
            }
            let obstacle = n.not_ready?;
            let what = if obstacle.affects_only_writes() { "takes no writes" } else { "is not serving" };
            Some(format!("{} {what}: {}", n.name, obstacle.name()))
        });
    own.chain(others).collect()
}

fn logins(node: &Node) -> Vec<String> {
    dunlin_node::logins::mismatch(node).map(str::to_owned).into_iter().collect()
}

fn certificates(node: &Node) -> Vec<String> {
    let known = node.certificates.loaded();
    let now = node.runtime.wall();
    [known.rejection_reasons(now), known.warnings(now)].concat()
}

/// Warns about corrupt SSTables, and about data lost through corruption or a restore.
fn corrupt_or_lost_data(node: &Node) -> Vec<String> {
    let view = node.view();
    let mut lost = node.ranges.untrusted();
    // One warning covers a table and its Paxos table.
    for table in lost.clone().keys() {
        lost.remove(&table.paxos());
    }

    let lost = lost.into_iter().map(|(id, ranges)| {
        let (keyspace, table) = name_of(&view, id);
        if let Some(oldest) = node.repairer.outdated_snapshots.lock().get(&id).map(|host| view.name_of(*host)) {
            return format!(
                "the replicas of {keyspace}.{table} were restored from snapshots so far apart that merging them could \
                 bring deleted rows back, so it is not served; {oldest} has the oldest: restore all nodes from one \
                 `nodetool snapshot --cluster`, or truncate the table and use `dunlin backup restore`; or, to merge \
                 them anyway, restart {oldest} with an empty file named `restored` in its data directory"
            );
        }
        if node.membership.status().lacks_resync_source(id, &ranges) {
            return format!(
                "data of {keyspace}.{table} was lost on this node, and its other replicas are being removed \
                 as dead, so that change is blocked: run `nodetool abort` and start those nodes; or, to keep \
                 this replica although writes are missing and deleted rows may return, repeat the removenode \
                 or replace with --accept-data-loss {keyspace}"
            );
        }
        format!(
            "data of {keyspace}.{table} was lost on this node, or is stale after a topology change: it is \
             being fetched from the other replicas, and each range waits for those of them that are down; until then \
             they serve its reads"
        )
    });

    let peers = node.membership.status().nodes().into_iter().filter(|peer| peer.host != node.host());
    let peers =
        peers.filter(|peer| peer.value(key::RESYNCING).is_some_and(|value| !value.is_empty())).map(|peer| {
            format!(
                "{} is resynchronising lost data, for which the other replicas must be up; topology changes \
             may wait for it (run `nodetool status` on that node for details)",
                peer.name
            )
        });

    find_corruption(node.store.engine(), &view)
        .iter()
        .map(ToString::to_string)
        .chain(lost)
        .chain(peers)
        .collect()
}

/// Warns about tables whose flushes or compactions are behind, on this and other nodes.
fn backlog(node: &Node) -> Vec<String> {
    let own = backlogs(&node.store, &node.view(), node.runtime.mono());
    let others = node.membership.status().nodes().into_iter().filter(|n| n.up && n.host != node.host());
    let behind = others.filter(|n| n.value(key::BACKLOG).is_some_and(|tables| tables != "0"));
    let line =
        |name| format!("compaction backlog on {name}: it delays writes; run `nodetool status` on that node");
    own.into_iter().chain(behind.map(|n| line(n.name))).collect()
}

/// Warns about table directories that belong to no table in the schema.
fn orphaned_tables(node: &Node) -> Vec<String> {
    let tables = dunlin_node::tables::orphaned(node.store.engine(), &node.view().schema);
    let dir = node.config.node.data_dir.display();
    let line = |(_, directory)| {
        format!(
            "{dir}/{directory} contains a table that is not in the schema, and has been kept: recreate it \
             with its original definition (CREATE KEYSPACE, CREATE TABLE), or stop this node and restore \
             system/schema from a backup"
        )
    };
    tables.into_iter().map(line).collect()
}

fn hints(node: &Node) -> Vec<String> {
    let mut lines = Vec::new();
    let waiting = node.hints.count();
    if waiting > 0 {
        lines.push(format_count(waiting, "hint") + " waiting for delivery on this node");
    }
    if node.hints.stats().iter().any(|h| h.dropped.rejected() > 0) {
        lines.push(
            "some hints were dropped (hint window, size limit or disk): repair will deliver the missed \
             writes"
                .to_owned(),
        );
    }
    lines
}

fn schema(node: &Node) -> Vec<String> {
    let digests: BTreeSet<_> =
        node.membership.status().schema_digests().into_iter().filter_map(|(_, d)| d).collect();
    let differ = digests.len() > 1;
    differ.then(|| "schema disagreement among the nodes that are up".to_owned()).into_iter().collect()
}

/// Warns while writes are refused after a step back of the clocks, and about the effects of a reset.
fn horizons(node: &Node) -> Vec<String> {
    let now = node.runtime.wall();
    let marks = node.time.marks();
    let mut lines = Vec::new();
    if node.time.behind_by(now).is_some() {
        let step_s = marks.highest.0.saturating_sub(now.0) / 1_000_000;
        lines.push(format!(
"the clocks have stepped back by {step_s} s: tables with a shorter gc_grace_seconds or a sloppy quorum refuse \
             writes, and all refuse conditions, counters, logged batches and ANY; correct the clocks, or if they are \
             right now, run `nodetool resethorizons`"));
    }

    if let Some(ahead_us) = marks.before_reset.0.checked_sub(now.0) {
        lines.push(format!(
"the clocks were once ahead, and showed a time that is still {} s in the future: tombstones and values with \
             a TTL may have been purged early, and a lease whose row was purged may get a lower fencing token than its \
             last holder had; other writes are not affected, and no action is needed", ahead_us / 1_000_000));
    }

    let untrusted = node.ranges.untrusted();
    for table in node.repairer.ambiguous_tables.lock().iter().filter(|table| untrusted.contains_key(table)) {
        lines.push(format!("in {}, {AMBIGUOUS_ROWS}", node.view().name_of_table(*table)));
    }
    lines
}

fn clocks(node: &Node) -> Vec<String> {
    let (skews, decided) = node.membership.status().skews();
    let view = node.view();
    let off = skews.into_iter().filter(|skew| skew.is_excessive());
    let lines = off.map(|skew| {
        let own = skew.host == node.host();
        let whose = if own {
            "this node's clock".to_owned()
        } else {
            format!("the clock of {}", view.name_of(skew.host))
        };
        let by = skew.describe();
        match (decided, own) {
            (true, _) => {
                format!("{whose} is {by} the other nodes' clocks: check NTP on that node; until then it uses \
                     the other nodes' time")
            }
            (false, true) => {
                format!("{whose} is {by} the median clock, and no majority of clocks agrees: check NTP on all nodes")
            }
            (false, false) => format!(
                "{whose} is {by} this node's, and there is no majority to decide which is right: check NTP \
                 on both nodes"
            ),
        }
    });
    let unconfirmed = (!decided && node.readiness.not_ready_reason().is_none()).then(|| {
        "no majority of the members confirms this node's time, so it runs no conditional statements; beyond a \
         difference of 60 s it also rejects writes that need a time, and deletes nothing by age: start the \
         members that are down, and check NTP on all nodes"
            .to_owned()
    });
    lines.chain(unconfirmed).chain(held_clock_step(node, DELETION_LAG_S_MIN)).collect()
}

/// Describes by how much deletions lag behind the cluster's time, if that is at least `lag_s_min` seconds.
pub(super) fn held_clock_step(node: &Node, lag_s_min: u64) -> Option<String> {
    let lag_s = age_s(node, node.time.steady()?.micros());
    (lag_s >= lag_s_min).then(|| {
        format!(
            "the clocks stepped forward, or most nodes were down: for repair.clock_step_hold_s, \
             this node deletes old data {lag_s} s later than usual; if the clocks are right, no action is needed"
        )
    })
}

/// Warns about keys with large sibling sets, largest first.
fn siblings(node: &Node) -> Vec<String> {
    let view = node.view();
    let mut keys = node.coordinator().core().node.large_siblings.all();
    keys.sort_by_key(|(_, _, SiblingSetSize { siblings, bytes })| std::cmp::Reverse((*bytes, *siblings)));
    let more = keys.len().saturating_sub(KEYS_NAMED_MAX);
    let named = keys.iter().take(KEYS_NAMED_MAX).map(|(table, key, SiblingSetSize { siblings, bytes })| {
        let key = dunlin_node::observability::siblings::name(&view, *table, key);
        let kib = bytes / 1024;
        format!(
            "{key} has {siblings} siblings, {kib} KiB: read it and write back a merged value with the \
             context, before writes to it are rejected"
        )
    });
    named.chain((more > 0).then(|| format!("{more} more keys have many or large siblings"))).collect()
}

/// Archive lag in seconds above which a warning is shown; several rounds of `dunlin backup archive`.
const ARCHIVE_LAG_MAX_S: u64 = 300;

pub(super) fn archive_lag_s(node: &Node) -> u64 {
    let Some(stats) = node.store.engine().archive_stats() else { return 0 };
    stats.oldest.map_or(node.uptime().as_secs(), |oldest| age_s(node, oldest))
}

fn archive(node: &Node) -> Vec<String> {
    let line = |lag| {
        format!(
            "the archived commit log has not been fetched for {lag} s: check that `dunlin backup archive` \
             is running on this node"
        )
    };
    Some(archive_lag_s(node)).filter(|lag| *lag > ARCHIVE_LAG_MAX_S).map(line).into_iter().collect()
}

/// Uncompressed size from which a partition is reported in a warning.
const LARGE_PARTITION_BYTES: u64 = 1 << 30;

/// Warns about each table with a very large partition, based on the SSTables whose indexes are in memory.
fn large_partitions(node: &Node) -> Vec<String> {
    let warning = |table: &TableDef| {
        let largest = node.store.engine().largest_partitions(table.id, 1, ReadMode::Memory).ok()?.pop()?;
        let keyspace = &table.keyspace;
        let name = &table.name;
        let mib = largest.bytes >> 20;
        (largest.bytes >= LARGE_PARTITION_BYTES).then(|| {
            format!(
                "{keyspace}.{name} has a partition of {mib} MiB, which more nodes cannot share: see `nodetool \
                 tablestats {keyspace} {name}`, and consider another column in the partition key"
            )
        })
    };
    let view = node.view();
    view.tables()
        .filter(|table| table.def.is_clustered() && table.base.is_none())
        .filter_map(|table| warning(&table.def))
        .collect()
}

/// Warns if the nodes that have reported a version run different builds.
fn builds(node: &Node) -> Vec<String> {
    let seen = node.membership.status().nodes();
    let builds = seen.iter().filter(|n| n.state != "left").filter_map(|n| {
        Some((n.name.as_str(), n.value(key::VERSION)?, announced_revision(n.value(key::REVISION))))
    });
    builds_line(builds, node.view().revision).into_iter().collect()
}

/// Formats the warning that nodes run different versions, from each node's name, software version and
/// protocol revision; `None` if all are the same. `in_use` is the revision that the cluster currently uses.
fn builds_line<'a>(nodes: impl Iterator<Item = (&'a str, &'a str, u32)>, in_use: u32) -> Option<String> {
    let mut builds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, version, revision) in nodes {
        builds.entry((revision, version)).or_default().push(name);
    }
    let builds: Vec<String> = builds
        .iter()
        .map(|((revision, version), names)| {
            format!("{version} (protocol revision {revision}) on {}", names.join(", "))
        })
        .collect();
    (builds.len() > 1).then(|| {
        format!("builds differ: {}. Revision {in_use} is in use; finish the upgrade", builds.join("; "))
    })
}

#[cfg(test)]
mod tests {
    use super::builds_line;

    #[test]
    fn builds_are_listed_only_if_they_differ() {
        let nodes = [("n1", "0.2.0", 2), ("n2", "0.2.0", 2), ("n3", "0.1.0", 1)];
        assert_eq!(builds_line(nodes.into_iter().take(2), 2), None);
        assert_eq!(
            builds_line(nodes.into_iter(), 1).unwrap(),
            "builds differ: 0.1.0 (protocol revision 1) on n3; 0.2.0 (protocol revision 2) on n1, n2. Revision 1 is in use; \
             finish the upgrade"
        );
    }
}
