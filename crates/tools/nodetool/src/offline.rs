//! Offline subcommands that operate on the data directory of a stopped node.

use anyhow::{Context, bail};
use dunlin_admin::SnapshotMetadata;
use dunlin_ring::LayoutChain;
use dunlin_storage::fs::{Fs, LockGuard, OsFs, read_file};
use dunlin_storage::{
    DirectoryScrub, EngineOptions, FileLoss, LostRegion, format, scrub_directory, snapshot,
};
use dunlin_types::Micros;
use serde::Serialize;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Lock file that a node holds while it runs.
const LOCK: &str = "LOCK";
/// Identity file whose presence marks a directory as a node's data directory.
const NODE: &str = "node.toml";
/// File with the node's ring layouts (versions of the token ring); `LAYOUTS_OFFSET` is the length of its
/// header and checksum (design/formats.md).
const LAYOUTS: &str = "system/layouts";
const LAYOUTS_OFFSET: usize = "dunlin layouts 1\n".len() + 16;

/// Instructions shown after an offline restore or scrub has marked the directory as restored.
const NEXT_STEPS: &str = "start the node: it serves reads again once it has resynchronised with the \
     other replicas";

/// Result of [`restore`].
#[derive(Debug, Serialize)]
pub struct OfflineRestore {
    restored: String,
    tables: Vec<String>,
    files: usize,
    size_bytes: u64,
    discarded: &'static str,
    next: &'static str,
    dropped_since: String,
}

/// Result of [`scrub`].
#[derive(Debug, Serialize)]
pub struct OfflineScrub {
    segments: u64,
    records_kept: u64,
    corruption: Vec<LostRegion>,
    set_aside: Vec<String>,
    next: String,
}

/// Restores a stopped node's data directory from a snapshot.
///
/// # Errors
///
/// Fails if the directory is not a stopped node's, or if the snapshot is missing, holds only a dropped table,
/// belongs to another node or predates a change of token ownership. Also fails on I/O errors.
pub fn restore(dir: &Path, name: &str) -> anyhow::Result<OfflineRestore> {
    let (fs, _lock) = open(dir)?;
    if name.starts_with(snapshot::AUTO_SNAPSHOT_PREFIX) {
        bail!(
            "{name} contains only one table, but --data-dir restores the whole node: start the node, then \
             run `nodetool restore {name} --table KEYSPACE.TABLE`"
        );
    }
    check_snapshot_owner(&fs, dir, name)?;

    let restored =
        snapshot::restore(&fs, name, wall_time()).with_context(|| format!("in {}", dir.display()))?;
    let tables = restored.tables.iter();
    Ok(OfflineRestore {
        restored: restored.name.clone(),
        tables: tables
            .clone()
            .map(|t| t.dir.strip_prefix("tables/").unwrap_or(&t.dir).replace('/', "."))
            .collect(),
        files: tables.clone().map(|t| t.sstables.len()).sum(),
        size_bytes: tables.map(|t| t.bytes()).sum(),
        discarded: "this node's commit log, and the hints and batches that it had not delivered, including the \
                    writes that it had acknowledged as a fallback replica",
        next: NEXT_STEPS,
        dropped_since: format!(
            "tables dropped or truncated after the snapshot are not restored: once the node is running, run \
             `nodetool restore {name} --table KEYSPACE.TABLE` on any node to restore their rows"
        ),
    })
}

#[allow(clippy::disallowed_methods, reason = "command-line tools read the real clock")]
fn wall_time() -> Micros {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Micros(u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX))
}

/// Rejects a snapshot from another cluster or node, whose tables this node would not know and whose rows it
/// does not own, and a partial one. A snapshot without metadata is accepted.
fn check_snapshot_owner(fs: &OsFs, dir: &Path, name: &str) -> anyhow::Result<()> {
    let about = read_file(fs, &format!("{}/{name}/{}", snapshot::DIR, snapshot::METADATA));
    let Ok(about) = about else { return Ok(()) };
    let metadata: SnapshotMetadata = serde_json::from_slice(&about)
        .with_context(|| format!("cannot parse the metadata of snapshot {name}, {}", snapshot::METADATA))?;
    if metadata.is_partial {
        bail!(
            "{name} contains only some tables, but --data-dir restores the whole node: start the node, then run \
             `nodetool restore {name} --table KEYSPACE.TABLE`"
        );
    }

    let node = node_file(fs)?;
    let here = |key: &str| node.get(key).and_then(toml::Value::as_str);
    let whose = match (
        here("cluster_id") == metadata.cluster_id.as_deref(),
        here("host_id") == Some(&metadata.host_id),
    ) {
        (true, true) => return check_ring(fs, &metadata, name),
        (true, false) => "of this cluster",
        (false, _) => "of another cluster",
    };

    bail!(
        "snapshot {name} was taken on node {} {whose}, but {} belongs to a different node: nothing was \
         changed. To restore the rows of lost nodes into a running cluster, put all their snapshots under \
         one directory and run: dunlin backup restore {name} --from DIRECTORY",
        metadata.node,
        dir.display()
    )
}

