//! Schema: definitions of keyspaces, tables, user types and roles, and incremental schema sync.
//!
//! A majority of the members agrees on each change in turn, so all committed schemas form one linear history.
//! Each definition is a register tagged with the stamp of the change that set it; a drop leaves a register
//! with no definition. The largest stamp is the schema version. A node with an older version catches up by
//! fetching the registers returned by [`Schema::since`]. Only a rollback can fork the history: schemas of one version
//! then differ in [`Schema::checksum`], and are merged as a whole.

mod column;
mod column_type;
mod forks;
mod index;
mod permission;
pub mod role;
mod table;

use crate::ids::{HostId, TableId};
use crate::time::Hlc;
use role::{Permission, Resource, RoleDef};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use table::alter;

pub use column::{COLUMNS_MAX, ColumnDef, ColumnError, ColumnId, ColumnKind, Columns, MARKER, SortOrder};
pub use column_type::{
    CLASS_PACKAGE, ColumnType, DATE_EPOCH_DAYS, FieldDef, NestingError, UserType, VectorType,
};
pub use index::{INDEXES_MAX, IndexDef, IndexId, IndexKind, IndexTarget, Similarity, TextOptions};
pub use table::{
    Compaction, Compression, ConflictMode, DOCUMENT_COLUMN, GC_GRACE_DEFAULT_S, KeptOption, MEMBERS_COLUMN,
    PAXOS_TABLE_SUFFIX, TableDef, TimeWindow,
};

/// Name of the setting that says whether clients must log in.
const REQUIRES_LOGINS: &str = "requires_logins";

/// Replication strategy of a keyspace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Replication {
    /// `SimpleStrategy`: the given number of replicas, chosen in ring order (still on distinct racks where
    /// possible).
    Simple(u32),
    /// `NetworkTopologyStrategy`: a replication factor for each data centre.
    NetworkTopology(BTreeMap<String, u32>),
}

impl Replication {
    /// Returns whether a topology change, a resynchronisation or a restore needs a quorum of the owners in each data
    /// centre. With `SimpleStrategy`, a data centre has one or two owners by chance, and could spare none.
    pub fn has_local_quorums(&self) -> bool {
        matches!(self, Replication::NetworkTopology(_))
    }
}

/// Definition of a keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyspaceDef {
    /// Keyspace name.
    pub name: String,
    /// Replication strategy and factors.
    pub replication: Replication,
    /// Whether fallback replicas may accept writes in place of replicas that are down.
    pub sloppy_quorum: bool,
    /// Whether `sloppy_quorum` was ever turned off. Fallback replicas may still hold writes from before that.
    pub was_sloppy: bool,
    /// Accepted for Cassandra compatibility; `false` makes writes default to `DURABILITY buffered`.
    pub durable_writes: bool,
    /// Id that distinguishes this keyspace from earlier ones with the same name.
    pub id: u64,
}

impl KeyspaceDef {
    /// Applies an `ALTER KEYSPACE` to this definition: only the options that differ between `from` and `to`
    /// take their values from `to`, so concurrent changes to other options are kept.
    pub fn with_changes(&self, from: &KeyspaceDef, to: &KeyspaceDef) -> KeyspaceDef {
        let mut def = self.clone();
        alter(&mut def.replication, &from.replication, &to.replication);
        alter(&mut def.sloppy_quorum, &from.sloppy_quorum, &to.sloppy_quorum);
        alter(&mut def.durable_writes, &from.durable_writes, &to.durable_writes);
        def.was_sloppy |= self.sloppy_quorum && !def.sloppy_quorum;
        def
    }

    /// Returns whether acknowledged writes may exist only as hints that never expire.
    pub fn may_have_counted_hints(&self) -> bool {
        self.sloppy_quorum || self.was_sloppy
    }
}

/// Timestamp and originating host of a schema change. Later changes have larger stamps.
pub type SchemaStamp = (Hlc, HostId);

/// Last-write-wins register that holds a schema definition, or marks it as dropped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Register<T> {
    /// Timestamp and host of the schema change that last set or dropped the definition.
    pub stamp: SchemaStamp,
    /// The definition, or `None` if it was dropped.
    pub value: Option<T>,
}

/// The cluster schema: every keyspace, table, user type and role ever defined, including markers for dropped
/// ones.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Registers")]
pub struct Schema {
    keyspaces: RegisterMap<KeyspaceDef>,
    tables: KeyspaceRegisters<TableDef>,
    roles: RegisterMap<RoleDef>,
    types: KeyspaceRegisters<UserType>,
    /// Settings of the whole cluster, by name.
    settings: RegisterMap<bool>,
    /// Cached schema version: the timestamp and host of the latest change.
    #[serde(skip)]
    latest: Option<SchemaStamp>,
}

