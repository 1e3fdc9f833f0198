//! Selects features of dependencies, so that the README's commands reuse each other's builds. It has no code.
//!
//! Cargo compiles a crate again, with all its dependents, whenever a command selects other features of it. This
//! package is a default member of the workspace, so every build has the features that its manifest lists. They are
//! those that tests and optional libraries enable in the dependencies that are slow to build.