/// Rejects a snapshot that predates a change of token ownership, because a restore rolls back the data but
/// not the token ring.
fn check_ring(fs: &OsFs, metadata: &SnapshotMetadata, name: &str) -> anyhow::Result<()> {
    let bytes = match read_file(fs, LAYOUTS) {
        // The node has joined no cluster.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        bytes => {
            bytes.with_context(|| format!("cannot read {LAYOUTS}, the node's copy of the token ring"))?
        }
    };
    let encoded = bytes.get(LAYOUTS_OFFSET..).unwrap_or_default();
    let chain = LayoutChain::decode(encoded).with_context(|| {
        format!("{LAYOUTS} is corrupt: cannot check the snapshot against the node's token ring")
    })?;
    // Use the read layout: an incomplete change can still be aborted, and if it continues, it streams the
    // restored data.
    let layout = chain.read_layout();
    Ok(metadata.check_ring(name, layout.version, &layout.ownership_digest())?)
}

/// Recovers a data directory with missing or corrupt files, so that its node can start again.
///
/// # Errors
///
/// Fails if the directory is not a stopped node's, has an unsupported format, or cannot be read or rewritten.
pub fn scrub(dir: &Path) -> anyhow::Result<OfflineScrub> {
    let (fs, _lock) = open(dir)?;
    let DirectoryScrub { files, log } =
        scrub_directory(&fs, &EngineOptions::default()).with_context(|| format!("in {}", dir.display()))?;
    let set_aside = files.iter().filter_map(|f| f.quarantined.clone()).chain(log.quarantined).collect();
    let whole = |FileLoss { file, what, .. }| LostRegion {
        file,
        offset: 0,
        length_bytes: None,
        what: what.to_owned(),
    };
    let corruption: Vec<_> = files.into_iter().map(whole).chain(log.corruption).collect();
    let next = if corruption.is_empty() {
        "no files are missing and the commit log is intact, so nothing was changed; to check the \
         contents of SSTables, start the node and run `nodetool scrub`"
            .to_owned()
    } else {
        format!(
            "{NEXT_STEPS}. If no other replica exists, the data of the lost files survives only in \
             snapshots and backups, and values that it had overwritten or deleted can reappear"
        )
    };
    Ok(OfflineScrub { segments: log.segments, records_kept: log.records, corruption, set_aside, next })
}

/// Opens and locks an existing data directory. Requires `node.toml`, so that a mistyped path is not turned
/// into one.
#[allow(clippy::disallowed_methods, reason = "command-line tools access files directly")]
fn open(dir: &Path) -> anyhow::Result<(OsFs, Box<dyn LockGuard>)> {
    if !dir.join(NODE).is_file() {
        bail!(
            "{} is not a node's data directory: it contains no {NODE} (see node.data_dir in the node's \
             configuration)",
            dir.display()
        );
    }
    let fs = OsFs::new(dir).with_context(|| format!("cannot use {}", dir.display()))?;
    let lock = fs.lock(LOCK).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => anyhow::anyhow!(
            "a node is running on {}: stop it first (SIGTERM, or `nodetool drain` and then SIGTERM)",
            dir.display()
        ),
        _ => anyhow::Error::new(error).context(format!("cannot lock {}", dir.join(LOCK).display())),
    })?;
    let node = node_file(&fs)?;
    let found = node.get("format_version").and_then(toml::Value::as_integer);
    format::check(dir.join(NODE).display(), found, node.get("written_by").and_then(toml::Value::as_str))?;
    Ok((fs, lock))
}

