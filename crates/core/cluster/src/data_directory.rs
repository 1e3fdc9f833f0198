//! Cluster metadata in the data directory: loads it at startup, checks it against `node.toml` and the
//! configuration, and saves the chain ([`LayoutChain`]). The schema is saved by [`SchemaAcceptor`].

use crate::error::MembershipError;
use crate::identity::{self, Identity};
use crate::membership::parts::MembershipParts;
use crate::rollback::runs::{RUNS_FILE, RunLog};
use crate::schema::acceptor::{self, SchemaAcceptor};
use dunlin_ranges::{HORIZONS_FILE, RANGE_FILES};
use dunlin_ring::{Layout, LayoutChain, Partitioner};
use dunlin_storage::fs::{Fs, create_dirs, replace_file};
use dunlin_storage::snapshot::{RESTORED, mark_restored, restore_times};
use dunlin_storage::state_file::{self, StateFile};
use dunlin_storage::{LogPosition, file_digests};
use dunlin_types::schema::Schema;
use dunlin_types::{ClusterId, Generation, Micros, PartitionerKey};
use std::io;
use std::sync::Arc;

/// The layout chain; missing until the node has joined a cluster.
pub(crate) const LAYOUTS: StateFile<LayoutChain> = StateFile::new(
    "system/layouts",
    1,
    |chain: &LayoutChain| chain.encode().to_vec(),
    |bytes| Ok(LayoutChain::decode(bytes)?),
)
.with_digest();

/// The chain and the schema in a data directory. A start reads them once.
pub struct ClusterFiles {
    pub(crate) chain: Option<LayoutChain>,
    pub(crate) acceptor: SchemaAcceptor,
}

impl ClusterFiles {
    /// Reads the files, and checks them against the configured ring settings.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or corrupt, or [`load_chain`] rejects the settings.
    pub fn load(
        fs: &Arc<dyn Fs>,
        vnodes: u32,
        partitioner: Partitioner,
    ) -> Result<ClusterFiles, MembershipError> {
        let chain = load_chain(&**fs, vnodes, partitioner)?;
        if let Some(warning) = chain.as_ref().and_then(|chain| vnodes_warning(vnodes, chain.completed())) {
            tracing::warn!("{warning}");
        }
        Ok(ClusterFiles { chain, acceptor: SchemaAcceptor::open(fs.clone())? })
    }

    /// Returns the cluster's secret key, unless the node has yet to join a cluster.
    pub fn partitioner_key(&self) -> Option<PartitionerKey> {
        self.chain.as_ref().map(|chain| chain.newest().partitioner_key)
    }

    /// Returns the committed schema.
    pub fn schema(&self) -> &Schema {
        self.acceptor.schema()
    }

    /// Invariant R15: checks `node.toml` and the files in `system/` against the commit log, which ends at `recovered`.
    /// If one of them, or the log, was replaced by an older copy, lost or corrupted, marks the data directory as rolled
    /// back and accepts the files as they are. Returns whether the node must then open the directory again.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or written, or the saved ring is missing or belongs to another cluster.
    pub fn mark_partial_rollback(
        &self,
        fs: &dyn Fs,
        identity: &Identity,
        recovered: LogPosition,
        now: Micros,
    ) -> Result<bool, MembershipError> {
        // The volume of `system/` may only be unmounted, so nothing is marked or written then.
        match_cluster(identity, self.chain.as_ref().map(LayoutChain::cluster))?;

        let paths = || RANGE_FILES.into_iter().chain([LAYOUTS.path(), RUNS_FILE]);
        let mut replaced = Vec::from_iter((!self.acceptor.matches_digest()?).then_some(acceptor::FILE));
        replaced.extend(find_mismatches(fs, paths())?);

        let last = RunLog::last_run(fs);
        let is_unmarked = !identity.was_rolled_back();
        // A restore or a scrub shortens the log.
        let is_log_older = is_unmarked && last.is_some_and(|run| run.position > recovered.0);
        replaced.extend(is_log_older.then_some("commitlog/"));
        let forgotten =
            last.map(|run| run.generation).filter(|used| *used > identity.previous_generation().0);
        replaced.extend(forgotten.map(|_| identity::FILE));
        if replaced.is_empty() {
            return Ok(false);
        }

        warn_replaced(
            &replaced.join(", "),
            "all tables are resynchronised from the other replicas before this node serves them",
        );
        if replaced.contains(&HORIZONS_FILE) {
            // Invariant R14: the other replicas may have lost their horizons too, and then none can check an earlier
            // hint.
            mark_restored(fs, restore_times(fs)?.0, now)?;
        } else if is_unmarked {
            replace_file(fs, RESTORED, b"")?;
        }
        if let Some(used) = forgotten {
            identity.skip_generations(Generation(used))?;
        }

        create_dirs(fs, state_file::DIR)?;
        paths().try_for_each(|path| file_digests::accept(fs, path))?;
        self.acceptor.accept_digest()?;
        Ok(is_unmarked || forgotten.is_some())
    }

