//! The change that a write makes to one column: typed once, and turned into cells at each execution.

use crate::error::{PlanError, PlanResult, field_position, invalid, too_large};
use crate::expression::function::is_addable;
use crate::expression::{Environment, Expression, Typer};
use crate::meter::Meter;
use crate::operation::{Addition, ListChange, ListOperation};
use crate::value::document::{self, DocumentEdit};
use crate::value::multi_cell::{set_entry, set_field};
use bytes::Bytes;
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{ColumnPart, ColumnUpdate};
use dunlin_cql::syntax::term::Term;
use dunlin_cql::system::DOCUMENT_COLUMN;
use dunlin_cql::value::elements;
use dunlin_types::BoundValue;
use dunlin_types::mutation::{Cells, ElementChange, ElementOperation};
use dunlin_types::schema::{ColumnDef, ColumnType};
use std::sync::Arc;

/// A typed change to a static or regular column.
#[derive(Debug)]
pub(super) struct Assignment {
    pub column: ColumnDef,
    kind: AssignmentKind,
    /// The right-hand side; null in a `DELETE`.
    value: Expression,
}

#[derive(Debug)]
enum AssignmentKind {
    Set,
    /// Sets the column to null, and then these fields. Unlike in a frozen value, their markers may be unset.
    SetFields(Vec<Assignment>),
    Delete,
    Add,
    /// Adds to the stored number or text.
    Sum,
    /// Subtracts from a counter.
    Decrement,
    Prepend,
    /// Removes the elements or keys in a collection of this type.
    Subtract(ColumnType),
    /// Sets or deletes the element with an index or key.
    Element {
        key: Expression,
        allows_unset_key: bool,
    },
    /// Sets or deletes the field at a position.
    Field(usize),
    /// Writes JSON to the member of a document that a JSON pointer names.
    Document(DocumentEdit, Expression),
}

impl Assignment {
    /// Types an item of a `SET` clause, or a value of an `INSERT`.
    pub fn update(
        typer: &mut Typer<'_>,
        column: &ColumnDef,
        update: &ColumnUpdate,
    ) -> PlanResult<Assignment> {
        use ColumnType::{Counter, List, Map, Set};
        check_writable(column, matches!(update, ColumnUpdate::Set(_)))?;

        let (kind, term) = match (update, &column.ty) {
            (ColumnUpdate::Add(term), Counter) => (AssignmentKind::Sum, term),
            (ColumnUpdate::Subtract(term), Counter) => (AssignmentKind::Decrement, term),
            (_, Counter) => return Err(rejected(column, "use UPDATE with c = c + n or c = c - n")),
            (ColumnUpdate::Set(Term::Fields(fields)), ColumnType::User(_))
                if column.is_multi_cell && fields.iter().any(|(_, term)| matches!(term, Term::Marker(_))) =>
            {
                let set = |(name, term): &(String, Term)| {
                    Assignment::part(typer, column, &ColumnPart::Field(name.clone()), Some(term))
                };
                (
                    AssignmentKind::SetFields(fields.iter().map(set).collect::<PlanResult<_>>()?),
                    &Term::Literal(Literal::Null),
                )
            }
            (ColumnUpdate::Set(term), _) => (AssignmentKind::Set, term),
            (ColumnUpdate::SetPart(part, term), _) => {
                return Assignment::part(typer, column, part, Some(term));
            }
            (ColumnUpdate::AddToPart(..), _) => {
                return Err(rejected(column, "an element or field can only be set or deleted"));
            }
            (ColumnUpdate::Add(term), List(_) | Set(_) | Map(_)) => (AssignmentKind::Add, term),
            (ColumnUpdate::Subtract(term), ty @ (List(_) | Set(_))) => {
                (AssignmentKind::Subtract(ty.clone()), term)
            }
            (ColumnUpdate::Subtract(Term::Map(_)), Map(_)) => {
                return Err(rejected(column, "to remove entries, subtract a set of their keys"));
            }
            (ColumnUpdate::Subtract(term), Map(entry)) => {
                (AssignmentKind::Subtract(Set(Arc::new(entry.0.clone()))), term)
            }
            (ColumnUpdate::Prepend(term), List(_)) => (AssignmentKind::Prepend, term),
            (ColumnUpdate::Prepend(_), _) => return Err(rejected(column, "only a list can be prepended to")),
            (ColumnUpdate::Add(term), ty) if is_addable(ty) => (AssignmentKind::Sum, term),
            (_, ty) if is_addable(ty) => {
                return Err(rejected(
                    column,
                    "- needs a collection or a counter; with IF, add a negative number",
                ));
            }
            _ => return Err(rejected(column, "+ and - need a collection or a counter")),
        };

        let ty = if let AssignmentKind::Subtract(ty) = &kind { ty } else { &column.ty };
        Ok(Assignment { column: column.clone(), value: typer.value(term, &column.name, ty)?, kind })
    }

