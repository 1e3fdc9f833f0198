//! Parsing of `SELECT`, `WATCH`, `INSERT`, `UPDATE`, `DELETE` and `BEGIN BATCH`, with their `WHERE` and `IF` clauses.

use super::term::{TermPosition, is_name};
use super::{ParseResult, StatementParser};
use crate::limits::{COLUMNS_MAX, SELECT_ITEMS_MAX};
use crate::syntax::error::{ExpectedSyntax, SyntaxError};
use crate::syntax::lexer::TokenKind;
use crate::syntax::name::Quoted;
use crate::syntax::statement::{
    Bindable, ColumnPart, ColumnUpdate, Comparison, IfClause, IfCondition, IfPredicate, OrderItem,
    PartPredicate, Predicate, Relation, SelectStatement, Statement, WriteAction, WriteStatement,
};
use crate::syntax::term::{Operator, Term};
use dunlin_types::limits::KEYS_PER_STATEMENT_MAX;
use dunlin_types::mutation::BatchKind;
use dunlin_types::schema::SortOrder;

/// Function that parses the right-hand side of a relation.
type ParseTerm<Parser> = fn(&mut Parser) -> ParseResult<Term>;

/// The parts of one relation: two for `BETWEEN`, and otherwise one.
type OneOrTwo<T> = (T, Option<T>);

/// Returns whether one statement cannot make both changes to a column.
fn conflict(a: &ColumnUpdate, b: &ColumnUpdate) -> bool {
    use ColumnUpdate::{Set, SetPart};
    match (a, b) {
        (SetPart(ColumnPart::Field(a), _), SetPart(ColumnPart::Field(b), _)) => a == b,
        both => matches!(both, (Set(_), _) | (_, Set(_))),
    }
}

