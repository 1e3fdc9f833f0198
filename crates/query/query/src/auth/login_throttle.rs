//! Limits on failed logins, by client address and by user name.
//!
//! An attempt counts as a failure from before its password is checked until it succeeds. Concurrent attempts, closing
//! the connection early, and the cache of verified passwords therefore give a guesser nothing. Names are counted
//! whether or not such a role exists.
//!
//! Two exceptions keep an attacker from locking a role out. Each address may exceed a name's limit a few times, after a
//! delay. And a client that repeats the last successful login of its address and name is not limited at all.

use crate::error::QueryError;
use dunlin_types::runtime::Runtime;
use dunlin_types::schema::role::Secret;
use dunlin_types::{MonoTime, TokenBucket};
use parking_lot::Mutex;
use std::collections::BTreeMap;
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
    network: IpAddr,
    name: KeyedHash,
    password: KeyedHash,
    charge: AttemptCharge,
}

/// The limits that an attempt counts against.
#[derive(Clone, Copy)]
enum AttemptCharge {
    Nothing,
    AddressAndName,
    AddressAndException,
}

impl LoginThrottle {
    /// Waits until a login from `address` may have its password checked.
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
    ) -> Result<LoginAttempt, QueryError> {
        let key = self.key.get_or_init(|| std::array::from_fn(|_| runtime.random().to_le_bytes()[0]));
        let hash = |text: &str| *blake3::keyed_hash(key, text.as_bytes()).as_bytes();
        let network = network_of(address);
        let name = hash(name);
        let password = hash(&password.0);
        let deadline = runtime.mono().after(WAIT);
        loop {
            let now = runtime.mono();
            let charge = self.state.lock().try_charge(network, name, password, now, now >= deadline);
            if let Some(charge) = charge {
                return Ok(LoginAttempt { network, name, password, charge });
            }
            if now >= deadline {
                let message = "too many failed logins from this address or for this user; retry later";
                return Err(QueryError::overloaded(message, FAILURES.interval));
            }
            runtime.sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Stops counting an attempt as a failure, and exempts its repetition from the limits.
    pub(crate) fn record_success(&self, LoginAttempt { network, name, password, charge }: LoginAttempt) {
        let mut state = self.state.lock();
        match charge {
            AttemptCharge::Nothing => {}
            AttemptCharge::AddressAndName => {
                state.addresses.refund(network, FAILURES);
                state.names.refund(name, FAILURES);
            }
            AttemptCharge::AddressAndException => {
                state.addresses.refund(network, FAILURES);
                state.exceptions.refund(network, EXCEPTIONS);
            }
        }
        if state.successes.len() >= ENTRIES_MAX {
            state.successes.pop_first();
        }
        state.successes.insert((name, network), password);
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
}

impl ThrottleState {
    /// Counts an attempt as a failure if the limits admit it. One that `has_waited` may exceed the name's limit.
    fn try_charge(
        &mut self,
        network: IpAddr,
        name: KeyedHash,
        password: KeyedHash,
        now: MonoTime,
        has_waited: bool,
    ) -> Option<AttemptCharge> {
        // Any attempt removes the entry, so each successful login allows only one guess that is not counted.
        if self.successes.remove(&(name, network)) == Some(password) {
            return Some(AttemptCharge::Nothing);
        }

        if !self.addresses.has_room(network, FAILURES, now) {
            return None;
        }

        // Anyone can exhaust the limit of a name. The exceptions keep that from locking its owner out.
        let charge = if self.names.has_room(name, FAILURES, now) {
            self.names.add_failure(name, FAILURES, now);
            AttemptCharge::AddressAndName
        } else if has_waited && self.exceptions.has_room(network, EXCEPTIONS, now) {
            self.exceptions.add_failure(network, EXCEPTIONS, now);
            AttemptCharge::AddressAndException
        } else {
            return None;
        };
        self.addresses.add_failure(network, FAILURES, now);
        Some(charge)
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