    /// Checks the saved chain, and creates the schema's tables in storage.
    pub(crate) fn open_tables(&mut self, parts: &MembershipParts) -> Result<(), MembershipError> {
        let MembershipParts { fs, identity, tables, .. } = parts;
        create_dirs(&**fs, state_file::DIR)?;
        if self.chain.is_none() && identity.cluster().is_none() {
            // Any votes come from an unfinished bootstrap or join, and must not carry over into another
            // cluster.
            self.acceptor.reset()?;
        }
        match_cluster(identity, self.chain.as_ref().map(LayoutChain::cluster))?;
        let defined: Vec<_> = self.schema().tables().map(|def| def.clone().into()).collect();
        tables.create_tables(&defined).map_err(MembershipError::Tables)
    }
}

/// Returns the replaced files whose content no other node can supply, and accepts them (invariant R15). It checks the
/// state files at `paths`. The tables must be intact without the content of those.
///
/// # Errors
///
/// Fails if a file cannot be read, or its digests cannot be changed.
pub fn find_replaced_files(fs: &dyn Fs, paths: &[&str]) -> io::Result<Vec<String>> {
    let replaced = find_mismatches(fs, paths.iter().copied())?;
    if !replaced.is_empty() {
        warn_replaced(
            &replaced.join(", "),
            "the tables are intact, but what only these files held is lost; see `nodetool status`",
        );
    }

    replaced.iter().try_for_each(|path| file_digests::accept(fs, path))?;
    Ok(replaced.into_iter().map(str::to_owned).collect())
}

/// Returns the `paths` whose files do not match their digests.
fn find_mismatches<'a>(fs: &dyn Fs, paths: impl Iterator<Item = &'a str>) -> io::Result<Vec<&'a str>> {
    let mut found = Vec::new();
    for path in paths {
        found.extend((!file_digests::check(fs, path)?).then_some(path));
    }
    Ok(found)
}

fn warn_replaced(files: &str, consequence: &str) {
    tracing::warn!(
        files,
        "a part of the data directory was replaced by an older copy, or is missing or corrupt: {consequence}"
    );
}

/// Reads the saved chain, if there is one, and checks that a node with these ring settings could start from it.
///
/// # Errors
///
/// Fails if the saved ring is unreadable, or was created with more vnodes or another partitioner.
pub fn load_chain(
    fs: &dyn Fs,
    vnodes: u32,
    partitioner: Partitioner,
) -> Result<Option<LayoutChain>, MembershipError> {
    let chain = LAYOUTS.load(fs)?;
    if let Some(chain) = &chain {
        // The vnodes may have been doubled while this node was down. If they were not, `vnodes_warning` stays.
        check_ring_settings(vnodes.min(chain.completed().vnodes.get()), partitioner, chain)?;
    }
    Ok(chain)
}

/// Returns a warning if more vnodes are configured than `layout` has.
pub fn vnodes_warning(configured: u32, layout: &Layout) -> Option<String> {
    let actual = layout.vnodes.get();
    (configured > actual).then(|| {
        format!(
            "cluster.vnodes is {configured}, but the ring that this node knows has {actual}, and the setting does not \
             change it: unless this node has missed a `nodetool vnodes double`, set cluster.vnodes = {actual}"
        )
    })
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
    // The configuration need not follow a doubling.
    if !(0..=layout.doublings).any(|doublings| layout.vnodes.get() >> doublings == vnodes) {
        return Err(MembershipError::Vnodes { configured: vnodes, actual: layout.vnodes.get() });
    }
    if layout.partitioner != partitioner {
        return Err(MembershipError::Partitioner { configured: partitioner, actual: layout.partitioner });
    }
    Ok(())
}
