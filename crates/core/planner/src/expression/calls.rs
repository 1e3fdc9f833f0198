//! The signatures of the native functions, and type checking of calls.

use super::function::aggregate::AggregateFunction::{self, Avg, Max, Min, Sum};
use super::function::collection::CollectionFunction::{self, Aggregate, Count, Keys, Values};
use super::function::{MathFunction, NativeFunction as Function};
use super::tree::ExpressionNode;
use super::typer::{Typed, Typer, apply, argument_name, assign, unknown_type};
use super::types::{NUMBERS, accepts_literal, default_type, has_own_type, is_assignable, is_number};
use crate::error::{PlanError, PlanResult, invalid, nearest};
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::term::Term;
use dunlin_types::display::listed;
use dunlin_types::schema::{ColumnType as Type, Similarity};

/// Types that a parameter accepts.
enum Parameter {
    Any,
    Exactly(Type),
    OneOf(&'static [Type]),
    /// The type of the function's result.
    LikeResult,
}

/// Type of a function's result.
enum ResultType {
    Fixed(Type),
    LikeFirstArgument,
    LikeReceiver,
}

/// A function, its parameters, how many of the last parameters are optional, and its result.
struct Signature<'a>(Function, &'a [Parameter], usize, ResultType);

use Parameter::{Any, Exactly, LikeResult, OneOf};
use ResultType::{Fixed, LikeFirstArgument, LikeReceiver};

const fn generator(function: Function, result: Type) -> Signature<'static> {
    Signature(function, &[], 0, Fixed(result))
}

const fn unary(function: Function, parameter: &[Parameter; 1], result: Type) -> Signature<'_> {
    Signature(function, parameter, 0, Fixed(result))
}

const fn math(function: MathFunction) -> Signature<'static> {
    static NUMBER: [Parameter; 1] = [OneOf(&NUMBERS)];
    Signature(Function::Math(function), &NUMBER, 0, LikeFirstArgument)
}

static TIMES: [Type; 4] = [Type::Timeuuid, Type::Timestamp, Type::Date, Type::Time];
static TIMESTAMP: [Parameter; 1] = [Exactly(Type::Timestamp)];
static TIMEUUID: [Parameter; 1] = [Exactly(Type::Timeuuid)];
static TO_DATE: [Parameter; 1] = [OneOf(&[Type::Timeuuid, Type::Timestamp])];
static TO_TIMESTAMP: [Parameter; 1] = [OneOf(&[Type::Timeuuid, Type::Date])];
static TO_UNIX_TIMESTAMP: [Parameter; 1] = [OneOf(&[Type::Timeuuid, Type::Timestamp, Type::Date])];
static FLOOR: [Parameter; 3] = [OneOf(&TIMES), Exactly(Type::Duration), LikeResult];
static PARTIAL_MASK: [Parameter; 4] =
    [OneOf(&[Type::Text, Type::Ascii]), Exactly(Type::Int), Exactly(Type::Int), Exactly(Type::Text)];

