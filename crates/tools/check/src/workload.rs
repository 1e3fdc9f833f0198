//! What the workloads of real and simulated clusters share: the names of keys, the kind of writes that each key
//! receives, and the causal context tokens that a client has received.

use crate::oracle::{KeyId, ObservedContext, TableMode};
use dunlin_types::random::SeededRng;
use std::collections::BTreeMap;

/// The kind of writes that a key receives. The class is derived from the key's number, such that most keys
/// are written only with causal contexts, which lets the checker know exactly what each write superseded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyClass {
    /// Always written with the causal context of an earlier response; never deleted.
    Contextual,
    /// Always written with the causal context of an earlier response; sometimes deleted.
    ContextualDeleted,
    /// Written with and without a causal context; sometimes deleted.
    Mixed,
    /// Written with client-supplied timestamps.
    Timestamped,
    /// Written with server-assigned timestamps.
    Clocked,
}

/// Returns the class of a key in a table with the given conflict mode.
pub fn class_of(key: KeyId, mode: TableMode) -> KeyClass {
    match (mode, key % 4) {
        (TableMode::LastWriteWins, 3) => KeyClass::Clocked,
        (TableMode::LastWriteWins, _) => KeyClass::Timestamped,
        (TableMode::Siblings, 0 | 1) => KeyClass::Contextual,
        (TableMode::Siblings, 2) => KeyClass::ContextualDeleted,
        (TableMode::Siblings, _) => KeyClass::Mixed,
    }
}

/// Returns the key's name as stored in the table.
pub fn key_text(key: KeyId) -> String {
    format!("k{key}")
}

/// Maximum number of causal context tokens kept per key.
const TOKENS_MAX: usize = 5;

/// A causal context token, with the writes that it is known to cover.
#[derive(Clone)]
pub struct ObservedToken {
    /// The token's text as returned by the node.
    pub text: String,
    /// The writes that the token is known to cover.
    pub seen: ObservedContext,
}

/// A client's causal context tokens by key, oldest first.
#[derive(Default)]
pub struct Tokens(BTreeMap<KeyId, Vec<ObservedToken>>);

impl Tokens {
    /// Stores a causal context token as the newest for `key`.
    pub fn remember(&mut self, key: KeyId, text: String, seen: ObservedContext) {
        let tokens = self.0.entry(key).or_default();
        if tokens.len() == TOKENS_MAX {
            // Keep the oldest token: writing with a very old context is a useful test.
            tokens.remove(1);
        }
        tokens.push(ObservedToken { text, seen });
    }

    /// Returns the most recent causal context token for `key`.
    pub fn newest(&self, key: KeyId) -> Option<&ObservedToken> {
        self.0.get(&key)?.last()
    }

    /// Picks the causal context for a write: usually the newest, sometimes an older one, or `None` for a
    /// write without a context.
    pub fn draw(&self, key: KeyId, class: KeyClass, rng: &mut SeededRng) -> Option<&ObservedToken> {
        let blind = match class {
            KeyClass::Contextual | KeyClass::ContextualDeleted => false,
            KeyClass::Mixed => rng.chance(0.4),
            KeyClass::Timestamped | KeyClass::Clocked => true,
        };
        let tokens = self.0.get(&key).filter(|_| !blind)?;
        let at = if rng.chance(0.75) { tokens.len() - 1 } else { rng.below(tokens.len() as u64) as usize };
        tokens.get(at)
    }

    /// Discards the context tokens of all keys below `first`, which the workload no longer uses.
    pub fn discard_before(&mut self, first: KeyId) {
        if self.0.first_key_value().is_some_and(|(key, _)| *key < first) {
            self.0 = self.0.split_off(&first);
        }
    }
}