/// Definitions with the stamps of their last changes, indexed by keyspace name and then by their own name.
type KeyspaceRegisters<T> = BTreeMap<String, RegisterMap<Arc<T>>>;

/// Serialised form of a [`Schema`].
#[derive(Deserialize)]
struct Registers {
    keyspaces: RegisterMap<KeyspaceDef>,
    tables: KeyspaceRegisters<TableDef>,
    roles: RegisterMap<RoleDef>,
    types: KeyspaceRegisters<UserType>,
    settings: RegisterMap<bool>,
}

impl From<Registers> for Schema {
    fn from(Registers { keyspaces, tables, roles, types, settings }: Registers) -> Schema {
        let mut schema = Schema { keyspaces, tables, roles, types, settings, latest: None };
        schema.latest = schema.stamps().max();
        schema
    }
}

impl Schema {
    /// Returns the keyspace with the given name, unless it was dropped.
    pub fn keyspace(&self, name: &str) -> Option<&KeyspaceDef> {
        self.keyspaces.get(name)?.value.as_ref()
    }

    /// Returns the table with the given name, unless it or its keyspace was dropped.
    pub fn table(&self, keyspace: &str, name: &str) -> Option<&TableDef> {
        self.shared_table(keyspace, name).map(Arc::as_ref)
    }

    /// Like [`Schema::table`], but returns the `Arc`, so that requests can share the definition without
    /// copying it.
    pub fn shared_table(&self, keyspace: &str, name: &str) -> Option<&Arc<TableDef>> {
        self.keyspace(keyspace)?;
        self.tables.get(keyspace)?.get(name)?.value.as_ref()
    }

    /// Returns the table with the given id, unless it was dropped.
    pub fn table_by_id(&self, id: TableId) -> Option<&TableDef> {
        self.tables().find(|t| t.id == id)
    }

    /// Returns whether this schema has an entry for the table name, including a dropped one.
    pub fn has_table_entry(&self, keyspace: &str, name: &str) -> bool {
        self.tables.get(keyspace).is_some_and(|tables| tables.contains_key(name))
    }

    /// Returns the stamp of the last change to a table of this name, which may have dropped it.
    pub fn table_stamp(&self, keyspace: &str, name: &str) -> Option<SchemaStamp> {
        Some(self.tables.get(keyspace)?.get(name)?.stamp)
    }

    /// Returns the index with the given name, and its table.
    pub fn index(&self, keyspace: &str, name: &str) -> Option<(&Arc<TableDef>, &IndexDef)> {
        self.keyspace(keyspace)?;
        let mut tables = self.tables.get(keyspace)?.values().filter_map(|r| r.value.as_ref());
        tables.find_map(|table| Some((table, table.indexes.iter().find(|index| index.name == name)?)))
    }

    /// Returns all indexes with their tables, sorted by keyspace and table name.
    pub fn indexes(&self) -> impl Iterator<Item = (&TableDef, &IndexDef)> {
        self.tables().flat_map(|table| table.indexes.iter().map(move |index| (table, index)))
    }

    /// Returns the user type with the given name, unless it was dropped.
    pub fn user_type(&self, keyspace: &str, name: &str) -> Option<&Arc<UserType>> {
        self.types.get(keyspace)?.get(name)?.value.as_ref()
    }

    /// Returns the existing user types, sorted by keyspace and name.
    pub fn user_types(&self) -> impl Iterator<Item = &Arc<UserType>> {
        self.types.values().flat_map(BTreeMap::values).filter_map(|r| r.value.as_ref())
    }

    /// Returns the role with the given name, unless it was dropped.
    pub fn role(&self, name: &str) -> Option<&RoleDef> {
        self.roles.get(name)?.value.as_ref()
    }

    /// Returns whether a role was dropped, and not created again.
    pub fn is_role_dropped(&self, name: &str) -> bool {
        self.roles.get(name).is_some_and(|register| register.value.is_none())
    }

    /// Returns the existing roles, sorted by name.
    pub fn roles(&self) -> impl Iterator<Item = &RoleDef> {
        self.roles.values().filter_map(|r| r.value.as_ref())
    }

