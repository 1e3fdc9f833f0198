//! What time it is for the cluster: this node's wall clock, put right by the others'.
//!
//! An exchange of gossip tells a peer's wall clock, to half of the time that the exchange took. It is kept as its
//! distance to this node's *monotonic* clock, so that a jump of the own wall clock shows at once. The cluster's time
//! is the median of all clocks, this one included; while there is no majority (two nodes that differ) every node goes
//! by its own. A node stands on [`Clocks`] instead of the bare runtime, so everything it does goes by that time:
//! write times, expiry, ages.

use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, SharedRuntime, TaskHandle};
use dunlin_types::{HostId, Micros, Mono};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// A clock that far from the cluster's time is off, microseconds. More than a measurement can be wrong.
const OFF_US: u64 = 1_000_000;
/// An exchange that took longer says too little: half of it is how far a measurement may be wrong, and two are compared.
const MEASURED_WITHIN: Duration = Duration::from_secs(1);

/// See the module's comment.
pub struct Clocks {
    inner: SharedRuntime,
    peers: Mutex<Peers>,
    /// Between these two, as distances like those of peers, any own clock is the median or beside it.
    earliest: AtomicI64,
    latest: AtomicI64,
}

#[derive(Default)]
struct Peers {
    /// Wall clocks less this node's monotonic clock, microseconds.
    distances: BTreeMap<HostId, i64>,
    /// Whose clocks were found to be off when last looked at.
    off: BTreeSet<HostId>,
}

/// One node's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Skew {
    /// Whose.
    pub host: HostId,
    /// By how many microseconds it is ahead of the cluster's time.
    pub ahead_us: i64,
}

impl Skew {
    /// Whether it is worth a word.
    pub fn is_off(&self) -> bool {
        self.ahead_us.unsigned_abs() > OFF_US
    }

    /// `3600 s ahead of`, `12 s behind`.
    pub fn in_words(&self) -> String {
        let way = if self.ahead_us > 0 { "ahead of" } else { "behind" };
        format!("{} s {way}", self.ahead_us.unsigned_abs().div_ceil(1_000_000))
    }
}

impl Clocks {
    /// The doors of a process, with a clock that others can put right.
    pub fn over(inner: SharedRuntime) -> Arc<Clocks> {
        let (earliest, latest) = bounds(&[]);
        let peers = Mutex::default();
        Arc::new(Clocks { inner, peers, earliest: earliest.into(), latest: latest.into() })
    }

    /// This node's own wall clock, as it is: what others are told.
    pub fn own_wall(&self) -> Micros {
        self.inner.wall()
    }

    /// A peer said what its own wall clock is, between these two moments.
    pub fn heard(&self, host: HostId, wall: Micros, asked: Mono, answered: Mono) {
        let took = answered.since(asked);
        let Ok(wall) = i64::try_from(wall.0) else { return };
        if took <= MEASURED_WITHIN {
            let mut peers = self.peers.lock();
            peers.distances.insert(host, wall.saturating_sub(micros(asked.after(took / 2))));
            self.agree(&peers);
        }
    }

    /// Forgets the clocks of all others. Those of nodes that are down for a while are worth keeping: their votes
    /// count.
    pub fn retain(&self, known: impl Fn(HostId) -> bool) {
        let mut peers = self.peers.lock();
        peers.distances.retain(|host, _| known(*host));
        self.agree(&peers);
    }

    fn agree(&self, peers: &Peers) {
        let mut distances: Vec<i64> = peers.distances.values().copied().collect();
        distances.sort_unstable();
        let (earliest, latest) = bounds(&distances);
        self.earliest.store(earliest, Ordering::Relaxed);
        self.latest.store(latest, Ordering::Relaxed);
    }

