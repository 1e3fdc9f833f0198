//! Parsing of `CREATE`, `ALTER`, `DROP` and `TRUNCATE`.

use super::{ParseResult, StatementParser};
use crate::lexer::TokenKind;
use crate::limits::{self, COLUMNS_MAX, OPTIONS_MAX};
use crate::statement::{
    ColumnDeclaration, CreateTable, PrimaryKey, SchemaStatement, Statement, TableAlteration, WithOption,
};
use crate::syntax::ExpectedSyntax;
use dunlin_types::schema::{ColumnType, SortOrder};

/// Keywords after `CREATE`, `ALTER` or `DROP` that start an unsupported statement, with the missing feature.
const UNSUPPORTED_OBJECTS: [(&str, &str); 9] = [
    ("INDEX", "secondary indexes"),
    ("CUSTOM", "secondary indexes"),
    ("TYPE", "user-defined types"),
    ("MATERIALIZED", "materialized views"),
    ("FUNCTION", "user-defined functions"),
    ("AGGREGATE", "user-defined aggregates"),
    ("OR", "user-defined functions and aggregates"),
    ("TRIGGER", "triggers"),
    ("USER", "USER statements (use ROLE)"),
];

/// The unsupported kinds of object that `DROP ... IF EXISTS` accepts.
const DROPPABLE_OBJECTS: [&str; 5] = ["INDEX", "TYPE", "MATERIALIZED VIEW", "FUNCTION", "AGGREGATE"];

/// Kind of object that a `CREATE`, `ALTER` or `DROP` names.
enum ObjectKind {
    Keyspace,
    Role,
    Table,
}

