//! Parsing of `CREATE`, `ALTER`, `DROP` and `TRUNCATE`.

use super::{ParseResult, StatementParser};
use crate::limits::{self, COLUMNS_MAX, OPTIONS_MAX};
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::statement::{
    ColumnDeclaration, CreateIndex, CreateTable, FieldDeclaration, IndexColumnDeclaration, PrimaryKey,
    RoleStatement, SchemaStatement, Statement, TableAlteration, TypeAlteration,
};
use dunlin_types::schema::{IndexTarget, SortOrder};

/// Keywords after `CREATE`, `ALTER` or `DROP` that start an unsupported statement, with the missing feature.
const UNSUPPORTED_OBJECTS: [(&str, &str); 5] = [
    ("MATERIALIZED", "materialized views"),
    ("FUNCTION", "user-defined functions"),
    ("AGGREGATE", "user-defined aggregates"),
    ("OR", "user-defined functions and aggregates"),
    ("TRIGGER", "triggers"),
];

/// The unsupported kinds of object that `DROP ... IF EXISTS` accepts.
const DROPPABLE_OBJECTS: [&str; 3] = ["MATERIALIZED VIEW", "FUNCTION", "AGGREGATE"];

/// The keywords that select which part of a collection is indexed.
const TARGETS: [(&str, IndexTarget); 4] = [
    ("KEYS", IndexTarget::Keys),
    ("VALUES", IndexTarget::Values),
    ("ENTRIES", IndexTarget::Entries),
    ("FULL", IndexTarget::Full),
];

/// Kind of object that can be created, altered and dropped.
enum ObjectKind {
    Keyspace,
    Role,
    Table,
    Type,
    User,
}

