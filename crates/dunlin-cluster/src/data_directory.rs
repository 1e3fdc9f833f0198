//! Cluster metadata in the data directory: loads it at startup, checks it against `node.toml` and the
//! configuration, and saves the chain ([`LayoutChain`]). The schema is saved by [`SchemaAcceptor`].

use crate::error::MembershipError;
use crate::identity::Identity;
use crate::membership::parts::MembershipParts;
use crate::rollback::runs::RunLog;
use crate::schema::acceptor::{self, SchemaAcceptor};
use dunlin_ranges::{HORIZONS_FILE, RANGE_FILES};
use dunlin_ring::{LayoutChain, Partitioner};
use dunlin_storage::fs::{Fs, create_dirs, replace_file};
use dunlin_storage::snapshot::{RESTORED, mark_restored, restore_times};
use dunlin_storage::state_file::{self, StateFile};
use dunlin_storage::{LogPosition, file_digests};
use dunlin_types::schema::Schema;
use dunlin_types::{ClusterId, Micros, TableId};
use std::io;
use std::sync::Arc;

/// The layout chain; missing until the node has joined a cluster.
pub(crate) const LAYOUTS: StateFile<LayoutChain> = StateFile::new(
    "system/layouts",
    1,
    |chain: &LayoutChain| chain.encode().to_vec(),
    |bytes| Ok(LayoutChain::decode(&bytes.to_vec().into())?),
)
.with_digest();

/// Chain and schema as loaded from the data directory at startup.
pub(crate) struct StoredState {
    pub(crate) chain: Option<LayoutChain>,
    pub(crate) acceptor: SchemaAcceptor,
    /// Dropped tables whose files are still on disk and must be removed.
    pub(crate) dropped: Vec<TableId>,
}

impl StoredState {
    /// Loads and checks the saved chain and schema, and creates the schema's tables in storage.
    pub(crate) fn open(parts: &MembershipParts) -> Result<StoredState, MembershipError> {
        let MembershipParts { fs, identity, settings, tables, .. } = parts;
        create_dirs(&**fs, state_file::DIR)?;
        let chain = LAYOUTS.load(&**fs)?;
        let mut acceptor = SchemaAcceptor::open(fs.clone())?;
        if chain.is_none() && identity.cluster().is_none() {
            // Any votes come from an unfinished bootstrap or join, and must not carry over into another
            // cluster.
            acceptor.reset()?;
        }
        match_cluster(identity, chain.as_ref().map(LayoutChain::cluster))?;
        if let Some(chain) = &chain {
            check_ring_settings(settings.vnodes, settings.partitioner, chain)?;
        }
        // Never drop tables for an empty schema: the schema file may have been lost, and peers have a copy.
        let dropped = match **acceptor.schema() == Schema::default() {
            true => Vec::new(),
            false => tables.open(acceptor.schema()).map_err(MembershipError::Tables)?,
        };
        Ok(StoredState { chain, acceptor, dropped })
    }
}

/// Checks, read-only, that a node with these ring settings could start from the data directory.
///
/// # Errors
///
/// Fails if the saved ring is unreadable or was created with another vnode count or partitioner.
pub fn check_data_directory(
    fs: &dyn Fs,
    vnodes: u32,
    partitioner: Partitioner,
) -> Result<(), MembershipError> {
    match LAYOUTS.load(fs)? {
        Some(chain) => check_ring_settings(vnodes, partitioner, &chain),
        None => Ok(()),
    }
}

/// Invariant R15: checks the files in `system/` against the commit log, which ends at `recovered`. If one of them, or
/// the log, was replaced by an older copy, lost or corrupted, marks the data directory as rolled back and accepts the
/// files as they are. Returns whether that marker is new, in which case the node must open the directory again.
///
/// # Errors
///
/// Fails if a file cannot be read or written, or the saved ring is missing or belongs to another cluster.
pub fn mark_partial_rollback(
    fs: &Arc<dyn Fs>,
    identity: &Identity,
    recovered: LogPosition,
    now: Micros,
) -> Result<bool, MembershipError> {
    // The volume of `system/` may only be unmounted, so nothing is marked or written then.
    match_cluster(identity, LAYOUTS.load(&**fs)?.as_ref().map(LayoutChain::cluster))?;
    let schema = SchemaAcceptor::open(fs.clone())?;
    let paths = || RANGE_FILES.into_iter().chain([LAYOUTS.path()]);
    let mut replaced = Vec::from_iter((!schema.matches_digest()?).then_some(acceptor::FILE));
    for path in paths() {
        replaced.extend((!file_digests::check(&**fs, path)?).then_some(path));
    }
    // A restore or a scrub shortens the log.
    let is_unmarked = !identity.was_rolled_back();
    replaced.extend((is_unmarked && RunLog::is_ahead_of(&**fs, recovered)).then_some("commitlog/"));
    if replaced.is_empty() {
        return Ok(false);
    }
    tracing::warn!(
        files = replaced.join(", "),
        "a part of the data directory was replaced by an older copy, or is missing or corrupt: all tables are \
         resynchronised from the other replicas before this node serves them"
    );
    if replaced.contains(&HORIZONS_FILE) {
        // Invariant R14: the other replicas may have lost their horizons too, and then none can check an earlier hint.
        mark_restored(&**fs, restore_times(&**fs)?.0, now)?;
    } else if is_unmarked {
        replace_file(&**fs, RESTORED, b"")?;
    }
    create_dirs(&**fs, state_file::DIR)?;
    paths().try_for_each(|path| file_digests::accept(&**fs, path))?;
    schema.accept_digest()?;
    Ok(is_unmarked)
}

/// Checks that `node.toml` names the cluster that the saved ring belongs to (`of_layouts`), and records that
/// cluster if it names none yet.
fn match_cluster(identity: &Identity, of_layouts: Option<ClusterId>) -> Result<(), MembershipError> {
    match (identity.cluster(), of_layouts) {
        (Some(_), None) => {
            Err(MembershipError::Mismatch("the node has joined a cluster, but no ring is saved"))
        }
        (Some(a), Some(b)) if a != b => Err(MembershipError::Mismatch("they name different clusters")),
        (None, Some(cluster)) => Ok(identity.set_cluster(cluster)?),
        _ => Ok(()),
    }
}

/// Checks that the configured number of vnodes and partitioner match the cluster's.
pub(crate) fn check_ring_settings(
    vnodes: u32,
    partitioner: Partitioner,
    chain: &LayoutChain,
) -> Result<(), MembershipError> {
    let layout = chain.completed();
    if layout.vnodes.get() != vnodes {
        return Err(MembershipError::Vnodes { configured: vnodes, actual: layout.vnodes.get() });
    }
    if layout.partitioner != partitioner {
        return Err(MembershipError::Partitioner { configured: partitioner, actual: layout.partitioner });
    }
    Ok(())
}

/// Reads the committed schema from a data directory.
///
/// # Errors
///
/// Fails if `system/schema` is unreadable or corrupt.
pub fn load_schema(fs: &Arc<dyn Fs>) -> io::Result<Arc<Schema>> {
    Ok(SchemaAcceptor::open(fs.clone())?.schema().clone())
}