/// The functions that a [`Signature`] describes, except `from_json` and the blob conversions. Each name may
/// also be written without its underscores.
static FUNCTIONS: [(&str, Signature<'_>); 26] = [
    ("uuid", generator(Function::RandomUuid, Type::Uuid)),
    ("now", generator(Function::Now, Type::Timeuuid)),
    ("current_timeuuid", generator(Function::Now, Type::Timeuuid)),
    ("current_timestamp", generator(Function::Now, Type::Timestamp)),
    ("current_date", generator(Function::Now, Type::Date)),
    ("current_time", generator(Function::Now, Type::Time)),
    ("min_timeuuid", unary(Function::MinTimeuuid, &TIMESTAMP, Type::Timeuuid)),
    ("max_timeuuid", unary(Function::MaxTimeuuid, &TIMESTAMP, Type::Timeuuid)),
    ("to_date", unary(Function::Cast, &TO_DATE, Type::Date)),
    ("to_timestamp", unary(Function::Cast, &TO_TIMESTAMP, Type::Timestamp)),
    ("to_unix_timestamp", unary(Function::Cast, &TO_UNIX_TIMESTAMP, Type::Bigint)),
    // Cassandra 5.0 removed these two, but applications written for earlier versions use them.
    ("dateof", unary(Function::Cast, &TIMEUUID, Type::Timestamp)),
    ("unixtimestampof", unary(Function::Cast, &TIMEUUID, Type::Bigint)),
    ("floor", Signature(Function::Floor, &FLOOR, 1, LikeFirstArgument)),
    ("abs", math(MathFunction::Abs)),
    ("exp", math(MathFunction::Exp)),
    ("log", math(MathFunction::Log)),
    ("log10", math(MathFunction::Log10)),
    ("round", math(MathFunction::Round)),
    ("to_json", Signature(Function::ToJson, &[Any], 0, Fixed(Type::Text))),
    ("mask_null", Signature(Function::MaskNull, &[Any], 0, LikeFirstArgument)),
    ("mask_default", Signature(Function::MaskDefault, &[Any], 0, LikeFirstArgument)),
    ("mask_replace", Signature(Function::MaskReplace, &[Any, LikeResult], 0, LikeFirstArgument)),
    ("mask_inner", Signature(Function::MaskInner, &PARTIAL_MASK, 1, LikeFirstArgument)),
    ("mask_outer", Signature(Function::MaskOuter, &PARTIAL_MASK, 1, LikeFirstArgument)),
    ("mask_hash", Signature(Function::MaskHash, &[Any, Exactly(Type::Text)], 1, Fixed(Type::Blob))),
];

const COLLECTION_FUNCTIONS: [(&str, CollectionFunction); 7] = [
    ("map_keys", Keys),
    ("map_values", Values),
    ("collection_count", Count),
    ("collection_min", Aggregate(Min)),
    ("collection_max", Aggregate(Max)),
    ("collection_sum", Aggregate(Sum)),
    ("collection_avg", Aggregate(Avg)),
];

const SIMILARITIES: [(&str, Similarity); 3] = [
    ("similarity_cosine", Similarity::Cosine),
    ("similarity_euclidean", Similarity::Euclidean),
    ("similarity_dot_product", Similarity::DotProduct),
];

impl Typer<'_> {
    pub(super) fn call(
        &mut self,
        name: &str,
        arguments: &[Term],
        expected: Option<&Type>,
    ) -> PlanResult<Typed> {
        match (name, arguments) {
            ("token", _) => return self.token(arguments),
            ("ttl" | "writetime" | "maxwritetime", _) => return self.cell_times(name, arguments),
            ("context", _) => return self.context(arguments),
            ("deleted", _) => return self.deleted(arguments),
            ("row_ttl", _) => return self.row_ttl(arguments),
            ("count_rows", []) => return self.count_rows(),
            ("from_json" | "fromjson", _) => {
                let parameters = [Exactly(Type::Text)];
                let signature = Signature(Function::FromJson(self.protocol), &parameters, 0, LikeReceiver);
                return self.native_call(name, &signature, arguments, expected);
            }
            _ => {}
        }

        if let Some(function) = AggregateFunction::from_name(name) {
            return self.aggregate(name, function, arguments);
        }
        if let Some((_, function)) = COLLECTION_FUNCTIONS.iter().find(|(known, _)| *known == name) {
            return self.collection_call(name, *function, arguments);
        }
        if let Some((_, function)) = SIMILARITIES.iter().find(|(known, _)| *known == name) {
            return self.similarity_call(name, *function, arguments);
        }
        if let Some((from, to)) = blob_conversion(name) {
            let parameters = [Exactly(from)];
            return self.native_call(name, &unary(Function::Reinterpret, &parameters, to), arguments, None);
        }

        // Cassandra also accepts the older names without underscores, such as `totimestamp`.
        let is_named =
            |known: &str| known == name || known.bytes().filter(|byte| *byte != b'_').eq(name.bytes());
        let (_, signature) =
            FUNCTIONS.iter().find(|(known, _)| is_named(known)).ok_or_else(|| unknown_function(name))?;
        self.native_call(name, signature, arguments, expected)
    }

    fn native_call(
        &mut self,
        name: &str,
        signature: &Signature<'_>,
        terms: &[Term],
        expected: Option<&Type>,
    ) -> PlanResult<Typed> {
        let Signature(function, parameters, optional, result) = signature;
        let least = parameters.len() - optional;
        let most = parameters.len();
        if !(least..=most).contains(&terms.len()) {
            let count = if least == most { most.to_string() } else { format!("{least} or {most}") };
            return Err(invalid(format!(
                "wrong number of arguments for {name}(): expected {count}, found {}",
                terms.len()
            )));
        }

        let receiver_type = expected.filter(|_| self.selection.is_none());
        let result_type = |arguments: &[Typed]| match (result, arguments) {
            (Fixed(ty), _) => Ok(ty.clone()),
            (LikeFirstArgument, [(_, Type::Timeuuid), ..]) if *function == Function::Floor => {
                Ok(Type::Timestamp)
            }
            (LikeFirstArgument, [(_, ty), ..]) => Ok(ty.clone()),
            _ => receiver_type
                .cloned()
                .ok_or_else(|| invalid(format!("{name}() can only supply the value of a column"))),
        };

        let preferred = self.operand_type(expected).filter(|_| matches!(result, LikeFirstArgument));
        let mut arguments = Vec::with_capacity(terms.len());
        for (at, (term, parameter)) in terms.iter().zip(*parameters).enumerate() {
            let receiver = argument_name(at, name);
            arguments.push(match parameter {
                Any => self.infer(term, &receiver, preferred)?,
                OneOf(types) => self.overloaded_argument(term, &receiver, types, preferred)?,
                Exactly(ty) => (self.check(term, &receiver, ty)?, ty.clone()),
                LikeResult => {
                    let ty = result_type(&arguments)?;
                    (self.check(term, &receiver, &ty)?, ty)
                }
            });
        }

        // Each level can double the size of a value, by escaping the escapes.
        if *function == Function::ToJson && arguments.iter().any(|(node, _)| json_depth(node) > 1) {
            return Err(invalid("calls of to_json() must not be nested more than two levels deep"));
        }

        let result = result_type(&arguments)?;
        Ok(apply(*function, arguments, result))
    }

    /// Checks an argument that may have any of `types`.
    fn overloaded_argument(
        &mut self,
        term: &Term,
        receiver: &str,
        types: &[Type],
        preferred: Option<&Type>,
    ) -> PlanResult<Typed> {
        let mut expected = preferred.filter(|ty| types.contains(ty));
        // A literal that several of the types accept is ambiguous.
        if let (Term::Literal(literal), None) = (term, expected)
            && !default_type(literal).is_some_and(|ty| types.contains(&ty))
        {
            let mut candidates = types.iter().filter(|ty| accepts_literal(ty, literal));
            expected = candidates.next();
            if candidates.next().is_some() {
                return Err(unknown_type(term));
            }
        }

        let (node, found) = self.infer(term, receiver, expected)?;
        let exact = types.iter().find(|ty| **ty == found);
        let Some(ty) = exact.or_else(|| types.iter().find(|ty| !is_number(ty) && is_assignable(&found, ty)))
        else {
            let names = listed(types.iter().map(Type::name));
            return Err(invalid(format!("{receiver} has type {found}, but must have one of: {names}")));
        };
        Ok(assign((node, found), ty))
    }

    fn collection_call(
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

    fn similarity_call(&mut self, name: &str, function: Similarity, arguments: &[Term]) -> PlanResult<Typed> {
        let [left, right] = arguments else { return Err(invalid(format!("{name}() takes two arguments"))) };
        // The functions are symmetric, so the argument that says most about the type can go first.
        let rank =
            |term: &Term| if matches!(term, Term::List(_)) { 1 } else { 2 * u8::from(has_own_type(term)) };
        let (first, second) = if rank(left) >= rank(right) { (0, 1) } else { (1, 0) };
        let expected = match &arguments[first] {
            Term::List(terms) if !terms.is_empty() => Some(Type::vector(Type::Float, terms.len())),
            _ => None,
        };
        let (node, ty) = self.infer(&arguments[first], &argument_name(first, name), expected.as_ref())?;
        if !matches!(&ty, Type::Vector(vector) if vector.element == Type::Float) {
            return Err(invalid(format!("{name}() takes vectors of floats, not a value of type {ty}")));
        }
        let other = self.check(&arguments[second], &argument_name(second, name), &ty)?;
        Ok(apply(Function::Similarity(function), vec![(node, ty.clone()), (other, ty)], Type::Float))
    }
}

/// Returns how deeply calls of `to_json` are nested in an expression.
fn json_depth(node: &ExpressionNode) -> usize {
    let ExpressionNode::Call(overload, arguments) = node else { return 0 };
    usize::from(overload.function == Function::ToJson) + arguments.iter().map(json_depth).max().unwrap_or(0)
}

/// Returns the parameter and result types of a function such as `int_as_blob` or `blobasint`.
fn blob_conversion(name: &str) -> Option<(Type, Type)> {
    let (from, to) = match name.strip_suffix("_as_blob").or_else(|| name.strip_suffix("asblob")) {
        Some(from) => (Type::from_name(from)?, Type::Blob),
        None => (
            Type::Blob,
            Type::from_name(name.strip_prefix("blob_as_").or_else(|| name.strip_prefix("blobas"))?)?,
        ),
    };
    (from != to).then_some((from, to))
}

fn unknown_function(name: &str) -> PlanError {
    if ["format_bytes", "format_time", "length", "octet_length"].contains(&name) {
        return invalid(format!("the function {name} is new in Cassandra 6, and is not supported"));
    }
    let name = shorten(name);
    let names = FUNCTIONS
        .iter()
        .map(|(known, _)| *known)
        .chain(COLLECTION_FUNCTIONS.map(|(known, _)| known))
        .chain(SIMILARITIES.map(|(known, _)| known))
        .chain(["from_json", "writetime", "context", "deleted", "row_ttl", "token"]);
    invalid(match nearest(&name, names) {
        Some(known) => format!("Unknown function '{name}'; did you mean {known}?"),
        None => format!("Unknown function '{name}'; user-defined functions are not supported"),
    })
}
