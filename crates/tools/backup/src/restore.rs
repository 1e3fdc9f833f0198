//! Writes the rows of a backup into a running cluster.
//!
//! The replicas from all nodes are merged first, so each key is written once, with its original versions,
//! timestamps and tombstones. The running cluster routes each key, so its size need not match the source
//! cluster's.

use crate::catalog::{self, BackupPart};
use crate::completeness::{self, Assessment, BackupProblemKind, Problem};
use crate::forward::RollForward;
use crate::loader::{RestoreCheckpoint, RestoreRun, RestoreTable, SnapshotTimes};
use crate::options::RestoreOptions;
use crate::sort::{LoadPosition, SORT_MEMORY_BYTES, SortSpace};
use crate::sstables::Inventory;
use crate::store::BackupStore;
use anyhow::{Context, bail};
use dunlin_admin::{
    DefineParams, DefineResponse, SnapshotMetadata, SnapshotRole, SnapshotTableDef, endpoint as api,
};
use dunlin_admin_client::AdminReply;
use dunlin_cql::syntax::name::TableName;
use dunlin_storage::archive::RecordSorter;
use dunlin_storage::fs::remove_tree;
use dunlin_storage::snapshot::SstFile;
use dunlin_terminal::{errln, outln};
use dunlin_types::display::format_count;
use dunlin_types::{TableId, TokenRanges};
use std::collections::BTreeMap;

/// Maximum length of a checkpoint's path without its extensions. File systems limit a name to 255 bytes.
const STEM_BYTES_MAX: usize = 200;

/// Returns a short path under `restoring/` that stands for a long one, which a store may not accept.
fn short_path(path: &str) -> String {
    format!("restoring/{}", &blake3::hash(path.as_bytes()).to_hex()[..16])
}

/// Restores a backup, or resumes an interrupted restore. All SSTables of a table are open at the same time,
/// so the caller should first raise the limit on file descriptors.
///
/// # Errors
///
/// Fails if the backup is missing or incomplete (without `--partial`), a destination table holds rows
/// (without `--merge`), another process is restoring it, or a request to the store or the cluster fails.
pub async fn restore(store: &BackupStore, options: &RestoreOptions, space: &SortSpace) -> anyhow::Result<()> {
    let backup = completeness::check(&catalog::find(store, &options.name)?, &mut Inventory::new(store))?;
    let parts = &backup.parts;
    if options.until.is_some() && parts.iter().any(|part| part.of.is_partial) {
        bail!("snapshot {} has only some tables, so the archive cannot be applied to it", options.name);
    }
    let schema = schema_to_restore(options, &backup)?;
    let forward = roll_forward(store, options, parts, schema)?;
    let schema = forward.as_ref().map_or(schema, |forward| &forward.schema.origin);

    let mut admin = options.node.connect().await?;
    let info = admin.call(api::Info, &()).await?.read()?;
    let cluster = info.cluster_id.with_context(|| format!("{} has not joined a cluster yet", info.name))?;

    // Restores to different target times have separate checkpoints.
    let until = options.until.map(|until| format!("@{until}")).unwrap_or_default();
    let checkpoint_prefix = format!("restoring/{cluster}-{}{until}", options.name);
    let selected = options.into.as_deref().or(options.table.as_deref()).unwrap_or("all");
    let sorted = short_path(&format!("{checkpoint_prefix}-{selected}"));
    let mut tables = tables(options, schema, &backup, &checkpoint_prefix)?;
    let locks = tables.iter().map(|table| store.lock_checkpoint(&table.checkpoint_path));
    let _locks = locks.collect::<anyhow::Result<Vec<_>>>()?;

    let mut snapshot_times: SnapshotTimes =
        parts.iter().map(|part| (part.of.host_id.clone(), part.created_us)).collect();
    let roles = roles_to_restore(options, schema);
    let mut run =
        RestoreRun { store, options, space, admin, has_checkpoints: false, unable: Default::default() };

    let load = async {
        if let Some(forward) = &forward {
            sort_logs(store, forward, &sorted, &mut tables)?;
            snapshot_times
                .extend(forward.logs.iter().map(|(host, log)| (format!("log of {host}"), log.reached_us)));
        }

        run.define_keyspaces(schema, &tables).await?;
        // Create all tables first, so that a rejected table is detected before any row is written.
        let mut checkpoints = Vec::new();
        for table in &tables {
            checkpoints.push(run.prepare(table, &snapshot_times).await?);
        }

        // Restore roles before rows, so that the rows are never readable without the logins that protected them.
        run.restore_roles(roles).await?;
        if schema.requires_logins && !run.admin.call(api::Info, &()).await?.read()?.requires_logins {
            errln!(
                "the backup's cluster required logins, but this one does not: any client can read the restored rows \
                 until a node has client.superuser_file",
            );
        }
        run.load_tables(&tables, checkpoints).await
    };

    let loaded = load.await;
    // Also after a failure, because every attempt sorts the logs again.
    if forward.is_some()
        && let Err(error) = remove_tree(&*store.fs, &sorted)
    {
        errln!("cannot remove {sorted}: {error}");
    }
    loaded?;

    if !run.has_checkpoints {
        return Ok(());
    }
    // Checkpoints are removed only now: without its checkpoint, a resumed restore would reject a finished
    // table for holding rows.
    tables.iter().try_for_each(|table| store.remove(&table.checkpoint_path))
}

