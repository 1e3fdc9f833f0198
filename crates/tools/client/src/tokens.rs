//! Opaque tokens that nodes issue and clients pass back unchanged.

use std::fmt;

macro_rules! opaque {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        ///
        /// The token is text that can be stored and reused later, even by another process: see
        /// [`Self::as_str`] and [`Self::new`].
        #[derive(Clone, PartialEq, Eq, Hash)]
        pub struct $name(String);

        impl $name {
            /// Creates a token from its text. Nodes reject tokens that the cluster did not issue.
            pub fn new(text: impl Into<String>) -> $name {
                $name(text.into())
            }

            /// Returns the token's text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.0)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl From<&$name> for $name {
            fn from(other: &$name) -> $name {
                other.clone()
            }
        }
    };
}

opaque! {
    /// Causal context: the versions of a key that a read or write has seen. A write given this context
    /// supersedes exactly those versions.
    Context
}

opaque! {
    /// The position at which a scan resumes.
    PageToken
}

opaque! {
    /// The position at which a watch resumes, on any node.
    ResumeToken
}
