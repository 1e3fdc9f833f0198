//! Parsing of the statements about roles and permissions. A `USER` statement becomes the equivalent `ROLE` statement.

use super::{ParseResult, StatementParser};
use crate::limits::OPTIONS_MAX;
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::literal::Literal;
use crate::syntax::name::is_reserved;
use crate::syntax::statement::{
    HASHED_PASSWORD, OptionValue, PermissionGrant, RoleGrant, RoleListing, RoleStatement, Statement,
    WithOption,
};
use dunlin_types::schema::role::{Permission, Resource};

/// The keywords of the permissions and resources that Dunlin lacks.
const FUNCTIONS_AND_MBEANS: [&str; 3] = ["EXECUTE", "FUNCTIONS", "MBEANS"];

impl StatementParser<'_> {
    /// Parses a `CREATE ROLE` (`is_new`) or `ALTER ROLE` from its name on.
    pub(super) fn set_role(&mut self, is_new: bool, if_needed: bool) -> ParseResult<Statement> {
        let name = self.role()?;
        let mut options = Vec::new();
        if self.accept_keyword("WITH")? {
            options
                .extend(self.conjunction(OPTIONS_MAX, "options", Self::role_option)?.into_iter().flatten());
        }
        Ok(Statement::Role(RoleStatement::Set { is_new, if_needed, name, options }))
    }

    /// Parses one option of a role. An `ACCESS` clause that restricts nothing gives `None`.
    fn role_option(&mut self) -> ParseResult<Option<WithOption>> {
        let has_two_words = matches!(self.peek(), TokenKind::Word(_));
        if has_two_words && self.accept_unlisted_keyword("HASHED")? {
            self.expect_keyword("PASSWORD")?;
            self.expect_symbol("=")?;
            return Ok(Some(option(HASHED_PASSWORD, Literal::Text(self.text()?))));
        }
        if !(has_two_words && self.accept_unlisted_keyword("ACCESS")?) {
            return self.with_option().map(Some);
        }
        let (first, last) = if self.is_keyword("FROM") { ("FROM", "CIDRS") } else { ("TO", "DATACENTERS") };
        self.expect_keyword(first)?;
        self.reject_keyword(last, "roles that are restricted to data centres or addresses")?;
        self.expect_keyword("ALL")?;
        self.expect_keyword(last).map(|()| None)
    }

    /// Parses a `CREATE USER` (`is_new`) or `ALTER USER` from its name on:
    /// `name [WITH [HASHED] PASSWORD 'text'] [SUPERUSER | NOSUPERUSER]`.
    pub(super) fn set_user(&mut self, is_new: bool, if_needed: bool) -> ParseResult<Statement> {
        let name = self.user()?;
        let mut options = Vec::new();
        if self.accept_keyword("WITH")? {
            let kind = if self.accept_keyword("HASHED")? { HASHED_PASSWORD } else { "password" };
            self.expect_keyword("PASSWORD")?;
            options.push(option(kind, Literal::Text(self.text()?)));
        }
        let is_superuser = self.accept_keyword("SUPERUSER")?;
        if is_superuser || self.accept_keyword("NOSUPERUSER")? {
            options.push(option("superuser", Literal::Boolean(is_superuser)));
        }
        options.extend(is_new.then(|| option("login", Literal::Boolean(true))));
        Ok(Statement::Role(RoleStatement::Set { is_new, if_needed, name, options }))
    }

    /// Parses the rest of a `GRANT` or `REVOKE` statement.
    pub(super) fn grant(&mut self, is_grant: bool) -> ParseResult<RoleStatement> {
        let to = if is_grant { "TO" } else { "FROM" };
        let precedes_to = matches!(self.peek(), TokenKind::Word(word) if word.eq_ignore_ascii_case(to));
        if precedes_to && is_role_name(&self.current.kind) {
            let role = self.role()?;
            self.expect_keyword(to)?;
            return Ok(RoleStatement::Membership(RoleGrant { is_grant, role, member: self.role()? }));
        }
        let permissions = self.permissions()?;
        self.expect_keyword("ON")?;
        let on = self.resource()?;
        self.expect_keyword(to)?;
        Ok(RoleStatement::Grant(PermissionGrant { is_grant, permissions, on, role: self.role()? }))
    }

    /// Parses the rest of a `LIST` statement.
    pub(super) fn list_roles(&mut self) -> ParseResult<RoleStatement> {
        if self.accept_keyword("ROLES")? {
            let (of, is_recursive) = self.of_role()?;
            return Ok(RoleStatement::List(RoleListing::Roles { of, is_recursive }));
        }
        if self.accept_keyword("USERS")? {
            return Ok(RoleStatement::List(RoleListing::Users));
        }
        self.reject_cassandra_6("SUPERUSERS", "LIST SUPERUSERS statements")?;
        let permissions = self.permissions()?;
        let on = if self.accept_keyword("ON")? { Some(self.resource()?) } else { None };
        let (of, is_recursive) = self.of_role()?;
        Ok(RoleStatement::List(RoleListing::Permissions { permissions, on, of, is_recursive }))
    }

    /// Parses `[OF role] [NORECURSIVE]`. Returns the role, and whether the listing is recursive.
    fn of_role(&mut self) -> ParseResult<(Option<String>, bool)> {
        let of = if self.accept_keyword("OF")? { Some(self.role()?) } else { None };
        Ok((of, !self.accept_keyword("NORECURSIVE")?))
    }

    /// Parses `ALL`, or a list of permissions, each with an optional `PERMISSION[S]`.
    fn permissions(&mut self) -> ParseResult<Vec<Permission>> {
        if self.accept_keyword("ALL")? {
            self.skip_permission_keyword()?;
            return Ok(Permission::ALL.to_vec());
        }
        let mut permissions = self.separated(OPTIONS_MAX, "permissions", |parser| {
            parser.reject_functions_and_mbeans()?;
            let named = Permission::ALL.into_iter().find(|permission| parser.is_keyword(permission.name()));
            let Some(permission) = named else { return parser.fail(ExpectedSyntax::Keyword("CREATE")) };
            parser.advance()?;
            parser.skip_permission_keyword().map(|()| permission)
        })?;
        permissions.sort_unstable();
        permissions.dedup();
        Ok(permissions)
    }

    fn skip_permission_keyword(&mut self) -> ParseResult<()> {
        self.advance_if(self.is_unlisted_keyword("PERMISSION") || self.is_unlisted_keyword("PERMISSIONS"))
            .map(drop)
    }

    fn reject_functions_and_mbeans(&self) -> ParseResult<()> {
        let features = "permissions on functions and MBeans";
        FUNCTIONS_AND_MBEANS.iter().try_for_each(|keyword| self.reject_keyword(keyword, features))
    }

    fn resource(&mut self) -> ParseResult<Resource> {
        if self.accept_keyword("ALL")? {
            if self.accept_keyword("KEYSPACES")? {
                return Ok(Resource::AllKeyspaces);
            }
            if self.accept_keywords("TABLES", &["IN", "KEYSPACE"])? {
                return self.keyspace().map(Resource::AllTables);
            }
            self.reject_functions_and_mbeans()?;
            return self.expect_keyword("ROLES").map(|()| Resource::AllRoles);
        }
        if self.accept_keyword("KEYSPACE")? {
            return self.keyspace().map(Resource::Keyspace);
        }
        // A table may be called `role`.
        if self.is_keyword("ROLE") && is_role_name(&self.peek()) {
            self.advance()?;
            return self.role().map(Resource::Role);
        }
        self.accept_either("TABLE", "COLUMNFAMILY")?;
        self.table().map(|name| Resource::Table(name.keyspace.unwrap_or_default(), name.table))
    }

    /// Parses a role name, written as an identifier or as a string.
    pub(super) fn role(&mut self) -> ParseResult<String> {
        match self.current.kind {
            TokenKind::Text(_) => self.text(),
            _ => self.name(ExpectedSyntax::Role),
        }
    }

    /// Parses the name in a `USER` statement. As in Cassandra, it keeps its case without quotes.
    pub(super) fn user(&mut self) -> ParseResult<String> {
        let unquoted =
            if let TokenKind::Word(word) = self.current.kind { Some(word.to_owned()) } else { None };
        self.role().map(|name| unquoted.unwrap_or(name))
    }
}

fn is_role_name(token: &TokenKind<'_>) -> bool {
    match token {
        TokenKind::Word(word) => !is_reserved(&word.to_ascii_lowercase()),
        other => matches!(other, TokenKind::Text(_) | TokenKind::QuotedName(_)),
    }
}

fn option(name: &str, value: Literal) -> WithOption {
    WithOption { name: name.to_owned(), value: OptionValue::Literal(value) }
}
