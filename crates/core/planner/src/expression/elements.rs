//! Type checking of collections, tuples, user-defined types and vectors: their literals, and the selections
//! `map[key]`, `set[first..last]` and `value.field`.

use super::function::NativeFunction::Access;
use super::function::collection::Accessor;
use super::function::{NativeFunction, Overload};
use super::tree::{ExpressionNode, invalid_value};
use super::typer::{Typed, Typer, apply, unknown_type};
use super::types::{has_own_type, is_text};
use crate::error::{PlanError, PlanResult, field_position, invalid};
use bytes::Bytes;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::term::Term;
use dunlin_cql::value::error::sample;
use dunlin_cql::value::nested::field_count;
use dunlin_cql::value::validate::check_count;
use dunlin_types::schema::ColumnType as Type;

impl Typer<'_> {
    /// Checks a literal with elements that must have type `ty`.
    pub(super) fn nested_literal(
        &mut self,
        term: &Term,
        receiver: &str,
        ty: &Type,
    ) -> PlanResult<ExpressionNode> {
        let wrong = |error| invalid_value(receiver, ty, error);
        let elements = match (term, ty) {
            (Term::List(terms), Type::List(element)) | (Term::Set(terms), Type::Set(element)) => {
                self.check_each(terms, &format!("value({receiver})"), element)?
            }
            (Term::List(terms), Type::Vector(vector)) => {
                check_count(ty, terms.len()).map_err(wrong)?;
                self.check_each(terms, &format!("value({receiver})"), &vector.element)?
            }
            (Term::Set(terms), Type::Map(_)) if terms.is_empty() => Vec::new(),
            (Term::Map(entries), Type::Map(entry)) => interleave(
                self.check_each(entries.iter().map(|(key, _)| key), &format!("key({receiver})"), &entry.0)?,
                self.check_each(
                    entries.iter().map(|(_, value)| value),
                    &format!("value({receiver})"),
                    &entry.1,
                )?,
            ),
            // The parser cannot tell fields from keys that are columns.
            (Term::Fields(fields), Type::Map(entry)) if self.selection.is_some() => {
                let keys: Vec<_> = fields.iter().map(|(name, _)| Term::Column(name.clone())).collect();
                let values = fields.iter().map(|(_, value)| value);
                interleave(
                    self.check_each(&keys, &format!("key({receiver})"), &entry.0)?,
                    self.check_each(values, &format!("value({receiver})"), &entry.1)?,
                )
            }
            (Term::Tuple(terms), Type::Tuple(types)) => {
                check_count(ty, terms.len()).map_err(wrong)?;
                let mut fields = Vec::new();
                for (at, term) in terms.iter().enumerate() {
                    fields
                        .extend([position(at), self.check(term, &format!("{receiver}[{at}]"), &types[at])?]);
                }
                fields
            }
            (Term::Fields(terms), Type::User(user)) => {
                let mut fields = Vec::new();
                for (name, term) in terms {
                    let at = field_position(user, name)?;
                    let value = self.check(term, &format!("{receiver}.{name}"), &user.fields[at].ty)?;
                    fields.extend([position(at), value]);
                }
                fields
            }
            _ => return Err(wrong_kind(term, receiver, ty)),
        };

        self.constructor(elements, receiver, ty)
    }

    /// Finds the type of a literal from its elements.
    pub(super) fn infer_nested_literal(&mut self, term: &Term, receiver: &str) -> PlanResult<Typed> {
        let mut common =
            |terms: Vec<&Term>| self.infer_common(&terms, receiver)?.ok_or_else(|| unknown_type(term));
        let (elements, ty) = match term {
            Term::List(terms) => common(terms.iter().collect()).map(|(nodes, ty)| (nodes, Type::list(ty)))?,
            Term::Set(terms) => common(terms.iter().collect()).map(|(nodes, ty)| (nodes, Type::set(ty)))?,
            Term::Map(entries) => {
                let (keys, key_type) = common(entries.iter().map(|(key, _)| key).collect())?;
                let (values, value_type) = common(entries.iter().map(|(_, value)| value).collect())?;
                (interleave(keys, values), Type::map(key_type, value_type))
            }
            Term::Tuple(terms) => {
                let (nodes, types): (_, Vec<_>) = terms
                    .iter()
                    .map(|term| self.infer(term, receiver, None))
                    .collect::<PlanResult<(Vec<_>, _)>>()?;
                (interleave((0..types.len()).map(position).collect(), nodes), Type::Tuple(types.into()))
            }
            _ => return Err(unknown_type(term)),
        };
        ty.check_limits()
            .map_err(|error| invalid(format!("invalid literal {}: {error}", shorten(&term.to_string()))))?;
        Ok((self.constructor(elements, receiver, &ty)?, ty))
    }

    /// Gives all terms one type: that of the first term with a type of its own, or else their default type.
    /// Returns `None` if there is no such type.
    fn infer_common(
        &mut self,
        terms: &[&Term],
        receiver: &str,
    ) -> PlanResult<Option<(Vec<ExpressionNode>, Type)>> {
        if let Some(at) = terms.iter().position(|term| has_own_type(term)) {
            let (node, ty) = self.infer(terms[at], receiver, None)?;
            let mut nodes =
                self.check_each(terms[..at].iter().chain(&terms[at + 1..]).copied(), receiver, &ty)?;
            nodes.insert(at, node);
            return Ok(Some((nodes, ty)));
        }
        let (nodes, types): (Vec<_>, Vec<_>) =
            terms.iter().map(|term| self.infer(term, receiver, None)).collect::<PlanResult<_>>()?;
        Ok(match types.first() {
            Some(first) if types.iter().all(|ty| ty == first) => Some((nodes, first.clone())),
            Some(_) if types.iter().all(is_text) => Some((nodes, Type::Text)),
            _ => None,
        })
    }

    fn check_each<'t>(
        &mut self,
        terms: impl IntoIterator<Item = &'t Term>,
        receiver: &str,
        ty: &Type,
    ) -> PlanResult<Vec<ExpressionNode>> {
        terms.into_iter().map(|term| self.check(term, receiver, ty)).collect()
    }

    /// Returns the expression that builds a value from `elements`; a constant if they all are. Omitted fields are
    /// filled in at execution, which keeps the size of a prepared statement proportional to its text.
    fn constructor(
        &self,
        elements: Vec<ExpressionNode>,
        receiver: &str,
        ty: &Type,
    ) -> PlanResult<ExpressionNode> {
        let function = match ty {
            Type::Tuple(_) | Type::User(_) => NativeFunction::BuildFields,
            Type::List(_) if self.selection.is_some() => NativeFunction::Join,
            _ => NativeFunction::Build,
        };
        let omits_fields = field_count(ty).is_some_and(|count| count > elements.len() / 2);
        let is_constant =
            !omits_fields && elements.iter().all(|node| matches!(node, ExpressionNode::Constant(_)));

        let call = ExpressionNode::Call(
            Box::new(Overload { function, parameters: Vec::new(), result: ty.clone() }),
            elements,
        );

        if !is_constant {
            return Ok(call);
        }
        call.evaluate_constant()
            .map(ExpressionNode::Constant)
            .map_err(|error| invalid_value(receiver, ty, error.message))
    }

    pub(super) fn element(&mut self, collection: &Term, key: &Term) -> PlanResult<Typed> {
        if let Term::Column(name) = collection
            && self.named_members(name).is_some()
        {
            return self.document_member(name, key);
        }
        let (arguments, result) = self.subscript(collection, [key])?;
        Ok(apply(Access(Accessor::Element), arguments, result))
    }

    pub(super) fn slice(
        &mut self,
        collection: &Term,
        first: Option<&Term>,
        last: Option<&Term>,
    ) -> PlanResult<Typed> {
        let (arguments, _) = self.subscript(collection, first.into_iter().chain(last))?;
        let is_multi_cell = arguments[0].0.is_multi_cell();
        let result = arguments[0].1.clone();
        Ok(apply(Access(Accessor::Slice { has_first: first.is_some(), is_multi_cell }), arguments, result))
    }

    pub(super) fn field(&mut self, term: &Term, name: &str) -> PlanResult<Typed> {
        let (node, ty) = self.infer_selected(term)?;
        let Type::User(user) = &ty else {
            return Err(invalid(format!(
                "cannot select a field of {}: {ty} is not a user-defined type",
                short_name(term)
            )));
        };
        let at = field_position(user, name)?;
        let result = user.fields[at].ty.clone();
        Ok(apply(Access(Accessor::Field(at)), vec![(node, ty)], result))
    }

    /// Checks a set or map and some of its keys. Returns them in this order, and the type that a key selects.
    fn subscript<'t>(
        &mut self,
        collection: &Term,
        keys: impl IntoIterator<Item = &'t Term>,
    ) -> PlanResult<(Vec<Typed>, Type)> {
        let (node, ty) = self.infer_selected(collection)?;
        let name = short_name(collection);
        let (receiver, key_type, selected) = match &ty {
            Type::Set(element) => (format!("value({name})"), &**element, &**element),
            Type::Map(entry) => (format!("key({name})"), &entry.0, &entry.1),
            _ => {
                return Err(invalid(format!("cannot select elements of {name}: {ty} is not a set or a map")));
            }
        };
        // Keys follow the rules for values, including the names of their markers.
        let selection = self.selection.take();
        let keys = keys.into_iter().map(|key| Ok((self.check(key, &receiver, key_type)?, key_type.clone())));
        let arguments: PlanResult<_> = [Ok((node, ty.clone()))].into_iter().chain(keys).collect();
        self.selection = selection;
        Ok((arguments?, selected.clone()))
    }
}

fn short_name(term: &Term) -> String {
    match term {
        Term::Column(name) => name.clone(),
        _ => shorten(&term.to_string()).into_owned(),
    }
}

fn interleave(keys: Vec<ExpressionNode>, values: Vec<ExpressionNode>) -> Vec<ExpressionNode> {
    keys.into_iter().zip(values).flat_map(<[_; 2]>::from).collect()
}

/// Returns the position of a field as an argument of [`NativeFunction::BuildFields`].
fn position(at: usize) -> ExpressionNode {
    ExpressionNode::Constant(Some(Bytes::copy_from_slice(&at.to_be_bytes())))
}

fn wrong_kind(term: &Term, receiver: &str, ty: &Type) -> PlanError {
    let hint = match (term, ty) {
        (Term::Fields(_), Type::Map(_)) => "; strings use single quotes",
        (Term::Map(_), Type::User(_)) => "; field names have no single quotes",
        _ => "",
    };
    invalid_value(
        receiver,
        ty,
        format!("expected {}, found {}{hint}", sample(ty), shorten(&term.to_string())),
    )
}