impl StatementParser<'_> {
    pub(super) fn create(&mut self) -> ParseResult<Statement> {
        Ok(Statement::Schema(match self.object_kind()? {
            ObjectKind::Role => return self.create_role(),
            ObjectKind::Table => SchemaStatement::CreateTable(self.create_table()?),
            ObjectKind::Keyspace => {
                let (if_not_exists, name) = (self.if_not_exists()?, self.name(ExpectedSyntax::Keyspace)?);
                self.expect_keyword("WITH")?;
                SchemaStatement::CreateKeyspace { if_not_exists, name, options: self.with_options()? }
            }
        }))
    }

    pub(super) fn alter(&mut self) -> ParseResult<Statement> {
        Ok(Statement::Schema(match self.object_kind()? {
            ObjectKind::Role => return self.alter_role(),
            ObjectKind::Table => {
                let (if_exists, table) = (self.if_exists()?, self.table()?);
                SchemaStatement::AlterTable { if_exists, table, alteration: self.alteration()? }
            }
            ObjectKind::Keyspace => {
                let (if_exists, name) = (self.if_exists()?, self.name(ExpectedSyntax::Keyspace)?);
                self.expect_keyword("WITH")?;
                SchemaStatement::AlterKeyspace { if_exists, name, options: self.with_options()? }
            }
        }))
    }

    pub(super) fn drop(&mut self) -> ParseResult<Statement> {
        if let TokenKind::Word(word) = self.peek()
            && let Some(kind) = DROPPABLE_OBJECTS
                .iter()
                .find(|kind| kind.split(' ').take(1).any(|first| first.eq_ignore_ascii_case(word)))
        {
            return self.drop_unsupported(kind).map(Statement::Schema);
        }
        Ok(Statement::Schema(match self.object_kind()? {
            ObjectKind::Role => return self.drop_role(),
            ObjectKind::Table => {
                SchemaStatement::DropTable { if_exists: self.if_exists()?, table: self.table()? }
            }
            ObjectKind::Keyspace => SchemaStatement::DropKeyspace {
                if_exists: self.if_exists()?,
                name: self.name(ExpectedSyntax::Keyspace)?,
            },
        }))
    }

    fn drop_unsupported(&mut self, kind: &'static str) -> ParseResult<SchemaStatement> {
        self.advance()?;
        let rejection = self.reject_unsupported_object();
        kind.split(' ').try_for_each(|keyword| self.expect_keyword(keyword))?;
        if !self.if_exists()? {
            rejection?;
        }
        let name = self.table()?;
        if matches!(kind, "FUNCTION" | "AGGREGATE") && self.accept_symbol("(")? && !self.accept_symbol(")")? {
            self.list(limits::ARGUMENTS_MAX, "arguments", |parser| {
                parser.column_type(&mut String::new(), 0)
            })?;
        }
        Ok(SchemaStatement::DropUnsupported { kind, name })
    }

    pub(super) fn truncate(&mut self) -> ParseResult<Statement> {
        self.advance()?;
        self.accept_either("TABLE", "COLUMNFAMILY")?;
        Ok(Statement::Schema(SchemaStatement::Truncate { table: self.table()? }))
    }

    /// Consumes the statement's first keyword and the kind of object after it.
    fn object_kind(&mut self) -> ParseResult<ObjectKind> {
        self.advance()?;
        if self.accept_either("KEYSPACE", "SCHEMA")? {
            return Ok(ObjectKind::Keyspace);
        }
        if self.accept_keyword("ROLE")? {
            return Ok(ObjectKind::Role);
        }
        if self.accept_either("TABLE", "COLUMNFAMILY")? {
            return Ok(ObjectKind::Table);
        }
        self.reject_unsupported_object()?;
        self.fail(ExpectedSyntax::Keyword("TABLE"))
    }

    /// Fails if the current token names a kind of schema object that Dunlin does not have.
    pub(super) fn reject_unsupported_object(&self) -> ParseResult<()> {
        UNSUPPORTED_OBJECTS.iter().try_for_each(|(keyword, features)| self.reject_keyword(keyword, features))
    }

    /// Accepts `keyword` or its old `synonym`, which errors and completions do not list.
    pub(super) fn accept_either(
        &mut self,
        keyword: &'static str,
        synonym: &'static str,
    ) -> ParseResult<bool> {
        self.accept_keyword(if self.is_unlisted_keyword(synonym) { synonym } else { keyword })
    }

    fn create_table(&mut self) -> ParseResult<CreateTable> {
        let mut create = CreateTable {
            if_not_exists: self.if_not_exists()?,
            table: self.table()?,
            columns: Vec::new(),
            primary_keys: Vec::new(),
            clustering_order: Vec::new(),
            options: Vec::new(),
        };
        self.expect_symbol("(")?;
        // One more item than columns, for the PRIMARY KEY clause.
        self.list(COLUMNS_MAX + 1, "column and key definitions", |parser| parser.table_item(&mut create))?;
        let mut keyword = "WITH";
        while self.accept_keyword(keyword)? {
            self.table_option(&mut create)?;
            keyword = "AND";
        }
        Ok(create)
    }

    /// Parses a column definition, a `PRIMARY KEY` clause, or the empty item after a stray comma.
    fn table_item(&mut self, create: &mut CreateTable) -> ParseResult<()> {
        if self.accept_keyword("PRIMARY")? {
            self.expect_keyword("KEY")?;
            create.primary_keys.push(self.primary_key()?);
        } else if create.columns.is_empty() || !matches!(self.current.kind, TokenKind::Symbol("," | ")")) {
            let column = self.column_definition()?;
            if self.accept_keyword("PRIMARY")? {
                self.expect_keyword("KEY")?;
                create
                    .primary_keys
                    .push(PrimaryKey { partition: vec![column.name.clone()], clustering: Vec::new() });
            }
            create.columns.push(column);
        }
        Ok(())
    }

    fn table_option(&mut self, create: &mut CreateTable) -> ParseResult<()> {
        if create.options.len() == OPTIONS_MAX {
            return Err(self.error(format!("more than {OPTIONS_MAX} options")));
        }
        if self.is_unlisted_keyword("COMPACT") {
            return Err(self.unsupported("COMPACT STORAGE tables"));
        }
        if create.clustering_order.len() < COLUMNS_MAX && self.accept_keyword("CLUSTERING")? {
            self.expect_keyword("ORDER")?;
            self.expect_keyword("BY")?;
            self.expect_symbol("(")?;
            create.clustering_order.extend(self.list(COLUMNS_MAX, "columns", Self::clustering_order)?);
            return Ok(());
        }
        let name = self.name(ExpectedSyntax::Option)?;
        self.expect_symbol("=")?;
        create.options.push(WithOption { name, value: self.option_value()? });
        Ok(())
    }

    fn clustering_order(&mut self) -> ParseResult<(String, SortOrder)> {
        let name = self.name(ExpectedSyntax::Column)?;
        if self.accept_keyword("ASC")? {
            return Ok((name, SortOrder::Ascending));
        }
        self.expect_keyword("DESC")?;
        Ok((name, SortOrder::Descending))
    }

    fn column_definition(&mut self) -> ParseResult<ColumnDeclaration> {
        let name = self.name(ExpectedSyntax::Column)?;
        let mut type_name = String::new();
        self.column_type(&mut type_name, 0)?;
        let is_static = self.accept_keyword("STATIC")?;
        if self.is_unlisted_keyword("MASKED") {
            return Err(self.unsupported("masked columns"));
        }
        Ok(ColumnDeclaration { name, type_name, is_static })
    }

    /// Parses `name` or `name<type, ...>`. Parameterised types are parsed in full so that the planner can
    /// report them as unsupported.
    fn column_type(&mut self, out: &mut String, depth: usize) -> ParseResult<()> {
        if depth > limits::TYPE_NESTING_MAX {
            return Err(self.error("the column type is nested too deeply"));
        }
        // `SET` is the only reserved keyword that is also a type name.
        if self.is_unlisted_keyword("SET") {
            self.advance()?;
            out.push_str("set");
        } else if let TokenKind::Text(class) = &self.current.kind {
            out.push_str(type_of_class(class).ok_or_else(|| self.unsupported("custom types"))?.name());
            self.advance()?;
        } else if depth > 0 && matches!(self.current.kind, TokenKind::Integer(_)) {
            out.push_str(&self.integer()?.to_string());
        } else {
            out.push_str(&self.name(ExpectedSyntax::Type)?);
            if self.current.kind == TokenKind::Symbol(".") {
                return Err(self.unsupported("user-defined types"));
            }
        }
        if self.current.kind != TokenKind::Symbol("<") {
            return Ok(());
        }
        self.advance()?;
        out.push('<');
        loop {
            self.column_type(out, depth + 1)?;
            if self.accept_symbol(",")? {
                out.push(',');
            } else {
                self.expect_symbol(">")?;
                out.push('>');
                return Ok(());
            }
        }
    }

    /// Parses `(a, b)` or `((a, b), c)`.
    fn primary_key(&mut self) -> ParseResult<PrimaryKey> {
        let name = |parser: &mut Self| parser.name(ExpectedSyntax::Column);
        self.expect_symbol("(")?;
        let partition = self.one_or_list(name)?;
        if self.accept_symbol(",")? {
            return Ok(PrimaryKey { partition, clustering: self.list(COLUMNS_MAX, "columns", name)? });
        }
        self.expect_symbol(")")?;
        Ok(PrimaryKey { partition, clustering: Vec::new() })
    }

    /// Parses `column` or `(column, ...)`.
    fn one_or_list<T>(&mut self, column: fn(&mut Self) -> ParseResult<T>) -> ParseResult<Vec<T>> {
        if self.accept_symbol("(")? {
            self.list(COLUMNS_MAX, "columns", column)
        } else {
            Ok(vec![column(self)?])
        }
    }

    fn alteration(&mut self) -> ParseResult<TableAlteration> {
        if self.accept_keyword("ADD")? {
            let if_not_exists = self.if_not_exists()?;
            return Ok(TableAlteration::Add {
                if_not_exists,
                columns: self.one_or_list(Self::column_definition)?,
            });
        }
        if self.accept_keyword("DROP")? {
            if self.is_unlisted_keyword("COMPACT")
                && matches!(self.peek(), TokenKind::Word(word) if word.eq_ignore_ascii_case("STORAGE"))
            {
                return Err(self.unsupported("COMPACT STORAGE tables"));
            }
            let if_exists = self.if_exists()?;
            let columns = self.one_or_list(|parser| parser.name(ExpectedSyntax::Column))?;
            if self.is_unlisted_keyword("USING") {
                return Err(self.unsupported("column drops with USING TIMESTAMP"));
            }
            return Ok(TableAlteration::Drop { if_exists, columns });
        }
        if self.accept_keyword("RENAME")? {
            return Ok(TableAlteration::Rename { if_exists: self.if_exists()?, columns: self.renames()? });
        }
        if self.is_unlisted_keyword("ALTER") {
            return Err(self.unsupported("changes to the type or mask of a column"));
        }
        self.expect_keyword("WITH")?;
        self.with_options().map(TableAlteration::Options)
    }

    fn renames(&mut self) -> ParseResult<Vec<(String, String)>> {
        let mut renames = Vec::new();
        while renames.len() < OPTIONS_MAX {
            let from = self.name(ExpectedSyntax::Column)?;
            self.expect_keyword("TO")?;
            renames.push((from, self.name(ExpectedSyntax::Column)?));
            if !self.accept_keyword("AND")? {
                return Ok(renames);
            }
        }
        Err(self.error(format!("more than {OPTIONS_MAX} columns to rename")))
    }
}

/// Returns the scalar type that one of Cassandra's Java classes implements.
fn type_of_class(class: &str) -> Option<ColumnType> {
    match class.trim_start_matches("org.apache.cassandra.db.marshal.").strip_suffix("Type")? {
        "Byte" => Some(ColumnType::Tinyint),
        "Bytes" => Some(ColumnType::Blob),
        "InetAddress" => Some(ColumnType::Inet),
        "Int32" => Some(ColumnType::Int),
        "Integer" => Some(ColumnType::Varint),
        "Long" => Some(ColumnType::Bigint),
        "Short" => Some(ColumnType::Smallint),
        "SimpleDate" => Some(ColumnType::Date),
        "UTF8" => Some(ColumnType::Text),
        // An obsolete form of `timestamp`, with another order.
        "Date" => None,
        name => ColumnType::from_name(&name.to_ascii_lowercase()),
    }
}