    /// The own wall clock and the cluster's, as distances to the monotonic clock, which is the third.
    fn distances(&self) -> (i64, i64, i64) {
        let mono = micros(self.inner.mono());
        let own = i64::try_from(self.inner.wall().0).unwrap_or(i64::MAX).saturating_sub(mono);
        // No `clamp`: the two may be of different moments.
        let agreed = own.max(self.earliest.load(Ordering::Relaxed)).min(self.latest.load(Ordering::Relaxed));
        (own, agreed, mono)
    }

    /// Every clock that is known, `me` being this node, and whether more than half of them agree. If not, they are
    /// compared with this node's own.
    pub fn skews(&self, me: HostId) -> (Vec<Skew>, bool) {
        let (own, agreed, _) = self.distances();
        let peers = self.peers.lock();
        let all = peers.distances.iter().map(|(host, distance)| (*host, *distance)).chain([(me, own)]);
        let skews: Vec<Skew> =
            all.map(|(host, distance)| Skew { host, ahead_us: distance.saturating_sub(agreed) }).collect();
        let right = skews.iter().filter(|skew| !skew.is_off()).count();
        let decided = right * 2 > skews.len();
        (skews, decided)
    }

    /// The clocks that are off now and were not at the last call, or the other way round.
    pub fn news(&self, me: HostId) -> Vec<Skew> {
        let (skews, _) = self.skews(me);
        let mut peers = self.peers.lock();
        let before = std::mem::take(&mut peers.off);
        peers.off = skews.iter().filter(|skew| skew.is_off()).map(|skew| skew.host).collect();
        skews.into_iter().filter(|skew| skew.is_off() != before.contains(&skew.host)).collect()
    }
}

/// Where a clock has to lie to be the median of these, sorted, and itself, or one of the two in the middle.
fn bounds(others: &[i64]) -> (i64, i64) {
    let below = (others.len() / 2).checked_sub(1).map_or(i64::MIN, |at| others[at]);
    let above = others.get(others.len().div_ceil(2)).copied().unwrap_or(i64::MAX);
    (below, above)
}

fn micros(at: Mono) -> i64 {
    i64::try_from(at.0 / 1000).unwrap_or(i64::MAX)
}

impl Clock for Clocks {
    fn mono(&self) -> Mono {
        self.inner.mono()
    }

    /// The cluster's time, as far as it is known.
    fn wall(&self) -> Micros {
        let (own, agreed, mono) = self.distances();
        let distance = if own.abs_diff(agreed) > OFF_US { agreed } else { own };
        Micros(u64::try_from(mono.saturating_add(distance)).unwrap_or(0))
    }
}

impl Rng for Clocks {
    fn random(&self) -> u64 {
        self.inner.random()
    }
}

