//! Parsing of `SELECT` and `WATCH`.

use super::{ParseResult, StatementParser};
use crate::limits::{COLUMNS_MAX, SELECT_ITEMS_MAX};
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::statement::{OrderItem, SelectStatement};
use dunlin_types::schema::SortOrder;

impl StatementParser<'_> {
    /// Parses the rest of a statement after an already consumed `SELECT` or `WATCH`.
    pub(super) fn select(&mut self) -> ParseResult<SelectStatement> {
        let json = self.accept_modifier("JSON")?;
        let distinct = self.accept_modifier("DISTINCT")?;
        let items = match self.accept_symbol("*")? {
            true => Vec::new(),
            false => self.separated(SELECT_ITEMS_MAX, "items", Self::selector)?,
        };
        self.expect_keyword("FROM")?;
        let mut select = SelectStatement { json, distinct, ..SelectStatement::new(self.table()?, items) };
        if self.accept_keyword("WHERE")? {
            select.relations = self.relations()?;
        }
        if self.accept_keyword("GROUP")? {
            self.expect_keyword("BY")?;
            select.group_by = self.separated(COLUMNS_MAX, "columns", Self::selectable)?;
        }
        if self.accept_keyword("ORDER")? {
            self.expect_keyword("BY")?;
            select.order = self.separated(COLUMNS_MAX, "columns", Self::ordering)?;
        }
        if self.accept_keyword("PER")? {
            self.expect_keyword("PARTITION")?;
            self.expect_keyword("LIMIT")?;
            select.per_partition_limit = Some(self.bindable(Self::integer)?);
        }
        if self.accept_keyword("LIMIT")? {
            select.limit = Some(self.bindable(Self::integer)?);
        }
        if self.accept_keyword("ALLOW")? {
            self.expect_keyword("FILTERING")?;
            select.allow_filtering = true;
        }
        select.using = self.using()?;
        Ok(select)
    }

    /// Consumes `JSON` or `DISTINCT`, unless the following token shows that it is a column name.
    fn accept_modifier(&mut self, keyword: &'static str) -> ParseResult<bool> {
        let is_modifier = self.is_keyword(keyword)
            && match self.peek() {
                TokenKind::Word(next) => !["FROM", "AS"].iter().any(|word| next.eq_ignore_ascii_case(word)),
                TokenKind::Symbol(symbol) => !matches!(symbol, "," | "." | "+" | "/" | "%"),
                _ => true,
            };
        Ok(is_modifier && self.accept_unlisted_keyword(keyword)?)
    }

    fn ordering(&mut self) -> ParseResult<OrderItem> {
        let column = self.name(ExpectedSyntax::Column)?;
        let ann_of = if self.accept_keyword("ANN")? {
            self.expect_keyword("OF")?;
            Some(self.term()?)
        } else {
            None
        };
        let is_descending = !self.accept_keyword("ASC")? && self.accept_keyword("DESC")?;
        let direction = if is_descending { SortOrder::Descending } else { SortOrder::Ascending };
        Ok(OrderItem { column, ann_of, direction })
    }
}