fn node_file(fs: &OsFs) -> anyhow::Result<toml::Table> {
    String::from_utf8_lossy(&read_file(fs, NODE)?).parse().with_context(|| format!("{NODE} is corrupt"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_storage::Engine;
    use dunlin_storage::format::FORMAT;
    use dunlin_storage::fs::replace_file;
    use dunlin_types::Micros;
    use std::sync::Arc;

    fn marked(fs: &OsFs) -> bool {
        fs.list("").unwrap().iter().any(|e| e.name == snapshot::RESTORED)
    }

    #[test]
    fn only_a_stopped_nodes_directory_is_modified() {
        let dir = tempfile::tempdir().unwrap();
        let error =
            || format!("{:#} {:#}", restore(dir.path(), "s").unwrap_err(), scrub(dir.path()).unwrap_err());
        assert_eq!(error().matches("contains no node.toml").count(), 2, "{}", error());
        let fs = OsFs::new(dir.path()).unwrap();
        replace_file(&fs, NODE, format!("format_version = {FORMAT}\n").as_bytes()).unwrap();
        let _lock = fs.lock(LOCK).unwrap();
        assert_eq!(error().matches("a node is running on").count(), 2, "{}", error());
    }

    #[test]
    fn restore_sets_the_restored_marker_and_a_clean_scrub_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let fs = OsFs::new(dir.path()).unwrap();
        replace_file(&fs, NODE, format!("format_version = {FORMAT}\n").as_bytes()).unwrap();
        let open = || Engine::open(Arc::new(OsFs::new(dir.path()).unwrap()), EngineOptions::default());
        open().unwrap().snapshot("s", Micros(1), None, &Vec::new).unwrap();
        let found = scrub(dir.path()).unwrap();
        assert!(found.corruption.is_empty(), "{found:?}");
        assert!(!marked(&fs), "an intact commit log should not set the marker");
        let error = format!("{:#}", restore(dir.path(), "t").unwrap_err());
        assert!(error.contains("there is no snapshot t"), "{error}");
        let error = format!("{:#}", restore(dir.path(), "dropped-a.b-0000000000000007").unwrap_err());
        assert!(error.contains("--table"), "{error}");
        assert!(!marked(&fs));
        assert_eq!(restore(dir.path(), "s").unwrap().restored, "s");
        assert!(marked(&fs));
        scrub(dir.path()).unwrap();
        assert!(marked(&fs), "an existing marker should be kept");
        open().unwrap();
    }

    #[test]
    fn snapshot_is_rejected_after_an_ownership_change_but_not_an_address_change() {
        use dunlin_ring::{Layout, Member, VnodeCount};
        use dunlin_types::{ClusterId, HostId, PartitionerKey};
        let member = |n: u8, port: u16| {
            let address = ([127, 0, 0, n], port).into();
            Member {
                host: HostId([n; 16]),
                name: format!("n{n}"),
                data_center: "dc1".into(),
                rack: "r1".into(),
                weight: 100,
                internode: address,
                client: address,
                admin: address,
            }
        };
        let (cluster, vnodes) = (ClusterId::from_words(1, 2), VnodeCount::try_from(16).unwrap());
        let first = Layout::bootstrap(cluster, "c", PartitionerKey([0; 16]), vnodes, member(1, 1));
        let dir = tempfile::tempdir().unwrap();
        let fs = OsFs::new(dir.path()).unwrap();
        let host_id = HostId([1; 16]).to_string();
        replace_file(&fs, NODE, format!("format_version = {FORMAT}\nhost_id = '{host_id}'\n").as_bytes())
            .unwrap();
        let of = SnapshotMetadata {
            host_id,
            ownership: Some(first.ownership_digest()),
            ..SnapshotMetadata::default()
        };
        let engine =
            Engine::open(Arc::new(OsFs::new(dir.path()).unwrap()), EngineOptions::default()).unwrap();
        engine.snapshot("s", Micros(1), None, &|| serde_json::to_vec(&of).unwrap()).unwrap();
        drop(engine);
        fs.create_dir("system").unwrap();
        let restore_under = |members| {
            let chain = LayoutChain::bootstrap(first.next(2, members, Vec::new()));
            replace_file(&fs, LAYOUTS, &[&[0; LAYOUTS_OFFSET][..], &chain.encode()].concat()).unwrap();
            restore(dir.path(), "s")
        };
        let error = restore_under(vec![member(1, 1), member(2, 1)]).unwrap_err().to_string();
        assert!(error.contains("dunlin backup restore s --from"), "{error}");
        assert!(!marked(&fs));
        restore_under(vec![member(1, 2)]).unwrap();
    }

    #[test]
    fn snapshot_of_another_node_or_cluster_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let fs = OsFs::new(dir.path()).unwrap();
        replace_file(
            &fs,
            NODE,
            format!("format_version = {FORMAT}\nhost_id = 'h1'\ncluster_id = 'c1'\n").as_bytes(),
        )
        .unwrap();
        let engine =
            Engine::open(Arc::new(OsFs::new(dir.path()).unwrap()), EngineOptions::default()).unwrap();
        for (name, host, cluster) in [("own", "h1", "c1"), ("other", "h2", "c1"), ("lost", "h1", "c0")] {
            let cluster_id = Some(cluster.to_owned());
            let of = SnapshotMetadata { host_id: host.to_owned(), cluster_id, ..SnapshotMetadata::default() };
            engine.snapshot(name, Micros(1), None, &|| serde_json::to_vec(&of).unwrap()).unwrap();
        }
        drop(engine);
        for (name, whose) in [("other", "of this cluster"), ("lost", "of another cluster")] {
            let error = format!("{:#}", restore(dir.path(), name).unwrap_err());
            assert!(error.contains(whose) && error.contains("dunlin backup restore"), "{error}");
            assert!(!marked(&fs));
        }
        restore(dir.path(), "own").unwrap();
    }
}
