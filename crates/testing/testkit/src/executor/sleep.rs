//! Sleeping in virtual time.

use super::step::{DRIVER, MachineId};
use super::timer::TimerId;
use super::{SimEvent, SimWorld};
use dunlin_types::time::Nanos;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Future that completes after a duration on a machine's clock. Dropping it cancels the timer.
pub struct Sleep {
    world: Arc<SimWorld>,
    host: MachineId,
    duration: Nanos,
    started: Option<(TimerId, Nanos)>,
}

impl Sleep {
    fn new(world: Arc<SimWorld>, host: MachineId, duration: Nanos) -> Sleep {
        Sleep { world, host, duration, started: None }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match self.started {
            None => {
                let started = self.world.start_timer(self.host, self.duration, cx.waker().clone());
                self.started = Some(started);
                Poll::Pending
            }
            Some((id, due)) => {
                if self.world.now() >= due {
                    self.started = None;
                    self.world.remove_timer(id);
                    return Poll::Ready(());
                }
                self.world.set_timer_waker(id, cx.waker());
                Poll::Pending
            }
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some((id, _)) = self.started {
            self.world.remove_timer(id);
        }
    }
}

impl SimWorld {
    /// Returns a future that sleeps for `duration` of virtual time, unaffected by any machine's clock drift.
    pub fn sleep(self: &Arc<Self>, duration: Nanos) -> Sleep {
        self.sleep_on(DRIVER, duration)
    }

    /// Returns a future that sleeps for `duration` as measured by a machine's clock.
    pub fn sleep_on(self: &Arc<Self>, host: MachineId, duration: Nanos) -> Sleep {
        Sleep::new(self.clone(), host, duration)
    }

    fn start_timer(&self, host: MachineId, duration: Nanos, waker: Waker) -> (TimerId, Nanos) {
        let mut core = self.core.lock();
        let due = core.now.saturating_add(core.hosts[host.0 as usize].world_duration(duration));
        let id = core.timers.insert(waker);
        core.schedule_event(due, SimEvent::Timer(id));
        (id, due)
    }

    fn set_timer_waker(&self, id: TimerId, waker: &Waker) {
        self.core.lock().timers.set_waker(id, waker);
    }

    fn remove_timer(&self, id: TimerId) {
        // Drop the waker only after the lock is released.
        let waker = self.core.lock().timers.remove(id);
        drop(waker);
    }
}
