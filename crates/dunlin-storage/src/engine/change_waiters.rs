//! The tasks that wait for a change of one table, indexed so that a write examines few of those that it does not wake.
//!
//! Each is filed under the smallest aligned range of 2^n tokens that contains its scope. A token lies in one such
//! range for each n, and a partition has n = 0.

use dunlin_types::Token;
use dunlin_types::watch::WatchScope;
use std::collections::BTreeMap;
use std::task::Waker;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangeWaiterId {
    /// Base-2 logarithm of the size of the aligned range.
    bits: u32,
    /// The high bits that its tokens share.
    prefix: u64,
    number: u64,
}

impl ChangeWaiterId {
    fn new(bits: u32, token: Token, number: u64) -> ChangeWaiterId {
        ChangeWaiterId { bits, prefix: token.0.unbounded_shr(bits), number }
    }
}

#[derive(Default)]
pub(super) struct ChangeWaiters {
    waiting: BTreeMap<ChangeWaiterId, (WatchScope, Waker)>,
    added: u64,
}

impl ChangeWaiters {
    pub(super) fn add(&mut self, scope: WatchScope) -> ChangeWaiterId {
        let tokens = scope.tokens();
        let bits = u64::BITS - (tokens.first.0 ^ tokens.last.0).leading_zeros();
        self.added += 1;
        let id = ChangeWaiterId::new(bits, tokens.first, self.added);
        self.waiting.insert(id, (scope, Waker::noop().clone()));
        id
    }

    /// Returns `false` if the waiter has been taken.
    pub(super) fn set_waker(&mut self, id: ChangeWaiterId, waker: &Waker) -> bool {
        let Some((_, stored)) = self.waiting.get_mut(&id) else { return false };
        stored.clone_from(waker);
        true
    }

    pub(super) fn remove(&mut self, id: ChangeWaiterId) {
        self.waiting.remove(&id);
    }

    /// Moves the waiters that a change of `token` affects to `woken`.
    pub(super) fn take(
        &mut self,
        token: Token,
        affects: impl Fn(&WatchScope) -> bool,
        woken: &mut Vec<Waker>,
    ) {
        let mut from = ChangeWaiterId::new(0, Token(0), 0);
        while let Some(bits) = self.waiting.range(from..).next().map(|(id, _)| id.bits) {
            let range = ChangeWaiterId::new(bits, token, 0)..=ChangeWaiterId::new(bits, token, u64::MAX);
            let affected = self.waiting.extract_if(range, |_, (scope, _)| affects(scope));
            woken.extend(affected.map(|(_, (_, waker))| waker));
            from.bits = bits + 1;
        }
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Waker> + use<> {
        std::mem::take(&mut self.waiting).into_values().map(|(_, waker)| waker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::TokenRange;

    #[test]
    fn takes_exactly_the_ranges_that_contain_the_token() {
        let tokens = [0, 1, 2, 7, 8, u64::MAX / 2, u64::MAX / 2 + 1, u64::MAX - 1, u64::MAX].map(Token);
        for token in tokens {
            let mut waiters = ChangeWaiters::default();
            let ranges = tokens.into_iter().flat_map(|first| tokens.map(|last| TokenRange { first, last }));
            let added = Vec::from_iter(ranges.map(|range| (range, waiters.add(WatchScope::Tokens(range)))));
            waiters.take(token, |scope| scope.contains(token, b"k"), &mut Vec::new());
            for (range, id) in added {
                assert_eq!(
                    waiters.set_waker(id, Waker::noop()),
                    !range.contains(token),
                    "{range:?} {token:?}"
                );
            }
        }
    }
}
