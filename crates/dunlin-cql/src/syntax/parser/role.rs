//! Parsing of `GRANT`, `REVOKE`, `LIST`, `CREATE ROLE`, `ALTER ROLE` and `DROP ROLE`.

use super::{ParseResult, StatementParser};
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::statement::{RoleStatement, Scope, Statement, WithOption};
use dunlin_types::schema::role::Permission;

impl StatementParser<'_> {
    /// Parses the rest of a `CREATE ROLE` statement.
    pub(super) fn create_role(&mut self) -> ParseResult<Statement> {
        let if_not_exists = self.if_not_exists()?;
        let name = self.role()?;
        Ok(Statement::Role(RoleStatement::Create { if_not_exists, name, options: self.role_options()? }))
    }

    /// Parses the rest of an `ALTER ROLE` statement.
    pub(super) fn alter_role(&mut self) -> ParseResult<Statement> {
        let name = self.role()?;
        Ok(Statement::Role(RoleStatement::Alter { name, options: self.role_options()? }))
    }

    /// Parses the rest of a `DROP ROLE` statement.
    pub(super) fn drop_role(&mut self) -> ParseResult<Statement> {
        let if_exists = self.if_exists()?;
        Ok(Statement::Role(RoleStatement::Drop { if_exists, name: self.role()? }))
    }

    fn role_options(&mut self) -> ParseResult<Vec<WithOption>> {
        if self.accept_keyword("WITH")? { self.with_options() } else { Ok(Vec::new()) }
    }

    /// Parses the rest of a `GRANT` or `REVOKE` statement.
    pub(super) fn grant(&mut self, is_grant: bool) -> ParseResult<Statement> {
        let permissions = self.permissions()?;
        self.expect_keyword("ON")?;
        let on = self.scope()?;
        self.expect_keyword(if is_grant { "TO" } else { "FROM" })?;
        Ok(Statement::Role(RoleStatement::Grant { is_grant, permissions, on, role: self.role()? }))
    }

    /// Parses the rest of a `LIST ROLES` or `LIST ... PERMISSIONS` statement.
    pub(super) fn list_roles(&mut self) -> ParseResult<Statement> {
        if self.accept_keyword("ROLES")? {
            return Ok(Statement::Role(RoleStatement::List { of: self.of_role()? }));
        }
        let permissions = self.permissions()?;
        let on = if self.accept_keyword("ON")? { Some(self.scope()?) } else { None };
        Ok(Statement::Role(RoleStatement::ListPermissions { permissions, on, of: self.of_role()? }))
    }

    /// Parses `[OF role [NORECURSIVE]]`. `NORECURSIVE` has no effect, because roles cannot be granted to
    /// roles.
    fn of_role(&mut self) -> ParseResult<Option<String>> {
        if !self.accept_keyword("OF")? {
            return Ok(None);
        }
        let role = self.role()?;
        self.accept_unlisted_keyword("NORECURSIVE")?;
        Ok(Some(role))
    }

    /// Parses `ALL [PERMISSIONS]`, or a list of permissions with an optional `PERMISSION[S]`.
    fn permissions(&mut self) -> ParseResult<Vec<Permission>> {
        let mut permissions = Vec::new();
        if self.accept_keyword("ALL")? {
            permissions.extend(Permission::ALL);
        }
        while permissions.len() < Permission::ALL.len() {
            let named = Permission::ALL.into_iter().find(|permission| self.is_keyword(permission.name()));
            let Some(permission) = named else { return self.fail_expected_permission() };
            self.advance()?;
            if !permissions.contains(&permission) {
                permissions.push(permission);
            }
            if !self.accept_symbol(",")? {
                break;
            }
        }
        self.advance_if(self.is_unlisted_keyword("PERMISSION") || self.is_unlisted_keyword("PERMISSIONS"))?;
        Ok(permissions)
    }

    fn fail_expected_permission<T>(&mut self) -> ParseResult<T> {
        match self.peek() {
            TokenKind::Word(word) if ["TO", "FROM"].iter().any(|to| word.eq_ignore_ascii_case(to)) => {
                let message = "granting a role to another role is not supported: use GRANT permissions ON a keyspace \
                     or table TO each role";
                Err(self.error(message))
            }
            _ => self.fail(ExpectedSyntax::Keyword("ALL")),
        }
    }

    fn scope(&mut self) -> ParseResult<Scope> {
        if self.accept_keywords("ALL", &["KEYSPACES"])? {
            return Ok(Scope::AllKeyspaces);
        }
        if self.accept_keyword("KEYSPACE")? {
            return self.name(ExpectedSyntax::Keyspace).map(Scope::Keyspace);
        }
        self.accept_keyword("TABLE")?;
        self.table().map(Scope::Table)
    }

    /// Parses a role name, written as an identifier or as a string.
    fn role(&mut self) -> ParseResult<String> {
        match self.current.kind {
            TokenKind::Text(_) => self.text(),
            _ => self.name(ExpectedSyntax::Role),
        }
    }
}
