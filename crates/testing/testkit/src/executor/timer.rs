//! Simulated timers: a slab of wakers.

use std::task::Waker;

/// Unique timer identifier: a slot index and its generation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TimerId {
    slot: u32,
    generation: u32,
}

#[derive(Default)]
struct TimerSlot {
    generation: u32,
    waker: Option<Waker>,
}

/// Slab of the wakers of all timers. Their deadlines are stored in the world's event schedule.
#[derive(Default)]
pub(super) struct Timers {
    slots: Vec<TimerSlot>,
    free: Vec<u32>,
}

impl Timers {
    pub fn insert(&mut self, waker: Waker) -> TimerId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(TimerSlot::default());
            (self.slots.len() - 1) as u32
        });
        self.slots[slot as usize].waker = Some(waker);
        TimerId { slot, generation: self.slots[slot as usize].generation }
    }

    pub fn set_waker(&mut self, id: TimerId, waker: &Waker) {
        if let Some(slot) = self.slots.get_mut(id.slot as usize).filter(|s| s.generation == id.generation) {
            match &mut slot.waker {
                Some(old) if old.will_wake(waker) => {}
                other => *other = Some(waker.clone()),
            }
        }
    }

    /// Takes the waker of an expired timer; `None` if the timer was cancelled.
    pub fn fire(&mut self, id: TimerId) -> Option<Waker> {
        self.slots.get_mut(id.slot as usize).filter(|s| s.generation == id.generation)?.waker.take()
    }

    pub fn remove(&mut self, id: TimerId) -> Option<Waker> {
        let slot = self.slots.get_mut(id.slot as usize).filter(|s| s.generation == id.generation)?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(id.slot);
        slot.waker.take()
    }
}