/// Returns the roles to restore. Warns, before anything is changed, of what they change or of the grants that are lost.
fn roles_to_restore<'s>(options: &RestoreOptions, schema: &'s SnapshotMetadata) -> &'s [SnapshotRole] {
    if let Some(table) = &options.table {
        let resource = format!("data/{}", table.replacen('.', "/", 1));
        for SnapshotRole { name, .. } in
            schema.roles.iter().filter(|role| role.grants.contains_key(&resource))
        {
            errln!("role {name} had grants on {table}: --table restores no roles and no grants");
        }
    }
    if options.table.is_some() || options.without_roles || schema.roles.is_empty() {
        return &[];
    }
    errln!(
        "this restore brings back {}, with the passwords and permissions of the backup, except those that this \
         cluster has or has dropped. From then on every client must log in, and admin can do so only on nodes with \
         client.superuser_file. --without-roles restores no roles",
        format_count(schema.roles.len() as u64, "role")
    );
    &schema.roles
}

impl RestoreRun<'_> {
    /// Creates the keyspaces and user types of the backup or, for a single table, only its keyspace.
    async fn define_keyspaces(
        &mut self,
        schema: &SnapshotMetadata,
        tables: &[RestoreTable],
    ) -> anyhow::Result<()> {
        let is_whole = self.options.table.is_none();
        for (keyspace, definition) in &schema.keyspaces {
            let tables = || tables.iter().filter(|table| table.name.split('.').next() == Some(keyspace));
            if is_whole || tables().next().is_some() {
                // A keyspace without rows may require more replicas than this cluster has nodes.
                let has_rows = tables().any(|table| !table.files.is_empty());
                self.define(definition, has_rows, None).await?;
            }
        }
        // The definition of a single table includes the types that it needs.
        for definition in schema.types.iter().filter(|_| is_whole) {
            self.define(definition, false, None).await?;
        }
        Ok(())
    }

    /// Creates the destination table and returns the checkpoint to start or resume from. Rejects a table that
    /// already holds rows, unless this restore wrote them or `--merge` is given.
    async fn prepare(
        &mut self,
        table: &RestoreTable,
        snapshot_times: &SnapshotTimes,
    ) -> anyhow::Result<RestoreCheckpoint> {
        let name = &table.name;
        let saved: Option<RestoreCheckpoint> = self.store.read(&table.checkpoint_path)?;

        let (_, columns) = table
            .source
            .definition
            .split_once(" (")
            .context("the table definition in the backup has no column list")?;
        let (keyspace, plain) = name
            .split_once('.')
            .with_context(|| format!("invalid destination table {name}: expected KEYSPACE.TABLE"))?;
        let quoted = TableName { keyspace: Some(keyspace.to_owned()), table: plain.to_owned() };
        let statement = format!("CREATE TABLE {quoted} ({columns}");
        let defined = self.define(&statement, true, Some(&table.source)).await?;

        // A different id means that the table was recreated, so the checkpointed rows are gone.
        if let Some(mut checkpoint) = saved.filter(|checkpoint| checkpoint.id == defined.id) {
            // Start over if a part was added or replaced since the checkpoint: it also has rows before the
            // checkpoint's position.
            if snapshot_times.iter().any(|(host, created_us)| checkpoint.parts.get(host) != Some(created_us))
            {
                (checkpoint.position, checkpoint.done) = (LoadPosition::default(), false);
            }
            checkpoint.parts.clone_from(snapshot_times);
            return Ok(checkpoint);
        }

        if defined.holds_rows && !self.options.merge {
            bail!(
                "{name} already holds rows, so nothing was restored: use --merge to merge the backup into it \
                 (newer writes are kept), or --table {name} --as KEYSPACE.TABLE to restore into another table"
            );
        }
        Ok(RestoreCheckpoint {
            id: defined.id,
            started_us: defined.time_us,
            has_begun: false,
            position: LoadPosition::default(),
            done: false,
            parts: snapshot_times.clone(),
        })
    }

    /// Creates the backup's roles with their grants. Existing and dropped roles are left as they are.
    async fn restore_roles(&mut self, roles: &[SnapshotRole]) -> anyhow::Result<()> {
        if roles.is_empty() {
            return Ok(());
        }
        let defined = self.admin.upload(api::LoadRole, &(), serde_json::to_vec(roles)?.into()).await;
        let defined = defined.and_then(|reply| read_definition(&reply));
        defined.context("cannot restore the roles (--without-roles skips them)")?;
        Ok(())
    }

    /// Loads the rows of each table into the cluster, resuming at the table's checkpoint.
    async fn load_tables(
        &mut self,
        tables: &[RestoreTable],
        checkpoints: Vec<RestoreCheckpoint>,
    ) -> anyhow::Result<()> {
        let saved = tables
            .iter()
            .zip(&checkpoints)
            .try_for_each(|(table, checkpoint)| self.store.write(&table.checkpoint_path, checkpoint));
        if let Err(error) = &saved {
            errln!(
                "{error:#}: cannot save checkpoints, so an interrupted restore must be restarted from the \
                 beginning with --merge"
            );
        }
        self.has_checkpoints = saved.is_ok();

        for (table, checkpoint) in tables.iter().zip(checkpoints) {
            let name = &table.name;
            if checkpoint.done {
                outln!("{name}: already restored")?;
                continue;
            }

            let noun = if checkpoint.position == LoadPosition::default() { "key" } else { "more key" };
            let count = self.load_table(table, checkpoint).await.with_context(|| {
                format!(
                    "the restore of {name} is incomplete: run the same command to resume it, or DROP TABLE \
                     {name} to undo it if the table holds nothing else"
                )
            })?;
            outln!("{name}: {}", format_count(count, noun))?;
        }
        Ok(())
    }

    async fn define(
        &mut self,
        statement: &str,
        has_rows: bool,
        of: Option<&SnapshotTableDef>,
    ) -> anyhow::Result<DefineResponse> {
        // The statement is the body, because a URL has at most 64 KiB.
        let lineage = of.and_then(|of| of.lineage.clone());
        let of = of.map(|of| of.id.clone());
        let consistency = Some(self.options.consistency.to_string());
        let request = DefineParams { statement: None, for_rows: has_rows, of, lineage, consistency };
        let reply = self.admin.upload(api::Define, &request, statement.to_owned().into()).await?;
        read_definition(&reply)
    }
}

