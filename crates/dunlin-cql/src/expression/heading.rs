//! The names of result columns.

use super::typer::Typer;
use crate::syntax::literal::Literal;
use crate::syntax::name::TableName;
use crate::syntax::term::Term;
use crate::syntax::type_name::TypeName;
use dunlin_types::schema::ColumnType;

impl Typer<'_> {
    /// Returns the name that Cassandra gives the result column of a valid term.
    pub(crate) fn heading(&self, term: &Term) -> String {
        let list =
            |terms: &[Term]| terms.iter().map(|term| self.heading(term)).collect::<Vec<_>>().join(", ");
        match term {
            Term::Column(name) => name.clone(),
            Term::Literal(Literal::Null) => "NULL".to_owned(),
            Term::Literal(Literal::Text(text)) => format!("'{text}'"),
            Term::Literal(_) => term.to_string(),
            Term::Marker(_) => "?".to_owned(),
            Term::CountRows => "count".to_owned(),
            Term::Call { name, arguments } => match name.as_str() {
                "count_rows" => "count".to_owned(),
                "ttl" | "writetime" | "maxwritetime" | "context" => format!("{name}({})", list(arguments)),
                _ => format!("system.{name}({})", list(arguments)),
            },
            Term::Cast(term, ty) if self.has_type(term, ty) => self.heading(term),
            Term::Cast(term, ty) => format!("cast({} as {ty})", self.heading(term)),
            Term::Hint(ty, term) => format!("({}){}", self.qualified(ty, false), self.heading(term)),
            Term::Negation(term) => format!("-{}", self.heading(term)),
            Term::Arithmetic(left, operator, right) => {
                format!("{} {} {}", self.heading(left), operator.symbol(), self.heading(right))
            }
            Term::Tuple(terms) => format!("({})", list(terms)),
            Term::List(terms) => format!("[{}]", list(terms)),
            Term::Set(terms) => format!("{{{}}}", list(terms)),
            Term::Map(entries) => {
                self.entries_heading(entries.iter().map(|(key, value)| (self.heading(key), value)))
            }
            Term::Fields(fields) => {
                self.entries_heading(fields.iter().map(|(name, value)| (name.clone(), value)))
            }
            Term::Element(term, key) => format!("{}[{}]", self.heading(term), self.key_heading(key)),
            Term::Slice(term, first, last) => {
                let [first, last] = [first, last]
                    .map(|bound| bound.as_ref().map(|bound| self.key_heading(bound)).unwrap_or_default());
                format!("{}[{first}..{last}]", self.heading(term))
            }
            Term::Field(term, name) => format!("{}.{name}", self.heading(term)),
        }
    }

    fn entries_heading<'t>(&self, entries: impl Iterator<Item = (String, &'t Term)>) -> String {
        let entries: Vec<_> = entries.map(|(key, value)| format!("{key}: {}", self.heading(value))).collect();
        format!("{{{}}}", entries.join(", "))
    }

    /// Between brackets, functions are named without their keyspace.
    fn key_heading(&self, key: &Term) -> String {
        let Term::Call { name, arguments } = key else { return self.heading(key) };
        let arguments: Vec<_> = arguments.iter().map(|term| self.key_heading(term)).collect();
        format!("{name}({})", arguments.join(", "))
    }

    /// Returns a type with the keyspaces of its user-defined types, and with `frozen` wherever an enclosing type
    /// implies it.
    fn qualified(&self, ty: &TypeName, is_frozen: bool) -> TypeName {
        let inner = |ty| Box::new(self.qualified(ty, is_frozen));
        let name = match ty {
            TypeName::Scalar(_) => ty.clone(),
            TypeName::Frozen(ty) => return self.qualified(ty, true),
            TypeName::List(element) => TypeName::List(inner(element)),
            TypeName::Set(element) => TypeName::Set(inner(element)),
            TypeName::Map(key, value) => TypeName::Map(inner(key), inner(value)),
            TypeName::Tuple(fields) => {
                TypeName::Tuple(fields.iter().map(|ty| self.qualified(ty, true)).collect())
            }
            TypeName::Vector(element, dimension) => TypeName::Vector(inner(element), *dimension),
            TypeName::User(name) => TypeName::User(TableName {
                keyspace: self.table.map(|table| table.keyspace.clone()),
                table: name.table.clone(),
            }),
        };
        if is_frozen && name.is_multi_cell() { TypeName::Frozen(Box::new(name)) } else { name }
    }

    fn has_type(&self, term: &Term, ty: &ColumnType) -> bool {
        let mut typer = Typer::for_columns(self.columns);
        (typer.schema, typer.table) = (self.schema, self.table);
        typer.selection = Some(Default::default());
        typer.infer_selected(term).is_ok_and(|(_, found)| found == *ty)
    }
}
