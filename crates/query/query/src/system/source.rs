//! The state from which the rows of system tables are generated, and the encoding of their cells.

use crate::services::ClientServices;
use bytes::Bytes;
use dunlin_cql::value::join_elements;
use dunlin_native::wire::inet_bytes;
use dunlin_planner::InMemoryQuery;
use dunlin_replication::message::trace::TraceSession;
use dunlin_replication::view::View;
use dunlin_types::TableDef;
use dunlin_types::schema::ColumnType;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// Node state from which the rows of system tables are generated.
pub(super) struct SystemSource<'a> {
    pub services: &'a ClientServices,
    pub query: &'a InMemoryQuery,
    /// The traces that a read of `system_traces` has fetched.
    pub traces: &'a [Arc<TraceSession>],
    pub view: Arc<View>,
    /// The requesting role, unless it has `SELECT` on the table or authentication is disabled.
    pub role: Option<&'a str>,
    /// Whether `system_auth` shows password hashes.
    pub shows_hashes: bool,
}

impl SystemSource<'_> {
    /// Returns whether the requesting role may see the traces of `user`. Their statements contain data
    /// values, so a role without that permission sees only its own.
    pub fn may_see(&self, user: &str) -> bool {
        self.role.is_none_or(|role| role == user)
    }

    /// Omits the tables that `=` or `IN` on `keyspace_name` or `table_name` excludes, so that a read about one table
    /// does not generate the rows about all others.
    pub fn requested<'t>(&self, tables: impl Iterator<Item = &'t TableDef>) -> Vec<&'t TableDef> {
        let [keyspaces, names] = ["keyspace_name", "table_name"]
            .map(|column| self.query.values_of(column).map(BTreeSet::<Bytes>::from_iter));
        let allows = |values: &Option<BTreeSet<Bytes>>, name: &str| {
            values.as_ref().is_none_or(|values| values.contains(name.as_bytes()))
        };
        tables.filter(|def| allows(&keyspaces, &def.keyspace) && allows(&names, &def.name)).collect()
    }
}

/// A cell in the native protocol encoding of its column's type; `None` is null.
pub(super) type SystemCell = Option<Bytes>;

/// Rows in clustering order, each with one cell per column.
pub(super) type SystemRows = Vec<Vec<SystemCell>>;

pub(super) fn sorted(rows: impl Iterator<Item = Vec<SystemCell>>) -> SystemRows {
    let mut rows: Vec<_> = rows.collect();
    rows.sort_unstable();
    rows
}

pub(super) fn blob(bytes: &[u8]) -> SystemCell {
    Some(Bytes::copy_from_slice(bytes))
}

pub(super) fn text(text: impl AsRef<str>) -> SystemCell {
    blob(text.as_ref().as_bytes())
}

pub(super) fn int(n: i32) -> SystemCell {
    blob(&n.to_be_bytes())
}

/// Encodes a `bigint`, or a `timestamp` in milliseconds. Larger numbers become the maximum.
pub(super) fn bigint(n: impl TryInto<i64>) -> SystemCell {
    blob(&n.try_into().unwrap_or(i64::MAX).to_be_bytes())
}

pub(super) fn boolean(yes: bool) -> SystemCell {
    blob(&[yes.into()])
}

pub(super) fn double(x: f64) -> SystemCell {
    blob(&x.to_be_bytes())
}

pub(super) fn inet(ip: IpAddr) -> SystemCell {
    blob(&inet_bytes(ip))
}

/// Encodes a list or set of text values.
pub(super) fn texts(texts: &[impl AsRef<str>]) -> SystemCell {
    let elements = Vec::from_iter(texts.iter().map(|text| Some(text.as_ref())));
    Some(join_elements(&ColumnType::list(ColumnType::Text), &elements))
}

pub(super) fn text_map(entries: &[(impl AsRef<str>, impl AsRef<str>)]) -> SystemCell {
    let elements = entries.iter().flat_map(|(key, value)| [Some(key.as_ref()), Some(value.as_ref())]);
    Some(join_elements(&ColumnType::map(ColumnType::Text, ColumnType::Text), &Vec::from_iter(elements)))
}