/// Reads the response to a schema or role definition, and reports its warning if it has one.
fn read_definition(reply: &AdminReply<DefineResponse>) -> anyhow::Result<DefineResponse> {
    let defined = reply.read()?;
    if let Some(warning) = &defined.warning {
        errln!("{warning}");
    }
    Ok(defined)
}

/// Finds the archived commit logs up to `--until`, if it is given. Fails if any are missing, unless `--partial` is.
fn roll_forward(
    store: &BackupStore,
    options: &RestoreOptions,
    parts: &[BackupPart],
    schema: &SnapshotMetadata,
) -> anyhow::Result<Option<RollForward>> {
    let Some(until_us) = options.until else { return Ok(None) };
    let forward = RollForward::find(store, parts, schema, until_us)?;
    let problems = forward.problems();
    for problem in &problems {
        errln!("{problem}");
    }
    if !problems.is_empty() && !options.partial {
        bail!(
            "commit logs are incomplete, so nothing was restored: run `dunlin backup archive --once` on \
             nodes with logs not yet uploaded, choose an earlier time, or use --partial (a QUORUM write is \
             in the logs of a quorum of its replicas)"
        );
    }
    forward.log_ends().try_for_each(|line| outln!("{line}"))?;
    Ok(Some(forward))
}

/// Sorts the archived commit logs into SSTables under `dir` in the store, and adds those to each table's
/// files.
fn sort_logs(
    store: &BackupStore,
    forward: &RollForward,
    dir: &str,
    tables: &mut [RestoreTable],
) -> anyhow::Result<()> {
    let mut wanted = BTreeMap::new();
    for table in tables {
        let id: TableId = table.source.id.parse().context("invalid table id in the backup")?;
        wanted.insert(id, table);
    }
    let mut sorter = RecordSorter::new(&*store.fs, dir, SORT_MEMORY_BYTES);
    forward.replay(store, &mut |chunk| Ok(sorter.add(chunk, |table| wanted.contains_key(&table))?))?;
    for file in sorter.finish()? {
        wanted.entry(file.table).and_modify(|table| table.files.push(file));
    }
    Ok(())
}

