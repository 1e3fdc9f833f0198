//! Planning of `SELECT` and `EXPLAIN SELECT`.

use super::error::{PlanResult, invalid};
use super::lookup::{Planner, check_key_column, unknown_column, value_column};
use super::session::ClientProtocol;
use super::write::{check_context_allowed, check_token, timeout};
use crate::function::Function;
use crate::name::Quoted;
use crate::operation::{Operation, Projection, ReadOperation, ScanOperation, Selector, SiblingRows, narrow};
use crate::statement::{Comparison, Condition, SelectItem, SelectStatement, TokenBound, UsingOptions};
use crate::system;
use dunlin_types::{ConflictMode, Consistency, Key, TableDef, TokenRange};
use std::collections::BTreeSet;

impl Planner<'_> {
    pub fn select(&self, statement: SelectStatement) -> PlanResult<Operation> {
        let SelectStatement { items, table: name, condition, limit, using } = statement;
        check_read_options(&using)?;
        if self.keyspace_of(&name) == system::KEYSPACE {
            return self.system_select(&name.table, &items, condition, limit, &using);
        }
        let table = self.table(&name)?;
        let consistency = self.read_consistency(&using)?;
        let projection = projection(table, items, self.session.protocol)?;
        let timeout = timeout(using.timeout)?;
        let single = matches!(condition, Condition::Equals { .. });
        if using.after.is_some() && !single {
            return Err(invalid("AFTER requires a single-key read: WHERE k = key"));
        }
        let keys = match condition {
            Condition::All => return self.scan(table, Vec::new(), projection, limit, using),
            Condition::Tokens { column, bounds } => {
                check_key_column(table, &column)?;
                return self.scan(table, bounds, projection, limit, using);
            }
            Condition::Equals { column, key: literal } => {
                check_key_column(table, &column)?;
                vec![self.key(table, literal)?]
            }
            Condition::Conjunction(all) => {
                all.iter().try_for_each(|(column, _)| check_key_column(table, column))?;
                return Err(invalid(format!(
                    "WHERE accepts only one condition on the key: {} = ...",
                    Quoted(&table.partition_key()[0].name)
                )));
            }
            Condition::In { column, keys } => {
                check_key_column(table, &column)?;
                let mut seen: BTreeSet<Key> = BTreeSet::new();
                let mut distinct = Vec::with_capacity(keys.len());
                for literal in keys {
                    let key = self.key(table, literal)?;
                    if seen.insert(key.clone()) {
                        distinct.push(key);
                    }
                }
                distinct
            }
        };
        if using.page.is_some() {
            return Err(invalid(
                "PAGE applies only to token range or full table scans; reads by key return a single page",
            ));
        }
        let after = check_token(check_context_allowed(table, using.after)?)?;
        Ok(Operation::Read(ReadOperation {
            table: table.clone(),
            keys,
            siblings: self.sibling_rows(&projection),
            projection,
            limit,
            consistency,
            timeout,
            after,
        }))
    }

    fn scan(
        &self,
        table: &std::sync::Arc<TableDef>,
        bounds: Vec<(Comparison, TokenBound)>,
        projection: Projection,
        limit: Option<u64>,
        using: UsingOptions,
    ) -> PlanResult<Operation> {
        // Native protocol tokens are signed; the offset maps them onto the unsigned ring.
        let offset = if self.session.protocol == ClientProtocol::Native { 1i128 << 63 } else { 0 };
        let (mut range, mut key_bounds) = (Some(TokenRange::ALL), Vec::new());
        for (comparison, bound) in bounds {
            match bound {
                // The ring wraps at the minimum token: as in Cassandra, a range that ends there runs to the ring's end.
                TokenBound::Token(token)
                    if token == -offset
                        && matches!(comparison, Comparison::Less | Comparison::LessOrEqual) => {}
                TokenBound::Token(token) => {
                    range = range.and_then(|range| narrow(range, comparison, token.saturating_add(offset)))
                }
                TokenBound::OfKey(key) => key_bounds.push((comparison, self.key(table, key)?)),
            }
        }
        Ok(Operation::Scan(ScanOperation {
            table: table.clone(),
            range,
            key_bounds,
            siblings: self.sibling_rows(&projection),
            projection,
            limit,
            page_rows: self.session.page_rows,
            page: check_token(using.page)?,
            consistency: using.consistency.unwrap_or(self.session.consistency),
            timeout: using.timeout,
        }))
    }

    pub fn explain(&self, statement: SelectStatement) -> PlanResult<Operation> {
        match self.select(statement)? {
            Operation::Read(ReadOperation { table, mut keys, consistency, .. }) if keys.len() == 1 => {
                Ok(Operation::Explain { table, key: keys.remove(0), consistency })
            }
            _ => Err(invalid("EXPLAIN requires a single-key read: WHERE k = key")),
        }
    }

    /// Chooses how a read returns siblings: native protocol (Cassandra) clients get only the latest value
    /// unless they select the causal context; all others get every sibling.
    fn sibling_rows(&self, projection: &Projection) -> SiblingRows {
        match self.session.protocol {
            ClientProtocol::Native if !projection.shows_context() => SiblingRows::Latest,
            _ => SiblingRows::All,
        }
    }

    fn read_consistency(&self, using: &UsingOptions) -> PlanResult<Consistency> {
        match using.consistency.unwrap_or(self.session.consistency) {
            Consistency::Any => Err(invalid(
                "consistency level ANY applies only to writes; the lowest level for reads is ONE",
            )),
            level => Ok(level),
        }
    }
}

