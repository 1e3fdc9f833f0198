//! Limits on failed logins, by client address and by user name.
//!
//! An attempt counts as a failure from before its password is checked until it succeeds. Concurrent attempts, closing
//! the connection early, and the cache of verified passwords therefore give a guesser nothing. Names are counted
//! whether or not such a role exists.
//!
//! Two exceptions keep an attacker from locking a role out. Each address may exceed a name's limit a few times, after a
//! delay. And a client that repeats the last successful login of its address and name is not limited at all.
//!
//! A password that was already rejected is no new guess, so it is neither counted nor checked again. Otherwise a client
//! with an outdated password would lock out all others behind its proxy. Such an attempt still needs room within the
//! limits, or a guesser could search without limit for the passwords that other clients have mistyped.

use crate::error::QueryError;
use dunlin_types::runtime::Runtime;
use dunlin_types::schema::role::Secret;
use dunlin_types::{MonoTime, TokenBucket};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::OnceLock;
use std::time::Duration;

/// Limit on the failures of one address, and on those of one name.
const FAILURES: FailureRate = FailureRate { burst: 10, interval: Duration::from_secs(1) };
/// Limit on the failures of one address beyond the limits of names.
const EXCEPTIONS: FailureRate = FailureRate { burst: 3, interval: Duration::from_secs(200) };
/// Time for which an attempt waits until the limits admit it.
const WAIT: Duration = Duration::from_secs(2);
/// Interval at which a waiting attempt is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of entries in each of the throttle's maps.
const ENTRIES_MAX: usize = 16_384;

/// A keyed hash of a name or a password, which has a fixed size whatever the client sent.
type KeyedHash = [u8; 32];

/// The failed logins of a node, shared by its workers and all protocols.
#[derive(Default)]
pub(crate) struct LoginThrottle {
    /// Random key of every [`KeyedHash`], drawn at the first login.
    key: OnceLock<[u8; 32]>,
    state: Mutex<ThrottleState>,
}

/// An admitted login, which counts as a failure unless it is passed to [`LoginThrottle::record_success`].
pub(crate) struct LoginAttempt {
    keys: AttemptKeys,
    charge: AttemptCharge,
}

impl LoginAttempt {
    /// Returns whether the same password was already rejected, and the right one has not changed since.
    pub(crate) fn is_known_to_fail(&self) -> bool {
        matches!(self.charge, AttemptCharge::KnownFailure)
    }
}

/// The keys of an attempt in the throttle's maps.
#[derive(Clone, Copy)]
struct AttemptKeys {
    network: IpAddr,
    name: KeyedHash,
    password: KeyedHash,
    /// The name, the password and the stored hash together, which decide the outcome.
    guess: KeyedHash,
}

/// The limits that an attempt counts against.
#[derive(Clone, Copy)]
enum AttemptCharge {
    /// None, because it repeats a success.
    Nothing,
    /// None, because it repeats a failure.
    KnownFailure,
    AddressAndName,
    AddressAndException,
}

impl LoginThrottle {
    /// Waits until a login from `address` may have its password checked against the hash `stored`, which is empty if
    /// the name has none.
    ///
    /// # Errors
    ///
    /// Fails with `OVERLOADED` if the limits do not admit it within two seconds.
    pub(crate) async fn admit_attempt(
        &self,
        runtime: &dyn Runtime,
        address: IpAddr,
        name: &str,
        password: &Secret,
        stored: &[u8],
    ) -> Result<LoginAttempt, QueryError> {
        let key = self.key.get_or_init(|| std::array::from_fn(|_| runtime.random().to_le_bytes()[0]));
        let hash = |bytes: &[u8]| *blake3::keyed_hash(key, bytes).as_bytes();
        let (name, password) = (hash(name.as_bytes()), hash(password.0.as_bytes()));
        let guess = hash([name, password, hash(stored)].as_flattened());
        let keys = AttemptKeys { network: network_of(address), name, password, guess };
        let deadline = runtime.mono().after(WAIT);
        loop {
            let now = runtime.mono();
            let charge = self.state.lock().try_charge(keys, now, now >= deadline);
            if let Some(charge) = charge {
                return Ok(LoginAttempt { keys, charge });
            }
            if now >= deadline {
                let message = "too many failed logins from this address or for this user; retry later";
                return Err(QueryError::overloaded(message, FAILURES.interval));
            }
            runtime.sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Stops counting an attempt as a failure, and exempts its repetition from the limits.
    pub(crate) fn record_success(&self, LoginAttempt { keys, charge }: LoginAttempt) {
        let mut state = self.state.lock();
        state.refund(keys, charge);
        if state.successes.len() >= ENTRIES_MAX {
            state.successes.pop_first();
        }
        state.successes.insert((keys.name, keys.network), keys.password);
    }

    /// Records that the password of an attempt is wrong. Of concurrent attempts with it, only the first stays counted.
    pub(crate) fn record_failure(&self, LoginAttempt { keys, charge }: LoginAttempt) {
        let mut state = self.state.lock();
        if state.failures.len() >= ENTRIES_MAX {
            // No eviction order is needed: a lost entry is only counted once more.
            state.failures.clear();
        }
        if !state.failures.insert(keys.guess) {
            state.refund(keys, charge);
        }
    }
}

/// Returns the address, or for IPv6 its /64 network, all of which one machine can usually use.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        IpAddr::V4(address) => address.into(),
    }
}

