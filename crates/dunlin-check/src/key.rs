//! The keys of a workload.

use crate::oracle::{KeyId, TableMode};

/// How a key is written. Which one it is follows from its number, so that most keys are judged exactly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyClass {
    /// With contexts only, never deleted.
    Contextual,
    /// With contexts only, sometimes deleted.
    ContextualDeleted,
    /// With and without contexts, sometimes deleted.
    Mixed,
    /// With timestamps of the client.
    Timestamped,
    /// With timestamps of the server.
    Clocked,
}

/// How that key is written in such a table.
pub fn class_of(key: KeyId, mode: TableMode) -> KeyClass {
    match (mode, key % 4) {
        (TableMode::LastWriteWins, 3) => KeyClass::Clocked,
        (TableMode::LastWriteWins, _) => KeyClass::Timestamped,
        (TableMode::Siblings, 0 | 1) => KeyClass::Contextual,
        (TableMode::Siblings, 2) => KeyClass::ContextualDeleted,
        (TableMode::Siblings, _) => KeyClass::Mixed,
    }
}

/// The text of a key.
pub fn key_text(key: KeyId) -> String {
    format!("k{key}")
}