impl StatementParser<'_> {
    /// Parses the rest of a statement after an already consumed `SELECT` or `WATCH`.
    pub(super) fn select(&mut self) -> ParseResult<SelectStatement> {
        let json = self.accept_modifier("JSON")?;
        let distinct = self.accept_modifier("DISTINCT")?;
        let items = if self.accept_symbol("*")? {
            Vec::new()
        } else {
            self.separated(SELECT_ITEMS_MAX, "items", Self::selector)?
        };

        self.expect_keyword("FROM")?;
        let mut select =
            SelectStatement { json, distinct, items, table: self.table()?, ..Default::default() };

        if self.accept_keyword("WHERE")? {
            select.relations = self.relations()?;
        }
        if self.accept_keywords("GROUP", &["BY"])? {
            select.group_by = self.separated(COLUMNS_MAX, "columns", Self::selectable)?;
        }
        if self.accept_keywords("ORDER", &["BY"])? {
            select.order = self.separated(COLUMNS_MAX, "columns", Self::ordering)?;
        }
        if self.accept_keywords("PER", &["PARTITION", "LIMIT"])? {
            select.per_partition_limit = Some(self.bindable(Self::integer)?);
        }
        if self.accept_keyword("LIMIT")? {
            select.limit = Some(self.bindable(Self::integer)?);
        }

        select.allow_filtering = self.accept_keywords("ALLOW", &["FILTERING"])?;
        self.reject_cassandra_6("WITH", "index hints (SELECT ... WITH)")?;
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
        self.advance_if(is_modifier)
    }

    fn ordering(&mut self) -> ParseResult<OrderItem> {
        let column = self.name(ExpectedSyntax::Column)?;
        let ann_of = if self.accept_keywords("ANN", &["OF"])? { Some(self.term()?) } else { None };
        let is_descending = !self.accept_keyword("ASC")? && self.accept_keyword("DESC")?;
        let direction = if is_descending { SortOrder::Descending } else { SortOrder::Ascending };
        Ok(OrderItem { column, ann_of, direction })
    }

    /// Parses an `INSERT`, `UPDATE` or `DELETE`, starting at its keyword.
    pub(super) fn write(&mut self) -> ParseResult<WriteStatement> {
        if self.accept_keyword("INSERT")? {
            self.insert()
        } else if self.accept_keyword("UPDATE")? {
            self.update()
        } else if self.accept_keyword("DELETE")? {
            self.delete()
        } else {
            self.fail_only(ExpectedSyntax::BatchStatement)
        }
    }

    fn insert(&mut self) -> ParseResult<WriteStatement> {
        self.expect_keyword("INTO")?;
        let table = self.table()?;
        let action = if self.accept_unlisted_keyword("JSON")? {
            let document = self.bindable(Self::text)?;
            let default_unset = self.accept_keyword("DEFAULT")? && !self.accept_keyword("NULL")?;
            if default_unset {
                self.expect_keyword("UNSET")?;
            }
            WriteAction::InsertJson { document, default_unset }
        } else {
            self.expect_symbol("(")?;
            let columns = self.column_list()?;
            self.expect_keyword("VALUES")?;
            self.expect_symbol("(")?;
            WriteAction::Insert { columns, values: self.list(COLUMNS_MAX, "values", Self::term)? }
        };

        let condition = if !self.accept_keyword("IF")? {
            None
        } else if self.is_unlisted_keyword("CONTEXT") {
            Some(self.if_context()?)
        } else if self.accept_keyword("NOT")? {
            self.expect_keyword("EXISTS")?;
            Some(IfClause::NotExists)
        } else {
            Some(self.conditions()?)
        };

        let using = self.using()?;
        if condition.is_none() && self.is_unlisted_keyword("IF") {
            return Err(self.error("in INSERT, IF must come before USING"));
        }
        Ok(WriteStatement { table, action, condition, using })
    }

    fn update(&mut self) -> ParseResult<WriteStatement> {
        let table = self.table()?;
        let using = self.using()?;
        if using.ttl_s.is_some() && self.accept_unlisted_keyword("WHERE")? {
            let action = WriteAction::Update { assignments: Vec::new(), relations: self.relations()? };
            // A renewal depends on the stored row, so it is always conditional.
            let condition = self.if_clause()?.or(Some(IfClause::Exists));
            return Ok(WriteStatement { table, action, condition, using });
        }

        self.expect_keyword("SET")?;
        let start = self.current.start;
        let assignments = self.separated(COLUMNS_MAX, "columns", Self::assignment)?;
        for (at, (column, update)) in assignments.iter().enumerate() {
            if assignments[..at].iter().any(|earlier| earlier.0 == *column && conflict(&earlier.1, update)) {
                let message = format!("column {} is specified more than once", Quoted(column));
                return Err(SyntaxError::at(self.text, start, message));
            }
        }
        self.expect_keyword("WHERE")?;
        let action = WriteAction::Update { assignments, relations: self.relations()? };
        Ok(WriteStatement { table, action, condition: self.if_clause()?, using })
    }

    fn assignment(&mut self) -> ParseResult<(String, ColumnUpdate)> {
        let (column, part) = self.column_with_part()?;
        let update = if self.advance_if(self.current.kind == TokenKind::Symbol("+="))? {
            match part {
                Some(part) => ColumnUpdate::AddToPart(part, self.term()?),
                None => ColumnUpdate::Add(self.term()?),
            }
        } else if self.advance_if(part.is_none() && self.current.kind == TokenKind::Symbol("-="))? {
            ColumnUpdate::Subtract(self.term()?)
        } else {
            self.expect_symbol("=")?;
            match part {
                Some(part) => self.assigned_part(&column, part)?,
                None => self.assigned_value(&column)?,
            }
        };
        Ok((column, update))
    }

    /// Parses what follows `column[key] =` or `column.field =`.
    fn assigned_part(&mut self, column: &str, part: ColumnPart) -> ParseResult<ColumnUpdate> {
        if !self.is_column(column) || self.peek() != TokenKind::Symbol("[") {
            return Ok(ColumnUpdate::SetPart(part, self.term()?));
        }
        if self.column_with_part()?.1.as_ref() != Some(&part) {
            return Err(
                self.error("the element must be the same constant on both sides: or write c[key] += value")
            );
        }
        self.expect_symbol("+")?;
        Ok(ColumnUpdate::AddToPart(part, self.term()?))
    }

    /// Parses what follows `column =`: a sum whose first or last operand may be the column itself.
    fn assigned_value(&mut self, column: &str) -> ParseResult<ColumnUpdate> {
        let operators = [Operator::Add, Operator::Subtract];
        let position = TermPosition { allows_columns: false, depth: 0 };

        if self.is_column(column) {
            self.advance()?;
            // As in Cassandra, `n = n -1` adds a negative number.
            if matches!(self.current.kind, TokenKind::Integer(_))
                && self.text[self.current.start..].starts_with('-')
            {
                return self.term().map(ColumnUpdate::Add);
            }
            return match self.arithmetic_operator(&operators)? {
                Some(Operator::Add) => self.term().map(ColumnUpdate::Add),
                Some(_) => self.term().map(ColumnUpdate::Subtract),
                None => self.fail(ExpectedSyntax::Symbol("+")),
            };
        }

        let mut sum = self.arithmetic(1, position)?;
        while let Some(operator) = self.arithmetic_operator(&operators)? {
            if operator == Operator::Add && self.is_column(column) {
                self.advance()?;
                return Ok(ColumnUpdate::Prepend(sum));
            }
            sum = Term::Arithmetic(Box::new(sum), operator, Box::new(self.arithmetic(1, position)?));
            self.check_nesting(sum.height())?;
        }
        Ok(ColumnUpdate::Set(sum))
    }

    /// Returns whether the current token refers to this column, and not to a function or constant.
    fn is_column(&self, name: &str) -> bool {
        let has_name = match &self.current.kind {
            TokenKind::Word(word) => word.to_ascii_lowercase() == name,
            token => *token == TokenKind::QuotedName(name.into()),
        };
        has_name && is_name(&self.current.kind) && !matches!(self.peek(), TokenKind::Symbol("(" | "."))
    }

    /// Parses `column`, `column[key]` or `column.field`.
    pub(super) fn column_with_part(&mut self) -> ParseResult<(String, Option<ColumnPart>)> {
        let column = self.name(ExpectedSyntax::Column)?;
        let TokenKind::Symbol(symbol @ ("[" | ".")) = self.current.kind else { return Ok((column, None)) };
        self.advance()?;
        if symbol == "." {
            return Ok((column, Some(ColumnPart::Field(self.name(ExpectedSyntax::Column)?))));
        }
        let key = self.term()?;
        self.expect_symbol("]")?;
        Ok((column, Some(ColumnPart::Element(key))))
    }

    fn delete(&mut self) -> ParseResult<WriteStatement> {
        let columns = if self.is_column_to_delete() {
            self.separated(COLUMNS_MAX, "columns", Self::column_with_part)?
        } else {
            Vec::new()
        };
        self.expect_keyword("FROM")?;
        let table = self.table()?;
        let start = self.current.start;
        let using = self.using()?;
        if using.ttl_s.is_some() {
            let message = "TTL applies only to INSERT and UPDATE, not to DELETE";
            return Err(SyntaxError::at(self.text, start, message));
        }
        self.expect_keyword("WHERE")?;
        let action = WriteAction::Delete { columns, relations: self.relations()? };
        Ok(WriteStatement { table, action, condition: self.if_clause()?, using })
    }

    /// Looks ahead, so that `DELETE t WHERE` is reported as a missing `FROM` at the right place.
    fn is_column_to_delete(&self) -> bool {
        matches!(self.current.kind, TokenKind::Word(_) | TokenKind::QuotedName(_))
            && match self.peek() {
                TokenKind::Symbol(symbol) => matches!(symbol, "," | "[" | "."),
                TokenKind::Word(word) => word.eq_ignore_ascii_case("FROM"),
                _ => false,
            }
    }

    pub(super) fn batch(&mut self) -> ParseResult<Statement> {
        self.reject_cassandra_6("TRANSACTION", "transactions (BEGIN TRANSACTION)")?;
        let kind = if self.accept_keyword("UNLOGGED")? {
            BatchKind::Unlogged
        } else if self.accept_keyword("COUNTER")? {
            BatchKind::Counter
        } else {
            BatchKind::Logged
        };

        self.expect_keyword("BATCH")?;
        let using = self.using()?;
        // Tolerate one `;` after the batch header, for users who type line by line.
        self.accept_symbol(";")?;

        let mut writes = Vec::new();
        while !self.accept_keyword("APPLY")? {
            if writes.len() == KEYS_PER_STATEMENT_MAX {
                return Err(self.error(format!("more than {KEYS_PER_STATEMENT_MAX} statements in a batch")));
            }
            writes.push(self.write()?);
            // In the native protocol the `;` between statements is optional, as in Cassandra.
            if !self.accept_symbol(";")? && !self.is_keyword("APPLY") && self.markers.is_none() {
                return self.fail(ExpectedSyntax::Symbol(";"));
            }
        }

        self.expect_keyword("BATCH")?;
        Ok(Statement::Batch { kind, using, writes })
    }

    /// Parses an optional `IF EXISTS`, `IF CONTEXT(column) = token` or `IF conditions`.
    pub(super) fn if_clause(&mut self) -> ParseResult<Option<IfClause>> {
        if !self.accept_keyword("IF")? {
            return Ok(None);
        }
        if self.is_unlisted_keyword("NOT") {
            return Err(self.error("IF NOT EXISTS applies only to INSERT: use IF column = null"));
        }
        self.conditions().map(Some)
    }

    /// Parses what follows `IF`, unless that is `NOT EXISTS`.
    fn conditions(&mut self) -> ParseResult<IfClause> {
        // `exists` is not reserved, so it can also name a column.
        if self.is_keyword("EXISTS") && !follows_column(&self.peek()) {
            self.advance()?;
            return Ok(IfClause::Exists);
        }
        if self.is_unlisted_keyword("CONTEXT") && self.peek() == TokenKind::Symbol("(") {
            return self.if_context();
        }
        Ok(IfClause::Columns(self.conjunction(COLUMNS_MAX, "conditions", Self::if_condition)?))
    }

    /// Parses `CONTEXT = token` or `CONTEXT(column) = token`.
    fn if_context(&mut self) -> ParseResult<IfClause> {
        self.expect_keyword("CONTEXT")?;
        let mut column = None;
        if self.accept_symbol("(")? {
            column = Some(self.name(ExpectedSyntax::Column)?);
            self.expect_symbol(")")?;
        }
        self.expect_symbol("=")?;
        Ok(IfClause::Context { column, token: self.term()? })
    }

    fn if_condition(&mut self) -> ParseResult<IfCondition> {
        let (column, part) = self.column_with_part()?;
        if self.is_unlisted_keyword("BETWEEN") || self.is_unlisted_keyword("NOT") {
            return Err(self.error("BETWEEN and NOT IN apply only to WHERE: in IF, use >= and <=, or !="));
        }
        let predicate = if self.accept_symbol("!=")? {
            IfPredicate::NotEqual(self.term()?)
        } else if let Some(comparison) = self.comparison()? {
            IfPredicate::Value(Predicate::Compare(comparison, self.term()?))
        } else if part.is_some() || !self.accept_keyword("CONTAINS")? {
            IfPredicate::Value(Predicate::In(self.in_list(Self::term)?))
        } else if self.accept_keyword("KEY")? {
            IfPredicate::ContainsKey(self.term()?)
        } else {
            IfPredicate::Contains(self.term()?)
        };
        Ok(IfCondition { column, part, predicate })
    }

    /// Parses the relations after an already consumed `WHERE`.
    fn relations(&mut self) -> ParseResult<Vec<Relation>> {
        let mut relations = Vec::new();
        self.conjunction(COLUMNS_MAX, "conditions", |parser| parser.relation(&mut relations))?;
        Ok(relations)
    }

    /// Parses one relation, which may be in parentheses, and appends it. `BETWEEN` appends two.
    fn relation(&mut self, relations: &mut Vec<Relation>) -> ParseResult<()> {
        let mut open = 0usize;
        while self.accept_unlisted_symbol("(")? {
            open += 1;
        }

        if self.accept_unlisted_keyword("TOKEN")? {
            self.expect_symbol("(")?;
            let columns = self.column_list()?;
            let Some((first, second)) = self.bounds(Self::term)? else {
                return self.fail(ExpectedSyntax::Symbol("="));
            };
            let bounds = std::iter::once(first).chain(second);
            relations
                .extend(bounds.map(|(comparison, term)| Relation::Token(columns.clone(), comparison, term)));
        } else if open > 0 && matches!(self.peek(), TokenKind::Symbol("," | ")")) {
            // The innermost parenthesis opened a tuple of columns.
            open -= 1;
            let columns = self.column_list()?;
            let (first, second) = self.predicates(Self::tuple_or_marker)?;
            let second = second.map(|predicate| Relation::Columns(columns.clone(), predicate));
            relations.extend(std::iter::once(Relation::Columns(columns, first)).chain(second));
        } else {
            let (first, second) = self.column_relation()?;
            relations.extend(std::iter::once(first).chain(second));
        }

        (0..open).try_for_each(|_| self.expect_symbol(")"))
    }

    fn column_relation(&mut self) -> ParseResult<OneOrTwo<Relation>> {
        if self.is_unlisted_keyword("EXPR") && self.peek() == TokenKind::Symbol("(") {
            return Err(self.unsupported("custom index expressions"));
        }

        let name = self.name(ExpectedSyntax::Column)?;
        let predicate = if self.accept_unlisted_symbol("[")? {
            let key = self.term()?;
            self.expect_symbol("]")?;
            match self.comparison()? {
                Some(Comparison::Equal) => PartPredicate::Entry(key, self.term()?),
                Some(_) => return Err(self.unsupported("comparisons of a map entry other than =")),
                None => return self.fail(ExpectedSyntax::Symbol("=")),
            }
        } else if self.accept_unlisted_keyword("LIKE")? {
            PartPredicate::Like(self.term()?)
        } else if !self.accept_keyword("CONTAINS")? {
            let (first, second) = self.predicates(Self::term)?;
            let second = second.map(|predicate| Relation::Column(name.clone(), predicate));
            return Ok((Relation::Column(name, first), second));
        } else if self.accept_keyword("KEY")? {
            PartPredicate::ContainsKey(self.term()?)
        } else {
            PartPredicate::Contains(self.term()?)
        };
        Ok((Relation::Part(name, predicate), None))
    }

    /// Parses a comparison with a value, or `BETWEEN a AND b`, which is `>= a` and `<= b`.
    fn bounds(&mut self, value: ParseTerm<Self>) -> ParseResult<Option<OneOrTwo<(Comparison, Term)>>> {
        if let Some(comparison) = self.comparison()? {
            return Ok(Some(((comparison, value(self)?), None)));
        }
        if !self.accept_keyword("BETWEEN")? {
            return Ok(None);
        }
        let lower = (Comparison::GreaterOrEqual, value(self)?);
        self.expect_keyword("AND")?;
        Ok(Some((lower, Some((Comparison::LessOrEqual, value(self)?)))))
    }

    fn predicates(&mut self, value: ParseTerm<Self>) -> ParseResult<OneOrTwo<Predicate>> {
        if let Some((first, second)) = self.bounds(value)? {
            let compare = |(comparison, term)| Predicate::Compare(comparison, term);
            return Ok((compare(first), second.map(compare)));
        }
        self.reject_keyword("IS", "IS NULL and IS NOT NULL")?;
        if !self.accept_keyword("NOT")? {
            return Ok((Predicate::In(self.in_list(value)?), None));
        }
        self.reject_cassandra_6("CONTAINS", "conditions with NOT CONTAINS")?;
        Ok((Predicate::NotIn(self.in_list(value)?), None))
    }

    /// Parses `IN` and its values.
    fn in_list(&mut self, value: ParseTerm<Self>) -> ParseResult<Bindable<Vec<Term>>> {
        self.expect_keyword("IN")?;
        self.bindable(|parser| {
            parser.expect_symbol("(")?;
            if parser.accept_unlisted_symbol(")")? {
                return Ok(Vec::new());
            }
            parser.list(KEYS_PER_STATEMENT_MAX, "keys", value)
        })
    }

    pub(super) fn comparison(&mut self) -> ParseResult<Option<Comparison>> {
        for comparison in Comparison::ALL {
            if self.accept_symbol(comparison.name())? {
                return Ok(Some(comparison));
            }
        }
        match self.current.kind {
            TokenKind::Symbol("!=") => Err(self.unsupported("conditions with != (use NOT IN)")),
            _ => Ok(None),
        }
    }

    fn tuple_or_marker(&mut self) -> ParseResult<Term> {
        if let Some(marker) = self.bind_marker()? {
            return Ok(Term::Marker(marker));
        }
        self.expect_symbol("(")?;
        self.list(COLUMNS_MAX, "values", Self::term).map(Term::Tuple)
    }

    /// Parses column names and the closing parenthesis. The caller has consumed the opening one.
    pub(super) fn column_list(&mut self) -> ParseResult<Vec<String>> {
        self.list(COLUMNS_MAX, "columns", |parser| parser.name(ExpectedSyntax::Column))
    }
}

/// Returns whether a token can follow the column of a condition.
fn follows_column(token: &TokenKind<'_>) -> bool {
    match token {
        TokenKind::Symbol(symbol) => *symbol != ";",
        TokenKind::Word(word) => word.eq_ignore_ascii_case("IN") || word.eq_ignore_ascii_case("CONTAINS"),
        _ => false,
    }
}
