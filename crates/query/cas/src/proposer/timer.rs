//! The timer of a proposer's rounds.

use dunlin_types::MonoTime;
use dunlin_types::runtime::{BoxFuture, Runtime};

/// A timer for successive waits, nearly all of which end early. It leaves the runtime's timer running for the next wait,
/// and sets another only if that expires too early or too late.
#[derive(Default)]
pub(super) struct RoundTimer {
    /// The runtime's timer, and the time at which it expires.
    running: Option<(MonoTime, BoxFuture<'static, ()>)>,
}

impl RoundTimer {
    /// Waits until `end`. Cancel-safe.
    pub async fn wait_until(&mut self, runtime: &dyn Runtime, end: MonoTime) {
        loop {
            self.running.take_if(|(expires, _)| *expires > end);
            let (expires, sleep) =
                self.running.get_or_insert_with(|| (end, runtime.sleep(end.since(runtime.mono()))));
            let is_due = *expires == end;
            sleep.await;
            self.running = None;
            if is_due {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::InstantRuntime;
    use futures::FutureExt;
    use std::sync::atomic::Ordering::Relaxed;

    #[test]
    fn runtime_timer_is_replaced_only_if_it_expires_too_early_or_too_late() {
        // No sleep of this runtime ends.
        let runtime = InstantRuntime { waits: 1.into(), stops_after: 1.into(), ..InstantRuntime::default() };
        let at = |seconds: u64| MonoTime(seconds * 1_000_000_000);
        let wait = |timer: &mut RoundTimer, end| {
            (timer.wait_until(&runtime, at(end)).now_or_never().is_some(), runtime.sleeps.load(Relaxed))
        };
        let expired = |seconds| RoundTimer { running: Some((at(seconds), Box::pin(async {}))) };

        let mut timer = RoundTimer::default();
        assert_eq!([2, 3, 2, 1].map(|end| wait(&mut timer, end)), [1, 1, 1, 2].map(|sleeps| (false, sleeps)));
        assert_eq!(wait(&mut expired(2), 2), (true, 2));
        assert_eq!(wait(&mut expired(2), 3), (false, 3));
    }
}
