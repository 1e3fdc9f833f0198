//! `dunlin backup restore`: the rows of a lost cluster, written through one that runs.
//!
//! What all nodes had is joined first, so each key is written once, with its versions, times and deletions as they were. The
//! running nodes place it: it does not matter how many there were, nor how many there are.

use super::forward::Forward;
use super::pour::{Link, Reached, Rows, Taken, pour};
use super::store::{Part, Store};
use super::time;
use crate::args::RestoreArgs;
use anyhow::{Context, bail};
use dunlin_admin::{Defined, Info, Origin, OriginTable};
use dunlin_cql::name::TableName;
use dunlin_operator::escape;
use dunlin_storage::archive::Sorter;
use dunlin_storage::fs::remove_tree;
use dunlin_storage::snapshot::SstFile;
use dunlin_terminal::{complain, say};
use dunlin_types::TableId;
use std::collections::BTreeMap;

/// Memory for sorting the records of commit logs.
const SORT_BYTES: usize = 256 << 20;

/// A table that comes back.
struct Table {
    /// What it is called now.
    name: String,
    /// As it was.
    was: OriginTable,
    files: Vec<SstFile>,
    /// Where it is noted how far it is, until all tables are restored.
    note: String,
}

/// Restores a backup, or goes on with that.
pub async fn run(args: &RestoreArgs) -> anyhow::Result<()> {
    let store = Store::open(&args.from)?;
    let parts = counting(store.backup(&args.name)?);
    let latest = whole(&args.name, &parts, args.partial)?;
    let forward =
        args.until.map(|until| roll_forward(&store, &parts, latest, until, args.partial)).transpose()?;
    let schema = forward.as_ref().map_or(&latest.of, |forward| &forward.cluster);
    // All SSTables of a table are open at the same time.
    dunlin_server::run::raise_descriptors();
    let mut link = Link::open(&args.node).await?;
    let info: Info = link.get("/api/v1/info").await?;
    let cluster = info.cluster_id.with_context(|| format!("{} is in no cluster yet", info.name))?;
    // A restore to another time is another restore.
    let until = args.until.map(|until| format!("@{until}")).unwrap_or_default();
    let notes = format!("restoring/{cluster}-{}{until}", args.name);
    let sorted = format!("{notes}-{}", args.into.as_deref().or(args.table.as_deref()).unwrap_or("all"));
    let mut tables = tables(args, schema, &parts, &notes)?;
    let mut taken: Taken = parts.iter().map(|part| (part.of.host_id.clone(), part.created_us)).collect();
    if let Some(forward) = &forward {
        sort_logs(&store, forward, &sorted, &mut tables)?;
        taken.extend(forward.logs.iter().map(|(host, log)| (format!("log of {host}"), log.reached_us)));
    }
    for (keyspace, definition) in &schema.keyspaces {
        let tables = || tables.iter().filter(|table| table.name.split('.').next() == Some(keyspace));
        if tables().next().is_some() {
            // One without rows may ask for more replicas than this cluster has nodes.
            let has_rows = tables().any(|table| !table.files.is_empty());
            define(&mut link, definition, has_rows).await?;
        }
    }
    // All of them first: one that is refused is to be known before any row is written.
    let mut begun = Vec::new();
    for table in &tables {
        begun.push(prepare(&mut link, table, store.read(&table.note)?, &taken, args.merge).await?);
    }
    // Backups may be kept where nobody can change them.
    let noted = tables.iter().zip(&begun).try_for_each(|(table, reached)| store.write(&table.note, reached));
    if let Err(error) = &noted {
        complain!("{error:#}: if this restore is interrupted it begins anew, with --merge");
    }
    let keeps_notes = noted.is_ok();
    for (table, mut reached) in tables.iter().zip(begun) {
        if reached.done {
            say!("{}: was restored before", table.name)?;
            continue;
        }
        let (name, rest) = (&table.name, if reached.token > 0 { " more" } else { "" });
        let mut keep =
            |reached: &Reached| if keeps_notes { store.write(&table.note, reached) } else { Ok(()) };
        let rows = Rows { table: name, of: &table.was.id, files: table.files.clone(), partial: args.partial };
        let count = pour(&store, &mut link, rows, &mut reached, &mut keep).await.with_context(|| {
            format!("{name} is not whole yet: the same command goes on from there (DROP TABLE {name} takes it back)")
        })?;
        say!("{name}: {count}{rest} keys")?;
    }
    if !keeps_notes {
        return Ok(());
    }
    remove_tree(&*store.fs, &sorted).with_context(|| format!("cannot remove {sorted}"))?;
    tables.iter().try_for_each(|table| store.forget(&table.note))
}

