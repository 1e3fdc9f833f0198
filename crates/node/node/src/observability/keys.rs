//! Keys as operators type and read them.

use bytes::Bytes;
use dunlin_cql::text::cell_text;
use dunlin_cql::text::cell_text::parse_cell;
use dunlin_cql::value::{literal_text, value_text};
use dunlin_planner::value::key::{clustering_values, encode_clustering, partition_key, partition_values};
use dunlin_types::display::listed;
use dunlin_types::partition::key::{ROW, prefix, split};
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::schema::ColumnDef;
use dunlin_types::{Key, TableDef};

/// A partition, or some of its rows, named by an operator.
pub struct KeyArgument {
    /// The storage key or, in a table with clustering columns, the partition's prefix.
    pub key: Key,
    /// The rows that the clustering values select; `None` in a table without clustering columns.
    pub slice: Option<Slice>,
    /// The values as CQL literals.
    pub literals: String,
}

impl KeyArgument {
    /// Parses the colon-separated values of `columns`, which are the table's partition key or primary key.
    /// Trailing clustering values may be left out. The error is a message for the operator.
    pub fn parse(table: &TableDef, columns: &[ColumnDef], text: &str) -> Result<KeyArgument, String> {
        let value = |(column, text): (&ColumnDef, String)| {
            parse_cell(&column.ty, &text).map_err(|error| format!("{}: {error}", column.name))
        };
        let values = columns.iter().zip(cell_text::split_key(text, columns.len())).map(value);
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let Some((partition, clustering)) = values.split_at_checked(table.partition_key().len()) else {
            let names: Vec<_> = table.partition_key().iter().map(|column| column.name.as_str()).collect();
            return Err(format!("the partition key has several columns: give it as {}", names.join(":")));
        };
        let key = partition_key(table, partition).map_err(|error| error.message)?;
        let literals = literals(table, &values);
        if !table.is_clustered() {
            return Ok(KeyArgument { key, slice: None, literals });
        }
        let mut start = vec![ROW];
        for (column, value) in table.clustering().iter().zip(clustering) {
            encode_clustering(column, value, &mut start);
        }
        let slice = Some(Slice::new([KeyRange::with_prefix(start.into())].into()));
        Ok(KeyArgument { key: prefix(key.as_bytes()).map_err(|error| error.to_string())?, slice, literals })
    }
}

/// Formats a serialised partition key as `nodetool getendpoints` accepts it. Returns `None` if it is malformed.
pub fn partition_text(table: &TableDef, partition: &[u8]) -> Option<String> {
    let values = partition_values(table, &Bytes::copy_from_slice(partition)).ok()?;
    let texts =
        table.columns().iter().zip(&values).map(|(column, value)| value_text(&column.ty, value).into());
    Some(cell_text::join_key(texts, values.len()))
}

/// Formats the values in a storage key as CQL literals. Returns `None` if it is malformed.
pub fn storage_key_literals(table: &TableDef, key: &Key) -> Option<String> {
    let key = key.bytes();
    let mut values = partition_values(table, &key.slice_ref(table.partition_of(key))).ok()?;
    if let Some((_, suffix @ [ROW, ..])) = split(key).filter(|_| table.is_clustered()) {
        values.extend(clustering_values(table, &key.slice_ref(suffix)).ok()?);
    }
    Some(literals(table, &values))
}

/// Formats the first values of a primary key as one literal or a tuple.
fn literals(table: &TableDef, values: &[Bytes]) -> String {
    let list =
        listed(table.columns().iter().zip(values).map(|(column, value)| literal_text(&column.ty, value)));
    if values.len() == 1 { list } else { format!("({list})") }
}