    /// Returns `role`, and then each role of which it is a member, directly or through others, once.
    pub fn with_inherited<'s>(&'s self, role: &'s RoleDef) -> impl Iterator<Item = &'s RoleDef> {
        let mut pending = Vec::new();
        let mut seen = BTreeSet::new();
        std::iter::successors(Some(role), move |&last: &&'s RoleDef| {
            let unseen = last.member_of.iter().filter(|name| seen.insert(*name));
            pending.extend(unseen.filter_map(|name| self.role(name)));
            pending.pop()
        })
    }

    /// Returns whether `role` is the role `name`, or a direct or indirect member of it.
    pub fn has_role(&self, role: &RoleDef, name: &str) -> bool {
        self.with_inherited(role).any(|role| role.name == name)
    }

    /// Returns whether `role` has or inherits `permission` on the resource `on`.
    pub fn has_permission(&self, role: &RoleDef, permission: Permission, on: &Resource) -> bool {
        self.with_inherited(role).any(|role| role.has_permission(permission, on))
    }

    /// Returns whether `role` has or inherits superuser status.
    pub fn is_superuser(&self, role: &RoleDef) -> bool {
        self.with_inherited(role).any(|role| role.superuser)
    }

    /// Returns the existing keyspaces, sorted by name.
    pub fn keyspaces(&self) -> impl Iterator<Item = &KeyspaceDef> {
        self.keyspaces.values().filter_map(|r| r.value.as_ref())
    }

    /// Returns the existing tables, sorted by keyspace and name.
    pub fn tables(&self) -> impl Iterator<Item = &TableDef> {
        self.shared_tables().map(Arc::as_ref)
    }

    /// Returns an equal schema whose table definitions have reference counts of their own. Definitions that
    /// are unchanged since `previous`, an earlier such copy, are shared with that.
    pub fn unshared_copy(&self, previous: Option<&Schema>) -> Schema {
        let mut copy = self.clone();
        let registers = copy.tables.values_mut().flat_map(BTreeMap::values_mut);
        for def in registers.filter_map(|register| register.value.as_mut()) {
            let known = previous.and_then(|previous| previous.shared_table(&def.keyspace, &def.name));
            let known = known.filter(|known| ***known == **def).cloned();
            *def = known.unwrap_or_else(|| Arc::new(TableDef::clone(def)));
        }
        copy
    }

    /// Like [`Schema::tables`], but yields the shared `Arc`s.
    pub fn shared_tables(&self) -> impl Iterator<Item = &Arc<TableDef>> {
        self.tables
            .iter()
            .filter(|(keyspace, _)| self.keyspace(keyspace).is_some())
            .flat_map(|(_, tables)| tables.values())
            .filter_map(|r| r.value.as_ref())
    }

    /// Sets a keyspace definition, or drops it if `value` is `None`. A drop also drops the keyspace's tables
    /// and user types, and revokes the grants on it.
    pub fn set_keyspace(&mut self, name: &str, stamp: SchemaStamp, value: Option<KeyspaceDef>) {
        if value.is_none() {
            self.revoke_all(&Resource::Keyspace(name.to_owned()), stamp);
        }
        // A merged fork can have left definitions in a dropped keyspace. They must not appear in a new one.
        if value.is_none() || self.keyspaces.get(name).is_some_and(|register| register.value.is_none()) {
            drop_all(&mut self.tables, name, stamp);
            drop_all(&mut self.types, name, stamp);
        }
        self.latest = self.latest.max(Some(stamp));
        set(&mut self.keyspaces, name.to_owned(), Register { stamp, value });
    }

    /// Sets a table definition, or drops it if `value` is `None`. A drop also revokes the grants on the
    /// table.
    pub fn set_table(&mut self, keyspace: &str, name: &str, stamp: SchemaStamp, value: Option<TableDef>) {
        if value.is_none() {
            self.revoke_all(&Resource::Table(keyspace.to_owned(), name.to_owned()), stamp);
        }
        let value = value.map(Arc::new);
        self.latest = self.latest.max(Some(stamp));
        set(self.tables.entry(keyspace.to_owned()).or_default(), name.to_owned(), Register { stamp, value });
    }

    /// Sets a user type, or drops it if `value` is `None`. The caller updates whatever uses the type.
    pub fn set_user_type(
        &mut self,
        keyspace: &str,
        name: &str,
        stamp: SchemaStamp,
        value: Option<Arc<UserType>>,
    ) {
        self.latest = self.latest.max(Some(stamp));
        set(self.types.entry(keyspace.to_owned()).or_default(), name.to_owned(), Register { stamp, value });
    }

    /// Returns whether clients must log in on every node.
    pub fn requires_logins(&self) -> bool {
        self.settings.get(REQUIRES_LOGINS).is_some_and(|register| register.value == Some(true))
    }

    /// Sets whether clients must log in on every node.
    pub fn set_requires_logins(&mut self, stamp: SchemaStamp, is_on: bool) {
        self.latest = self.latest.max(Some(stamp));
        set(&mut self.settings, REQUIRES_LOGINS.to_owned(), Register { stamp, value: Some(is_on) });
    }

    /// Sets a role definition, or drops it if `value` is `None`. A drop also revokes the grants on the role, and
    /// removes its members. A new role turns logins on, so that restored rows are protected by the restored roles.
    pub fn set_role(&mut self, name: &str, stamp: SchemaStamp, value: Option<RoleDef>) {
        if value.is_some() && self.role(name).is_none() && !self.requires_logins() {
            self.set_requires_logins(stamp, true);
        }
        let is_dropped = value.is_none();
        self.latest = self.latest.max(Some(stamp));
        set(&mut self.roles, name.to_owned(), Register { stamp, value });
        // Not earlier: a role with a grant on itself would get this stamp, and then not be replaced.
        if is_dropped {
            self.revoke_all(&Resource::Role(name.to_owned()), stamp);
        }
    }

    /// Revokes all grants on a dropped resource, so that they do not apply to a later one with the same name.
    fn revoke_all(&mut self, on: &Resource, stamp: SchemaStamp) {
        for register in self.roles.values_mut().filter(|register| register.stamp < stamp) {
            let Some(role) = &mut register.value else { continue };
            let before = role.grants.len();
            role.grants.retain(|resource, _| !on.covers(resource));
            let was_member = matches!(on, Resource::Role(name) if role.member_of.remove(name));
            // Restamp only the roles that changed, so that `since` includes them in the delta.
            if was_member || role.grants.len() < before {
                register.stamp = stamp;
            }
        }
    }

    /// Returns the keyspace and name of every table, including dropped ones.
    pub fn table_names(&self) -> impl Iterator<Item = (&str, &str)> {
        self.tables
            .iter()
            .flat_map(|(keyspace, tables)| tables.keys().map(move |name| (keyspace.as_str(), name.as_str())))
    }

    /// Returns whether a table of this schema has a Paxos table.
    pub fn has_paxos_tables(&self) -> bool {
        self.tables().any(|def| def.has_paxos_table)
    }

    /// Returns a schema delta with only the definitions that were set or dropped after `version`.
    pub fn since(&self, version: SchemaStamp) -> Schema {
        Schema {
            keyspaces: set_since(&self.keyspaces, version),
            tables: set_since_by_keyspace(&self.tables, version),
            roles: set_since(&self.roles, version),
            types: set_since_by_keyspace(&self.types, version),
            settings: set_since(&self.settings, version),
            latest: self.latest.filter(|latest| *latest > version),
        }
    }

    /// Merges another schema or delta into this one. Commutative and idempotent. For each name the later definition
    /// wins, but a table keeps the columns of both forks, renamed to `forked_N` where they disagree.
    pub fn merge(&mut self, other: &Schema) {
        self.latest = self.latest.max(other.latest);
        join(&mut self.keyspaces, &other.keyspaces);
        join(&mut self.roles, &other.roles);
        join(&mut self.settings, &other.settings);
        for (keyspace, types) in &other.types {
            join(self.types.entry(keyspace.clone()).or_default(), types);
        }
        for (keyspace, tables) in &other.tables {
            let own = self.tables.entry(keyspace.clone()).or_default();
            for (name, table) in tables {
                let merged = merge_tables(own.get(name).unwrap_or(table), table);
                own.insert(name.clone(), merged);
            }
        }
    }

    /// Returns whether merging `other` would change no definition. The time follows the size of `other`.
    pub fn includes(&self, other: &Schema) -> bool {
        includes(&self.keyspaces, &other.keyspaces)
            && includes(&self.roles, &other.roles)
            && includes(&self.settings, &other.settings)
            && includes_by_keyspace(&self.types, &other.types, includes)
            && includes_by_keyspace(&self.tables, &other.tables, includes_tables)
    }

    /// Returns a hash of the stamps of all definitions, and of the columns, which a merge can change under one stamp.
    /// Nodes compare it, so every release must compute it alike.
    pub fn checksum(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        for (time, host) in self.stamps() {
            hasher.update(&time.0.to_be_bytes()).update(&host.0);
        }
        for table in self.tables() {
            hasher.update(&forks::hash_columns(table));
        }
        hasher.finalize().into()
    }

    /// Returns the schema version: the stamp of the latest change. Of two committed schemas, the one with the
    /// larger version descends from the other, unless a rollback has forked their history.
    pub fn version(&self) -> SchemaStamp {
        self.latest.unwrap_or((Hlc::default(), HostId::NONE))
    }

    /// Returns the highest timestamp of any change.
    pub fn stamp_max(&self) -> Hlc {
        self.version().0
    }

    /// Returns whether any definition was last set or dropped by the schema change with this stamp, that is,
    /// the change was applied and has not been completely overwritten.
    pub fn contains_change(&self, change: SchemaStamp) -> bool {
        self.stamps().any(|stamp| stamp == change)
    }

    /// Returns the stamp of the last change to each definition, including dropped ones.
    fn stamps(&self) -> impl Iterator<Item = SchemaStamp> {
        let tables = self.tables.values().flat_map(BTreeMap::values).map(|r| r.stamp);
        let types = self.types.values().flat_map(BTreeMap::values).map(|r| r.stamp);
        let roles = self.roles.values().map(|r| r.stamp);
        let settings = self.settings.values().map(|r| r.stamp);
        self.keyspaces.values().map(|r| r.stamp).chain(tables).chain(types).chain(roles).chain(settings)
    }
}

