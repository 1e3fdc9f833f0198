//! Random choice of what a watcher follows.

use super::mirror::{MirrorColumns, MirrorKey};
use crate::table_options::{COUNTERS_TABLE, REGISTERS_TABLE};
use crate::workload::client::SimClient;
use crate::workload::ranges::RowSelection;
use crate::workload::rows::{SimRow, parse_id};
use crate::workload::{COLLECTIONS_TABLE, KEYSPACE, TABLE, Workload, element_text};
use dunlin_check::oracle::{KeyId, TableMode};

/// Decides whether the row of the main table with the given id is watched.
type RowPredicate = Box<dyn Fn(KeyId) -> bool + Send + Sync>;

/// The rows and columns that a watcher follows.
pub(super) struct SimScope {
    pub table: &'static str,
    pub columns: MirrorColumns,
    /// The text between `WATCH` or `SELECT` and the limit.
    pub query: String,
    /// `None` unless the main table is watched.
    pub contains: Option<RowPredicate>,
}

/// Returns the key of the main table's row with the given id.
pub(super) fn mirror_key(workload: &Workload, id: KeyId) -> MirrorKey {
    match workload.row(id) {
        SimRow::Unclustered(k) | SimRow::Static(k) => (k, None),
        SimRow::Clustered(k, c, _) => (k, Some(c)),
    }
}

/// Inverse of [`mirror_key`].
pub(super) fn row_id((k, c): &MirrorKey) -> Option<KeyId> {
    parse_id(c.as_ref().unwrap_or(k))
}

impl SimClient {
    pub(super) fn draw_scope(&mut self, table: &'static str) -> SimScope {
        let options = self.workload.options.clone();
        let is_clustered = options.conditions.is_some_and(|tables| tables.is_clustered);
        let (event, has_c, values): (_, _, &[_]) = match table {
            COLLECTIONS_TABLE => (
                "watcher of collections",
                true,
                &["a", "b", "toJson(s)", "toJson(l)", "toJson(m)", "toJson(u)"],
            ),
            REGISTERS_TABLE => ("watcher of registers", is_clustered, &["v"]),
            COUNTERS_TABLE => ("watcher of counters", is_clustered, &["n"]),
            _ => ("watcher of the main table", options.table.clustering.is_some(), &["v"]),
        };
        self.cluster.world.trace_event(event, &[]);
        let (relations, contains) = match options.collections {
            _ if table == TABLE => self.draw_rows().map(|(text, contains)| (text, Some(contains))),
            Some(rows) if self.rng.chance(0.3) => {
                Some((element_text::row_relations(rows, self.rng.pick(&[0, 1, 2])), None))
            }
            _ => None,
        }
        .map_or((String::new(), None), |(text, contains)| (format!(" WHERE {text}"), contains));
        // A SELECT of an empty slice does not show the static row, so there would be nothing to compare it with.
        let has_static = has_c && values == ["v"] && !relations.contains(" AND c ") && self.rng.chance(0.8);
        let columns = MirrorColumns { has_c, values, has_static };
        let mut items = columns.names().join(", ");
        // Without a context, the native protocol returns only the latest sibling.
        if options.mode == TableMode::Siblings && table != COUNTERS_TABLE {
            items += &format!(", CONTEXT({})", values[0]);
        }
        let workload = self.workload.clone();
        let contains: RowPredicate = Box::new(move |id| {
            (has_static || !workload.row(id).is_static())
                && contains.as_ref().is_none_or(|contains| contains(id))
        });
        let query = format!("{items} FROM {KEYSPACE}.{table}{relations}");
        SimScope { table, columns, query, contains: (table == TABLE).then_some(contains) }
    }

    /// Draws a part of the main table, with the relations that select it; `None` for the whole table.
    fn draw_rows(&mut self) -> Option<(String, RowPredicate)> {
        let workload = self.workload.clone();
        let (id, clustering) = (
            self.key() + self.rng.pick(&[0, workload.options.rows_in_use()]),
            workload.options.table.clustering,
        );
        let (event, relations, contains): (_, _, RowPredicate) = match (self.rng.below(10), clustering) {
            (0, _) if !workload.row(id).is_static() => {
                ("watcher of a row", workload.row(id).relations(), Box::new(move |other| other == id))
            }
            (kind @ 0..4, Some(clustering)) => {
                let slice = Some(RowSelection::draw(clustering, id, &mut self.rng)).filter(|slice| {
                    kind >= 2
                        && !slice.rows.is_empty()
                        && !slice.relations(&workload.options).contains(" IN ")
                });
                let selection = slice.unwrap_or_else(|| RowSelection::partition(clustering, id));
                let event =
                    if selection.is_partition() { "watcher of a partition" } else { "watcher of a slice" };
                let rows = selection.deleted_rows();
                (event, selection.relations(&workload.options), Box::new(move |other| rows.contains(&other)))
            }
            (4 | 5, _) => {
                let view = self.cluster.running_all().first()?.node.view();
                let (layout, table) =
                    (view.read_layout()?.clone(), view.schema.table(KEYSPACE, TABLE)?.clone());
                let (operator, is_upper) = self.rng.pick(&[("<=", true), (">", false)]);
                let relation = format!("TOKEN(k) {operator} TOKEN('{}')", mirror_key(&workload, id).0);
                let token = move |id| layout.token(&table, &workload.row(id).stored_key());
                let bound = token(id);
                (
                    "watcher of a token range",
                    relation,
                    Box::new(move |other| (token(other) <= bound) == is_upper),
                )
            }
            _ => return None,
        };
        self.cluster.world.trace_event(event, &[]);
        Some((relations, contains))
    }
}
