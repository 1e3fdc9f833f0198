//! `dunlin backup create`: a snapshot of this computer's node goes to the store.

use super::store::{Part, Store, Stored};
use super::{show, size, time};
use crate::args::AdminNode;
use anyhow::{Context, bail};
use dunlin_admin::{Info, Origin, Snapshots};
use dunlin_operator::{Admin, Place, escape, read};
use dunlin_storage::fs::{Fs, OsFs, read_file};
use dunlin_storage::snapshot::{self, SstFile};
use dunlin_terminal::{Progress, complain, say};
use std::path::{Path, PathBuf};

/// Sends what the store lacks of the snapshot of that name. If there is none, of one that is made for it, and removed once
/// all is there.
pub async fn run(name: &str, to: &str, data_dir: Option<PathBuf>, node: &AdminNode) -> anyhow::Result<()> {
    let store = Store::open(to)?;
    if let Some(dir) = data_dir {
        return check_is_certain(name, &copy(name, &store, &dir, name, None)?);
    }
    let place = Place::named(node.host.as_deref(), None)?;
    let mut admin = Admin::connect(&place, None, node.token_file.clone()).await?;
    let info: Info = read(&admin.get("/api/v1/info").await?)?;
    let dir = PathBuf::from(&info.data_dir);
    if !dir.is_dir() {
        bail!(
            "{}, where {} has its data, cannot be found from here: run this on its computer",
            info.data_dir,
            info.name
        );
    }
    let present: Snapshots = read(&admin.get("/api/v1/listsnapshots").await?)?;
    let is_there = |name: &str| present.snapshots.iter().any(|snapshot| snapshot.name == name);
    let own = format!("backup-{name}");
    for left in present.snapshots.iter().filter(|left| left.name.starts_with("backup-") && left.name != own) {
        let (name, bytes) = (&left.name, size(left.size_bytes));
        complain!(
            "snapshot {name} holds {bytes} for a backup that has not ended: `nodetool clearsnapshot {name}` removes it"
        );
    }
    let taken = if is_there(name) { name } else { &own };
    if !is_there(taken) {
        check_is_new(&store, name, (info.cluster_id.as_deref(), &info.host_id), None)?;
        admin.work(&format!("/api/v1/snapshot?name={}", escape(taken)), &mut Progress::start()).await?;
    }
    let part = copy(name, &store, &dir, taken, Some(&info))?;
    if taken == own {
        let path = format!("/api/v1/clearsnapshot?name={}", escape(taken));
        admin.work(&path, &mut Progress::silent()).await?;
    }
    check_is_certain(name, &part)
}

/// What is in doubt is kept, as it may be the last copy; but whoever makes backups has to hear of it.
fn check_is_certain(name: &str, part: &Part) -> anyhow::Result<()> {
    if part.in_doubt().is_empty() {
        return Ok(());
    }
    bail!(
        "{} was getting lost data back, so its copy of {} is in doubt and backup {name} is not whole: run this again after \
         `nodetool wait synced` (and `nodetool clearsnapshot {name}`, if you took that snapshot)",
        part.of.node,
        part.in_doubt().join(", ")
    )
}

/// Sends a snapshot of a data directory; `node`: whose that has to be.
fn copy(name: &str, store: &Store, dir: &Path, snapshot: &str, node: Option<&Info>) -> anyhow::Result<Part> {
    let folder = format!("{}/{snapshot}", snapshot::DIR);
    let shown = dir.join(&folder).display().to_string();
    if !dir.join(&folder).is_dir() {
        bail!("{shown} is not there: `nodetool snapshot --name {snapshot}` takes a snapshot");
    }
    let fs = OsFs::new(dir).with_context(|| format!("cannot use {}", dir.display()))?;
    let taken = snapshot::read(&fs, &folder)?.with_context(|| format!("{shown} is not whole"))?;
    let about = read_file(&fs, &format!("{folder}/{}", snapshot::ABOUT));
    let about = about.with_context(|| format!("{shown} does not say whose it is: take a new one"))?;
    let of: Origin = serde_json::from_slice(&about).with_context(|| shown.clone())?;
    if let Some(info) = node.filter(|info| info.host_id != of.host_id) {
        bail!("{shown} is of {}, not of {}: run this on the computer of {}", of.node, info.name, info.name);
    }
    check_is_new(store, name, (of.cluster_id.as_deref(), &of.host_id), Some(taken.created.0))?;
    let sources: Vec<(SstFile, u64)> = taken.tables.iter().flat_map(|table| table.files(&folder)).collect();
    let place = |(file, bytes): &(SstFile, u64)| store.place(&fs, &of.host_id, file, *bytes);
    let files: Vec<Stored> = sources.iter().map(place).collect::<anyhow::Result<_>>()?;
    let mut part = Part { unfinished: true, created_us: taken.created.0, of, files };
    let _alone = store.send_alone(&part.of.host_id)?;
    store.begin(name, &part)?;
    let sent = send(store, &fs, &part, &sources)?;
    part.unfinished = false;
    store.end(name, &part)?;
    let (node, at) = (&part.of.node, time(part.created_us));
    let (files, all, sent) = (part.files.len(), size(part.bytes()), size(sent));
    say!("backup {name} has {node} as it was at {at}: {files} SSTables, {all}, of which {sent} were sent")?;
    Ok(part)
}

/// A backup is not replaced by a later one of its name, nor by one of another cluster: its nodes may have the same names.
fn check_is_new(
    store: &Store,
    name: &str,
    (cluster, host): (Option<&str>, &str),
    created_us: Option<u64>,
) -> anyhow::Result<()> {
    let made = store.made()?;
    let is_other = |part: &&Part| {
        let is_foreign = cluster.is_some_and(|id| part.of.cluster_id.as_deref().is_some_and(|of| of != id));
        let is_whole = !part.unfinished && part.in_doubt().is_empty();
        let is_later = part.of.host_id == host && is_whole && Some(part.created_us) != created_us;
        is_foreign || is_later
    };
    match made.get(name).into_iter().flatten().find(is_other) {
        Some(part) => bail!(
            "backup {name} has {} of cluster {:?} as it was at {}: take another name",
            part.of.node,
            part.of.cluster_name,
            time(part.created_us)
        ),
        None => Ok(()),
    }
}

/// Sends what is not there; its length.
fn send(store: &Store, from: &dyn Fs, part: &Part, sources: &[(SstFile, u64)]) -> anyhow::Result<u64> {
    let lacking: Vec<(&Stored, &SstFile)> = part
        .files
        .iter()
        .zip(sources.iter().map(|(file, _)| file))
        .filter(|(to, _)| !store.has(to))
        .collect();
    let total: u64 = lacking.iter().map(|(to, _)| to.bytes).sum();
    let (mut progress, mut done) = (Progress::start(), 0);
    for (to, file) in lacking {
        let mut went = |bytes| {
            done += bytes;
            show(&mut progress, done, total, "sent");
        };
        store.send(from, &file.path, to, &mut went)?;
    }
    Ok(total)
}