    /// Types an item of a `DELETE`.
    pub fn delete(
        typer: &mut Typer<'_>,
        column: &ColumnDef,
        part: Option<&ColumnPart>,
    ) -> PlanResult<Assignment> {
        check_writable(column, part.is_none())?;
        if let Some(part) = part {
            return Assignment::part(typer, column, part, None);
        }
        let value = typer.value(&Literal::Null.into(), &column.name, &column.ty)?;
        Ok(Assignment { column: column.clone(), kind: AssignmentKind::Delete, value })
    }

    /// Types the change of an element or field; without a value, its deletion. Markers are named as in Cassandra.
    fn part(
        typer: &mut Typer<'_>,
        column: &ColumnDef,
        part: &ColumnPart,
        value: Option<&Term>,
    ) -> PlanResult<Assignment> {
        let name = &column.name;
        let is_delete = value.is_none();

        let (kind, receiver, ty) = match (part, &column.ty) {
            (ColumnPart::Field(field), ColumnType::User(user)) => {
                let at = field_position(user, field)?;
                (AssignmentKind::Field(at), format!("{name}.{field}"), &user.fields[at].ty)
            }
            (ColumnPart::Field(_), _) => return Err(rejected(column, "only a user-defined type has fields")),
            (ColumnPart::Element(key), ty) => {
                let (role, key_type, value_type) = match ty {
                    ColumnType::List(element) => ("idx", &ColumnType::Int, &**element),
                    ColumnType::Map(entry) => ("key", &entry.0, &entry.1),
                    ColumnType::Set(element) if is_delete => ("value", &**element, &**element),
                    ColumnType::Set(_) => {
                        return Err(rejected(column, "use + and - to change the elements of a set"));
                    }
                    _ => return Err(rejected(column, "only a collection has elements")),
                };

                let key = typer.value(key, &format!("{role}({name})"), key_type)?;
                let allows_unset_key = is_delete && !matches!(ty, ColumnType::Map(_));
                (AssignmentKind::Element { key, allows_unset_key }, format!("value({name})"), value_type)
            }
        };

        let value = typer.value(value.unwrap_or(&Literal::Null.into()), &receiver, ty)?;
        Ok(Assignment { column: column.clone(), kind, value })
    }

    /// Types a change of a document or of a `part` of it. `members` is its map.
    pub fn document(
        typer: &mut Typer<'_>,
        members: &ColumnDef,
        edit: DocumentEdit,
        part: Option<&ColumnPart>,
        json: &Term,
    ) -> PlanResult<Assignment> {
        let root = Literal::Text(String::new()).into();
        let pointer = match part {
            None => &root,
            Some(ColumnPart::Element(pointer)) => pointer,
            Some(ColumnPart::Field(_)) => {
                return Err(invalid("name a member by its path, as in document['/cart/milk']"));
            }
        };
        let pointer = typer.value(pointer, &format!("key({DOCUMENT_COLUMN})"), &ColumnType::Text)?;
        let value = typer.value(json, DOCUMENT_COLUMN, &ColumnType::Text)?;
        Ok(Assignment { column: members.clone(), kind: AssignmentKind::Document(edit, pointer), value })
    }