type RegisterMap<T> = BTreeMap<String, Register<T>>;

/// Returns the definitions in `registers` that were set or dropped after schema version `version`.
fn set_since<T: Clone>(registers: &RegisterMap<T>, version: SchemaStamp) -> RegisterMap<T> {
    let later = registers.iter().filter(|(_, register)| register.stamp > version);
    later.map(|(name, register)| (name.clone(), register.clone())).collect()
}

/// Like [`set_since`], for each keyspace that has such definitions.
fn set_since_by_keyspace<T>(registers: &KeyspaceRegisters<T>, version: SchemaStamp) -> KeyspaceRegisters<T> {
    let later = registers.iter().map(|(keyspace, named)| (keyspace.clone(), set_since(named, version)));
    later.filter(|(_, named)| !named.is_empty()).collect()
}

/// Returns whether `registers` has each of `others`, or a later one of its name.
fn includes<T>(registers: &RegisterMap<T>, others: &RegisterMap<T>) -> bool {
    others.iter().all(|(name, other)| registers.get(name).is_some_and(|own| own.stamp >= other.stamp))
}

/// Like [`includes`], for tables, which an earlier definition can change too.
fn includes_tables(tables: &RegisterMap<Arc<TableDef>>, others: &RegisterMap<Arc<TableDef>>) -> bool {
    others.iter().all(|(name, other)| tables.get(name).is_some_and(|own| merge_tables(own, other) == *own))
}