impl Runtime for Clocks {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(duration)
    }

    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle {
        self.inner.spawn(name, future)
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        self.inner.yield_now()
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.inner.run_blocking(work)
    }

    fn die(&self, reason: &str) {
        self.inner.die(reason);
    }

    fn event(&self, kind: &'static str, a: u64, b: u64) {
        self.inner.event(kind, a, b);
    }

    fn buggify(&self, point: &'static str) -> bool {
        self.inner.buggify(point)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;

    const HOUR: i64 = 3_600_000_000;
    const NOON: u64 = 1_800_000_000_000_000;

    /// A process whose clocks are set by hand, microseconds.
    #[derive(Default)]
    struct Hands {
        mono: AtomicU64,
        ahead: AtomicI64,
    }

    impl Clock for Hands {
        fn mono(&self) -> Mono {
            Mono(self.mono.load(Ordering::Relaxed) * 1000)
        }

        fn wall(&self) -> Micros {
            let right = NOON + self.mono.load(Ordering::Relaxed);
            Micros(right.saturating_add_signed(self.ahead.load(Ordering::Relaxed)))
        }
    }

    impl Rng for Hands {
        fn random(&self) -> u64 {
            0
        }
    }

    impl Runtime for Hands {
        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }

        fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) -> TaskHandle {
            unreachable!("no task is started")
        }

        fn yield_now(&self) -> BoxFuture<'static, ()> {
            dunlin_types::runtime::wake_again()
        }

        fn die(&self, reason: &str) {
            panic!("{reason}");
        }
    }

    fn host(n: u64) -> HostId {
        HostId::from_words(n, n)
    }

    /// A node whose clock is `own` ahead, among others that are `others` ahead; all were asked.
    fn node(own: i64, others: &[i64]) -> (Arc<Hands>, Arc<Clocks>) {
        let hands = Arc::new(Hands::default());
        hands.ahead.store(own, Ordering::Relaxed);
        let clocks = Clocks::over(hands.clone());
        for (n, ahead) in (1..).zip(others) {
            let asked = clocks.mono();
            hands.mono.fetch_add(20_000, Ordering::Relaxed);
            let wall = Micros((NOON + hands.mono.load(Ordering::Relaxed)).saturating_add_signed(*ahead));
            hands.mono.fetch_add(20_000, Ordering::Relaxed);
            clocks.heard(host(n), wall, asked, clocks.mono());
        }
        (hands, clocks)
    }

    /// By how much the time it goes by is ahead of the true one.
    fn error((hands, clocks): &(Arc<Hands>, Arc<Clocks>)) -> i64 {
        clocks.wall().0 as i64 - (NOON + hands.mono.load(Ordering::Relaxed)) as i64
    }

    #[test]
    fn the_majority_decides() {
        for (own, others, expected) in [
            (HOUR, &[][..], HOUR),
            (HOUR, &[0], HOUR),
            (0, &[HOUR], 0),
            (HOUR, &[0, 0], 0),
            (-HOUR, &[0, 0], 0),
            (0, &[0, HOUR], 0),
            (0, &[HOUR, -HOUR], 0),
            (HOUR, &[0, 0, 0], 0),
            (0, &[0, HOUR, HOUR], 0),
            (HOUR, &[0, 0, HOUR], HOUR),
            (0, &[HOUR, HOUR, HOUR, 0], HOUR),
            (HOUR, &[0, 5, -5, HOUR], 5),
            (900_000, &[0, 0, 0, 0], 900_000),
        ] {
            assert_eq!(error(&node(own, others)), expected, "{own} among {others:?}");
        }
    }

    #[test]
    fn a_jump_of_the_own_clock_is_seen_before_anybody_is_asked_again() {
        let node = node(0, &[0, 0]);
        for ahead in [HOUR, -HOUR, 0] {
            node.0.ahead.store(ahead, Ordering::Relaxed);
            node.0.mono.fetch_add(1_000_000, Ordering::Relaxed);
            assert_eq!(error(&node), 0);
        }
    }

    #[test]
    fn a_slow_exchange_is_no_measurement() {
        let (hands, clocks) = node(HOUR, &[0]);
        let asked = clocks.mono();
        hands.mono.fetch_add(10_000_000, Ordering::Relaxed);
        clocks.heard(host(2), Micros(NOON), asked, clocks.mono());
        assert_eq!(error(&(hands, clocks)), HOUR, "one other is no majority");
    }

    #[test]
    fn who_is_off_is_told_once() {
        let me = host(9);
        let (hands, clocks) = node(0, &[HOUR, 0]);
        let (skews, decided) = clocks.skews(me);
        assert!(decided && skews.len() == 3);
        let news = clocks.news(me);
        assert_eq!(news, [Skew { host: host(1), ahead_us: HOUR }]);
        assert_eq!(news[0].in_words(), "3600 s ahead of");
        assert_eq!(clocks.news(me), []);
        hands.ahead.store(-HOUR, Ordering::Relaxed);
        let news = clocks.news(me);
        assert_eq!(news, [Skew { host: me, ahead_us: -HOUR }]);
        assert_eq!(news[0].in_words(), "3600 s behind");
        clocks.retain(|host| host == self::host(1));
        let (skews, decided) = clocks.skews(me);
        assert!(!decided && skews.iter().any(|skew| skew.is_off()), "{skews:?}");
    }
}
