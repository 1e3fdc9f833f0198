//! Checks that the target fits the source, and creates the schema that it lacks.

use crate::args::{ClusterPairArgs, MigrationConsistency};
use crate::catalog::SchemaCatalog;
use crate::connection::DriverSession;
use crate::part::TablePart;
use crate::roles;
use crate::system_schema::CatalogObject;
use anyhow::{Context, Result, bail, ensure};
use dunlin_cql::system;
use dunlin_planner::schema::{describe, system_tables};
use dunlin_terminal::{errln, printable};
use dunlin_types::schema::role::Resource;
use dunlin_types::schema::{ColumnDef, Replication, Schema};
use dunlin_types::{KeyspaceDef, TableDef};
use std::collections::BTreeSet;

/// The two clusters of a migration.
pub(crate) struct ClusterPair {
    pub source: DriverSession,
    pub target: DriverSession,
    /// The parts of all selected tables.
    pub parts: Vec<TablePart>,
    selected: SchemaCatalog,
    existing: SchemaCatalog,
}

impl ClusterPair {
    /// Connects, and checks that every selected table is supported and fits the target's, if that exists.
    pub async fn connect(args: &ClusterPairArgs) -> Result<ClusterPair> {
        let ClusterPairArgs { from, to, scan, .. } = args;
        let source = DriverSession::connect(
            from,
            (&args.source).into(),
            scan.from_consistency,
            scan.from_data_center.as_deref(),
        )
        .await?;
        let target =
            DriverSession::connect(to, (&args.target).into(), MigrationConsistency::Quorum, None).await?;
        ensure!(source.host_ids().is_disjoint(&target.host_ids()), "--from and --to are the same cluster");
        ensure!(
            target.is_dunlin,
            "the target {to} is not Dunlin (its version is {}): check the order of --from and --to",
            target.version
        );

        let selected = SchemaCatalog::read(&source).await?.select(&args.scope)?;
        let existing = SchemaCatalog::read(&target).await?;
        for object in selected.objects.iter().filter(|object| object.kind == "table") {
            if let Err(reason) = &object.definition {
                bail!(
                    "{}: {reason}; leave it out with --skip {}.{}",
                    object.label(),
                    object.keyspace,
                    object.name
                );
            }
        }
        for table @ TableDef { keyspace, name, .. } in selected.tables() {
            if let Some(present) = existing.schema.table(keyspace, name) {
                check_fit(table, present).with_context(|| {
                    format!("table {keyspace}.{name} differs on the target; alter, drop or --skip it")
                })?;
            }
        }

        let parts: Vec<_> =
            selected.tables().flat_map(|table| TablePart::of(table, !scan.without_element_times)).collect();
        ensure!(!parts.is_empty(), "no table of the source is selected");
        Ok(ClusterPair { source, target, parts, selected, existing })
    }

    /// Fails if the target lacks a selected table.
    pub fn require_tables(&self) -> Result<()> {
        for TableDef { keyspace, name, .. } in self.selected.tables() {
            let exists = self.existing.schema.table(keyspace, name).is_some();
            ensure!(
                exists,
                "the target has no table {keyspace}.{name}: copy it, or leave it out with --skip"
            );
        }
        Ok(())
    }

    /// Creates the supported objects that the target lacks. Existing ones are not changed.
    pub async fn create_schema(&self) -> Result<()> {
        let existing: BTreeSet<_> = self.existing.objects.iter().map(|object| object.label()).collect();
        for object in self.selected.objects.iter().filter(|object| !existing.contains(&object.label())) {
            let mut label = printable(&object.label());
            let text = match (&object.definition, self.selected.schema.keyspace(&object.keyspace)) {
                (Err(reason), _) => {
                    errln!("skipped {label}: {reason}");
                    continue;
                }
                (Ok(_), Some(keyspace)) if object.kind == "keyspace" => {
                    let replication = replication_in(keyspace, &self.target.data_centers())?;
                    label += &format!(" with {}", describe::replication(&replication));
                    describe::keyspace(&KeyspaceDef { replication, ..keyspace.clone() })
                }
                (Ok(statement), _) => statement.to_string(),
            };
            let result = self.target.retry(|| self.target.session.query_unpaged(text.as_str(), ())).await;
            let result = result.with_context(|| format!("cannot create {label}"))?;
            errln!("created {label}");
            for note in &object.notes {
                errln!("  {note}");
            }
            for warning in result.warnings() {
                errln!("  warning: {warning}");
            }
        }

        for object in &self.selected.objects {
            for difference in self.kept_options(object).unwrap_or_default() {
                errln!("note: {} exists on the target, where {difference}", printable(&object.label()));
            }
        }
        Ok(())
    }

