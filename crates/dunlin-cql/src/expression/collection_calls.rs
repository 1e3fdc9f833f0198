//! Type checking of the collection functions and the similarity functions.

use super::function::NativeFunction as Function;
use super::function::aggregate::AggregateFunction::{Avg, Max, Min, Sum};
use super::function::collection::CollectionFunction::{self, Aggregate, Count, Keys, Values};
use super::typer::{Typed, Typer, apply, argument_name};
use super::types::{has_own_type, is_number};
use crate::error::{PlanResult, invalid};
use crate::syntax::term::Term;
use dunlin_types::schema::{ColumnType as Type, Similarity};
use std::sync::Arc;

pub(super) const COLLECTION_FUNCTIONS: [(&str, CollectionFunction); 7] = [
    ("map_keys", Keys),
    ("map_values", Values),
    ("collection_count", Count),
    ("collection_min", Aggregate(Min)),
    ("collection_max", Aggregate(Max)),
    ("collection_sum", Aggregate(Sum)),
    ("collection_avg", Aggregate(Avg)),
];

pub(super) const SIMILARITIES: [(&str, Similarity); 3] = [
    ("similarity_cosine", Similarity::Cosine),
    ("similarity_euclidean", Similarity::Euclidean),
    ("similarity_dot_product", Similarity::DotProduct),
];

impl Typer<'_> {
    pub(super) fn collection_call(
        &mut self,
        name: &str,
        function: CollectionFunction,
        arguments: &[Term],
    ) -> PlanResult<Typed> {
        let [term] = arguments else { return Err(invalid(format!("{name}() takes one argument"))) };
        let (node, ty) = self.infer(term, &argument_name(0, name), None)?;
        let result = match (function, &ty) {
            (Keys, Type::Map(entry)) => Ok(Type::set(entry.0.clone())),
            (Values, Type::Map(entry)) => Ok(Type::list(entry.1.clone())),
            (Keys | Values, _) => Err("a map"),
            (Count, Type::List(_) | Type::Set(_) | Type::Map(_)) => Ok(Type::Int),
            (Count, _) => Err("a collection"),
            (Aggregate(Min | Max), Type::List(element) | Type::Set(element)) => Ok((**element).clone()),
            (Aggregate(Min | Max), _) => Err("a list or set"),
            (Aggregate(_), Type::List(element) | Type::Set(element)) if is_number(element) => {
                Ok((**element).clone())
            }
            (Aggregate(_), _) => Err("a list or set of numbers"),
        };
        let result =
            result.map_err(|wanted| invalid(format!("{name}() takes {wanted}, not a value of type {ty}")))?;
        Ok(apply(Function::Collection(function), vec![(node, ty)], result))
    }

    pub(super) fn similarity_call(
        &mut self,
        name: &str,
        function: Similarity,
        arguments: &[Term],
    ) -> PlanResult<Typed> {
        let [left, right] = arguments else { return Err(invalid(format!("{name}() takes two arguments"))) };
        // The functions are symmetric, so the argument that says most about the type can go first.
        let rank =
            |term: &Term| if matches!(term, Term::List(_)) { 1 } else { 2 * u8::from(has_own_type(term)) };
        let (first, second) = if rank(left) >= rank(right) { (0, 1) } else { (1, 0) };
        let expected = match &arguments[first] {
            Term::List(terms) if !terms.is_empty() => {
                Some(Type::Vector(Arc::new((Type::Float, terms.len()))))
            }
            _ => None,
        };
        let (node, ty) = self.infer(&arguments[first], &argument_name(first, name), expected.as_ref())?;
        if !matches!(&ty, Type::Vector(vector) if vector.0 == Type::Float) {
            return Err(invalid(format!("{name}() takes vectors of floats, not a value of type {ty}")));
        }
        let other = self.check(&arguments[second], &argument_name(second, name), &ty)?;
        Ok(apply(Function::Similarity(function), vec![(node, ty.clone()), (other, ty)], Type::Float))
    }
}