/// Returns the schema to restore. Fails if the backup is incomplete for the requested tables, unless
/// `--partial` is given.
fn schema_to_restore<'b>(
    options: &RestoreOptions,
    backup: &'b Assessment,
) -> anyhow::Result<&'b SnapshotMetadata> {
    let name = &options.name;
    let schema = backup.schema().with_context(|| format!("backup {name} is {}", backup.summary()))?;
    if let Some(mixed) =
        backup.problems.iter().find(|problem| problem.kind == BackupProblemKind::MixedClusters)
    {
        bail!(
            "backup {name} cannot be restored, because {}: move one cluster's snapshots elsewhere",
            mixed.text
        );
    }

    let only = options.table.as_ref().and_then(|table| schema.tables.get(table)).map(|table| &table.id);
    let matters =
        |problem: &&Problem| only.zip(problem.table.as_ref()).is_none_or(|(only, table)| only == table);
    let problems: Vec<&Problem> = backup.problems.iter().filter(matters).collect();
    for problem in &problems {
        errln!("backup {name}: {}", problem.text);
    }

    match (problems.is_empty(), options.partial) {
        (true, _) => {}
        (false, true) => {
            errln!("backup {name} is incomplete: rows with no other replica will not be restored")
        }
        (false, false) => bail!(
            "backup {name} is incomplete, so nothing was restored: restore another backup, or use --partial \
             (no QUORUM write is lost while fewer than a quorum of its replicas are missing)"
        ),
    }
    Ok(schema)
}

fn tables(
    options: &RestoreOptions,
    schema: &SnapshotMetadata,
    backup: &Assessment,
    checkpoint_prefix: &str,
) -> anyhow::Result<Vec<RestoreTable>> {
    let wanted = |name: &str| options.table.as_deref().is_none_or(|table| table == name);
    let mut tables = Vec::new();
    for (name, source) in schema.tables.iter().filter(|(name, _)| wanted(name)) {
        let counts = |part: &&BackupPart| options.include_stale || !backup.is_stale(part, &source.id);
        let mut files = Vec::new();
        for part in backup.parts.iter().filter(counts) {
            // Outside its ranges, a node may still have had rows that their owners had deleted.
            let held = TokenRanges::from_bounds(&part.of.ranges_of(&source.id).held);
            for file in part.files.iter().filter(|file| file.table == source.id && !file.is_missing) {
                files.push(SstFile { ranges: held.clone(), ..file.file()? });
            }
        }

        let name = options.into.as_ref().unwrap_or(name).clone();
        let stem = format!("{checkpoint_prefix}-{name}");
        let checkpoint_path = if stem.len() > STEM_BYTES_MAX { short_path(&stem) } else { stem } + ".json";
        tables.push(RestoreTable { name, source: source.clone(), files, checkpoint_path });
    }

    if let (Some(table), true) = (&options.table, tables.is_empty()) {
        let names: Vec<&str> = schema.tables.keys().map(String::as_str).collect();
        bail!("backup {} has no table {table}; it has {}", options.name, names.join(", "));
    }
    Ok(tables)
}