/// Finds the commit logs up to a time. Error: some are missing.
fn roll_forward(
    store: &Store,
    parts: &[Part],
    latest: &Part,
    until_us: u64,
    partial: bool,
) -> anyhow::Result<Forward> {
    let forward = Forward::find(store, parts, latest, until_us)?;
    let lacks = forward.lacks();
    lacks.iter().for_each(|what| complain!("{what}"));
    if !lacks.is_empty() && !partial {
        bail!(
            "nothing was restored: run `dunlin backup archive --once` where a log still waits, name an earlier time, or say \
             --partial (what was written at QUORUM is in the logs of a quorum of its replicas)"
        );
    }
    for log in forward.logs.values() {
        say!("{}: commit log until {}", log.node, time(log.reached_us))?;
    }
    Ok(forward)
}

/// Makes SSTables of the logs in a folder of the store, and adds them to those of the tables.
fn sort_logs(store: &Store, forward: &Forward, dir: &str, tables: &mut [Table]) -> anyhow::Result<()> {
    let mut wanted = BTreeMap::new();
    for table in tables {
        wanted.insert(TableId(u64::from_str_radix(&table.was.id, 16).context("a table's id")?), table);
    }
    let mut sorter = Sorter::new(&*store.fs, dir, SORT_BYTES);
    forward.replay(store, &mut |chunk| Ok(sorter.add(chunk, |table| wanted.contains_key(&table))?))?;
    for file in sorter.finish()? {
        wanted.entry(file.table).and_modify(|table| table.files.push(file));
    }
    Ok(())
}

/// What was sent to its end, without what a node held that had left, or not joined yet: that is an old copy.
fn counting(mut parts: Vec<Part>) -> Vec<Part> {
    let members = latest(&parts).map_or_else(Vec::new, |latest| latest.of.members.clone());
    let is_member = |host: &str| members.iter().any(|member| member.host_id == host);
    parts.retain(|part| !part.unfinished && (part.of.cluster_id.is_some() || is_member(&part.of.host_id)));
    parts
}

/// The part that was taken last, which says what tables there are. Error: a node is missing.
fn whole<'p>(name: &str, parts: &'p [Part], partial: bool) -> anyhow::Result<&'p Part> {
    let latest = latest(parts).with_context(|| {
        format!("nothing of backup {name} was sent to its end: run `dunlin backup create {name}` again")
    })?;
    let is_other = |part: &&Part| part.of.cluster_id.is_some() && part.of.cluster_id != latest.of.cluster_id;
    if let Some(other) = parts.iter().find(is_other) {
        bail!("{name} is of two clusters: {} and {} are of different ones", other.of.node, latest.of.node);
    }
    if has_moved(parts) {
        complain!(
            "data moved between nodes while {name} was taken: rows without other replicas may not come back"
        );
    }
    let missing = missing(parts);
    if !missing.is_empty() {
        let text = format!("backup {name} lacks {}", missing.join(", "));
        match partial {
            true => complain!("{text}: rows that only they had do not come back"),
            false => bail!(
                "{text}: add it, or say --partial (a row is on as many nodes as its keyspace has replicas, so with fewer \
                 missing than a quorum nothing is lost that was written at QUORUM)"
            ),
        }
    }
    Ok(latest)
}

/// The part that was taken last, of nodes that were members.
pub fn latest(parts: &[Part]) -> Option<&Part> {
    parts.iter().filter(|part| part.of.cluster_id.is_some()).max_by_key(|part| part.created_us)
}

/// Members of the cluster that a backup has not, not wholly, or with copies that were in doubt.
pub fn missing(parts: &[Part]) -> Vec<String> {
    let Some(latest) = latest(parts) else { return vec!["every member".to_owned()] };
    let is_there = |host: &str| parts.iter().any(|part| part.of.host_id == host && !part.unfinished);
    let missing = latest.of.members.iter().filter(|member| !is_there(&member.host_id));
    let mut names: Vec<String> = missing.map(|member| member.name.clone()).collect();
    for part in parts.iter().filter(|part| !part.unfinished && !part.in_doubt().is_empty()) {
        names.push(format!("{} (in doubt: {})", part.of.node, part.in_doubt().join(" ")));
    }
    names.sort_unstable();
    names
}

/// Whether a change of the cluster came about between the snapshots: what moved then to a node that had taken its own before, from
/// one that took it after, is in neither.
pub fn has_moved(parts: &[Part]) -> bool {
    let members = parts.iter().filter(|part| part.of.cluster_id.is_some());
    let mut layouts = members.map(|part| part.of.layout_version);
    layouts.next().is_some_and(|first| layouts.any(|layout| layout != first))
}

fn tables(args: &RestoreArgs, schema: &Origin, parts: &[Part], notes: &str) -> anyhow::Result<Vec<Table>> {
    let wanted = |name: &str| args.table.as_deref().is_none_or(|table| table == name);
    let mut tables = Vec::new();
    for (name, was) in schema.tables.iter().filter(|(name, _)| wanted(name)) {
        let counts = |part: &&Part| args.with_doubtful || !part.of.tables_in_doubt.contains(&was.id);
        let files =
            parts.iter().filter(counts).flat_map(|part| &part.files).filter(|file| file.table == was.id);
        let files = files.map(super::store::Stored::file).collect::<anyhow::Result<_>>()?;
        let name = args.into.as_ref().unwrap_or(name).clone();
        let note = format!("{notes}-{name}.json");
        tables.push(Table { name, was: was.clone(), files, note });
    }
    if let (Some(table), true) = (&args.table, tables.is_empty()) {
        let names: Vec<&str> = schema.tables.keys().map(String::as_str).collect();
        bail!("backup {} has no table {table}; it has {}", args.name, names.join(", "));
    }
    Ok(tables)
}

