//! Syntax tree of the statements that change keyspaces, tables, indexes and user types.

use crate::syntax::literal::Literal;
use crate::syntax::name::TableName;
use crate::syntax::type_name::TypeName;
use dunlin_types::schema::{IndexTarget, SortOrder};

/// Parsed `CREATE`, `ALTER`, `DROP` or `TRUNCATE` of a keyspace, table, index or user type, without its
/// `IF [NOT] EXISTS`.
#[derive(Debug, Clone, PartialEq)]
pub enum SchemaStatement {
    /// `CREATE KEYSPACE name WITH options`.
    CreateKeyspace(String, Vec<WithOption>),
    /// `ALTER KEYSPACE name WITH options`.
    AlterKeyspace(String, Vec<WithOption>),
    /// `DROP KEYSPACE name`.
    DropKeyspace(String),
    /// `CREATE TABLE`.
    CreateTable(CreateTable),
    /// `ALTER TABLE name alteration`.
    AlterTable(TableName, TableAlteration),
    /// `DROP TABLE name`.
    DropTable(TableName),
    /// `CREATE [CUSTOM] INDEX`. With `IF NOT EXISTS`, it does nothing if the name is taken, or the same index exists
    /// under another name.
    CreateIndex(CreateIndex),
    /// `DROP INDEX name`.
    DropIndex(TableName),
    /// `CREATE TYPE name (fields)`, with at least one field.
    CreateType(TableName, Vec<FieldDeclaration>),
    /// `ALTER TYPE name alteration`.
    AlterType(TableName, TypeAlteration),
    /// `DROP TYPE name`.
    DropType(TableName),
    /// `DROP` of a kind of object that Dunlin does not have. With `IF EXISTS`, it does nothing.
    DropUnsupported {
        /// Keywords of the kind, such as `MATERIALIZED VIEW`.
        kind: &'static str,
        /// Name of the object.
        name: TableName,
    },
    /// `TRUNCATE name`.
    Truncate(TableName),
}

/// Parsed `CREATE TABLE` statement.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CreateTable {
    /// Table name.
    pub table: TableName,
    /// Column definitions, in statement order.
    pub columns: Vec<ColumnDeclaration>,
    /// Each `PRIMARY KEY`, inline or as a clause. A valid statement has exactly one.
    pub primary_keys: Vec<PrimaryKey>,
    /// `COMPACT STORAGE`.
    pub is_compact: bool,
    /// `CLUSTERING ORDER BY (...)`.
    pub clustering_order: Vec<(String, SortOrder)>,
    /// The other options after `WITH`.
    pub options: Vec<WithOption>,
}

/// Column definition in `CREATE TABLE` or `ALTER TABLE ... ADD`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnDeclaration {
    /// Column name.
    pub name: String,
    /// Type as written.
    pub type_name: TypeName,
    /// Whether the column is `STATIC`.
    pub is_static: bool,
}

/// `PRIMARY KEY ((a, b), c, d)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrimaryKey {
    /// Names of the partition key columns; at least one.
    pub partition: Vec<String>,
    /// Names of the clustering columns.
    pub clustering: Vec<String>,
}

/// The part of an `ALTER TABLE` statement after the table name.
#[derive(Debug, Clone, PartialEq)]
pub enum TableAlteration {
    /// `WITH ...`.
    Options(Vec<WithOption>),
    /// `ADD`.
    Add {
        /// `IF NOT EXISTS`: skip columns that exist.
        if_not_exists: bool,
        /// Columns to add.
        columns: Vec<ColumnDeclaration>,
    },
    /// `DROP`.
    Drop {
        /// `IF EXISTS`: skip columns that do not exist.
        if_exists: bool,
        /// Names of the columns to drop.
        columns: Vec<String>,
        /// `USING TIMESTAMP micros`: the time to record for the drop.
        timestamp_us: Option<i128>,
    },
    /// `RENAME a TO b AND ...`.
    Rename {
        /// `IF EXISTS`: skip columns that do not exist.
        if_exists: bool,
        /// Old and new name of each column.
        columns: Vec<(String, String)>,
    },
}

/// Parsed `CREATE [CUSTOM] INDEX` statement.
#[derive(Debug, Clone, PartialEq)]
pub struct CreateIndex {
    /// `CUSTOM`, which requires a class.
    pub is_custom: bool,
    /// Index name; `None` for the default name.
    pub name: Option<String>,
    /// Table name.
    pub table: TableName,
    /// The columns to index. A valid statement has exactly one.
    pub columns: Vec<IndexColumnDeclaration>,
    /// `USING 'class'`.
    pub class: Option<String>,
    /// `WITH ...`.
    pub options: Vec<WithOption>,
}

/// `column` or, for example, `KEYS(column)` in `CREATE INDEX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexColumnDeclaration {
    /// Column name.
    pub name: String,
    /// The keyword before the name, if there is one.
    pub target: Option<IndexTarget>,
}

/// Field definition in `CREATE TYPE` or `ALTER TYPE ... ADD`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldDeclaration {
    /// Field name.
    pub name: String,
    /// Type as written.
    pub type_name: TypeName,
}

/// The part of an `ALTER TYPE` statement after the type name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TypeAlteration {
    /// `ADD`.
    Add {
        /// `IF NOT EXISTS`: do nothing if the field exists.
        if_not_exists: bool,
        /// Field to append.
        field: FieldDeclaration,
    },
    /// `RENAME a TO b AND ...`.
    Rename {
        /// `IF EXISTS`: skip fields that do not exist.
        if_exists: bool,
        /// Old and new name of each field.
        fields: Vec<(String, String)>,
    },
}

/// One `name = value` option of a `WITH` clause.
#[derive(Debug, Clone, PartialEq)]
pub struct WithOption {
    /// Option name.
    pub name: String,
    /// Option value.
    pub value: OptionValue,
}

/// Value of a `WITH` option: a literal or a map.
#[derive(Debug, Clone, PartialEq)]
pub enum OptionValue {
    /// A constant.
    Literal(Literal),
    /// `{key: value, ...}`.
    Map(Vec<(Literal, Literal)>),
}
