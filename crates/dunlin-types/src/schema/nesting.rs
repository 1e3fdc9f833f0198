//! Traversal of nested types, and the limits on their size.

use super::column_type::{ColumnType, FieldDef, UserType};
use crate::limits::{TYPE_DEPTH_MAX, TYPE_SIZE_MAX, VECTOR_ELEMENT_SIZE_MAX};
use std::sync::Arc;

/// Reason why a type cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NestingError {
    /// The type exceeds [`TYPE_DEPTH_MAX`].
    #[error("types can be nested at most {TYPE_DEPTH_MAX} levels deep")]
    TooDeep,
    /// The type exceeds [`TYPE_SIZE_MAX`].
    #[error("a type or table can contain at most {TYPE_SIZE_MAX} types, counting each use of a nested type")]
    TooLarge,
    /// The element type of a vector exceeds [`VECTOR_ELEMENT_SIZE_MAX`].
    #[error("the element type of a vector can contain at most {VECTOR_ELEMENT_SIZE_MAX} types")]
    VectorElementTooLarge,
}

impl ColumnType {
    /// Returns the types directly inside this one: its parameters, or the types of its fields.
    pub fn children(&self) -> impl Iterator<Item = &ColumnType> {
        (0..).map_while(move |at| match (self, at) {
            (ColumnType::List(element) | ColumnType::Set(element), 0) => Some(&**element),
            (ColumnType::Vector(vector), 0) => Some(&vector.0),
            (ColumnType::Map(entry), 0) => Some(&entry.0),
            (ColumnType::Map(entry), 1) => Some(&entry.1),
            (ColumnType::Tuple(fields), _) => fields.get(at),
            (ColumnType::User(def), _) => def.fields.get(at).map(|field| &field.ty),
            _ => None,
        })
    }

    /// Returns this type and all types inside it, each before those that it contains.
    pub fn walk(&self) -> impl Iterator<Item = &ColumnType> {
        let mut stack = vec![self];
        std::iter::from_fn(move || stack.pop().inspect(|ty| stack.extend(ty.children())))
    }

    /// Returns whether the type contains no other types.
    pub fn is_scalar(&self) -> bool {
        self.children().next().is_none()
    }

    /// Returns whether the type is or contains a duration, so that its values have no meaningful order.
    pub fn has_duration(&self) -> bool {
        *self == ColumnType::Duration || self.children().any(ColumnType::has_duration)
    }

    /// Returns every use of a user type in this type, including the type itself.
    pub fn user_types(&self) -> impl Iterator<Item = &Arc<UserType>> {
        self.walk().filter_map(|ty| if let ColumnType::User(def) = ty { Some(def) } else { None })
    }

    /// Returns whether the type is or contains the user type `name`.
    pub fn uses_type(&self, name: &str) -> bool {
        self.user_types().any(|def| def.name == name)
    }

    /// Returns the number of levels of nesting: 0 for a scalar.
    pub fn depth(&self) -> usize {
        self.children().map(|child| child.depth() + 1).max().unwrap_or(0)
    }

    /// Returns the number of types in this one when user types are written out, as result metadata does. That
    /// can be exponential in the size of the definitions, so counting stops just above [`TYPE_SIZE_MAX`].
    pub fn expanded_size(&self) -> usize {
        self.walk().take(TYPE_SIZE_MAX + 1).count()
    }

    /// Checks the limits on the size of a type.
    ///
    /// # Errors
    ///
    /// Names the limit that the type exceeds.
    pub fn check_limits(&self) -> Result<(), NestingError> {
        if self.expanded_size() > TYPE_SIZE_MAX {
            return Err(NestingError::TooLarge);
        }
        if self.depth() > TYPE_DEPTH_MAX {
            return Err(NestingError::TooDeep);
        }
        let mut elements =
            self.walk().filter(|ty| matches!(ty, ColumnType::Vector(_))).flat_map(ColumnType::children);
        if elements.any(|element| element.expanded_size() > VECTOR_ELEMENT_SIZE_MAX) {
            return Err(NestingError::VectorElementTooLarge);
        }
        Ok(())
    }

    /// Returns this type with each user type replaced by the result of `replace`, innermost first.
    pub fn map_user_types(&self, replace: &impl Fn(UserType) -> ColumnType) -> ColumnType {
        let map = |ty: &ColumnType| ty.map_user_types(replace);
        match self {
            ColumnType::List(element) => ColumnType::list(map(element)),
            ColumnType::Set(element) => ColumnType::set(map(element)),
            ColumnType::Map(entry) => ColumnType::map(map(&entry.0), map(&entry.1)),
            ColumnType::Tuple(fields) => ColumnType::Tuple(Arc::new(fields.iter().map(map).collect())),
            ColumnType::Vector(vector) => ColumnType::Vector(Arc::new((map(&vector.0), vector.1))),
            ColumnType::User(def) => replace(def.map_fields(map)),
            scalar => scalar.clone(),
        }
    }
}

impl UserType {
    /// Returns this definition with the type of each field replaced by the result of `map`.
    pub fn map_fields(&self, map: impl Fn(&ColumnType) -> ColumnType) -> UserType {
        let fields = self.fields.iter().map(|field| FieldDef { ty: map(&field.ty), ..field.clone() });
        UserType { keyspace: self.keyspace.clone(), name: self.name.clone(), fields: fields.collect() }
    }
}