    /// Lists the options other than replication in which the target's keyspace or table differs from the source's.
    /// Every Dunlin cluster starts with a keyspace and its default tables, so these exist even on a new target.
    fn kept_options(&self, object: &CatalogObject) -> Option<Vec<String>> {
        let (source, target) = (&self.selected.schema, &self.existing.schema);
        if object.kind == "keyspace" {
            let present = target.keyspace(&object.name)?;
            let wanted = KeyspaceDef {
                replication: present.replication.clone(),
                ..source.keyspace(&object.name)?.clone()
            };
            return Some(describe::keyspace_differences(present, &wanted));
        }
        let mut wanted = self.selected.table(object)?.clone();
        let present = target.table(&object.keyspace, &object.name)?;
        // The columns are known to fit, and missing indexes are created.
        wanted.columns = present.columns.clone();
        wanted.indexes.clear();
        Some(describe::table_differences(present, &wanted))
    }

    /// Copies the roles, with their permissions on everything but the keyspaces and tables that are left out. Returns
    /// the number of roles and grants that were not copied. For `merges`, see [`roles::copy`].
    pub async fn copy_roles(&self, merges: bool) -> Result<u64> {
        let none = Schema::default();
        let is_selected = |on: &Resource| match on {
            Resource::Table(keyspace, name) => {
                let mut tables = self.selected.tables().chain(system_tables::with_user_tables(&none));
                tables.any(|table| table.keyspace == *keyspace && table.name == *name)
            }
            _ => on.keyspace().is_none_or(|name| {
                system::is_keyspace(name)
                    || self.selected.objects.iter().any(|object| object.keyspace == name)
            }),
        };
        roles::copy(&self.source, &self.target, merges, is_selected).await
    }
}

/// Checks that the target's table can store the rows of the source's. It may have more columns.
fn check_fit(source: &TableDef, target: &TableDef) -> Result<()> {
    ensure!(target.conflicts == source.conflicts, "it needs conflicts = '{}'", source.conflicts.name());
    let key =
        |table: &TableDef| table.primary_key().iter().map(|column| column.name.clone()).collect::<Vec<_>>();
    ensure!(key(source) == key(target), "its primary key is not ({})", key(source).join(", "));
    for column in source.columns() {
        let other =
            target.column(&column.name).with_context(|| format!("it lacks the column {}", column.name))?;
        let is_same = *column == ColumnDef { id: column.id, ..other.clone() };
        ensure!(is_same, "its column {} has another type, kind or order", column.name);
    }
    Ok(())
}

/// Returns the replication of a keyspace in a cluster with these data centres. A single one may have another name.
fn replication_in(keyspace: &KeyspaceDef, data_centers: &BTreeSet<String>) -> Result<Replication> {
    match &keyspace.replication {
        Replication::NetworkTopology(factors) if !factors.keys().all(|name| data_centers.contains(name)) => {
            ensure!(
                factors.len() == 1 && data_centers.len() == 1,
                "keyspace {} has the replicas {factors:?}, but the target has the data centres {data_centers:?}: \
                 create the keyspace there with the replication that you want, and run this command again",
                keyspace.name
            );
            Ok(Replication::NetworkTopology(
                data_centers.iter().cloned().zip(factors.values().copied()).collect(),
            ))
        }
        replication => Ok(replication.clone()),
    }
}
