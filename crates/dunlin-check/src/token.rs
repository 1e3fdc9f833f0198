//! Contexts that a client remembers.

use crate::key::KeyClass;
use crate::oracle::{KeyId, Seen};
use crate::random::Stream;
use std::collections::BTreeMap;

/// Contexts remembered for a key.
const TOKENS_MAX: usize = 5;

/// A context token and what is known of it.
#[derive(Clone)]
pub struct Token {
    /// As the node gave it.
    pub text: String,
    /// What it covers.
    pub seen: Seen,
}

/// Those of a client, by key, oldest first.
#[derive(Default)]
pub struct Tokens(BTreeMap<KeyId, Vec<Token>>);

impl Tokens {
    /// Adds one as the newest.
    pub fn remember(&mut self, key: KeyId, text: String, seen: Seen) {
        let tokens = self.0.entry(key).or_default();
        if tokens.len() == TOKENS_MAX {
            // Keeps the first one: a very old context is worth having.
            tokens.remove(1);
        }
        tokens.push(Token { text, seen });
    }

    /// The last one that was remembered.
    pub fn newest(&self, key: KeyId) -> Option<&Token> {
        self.0.get(&key)?.last()
    }

    /// The context to write with: mostly the newest, sometimes an older one.
    pub fn draw(&self, key: KeyId, class: KeyClass, chance: &mut Stream) -> Option<&Token> {
        let blind = match class {
            KeyClass::Contextual | KeyClass::ContextualDeleted => false,
            KeyClass::Mixed => chance.chance(0.4),
            KeyClass::Timestamped | KeyClass::Clocked => true,
        };
        let tokens = self.0.get(&key).filter(|_| !blind)?;
        let at =
            if chance.chance(0.75) { tokens.len() - 1 } else { chance.below(tokens.len() as u64) as usize };
        tokens.get(at)
    }

    /// Forgets those of keys before this one.
    pub fn forget_before(&mut self, first: KeyId) {
        if self.0.first_key_value().is_some_and(|(key, _)| *key < first) {
            self.0 = self.0.split_off(&first);
        }
    }
}