    pub fn edits_document(&self) -> bool {
        matches!(self.kind, AssignmentKind::Document(..))
    }

    /// Returns whether the change names a list element by its index.
    pub fn has_list_index(&self) -> bool {
        matches!((&self.kind, &self.column.ty), (AssignmentKind::Element { .. }, ColumnType::List(_)))
    }

    /// Checks that the change is possible without Paxos.
    pub fn check_unconditional(&self) -> PlanResult<()> {
        match self.kind {
            AssignmentKind::Sum if self.column.ty != ColumnType::Counter => {
                Err(rejected(&self.column, "+ needs a collection, a counter or an IF clause"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the same bound values always give the same change.
    pub fn is_deterministic(&self) -> bool {
        self.value.is_deterministic()
            && match &self.kind {
                AssignmentKind::SetFields(fields) => fields.iter().all(Assignment::is_deterministic),
                AssignmentKind::Element { key, .. } | AssignmentKind::Document(_, key) => {
                    key.is_deterministic()
                }
                _ => true,
            }
    }

    /// Returns what is added to the stored value, given the right-hand side.
    fn addend(&self, value: Option<Bytes>) -> PlanResult<Bytes> {
        let column = &self.column;
        let value = value.ok_or_else(|| rejected(column, "null cannot be added or subtracted"))?;
        match (&self.kind, value[..].try_into().map(i64::from_be_bytes)) {
            (_, Err(_)) if column.ty == ColumnType::Counter => {
                Err(rejected(column, "the number is the empty value"))
            }
            (AssignmentKind::Decrement, Ok(i64::MIN)) => Err(rejected(column, "subtracting -2^63 overflows")),
            (AssignmentKind::Decrement, Ok(number)) => Ok(Bytes::copy_from_slice(&(-number).to_be_bytes())),
            _ => Ok(value),
        }
    }

    /// Evaluates the change, and adds it to `row`.
    pub fn apply(&self, environment: &Environment<'_>, row: &mut RowChanges) -> PlanResult<()> {
        let column = &self.column;
        let (value, is_unset) = match self.value.evaluate(environment)? {
            BoundValue::Value(value) => (Some(value), false),
            absent => (None, matches!(absent, BoundValue::Unset)),
        };
        row.check_size(value.as_ref())?;
        if !matches!(self.kind, AssignmentKind::Element { .. } | AssignmentKind::Document(..)) {
            hold_elements(column, value.as_ref(), environment.meter)?;
        }

        match (&self.kind, value) {
            (AssignmentKind::Element { key, allows_unset_key }, value) => match key.evaluate(environment)? {
                BoundValue::Value(key) => row.set_element(column, &key, value, is_unset)?,
                BoundValue::Unset if *allows_unset_key => {}
                _ => return Err(rejected(column, "an index or key cannot be null or unset")),
            },
            _ if is_unset => {}
            (AssignmentKind::Document(edit, pointer), json) => {
                let pointer = pointer.evaluate(environment)?;
                let pointer =
                    if let BoundValue::Value(pointer) = &pointer { Some(&pointer[..]) } else { None };
                let (bytes_max, meter) = (row.value_bytes_max, environment.meter);
                row.extend(column, document::edit(*edit, pointer, json.as_deref(), bytes_max, meter)?);
            }
            (AssignmentKind::Set, value) => row.set(column, value)?,
            (AssignmentKind::SetFields(fields), _) => {
                row.set(column, None)?;
                for Assignment { kind, value, .. } in fields {
                    if let (AssignmentKind::Field(at), BoundValue::Value(value)) =
                        (kind, value.evaluate(environment)?)
                    {
                        row.check_size(Some(&value))?;
                        row.extend(column, [set_field(*at, Some(value))]);
                    }
                }
            }
            (AssignmentKind::Delete, _) => row.delete(column),
            (AssignmentKind::Field(position), value) => row.extend(column, [set_field(*position, value)]),
            (AssignmentKind::Sum | AssignmentKind::Decrement, value) => {
                let value = self.addend(value)?;
                row.additions.push(Addition {
                    change: 0,
                    column: column.id,
                    value,
                    bytes_max: row.value_bytes_max,
                });
            }
            (_, None) => {}
            (AssignmentKind::Add, Some(value)) => row.add(column, &value)?,
            (AssignmentKind::Prepend, Some(value)) => {
                row.change_list(column, ListOperation::Prepend(items(&column.ty, &value)?))
            }
            (AssignmentKind::Subtract(ty @ ColumnType::Set(key_type)), Some(value)) => {
                row.extend(column, items(ty, &value)?.iter().map(|key| set_entry(key_type, key, None)));
            }
            (AssignmentKind::Subtract(ty), Some(value)) => {
                row.change_list(column, ListOperation::Remove(items(ty, &value)?))
            }
        }
        Ok(())
    }
}

/// Reserves the memory for writing each element of a valid collection as a cell of `column`.
#[inline]
pub(super) fn hold_elements(column: &ColumnDef, value: Option<&Bytes>, meter: &Meter<'_>) -> PlanResult<()> {
    const ELEMENT_BYTES: usize = 96;
    let is_collection = matches!(column.ty, ColumnType::List(_) | ColumnType::Set(_) | ColumnType::Map(_));
    match value.filter(|_| column.is_multi_cell && is_collection).and_then(|value| value.first_chunk()) {
        Some(count) => meter.hold(ELEMENT_BYTES * u32::from_be_bytes(*count) as usize),
        None => Ok(()),
    }
}

fn check_writable(column: &ColumnDef, is_whole: bool) -> PlanResult<()> {
    if column.kind.is_key() {
        return Err(invalid(format!(
            "{} is part of the primary key, so it cannot be set or deleted",
            Quoted(&column.name)
        )));
    }
    if !is_whole && !column.is_multi_cell && !column.ty.is_scalar() {
        return Err(rejected(column, "it is frozen, so it can only be set or deleted as a whole"));
    }
    Ok(())
}

fn rejected(column: &ColumnDef, reason: &str) -> PlanError {
    invalid(format!("cannot change column {} of type {}: {reason}", Quoted(&column.name), column.ty))
}

/// Splits a collection. A value of no bytes has no elements.
fn items(ty: &ColumnType, value: &Bytes) -> PlanResult<Vec<Bytes>> {
    let items = elements(ty, value).and_then(|items| items.into_iter().collect());
    items
        .or_else(|| value.is_empty().then(Vec::new))
        .ok_or_else(|| invalid(format!("the value is not a valid {ty}")))
}

/// What one statement changes in a row. Columns must be added in the order of their ids.
#[derive(Clone)]
pub(super) struct RowChanges {
    pub value_bytes_max: usize,
    pub cells: Cells,
    pub elements: Vec<ElementChange>,
    pub lists: Vec<ListChange>,
    pub additions: Vec<Addition>,
}

impl RowChanges {
    /// Starts the changes to a row whose values may have at most `value_bytes_max` bytes each.
    #[inline]
    pub fn new(value_bytes_max: usize) -> RowChanges {
        let (cells, elements, lists, additions) = Default::default();
        RowChanges { value_bytes_max, cells, elements, lists, additions }
    }

    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
            && self.elements.is_empty()
            && self.lists.is_empty()
            && self.additions.is_empty()
    }

    /// Returns whether anything other than tombstones is written.
    pub fn has_value(&self) -> bool {
        let adds = |list: &ListChange| {
            !matches!(list.operation, ListOperation::Remove(_)) && !list.values().is_empty()
        };
        self.cells.iter().any(|(_, value)| value.is_some())
            || self.elements.iter().any(|element| element.parts().1.is_some())
            || self.lists.iter().any(adds)
            || !self.additions.is_empty()
    }

    /// Returns the approximate memory that a copy needs, in bytes.
    pub fn size(&self) -> usize {
        size_of_val(&self.cells[..])
            + size_of_val(&self.elements[..])
            + size_of_val(&self.additions[..])
            + self.lists.iter().map(ListChange::size).sum::<usize>()
    }

    #[inline]
    pub fn check_size(&self, value: Option<&Bytes>) -> PlanResult<()> {
        let length = value.map_or(0, Bytes::len);
        let max = self.value_bytes_max;
        if length > max {
            return Err(too_large(format!("value too large: {length} bytes, the maximum is {max}")));
        }
        Ok(())
    }

    /// Replaces the value of a column; `None` is null.
    #[inline]
    pub fn set(&mut self, column: &ColumnDef, value: Option<Bytes>) -> PlanResult<()> {
        if !column.is_multi_cell {
            self.cells.push((column.id, value));
            return Ok(());
        }
        self.extend(column, [ElementOperation::Clear]);
        value.map_or(Ok(()), |value| self.add(column, &value))
    }

    fn delete(&mut self, column: &ColumnDef) {
        if self.cells.last().is_none_or(|(id, _)| *id != column.id) {
            self.cells.push((column.id, None));
        }
        if column.is_multi_cell && matches!(column.ty, ColumnType::List(_)) {
            self.change_list(column, ListOperation::DeleteAll);
        }
    }

    /// Adds all elements or fields of `value`.
    fn add(&mut self, column: &ColumnDef, value: &Bytes) -> PlanResult<()> {
        match &column.ty {
            ty @ ColumnType::List(_) => self.change_list(column, ListOperation::Append(items(ty, value)?)),
            ty @ ColumnType::Set(element) => {
                self.extend(
                    column,
                    items(ty, value)?.iter().map(|key| set_entry(element, key, Some(Bytes::new()))),
                );
            }
            ty @ ColumnType::Map(entry) => {
                let set = |pair: &[Bytes]| set_entry(&entry.0, &pair[0], pair.get(1).cloned());
                self.extend(column, items(ty, value)?.chunks(2).map(set));
            }
            ty => {
                let fields = elements(ty, value).ok_or_else(|| rejected(column, "the value is malformed"))?;
                // A tombstone for a null field would delete what another statement of the batch sets.
                let fields = fields.into_iter().enumerate().filter(|(_, field)| field.is_some());
                self.extend(column, fields.map(|(at, field)| set_field(at, field)));
            }
        }
        Ok(())
    }

    fn set_element(
        &mut self,
        column: &ColumnDef,
        key: &Bytes,
        value: Option<Bytes>,
        is_unset: bool,
    ) -> PlanResult<()> {
        self.check_size(Some(key))?;
        if let ColumnType::List(_) = column.ty {
            let index = key[..]
                .try_into()
                .map(i32::from_be_bytes)
                .map_err(|_| rejected(column, "the index is empty"))?;
            let is_null = value.is_none() && !is_unset;
            self.change_list(
                column,
                if is_null { ListOperation::DeleteAt(index) } else { ListOperation::SetAt(index, value) },
            );
        } else if !is_unset {
            self.extend(column, column.ty.children().next().map(|key_type| set_entry(key_type, key, value)));
        }
        Ok(())
    }

    fn extend(&mut self, column: &ColumnDef, operations: impl IntoIterator<Item = ElementOperation>) {
        self.elements
            .extend(operations.into_iter().map(|operation| ElementChange { column: column.id, operation }));
    }

    fn change_list(&mut self, column: &ColumnDef, operation: ListOperation) {
        self.lists.push(ListChange { change: 0, column: column.id, operation });
    }
}
