//! Type checking of selections from a value: `map[key]`, `set[first..last]` and `value.field`.

use super::function::NativeFunction::Access;
use super::function::collection::Accessor;
use super::typer::{Typed, Typer, apply};
use crate::error::{PlanResult, field_position, invalid};
use crate::syntax::lexer::shorten;
use crate::syntax::term::Term;
use dunlin_types::schema::ColumnType as Type;

impl Typer<'_> {
    pub(super) fn element(&mut self, collection: &Term, key: &Term) -> PlanResult<Typed> {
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