/// Rejects `USING` options that apply only to writes.
fn check_read_options(using: &UsingOptions) -> PlanResult<()> {
    let wrong = if using.ttl_s.is_some() {
        "TTL"
    } else if using.context.is_some() {
        return Err(invalid("CONTEXT applies only to writes; use AFTER with SELECT"));
    } else if using.timestamp_us.is_some() {
        "TIMESTAMP"
    } else if using.durability.is_some() {
        "DURABILITY"
    } else if using.request.is_some() {
        "REQUEST"
    } else {
        return Ok(());
    };
    Err(invalid(format!("{wrong} applies only to writes, not to SELECT")))
}

fn projection(table: &TableDef, items: Vec<SelectItem>, protocol: ClientProtocol) -> PlanResult<Projection> {
    match &items[..] {
        [SelectItem::Count] => return Ok(Projection::Count("count".to_owned())),
        [SelectItem::Named { item, name }] if **item == SelectItem::Count => {
            return Ok(Projection::Count(name.clone()));
        }
        _ => {}
    }
    if items.is_empty() {
        let mut values: Vec<_> =
            table.value_columns().map(|column| (Selector::Value(column.id), column.name.clone())).collect();
        // Use Cassandra's column order, because some clients read columns by position.
        if protocol == ClientProtocol::Native {
            values.sort_by(|(_, a), (_, b)| a.cmp(b));
        }
        return Ok(Projection::Rows(
            [(Selector::Key, table.partition_key()[0].name.clone())].into_iter().chain(values).collect(),
        ));
    }
    let selectors = items.into_iter().map(|item| resolve_selector(table, item)).collect::<PlanResult<_>>()?;
    Ok(Projection::Rows(selectors))
}

/// Resolves a `SELECT` item to its selector and column heading.
fn resolve_selector(table: &TableDef, item: SelectItem) -> PlanResult<(Selector, String)> {
    Ok(match item {
        SelectItem::Column(name) if name == table.partition_key()[0].name => (Selector::Key, name),
        SelectItem::Column(name) => match super::lookup::find_value_column(table, &name) {
            Some((number, _)) => (Selector::Value(number), name),
            None => return Err(unknown_column(table, &name)),
        },
        SelectItem::Context(name) => {
            value_column(table, &name)?;
            if table.conflicts != ConflictMode::Siblings {
                return Err(invalid(format!(
                    "CONTEXT requires a siblings table, but {} uses last_write_wins",
                    Quoted(&table.name)
                )));
            }
            (Selector::Context, format!("context({name})"))
        }
        SelectItem::Ttl(name) => (Selector::Ttl(value_column(table, &name)?.0), format!("ttl({name})")),
        SelectItem::WriteTime(name) => {
            (Selector::WriteTime(value_column(table, &name)?.0), format!("writetime({name})"))
        }
        SelectItem::Token(name) => {
            check_key_column(table, &name)?;
            (Selector::Token, format!("token({name})"))
        }
        SelectItem::Converted(function, name) => {
            let (selector, of) = match super::lookup::find_value_column(table, &name) {
                Some((number, of)) => (Selector::ValueAs(number, function), of),
                None if name == table.partition_key()[0].name => {
                    (Selector::KeyAs(function), &table.partition_key()[0].ty)
                }
                None => return Err(unknown_column(table, &name)),
            };
            if Function::conversion(of, function.result_type()) != Some(function) {
                return Err(invalid(format!(
                    "column {} has type {}, which {function} does not accept",
                    Quoted(&name),
                    of.name()
                )));
            }
            (selector, format!("{}({name})", function.to_string().to_lowercase()))
        }
        SelectItem::Constant(call) => {
            return Err(invalid(format!(
                "cannot select {call} from this table: the function argument must be a column"
            )));
        }
        SelectItem::Count => return Err(invalid("COUNT(*) cannot be combined with other select items")),
        SelectItem::Json(_) => return Err(invalid("TOJSON is supported only on system tables")),
        SelectItem::Named { item, name } => (resolve_selector(table, *item)?.0, name),
    })
}