#[derive(Default)]
struct ThrottleState {
    addresses: FailureCounts<IpAddr>,
    names: FailureCounts<KeyedHash>,
    exceptions: FailureCounts<IpAddr>,
    /// The password of the last successful login of each name and address.
    successes: BTreeMap<(KeyedHash, IpAddr), KeyedHash>,
    /// The guesses that were rejected.
    failures: BTreeSet<KeyedHash>,
}

impl ThrottleState {
    /// Counts an attempt as a failure if the limits admit it. One that `has_waited` may exceed the name's limit.
    fn try_charge(&mut self, keys: AttemptKeys, now: MonoTime, has_waited: bool) -> Option<AttemptCharge> {
        let AttemptKeys { network, name, password, guess } = keys;
        let is_new = !self.failures.contains(&guess);
        // Any new guess removes the entry, so each successful login allows only one that is not counted.
        if is_new && self.successes.remove(&(name, network)) == Some(password) {
            return Some(AttemptCharge::Nothing);
        }

        // Anyone can exhaust the limit of a name. The exceptions keep that from locking its owner out.
        let is_exception = !self.names.has_room(name, FAILURES, now);
        let may_be_exception = has_waited && self.exceptions.has_room(network, EXCEPTIONS, now);
        if !self.addresses.has_room(network, FAILURES, now) || (is_exception && !may_be_exception) {
            return None;
        }
        if !is_new {
            return Some(AttemptCharge::KnownFailure);
        }

        self.addresses.add_failure(network, FAILURES, now);
        Some(if is_exception {
            self.exceptions.add_failure(network, EXCEPTIONS, now);
            AttemptCharge::AddressAndException
        } else {
            self.names.add_failure(name, FAILURES, now);
            AttemptCharge::AddressAndName
        })
    }

    fn refund(&mut self, AttemptKeys { network, name, .. }: AttemptKeys, charge: AttemptCharge) {
        match charge {
            AttemptCharge::Nothing | AttemptCharge::KnownFailure => return,
            AttemptCharge::AddressAndName => self.names.refund(name, FAILURES),
            AttemptCharge::AddressAndException => self.exceptions.refund(network, EXCEPTIONS),
        }
        self.addresses.refund(network, FAILURES);
    }
}

/// Allows `burst` failures at once, and then one per `interval`.
#[derive(Clone, Copy)]
struct FailureRate {
    burst: u32,
    interval: Duration,
}

/// A bucket for each key. It saves no idle time: the burst is the delay that a key may owe.
struct FailureCounts<K>(BTreeMap<K, TokenBucket>);

impl<K> Default for FailureCounts<K> {
    fn default() -> FailureCounts<K> {
        FailureCounts(BTreeMap::new())
    }
}

impl<K: Ord + Copy> FailureCounts<K> {
    fn has_room(&self, key: K, rate: FailureRate, now: MonoTime) -> bool {
        self.0.get(&key).is_none_or(|bucket| bucket.delay(now) <= rate.interval * (rate.burst - 1))
    }

    fn add_failure(&mut self, key: K, rate: FailureRate, now: MonoTime) {
        if self.0.len() >= ENTRIES_MAX {
            // Forget the half that owes less, so that a flood of other keys does not reset a key that is under attack.
            let mut delays: Vec<Duration> = self.0.values().map(|bucket| bucket.delay(now)).collect();
            let median = *delays.select_nth_unstable(ENTRIES_MAX / 2).1;
            self.0.retain(|_, bucket| bucket.delay(now) > median);
        }
        self.0.entry(key).or_insert_with(|| TokenBucket::new(Duration::ZERO)).charge(now, rate.interval);
    }

    fn refund(&mut self, key: K, rate: FailureRate) {
        if let Some(bucket) = self.0.get_mut(&key) {
            bucket.refund(rate.interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_keys_is_bounded_and_does_not_reset_a_full_bucket() {
        let (mut counts, now) = (FailureCounts::default(), MonoTime::default());
        for _ in 0..FAILURES.burst {
            counts.add_failure(0, FAILURES, now);
        }
        for key in 1..3 * ENTRIES_MAX {
            counts.add_failure(key, FAILURES, now);
            assert!(counts.0.len() <= ENTRIES_MAX);
        }
        assert!(!counts.has_room(0, FAILURES, now));
        assert!(counts.has_room(0, FAILURES, now.after(FAILURES.interval)));
    }

    #[test]
    fn addresses_of_one_ipv6_network_share_a_limit() {
        let network = |address: &str| network_of(address.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:2"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
        assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
        assert_ne!(network("::ffff:10.0.0.1"), network("::ffff:10.0.0.2"));
    }
}