/// Returns whether `includes` holds for each keyspace.
fn includes_by_keyspace<T>(
    registers: &KeyspaceRegisters<T>,
    others: &KeyspaceRegisters<T>,
    includes: impl Fn(&RegisterMap<Arc<T>>, &RegisterMap<Arc<T>>) -> bool,
) -> bool {
    let none = RegisterMap::new();
    others.iter().all(|(keyspace, named)| includes(registers.get(keyspace).unwrap_or(&none), named))
}

/// Drops the definitions of `keyspace` that were set before `stamp`.
fn drop_all<T>(registers: &mut KeyspaceRegisters<T>, keyspace: &str, stamp: SchemaStamp) {
    for register in registers.get_mut(keyspace).into_iter().flat_map(BTreeMap::values_mut) {
        if register.value.is_some() && register.stamp < stamp {
            *register = Register { stamp, value: None };
        }
    }
}

/// Merges `others` into `registers`, keeping the newer register for each name.
fn join<T: Clone>(registers: &mut RegisterMap<T>, others: &RegisterMap<T>) {
    for (name, register) in others {
        set(registers, name.clone(), register.clone());
    }
}

/// Returns the later of two registers of one name. If they define the same table, it has the columns of both.
fn merge_tables(own: &Register<Arc<TableDef>>, other: &Register<Arc<TableDef>>) -> Register<Arc<TableDef>> {
    let (later, earlier) = if own.stamp < other.stamp { (other, own) } else { (own, other) };
    let both = later.value.as_deref().zip(earlier.value.as_deref());
    let merged = both.and_then(|(new, old)| forks::merge_table(new, old, own.stamp == other.stamp));
    Register { stamp: later.stamp, value: merged.map(Arc::new).or_else(|| later.value.clone()) }
}

fn set<T>(registers: &mut RegisterMap<T>, name: String, register: Register<T>) {
    if registers.get(&name).is_none_or(|present| present.stamp < register.stamp) {
        registers.insert(name, register);
    }
}