impl StatementParser<'_> {
    pub(super) fn create(&mut self) -> ParseResult<Statement> {
        let is_custom = self.accept_unlisted_keyword("CUSTOM")?;
        if is_custom || self.is_keyword("INDEX") {
            self.expect_keyword("INDEX")?;
            let if_needed = self.if_not_exists()?;
            let statement = SchemaStatement::CreateIndex(self.create_index(is_custom)?);
            return Ok(Statement::Schema { statement, if_needed });
        }
        let kind = self.object_kind()?;
        let if_needed = self.if_not_exists()?;
        let statement = match kind {
            ObjectKind::Role => return self.set_role(true, if_needed),
            ObjectKind::User => return self.set_user(true, if_needed),
            ObjectKind::Type => SchemaStatement::CreateType(self.user_type_name()?, self.fields()?),
            ObjectKind::Table => SchemaStatement::CreateTable(self.create_table()?),
            ObjectKind::Keyspace => SchemaStatement::CreateKeyspace(self.keyspace()?, self.with_options()?),
        };
        Ok(Statement::Schema { statement, if_needed })
    }

    pub(super) fn alter(&mut self) -> ParseResult<Statement> {
        let kind = self.object_kind()?;
        let if_needed = self.if_exists()?;
        let statement = match kind {
            ObjectKind::Role => return self.set_role(false, if_needed),
            ObjectKind::User => return self.set_user(false, if_needed),
            ObjectKind::Type => SchemaStatement::AlterType(self.user_type_name()?, self.type_alteration()?),
            ObjectKind::Table => SchemaStatement::AlterTable(self.table()?, self.alteration()?),
            ObjectKind::Keyspace => SchemaStatement::AlterKeyspace(self.keyspace()?, self.with_options()?),
        };
        Ok(Statement::Schema { statement, if_needed })
    }

    pub(super) fn drop(&mut self) -> ParseResult<Statement> {
        if self.accept_keyword("INDEX")? {
            let if_needed = self.if_exists()?;
            let name = self.qualified_name(ExpectedSyntax::Index)?;
            return Ok(Statement::Schema { statement: SchemaStatement::DropIndex(name), if_needed });
        }
        let starts_here = |kind: &&str| kind.split(' ').take(1).any(|first| self.is_unlisted_keyword(first));
        if let Some(kind) = DROPPABLE_OBJECTS.into_iter().find(starts_here) {
            return self.drop_unsupported(kind);
        }
        let kind = self.object_kind()?;
        let if_exists = self.if_exists()?;
        let drop_role = |name| Statement::Role(RoleStatement::Drop { if_exists, name });
        let statement = match kind {
            ObjectKind::Role => return self.role().map(drop_role),
            ObjectKind::User => return self.user().map(drop_role),
            ObjectKind::Type => SchemaStatement::DropType(self.user_type_name()?),
            ObjectKind::Table => SchemaStatement::DropTable(self.table()?),
            ObjectKind::Keyspace => SchemaStatement::DropKeyspace(self.keyspace()?),
        };
        Ok(Statement::Schema { statement, if_needed: if_exists })
    }

    fn drop_unsupported(&mut self, kind: &'static str) -> ParseResult<Statement> {
        kind.split(' ').try_for_each(|keyword| self.expect_keyword(keyword))?;
        let if_needed = self.if_exists()?;
        let name = self.table()?;
        if matches!(kind, "FUNCTION" | "AGGREGATE") && self.accept_symbol("(")? && !self.accept_symbol(")")? {
            self.list(limits::ARGUMENTS_MAX, "arguments", Self::type_name)?;
        }
        Ok(Statement::Schema { statement: SchemaStatement::DropUnsupported { kind, name }, if_needed })
    }

    pub(super) fn truncate(&mut self) -> ParseResult<Statement> {
        self.accept_either("TABLE", "COLUMNFAMILY")?;
        Ok(Statement::Schema { statement: SchemaStatement::Truncate(self.table()?), if_needed: false })
    }

    fn object_kind(&mut self) -> ParseResult<ObjectKind> {
        if self.accept_either("KEYSPACE", "SCHEMA")? {
            return Ok(ObjectKind::Keyspace);
        }
        if self.accept_keyword("ROLE")? {
            return Ok(ObjectKind::Role);
        }
        if self.accept_unlisted_keyword("USER")? {
            return Ok(ObjectKind::User);
        }
        if self.accept_either("TABLE", "COLUMNFAMILY")? {
            return Ok(ObjectKind::Table);
        }
        if self.accept_keyword("TYPE")? {
            return Ok(ObjectKind::Type);
        }
        self.reject_unsupported_object()?;
        self.reject_cassandra_6("GENERATED", "GENERATED role names")?;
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
        let mut create = CreateTable { table: self.table()?, ..CreateTable::default() };
        self.reject_cassandra_6("LIKE", "copies of a definition (CREATE TABLE ... LIKE)")?;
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
        if self.accept_keywords("PRIMARY", &["KEY"])? {
            create.primary_keys.push(self.primary_key()?);
        } else if create.columns.is_empty() || !matches!(self.current.kind, TokenKind::Symbol("," | ")")) {
            let column = self.column_definition()?;
            if self.accept_keywords("PRIMARY", &["KEY"])? {
                let partition = vec![column.name.clone()];
                create.primary_keys.push(PrimaryKey { partition, clustering: Vec::new() });
                self.reject_cassandra_6("CHECK", "CHECK constraints")?;
            }
            create.columns.push(column);
        }
        Ok(())
    }

    fn table_option(&mut self, create: &mut CreateTable) -> ParseResult<()> {
        if create.options.len() == OPTIONS_MAX {
            return Err(self.error(format!("more than {OPTIONS_MAX} options")));
        }
        if self.accept_unlisted_keyword("COMPACT")? {
            create.is_compact = true;
            return self.expect_keyword("STORAGE");
        }
        if create.clustering_order.len() < COLUMNS_MAX
            && self.accept_keywords("CLUSTERING", &["ORDER", "BY"])?
        {
            self.expect_symbol("(")?;
            create.clustering_order.extend(self.list(COLUMNS_MAX, "columns", Self::clustering_order)?);
            return Ok(());
        }
        create.options.push(self.with_option()?);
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
        let type_name = self.type_name()?;
        let is_static = self.accept_keyword("STATIC")?;
        self.reject_keyword("MASKED", "masked columns")?;
        self.reject_cassandra_6("CHECK", "CHECK constraints")?;
        self.reject_cassandra_6("NOT", "NOT NULL constraints")?;
        Ok(ColumnDeclaration { name, type_name, is_static })
    }

    fn fields(&mut self) -> ParseResult<Vec<FieldDeclaration>> {
        let mut fields = Vec::new();
        self.expect_symbol("(")?;
        self.list(COLUMNS_MAX, "fields", |parser| {
            // As in a table, stray commas are allowed.
            if fields.is_empty() || !matches!(parser.current.kind, TokenKind::Symbol("," | ")")) {
                fields.push(parser.field_definition()?);
            }
            Ok(())
        })?;
        Ok(fields)
    }

    fn field_definition(&mut self) -> ParseResult<FieldDeclaration> {
        Ok(FieldDeclaration { name: self.name(ExpectedSyntax::Column)?, type_name: self.type_name()? })
    }

    fn type_alteration(&mut self) -> ParseResult<TypeAlteration> {
        if self.accept_keyword("ADD")? {
            return Ok(TypeAlteration::Add {
                if_not_exists: self.if_not_exists()?,
                field: self.field_definition()?,
            });
        }
        self.reject_keyword("ALTER", "changes to the type of a field")?;
        self.expect_keyword("RENAME")?;
        Ok(TypeAlteration::Rename { if_exists: self.if_exists()?, fields: self.renames()? })
    }

    /// Parses `(a, b)` or `((a, b), c)`.
    fn primary_key(&mut self) -> ParseResult<PrimaryKey> {
        self.expect_symbol("(")?;
        let partition = self.one_or_list(|parser| parser.name(ExpectedSyntax::Column))?;
        if self.accept_symbol(",")? {
            return Ok(PrimaryKey { partition, clustering: self.column_list()? });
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
                return Err(self.unsupported("conversions with DROP COMPACT STORAGE"));
            }

            let if_exists = self.if_exists()?;
            let columns = self.one_or_list(|parser| parser.name(ExpectedSyntax::Column))?;
            let has_timestamp = self.accept_keywords("USING", &["TIMESTAMP"])?;
            let timestamp_us = if has_timestamp { Some(self.integer()?) } else { None };
            return Ok(TableAlteration::Drop { if_exists, columns, timestamp_us });
        }

        if self.accept_keyword("RENAME")? {
            return Ok(TableAlteration::Rename { if_exists: self.if_exists()?, columns: self.renames()? });
        }

        self.reject_keyword("ALTER", "changes to the type, mask or constraints of a column")?;
        self.with_options().map(TableAlteration::Options)
    }

    fn renames(&mut self) -> ParseResult<Vec<(String, String)>> {
        self.conjunction(OPTIONS_MAX, "columns to rename", |parser| {
            let from = parser.name(ExpectedSyntax::Column)?;
            parser.expect_keyword("TO")?;
            Ok((from, parser.name(ExpectedSyntax::Column)?))
        })
    }

    /// Parses a `CREATE INDEX` from its optional name on.
    fn create_index(&mut self, is_custom: bool) -> ParseResult<CreateIndex> {
        let name = if self.is_keyword("ON") { None } else { Some(self.name(ExpectedSyntax::Index)?) };
        self.expect_keyword("ON")?;
        let table = self.table()?;
        self.expect_symbol("(")?;
        let columns = if self.accept_symbol(")")? {
            Vec::new()
        } else {
            self.list(COLUMNS_MAX, "columns", Self::index_column)?
        };
        let class = if self.accept_keyword("USING")? { Some(self.text()?) } else { None };
        let mut options = Vec::new();
        if self.accept_keyword("WITH")? {
            // Fail here, so that errors and completions do not suggest the options of tables.
            if !self.is_keyword("OPTIONS") && !matches!(self.current.kind, TokenKind::QuotedName(_)) {
                return self.fail(ExpectedSyntax::Keyword("OPTIONS"));
            }
            options = self.conjunction(OPTIONS_MAX, "options", Self::with_option)?;
        }
        Ok(CreateIndex { is_custom, name, table, columns, class, options })
    }

    fn index_column(&mut self) -> ParseResult<IndexColumnDeclaration> {
        // Without a parenthesis, `keys` and `values` are column names.
        let keyword = TARGETS.into_iter().find(|(keyword, _)| self.is_keyword(keyword));
        let Some((_, target)) = keyword.filter(|_| self.peek() == TokenKind::Symbol("(")) else {
            return Ok(IndexColumnDeclaration { name: self.name(ExpectedSyntax::Column)?, target: None });
        };
        self.advance()?;
        self.expect_symbol("(")?;
        let name = self.name(ExpectedSyntax::Column)?;
        self.expect_symbol(")")?;
        Ok(IndexColumnDeclaration { name, target: Some(target) })
    }
}