async fn define(link: &mut Link, statement: &str, has_rows: bool) -> anyhow::Result<Defined> {
    let path = format!("/api/v1/define?for_rows={has_rows}&statement={}", escape(statement));
    let defined: Defined = link.post(&path).await?;
    if let Some(warning) = &defined.warning {
        complain!("{warning}");
    }
    Ok(defined)
}

/// Makes the table, and refuses one with rows unless they are of this restore. Where it begins, or goes on.
async fn prepare(
    link: &mut Link,
    table: &Table,
    begun: Option<Reached>,
    taken: &Taken,
    merge: bool,
) -> anyhow::Result<Reached> {
    let name = &table.name;
    let (_, columns) = table.was.definition.split_once(" (").context("a table has columns")?;
    let (keyspace, plain) =
        name.split_once('.').with_context(|| format!("{name} is no KEYSPACE.TABLE to restore to"))?;
    let quoted = TableName { keyspace: Some(keyspace.to_owned()), table: plain.to_owned() };
    let defined = define(link, &format!("CREATE TABLE {quoted} ({columns}"), true).await?;
    if let Some(mut reached) = begun.filter(|reached| reached.id == defined.id) {
        // A part that was added since, or is of a later backup of that name, has rows before that place too.
        if taken.iter().any(|(host, created_us)| reached.parts.get(host) != Some(created_us)) {
            (reached.token, reached.done) = (0, false);
        }
        reached.parts.clone_from(taken);
        return Ok(reached);
    }
    if defined.holds_rows && !merge {
        bail!(
            "{name} holds rows, so nothing was restored. --merge joins those of the backup into it, and what was written since stays; \
             --table {name} --as KEYSPACE.TABLE puts them beside it"
        );
    }
    Ok(Reached { id: defined.id, token: 0, done: false, parts: taken.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::OriginMember;

    /// What a backup has of a node, which knew that cluster with those members.
    fn part(node: &str, cluster: Option<&str>, members: &[&str], created_us: u64) -> Part {
        let member = |name: &&str| OriginMember {
            name: (*name).to_owned(),
            host_id: (*name).to_owned(),
            ..OriginMember::default()
        };
        let of = Origin {
            node: node.to_owned(),
            host_id: node.to_owned(),
            cluster_id: cluster.map(str::to_owned),
            members: members.iter().map(member).collect(),
            ..Origin::default()
        };
        Part { unfinished: false, created_us, of, files: Vec::new() }
    }

    #[test]
    fn a_node_that_has_left_makes_a_backup_neither_whole_nor_useless() {
        let member = |node, created_us| part(node, Some("c"), &["n1", "n2"], created_us);
        let gone = part("n3", None, &[], 9);
        assert_eq!(missing(&[member("n1", 1), gone.clone()]), ["n2"]);
        assert!(!missing(std::slice::from_ref(&gone)).is_empty());
        let parts = counting(vec![member("n1", 1), member("n2", 2), gone]);
        assert_eq!(parts.len(), 2);
        assert_eq!(whole("monday", &parts, false).unwrap().created_us, 2);
    }

    #[test]
    fn a_change_of_the_cluster_between_two_snapshots_is_noticed() {
        let mut parts = ["n1", "n2"].map(|node| part(node, Some("c"), &["n1", "n2"], 1));
        assert!(!has_moved(&parts));
        parts[1].of.layout_version += 1;
        assert!(has_moved(&parts));
    }

    #[test]
    fn backups_of_one_cluster_drive_out_none_of_another() {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().to_str().unwrap();
        let store = Store::open(place).unwrap();
        for (name, cluster, created_us) in [("old", "lost", 1), ("last", "lost", 2), ("first", "new", 3)] {
            store.begin(name, &part("n1", Some(cluster), &["n1"], created_us)).unwrap();
        }
        crate::backup::prune(place, 1).unwrap();
        assert_eq!(store.made().unwrap().into_keys().collect::<Vec<_>>(), ["first", "last"]);
    }

    #[test]
    fn a_part_is_sent_by_one_command_and_not_whole_if_it_was_removed_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().to_str().unwrap()).unwrap();
        let part = part("n1", Some("c"), &["n1"], 1);
        let alone = store.send_alone("n1").unwrap();
        assert!(store.send_alone("n1").is_err() && store.send_alone("n2").is_ok());
        drop(alone);
        assert!(store.send_alone("n1").is_ok());
        store.begin("monday", &part).unwrap();
        store.end("monday", &part).unwrap();
        store.remove("monday").unwrap();
        assert!(store.end("monday", &part).is_err());
    }
}
