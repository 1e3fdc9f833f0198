//! Serialisation of [`TableDef`].
//!
//! JSON holds any definition. Binary formats hold the *legacy* form of protocol revisions 1 to 4, which has a
//! single key column: it is part of internode messages, so it can never change. JSON that earlier builds
//! wrote is in the legacy form too.

use super::column::{ColumnDef, ColumnError, ColumnKind, Columns};
use super::column_type::ColumnType;
use super::index::IndexDef;
use super::options::{Compaction, Compression, ConflictMode, KeptOption};
use super::table::TableDef;
use crate::ids::TableId;
use crate::time::Micros;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use std::collections::BTreeMap;

/// Defines an enum of column types that is serialised by variant index, with its conversions.
macro_rules! legacy_types {
    ($name:ident: $($variant:ident),*) => {
        #[derive(Clone, Copy, Serialize, Deserialize)]
        enum $name { $($variant),* }

        impl $name {
            fn of(ty: &ColumnType) -> Option<$name> {
                match ty { $(ColumnType::$variant => Some($name::$variant),)* _ => None }
            }

            fn column_type(self) -> ColumnType {
                match self { $($name::$variant => ColumnType::$variant),* }
            }
        }
    };
}
legacy_types!(KeyType: Text, Blob, Bigint, Uuid, Int, Smallint, Tinyint, Varint, Decimal, Float,
    Double, Boolean, Timestamp, Date, Time, Inet, Timeuuid, Ascii);
legacy_types!(ValueType: Text, Blob, Bigint, Double, Boolean, Uuid, Int, Smallint, Tinyint, Float,
    Timestamp, Date, Time, Inet, Timeuuid, Varint, Decimal, Ascii);

#[derive(Serialize, Deserialize)]
struct ValueColumn {
    name: String,
    value_type: ValueType,
}

impl ValueColumn {
    fn of(column: &ColumnDef) -> Option<ValueColumn> {
        Some(ValueColumn { name: column.name.clone(), value_type: ValueType::of(&column.ty)? })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "TableDef")]
struct LegacyTable {
    id: TableId,
    keyspace: String,
    name: String,
    key_column: String,
    key_type: KeyType,
    value_column: String,
    value_type: ValueType,
    /// The value columns, unless there is exactly one. Overrides the two fields above.
    #[serde(default)]
    row: Option<Vec<ValueColumn>>,
    conflicts: ConflictMode,
    default_time_to_live_s: u32,
    gc_grace_s: u32,
    compression: Compression,
    #[serde(default)]
    compaction: Compaction,
    speculative_retry: String,
    comment: String,
}

/// Maximum number of value columns that builds of the legacy form support.
const LEGACY_VALUE_COLUMNS_MAX: usize = 63;

impl LegacyTable {
    /// Returns the legacy form of `def`, if converting that back gives `def`.
    fn of(def: &TableDef) -> Option<LegacyTable> {
        let [key] = def.primary_key() else { return None };
        let mut values = def.value_columns().map(ValueColumn::of).collect::<Option<Vec<_>>>()?;
        let (value, row) = match values.len() {
            1 => (values.pop()?, None),
            _ if values.len() > LEGACY_VALUE_COLUMNS_MAX => return None,
            _ => (ValueColumn { name: String::new(), value_type: ValueType::Blob }, Some(values)),
        };
        let legacy = LegacyTable {
            id: def.id,
            keyspace: def.keyspace.clone(),
            name: def.name.clone(),
            key_column: key.name.clone(),
            key_type: KeyType::of(&key.ty)?,
            value_column: value.name,
            value_type: value.value_type,
            row,
            conflicts: def.conflicts,
            default_time_to_live_s: def.default_time_to_live_s,
            gc_grace_s: def.gc_grace_s,
            compression: def.compression,
            compaction: def.compaction,
            speculative_retry: def.speculative_retry.clone(),
            comment: def.comment.clone(),
        };
        (legacy.to_table().as_ref() == Ok(def)).then_some(legacy)
    }

    fn to_table(&self) -> Result<TableDef, ColumnError> {
        let single = [ValueColumn { name: self.value_column.clone(), value_type: self.value_type }];
        let values = self.row.as_deref().unwrap_or(&single).iter();
        let values =
            values.map(|column| (&column.name, column.value_type.column_type(), ColumnKind::Regular));
        let key = (&self.key_column, self.key_type.column_type(), ColumnKind::PartitionKey);
        let columns = Columns::new(values.chain([key]))?;
        Ok(TableDef {
            default_time_to_live_s: self.default_time_to_live_s,
            gc_grace_s: self.gc_grace_s,
            compression: self.compression,
            compaction: self.compaction,
            speculative_retry: self.speculative_retry.clone(),
            comment: self.comment.clone(),
            ..TableDef::new(self.id, &self.keyspace, &self.name, columns, self.conflicts)
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "TableDef")]
struct CurrentTable {
    id: TableId,
    keyspace: String,
    name: String,
    columns: Columns,
    conflicts: ConflictMode,
    default_time_to_live_s: u32,
    gc_grace_s: u32,
    compression: Compression,
    compaction: Compaction,
    speculative_retry: String,
    comment: String,
    kept_options: BTreeMap<String, KeptOption>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dropped_columns: Vec<(ColumnDef, Micros)>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_paxos_table: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    indexes: Vec<IndexDef>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "invalid table definition")]
enum JsonTable {
    Current(#[serde(with = "CurrentTable")] TableDef),
    Legacy(LegacyTable),
}

impl TableDef {
    /// Returns whether nodes of protocol revisions 1 to 4 can represent this definition. Only such a
    /// definition can be serialised in a binary format.
    pub fn has_legacy_form(&self) -> bool {
        LegacyTable::of(self).is_some()
    }
}

impl Serialize for TableDef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return CurrentTable::serialize(self, serializer);
        }
        let legacy = LegacyTable::of(self).ok_or_else(|| {
            ser::Error::custom(format!(
                "table {}.{} can be serialised only as JSON",
                self.keyspace, self.name
            ))
        })?;
        legacy.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TableDef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TableDef, D::Error> {
        let table = match deserializer.is_human_readable() {
            true => JsonTable::deserialize(deserializer)?,
            false => JsonTable::Legacy(LegacyTable::deserialize(deserializer)?),
        };
        match table {
            JsonTable::Current(def) => Ok(def),
            JsonTable::Legacy(legacy) => legacy.to_table().map_err(de::Error::custom),
        }
    }
}
