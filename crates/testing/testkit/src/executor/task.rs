//! Task storage and wakers of the simulator's executor.

use super::step::{MachineId, SimStep, SimThread};
use dunlin_types::runtime::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::{Wake, Waker};

/// Unique task identifier: a slot index and a generation that is incremented when the slot is freed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct TaskId {
    pub slot: u32,
    pub generation: u32,
}

impl TaskId {
    /// Packs the id into 64 bits for the hash that identifies a run.
    pub fn to_bits(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.slot)
    }
}

/// Queue of tasks woken since the executor last drained it.
pub(super) type Woken = Arc<Mutex<Vec<TaskId>>>;

struct TaskWaker {
    id: TaskId,
    woken: Woken,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.lock().push(self.id);
    }
}

/// Executor task: a future with its waker. `future` is `None` while it is being polled.
struct SimTaskEntry {
    host: MachineId,
    thread: SimThread,
    name: &'static str,
    queued: bool,
    waker: Waker,
    future: Option<BoxFuture<'static, ()>>,
}

#[derive(Default)]
struct SimTaskSlot {
    generation: u32,
    task: Option<SimTaskEntry>,
}

/// Slab that stores all tasks of a simulation.
#[derive(Default)]
pub(super) struct TaskSlab {
    slots: Vec<SimTaskSlot>,
    free: Vec<u32>,
}

/// Future removed from the slab, which the caller must drop after releasing the world's lock.
pub(super) type Removed = Option<BoxFuture<'static, ()>>;

impl TaskSlab {
    pub fn insert(
        &mut self,
        host: MachineId,
        thread: SimThread,
        name: &'static str,
        future: BoxFuture<'static, ()>,
        woken: &Woken,
    ) -> TaskId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(SimTaskSlot::default());
            (self.slots.len() - 1) as u32
        });
        let id = TaskId { slot, generation: self.slots[slot as usize].generation };
        let waker = Waker::from(Arc::new(TaskWaker { id, woken: woken.clone() }));
        self.slots[slot as usize].task =
            Some(SimTaskEntry { host, thread, name, queued: false, waker, future: Some(future) });
        id
    }

    fn get(&mut self, id: TaskId) -> Option<&mut SimTaskEntry> {
        self.slots.get_mut(id.slot as usize).filter(|s| s.generation == id.generation)?.task.as_mut()
    }

    /// Marks a woken task as queued for polling. Returns `false` if it is already queued or no longer exists.
    pub fn queue(&mut self, id: TaskId) -> bool {
        self.get(id).is_some_and(|task| !std::mem::replace(&mut task.queued, true))
    }

    /// Returns the machine of a task, or `None` if the task no longer exists.
    pub fn host(&mut self, id: TaskId) -> Option<MachineId> {
        self.get(id).map(|task| task.host)
    }

    /// Returns a machine's first task with this name.
    pub fn find(&self, host: MachineId, name: &str) -> Option<TaskId> {
        let is_wanted = |task: &SimTaskEntry| task.host == host && task.name == name;
        let slot = self.slots.iter().position(|slot| slot.task.as_ref().is_some_and(is_wanted))?;
        Some(TaskId { slot: slot as u32, generation: self.slots[slot].generation })
    }

    /// Returns the step that polling a task would begin, or `None` if the task no longer exists.
    pub fn next_step(&mut self, id: TaskId) -> Option<SimStep> {
        self.get(id).map(|task| SimStep::new(task.host, task.thread, task.name))
    }

    /// Takes a task's future out of the slab for polling.
    pub fn take(&mut self, id: TaskId) -> Option<(BoxFuture<'static, ()>, Waker)> {
        let task = self.get(id)?;
        task.queued = false;
        let future = task.future.take()?;
        Some((future, task.waker.clone()))
    }

    /// Stores a pending future again after polling. Returns the future if its task was removed in the
    /// meantime.
    pub fn put_back(&mut self, id: TaskId, future: BoxFuture<'static, ()>) -> Removed {
        match self.get(id) {
            Some(task) => {
                task.future = Some(future);
                None
            }
            None => Some(future),
        }
    }

    pub fn remove(&mut self, id: TaskId) -> Removed {
        let slot = self.slots.get_mut(id.slot as usize).filter(|s| s.generation == id.generation)?;
        let task = slot.task.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(id.slot);
        task.future
    }

    /// Removes all tasks of a machine and returns their futures.
    pub fn remove_host(&mut self, host: MachineId) -> Vec<Removed> {
        let ids: Vec<TaskId> = (0..)
            .zip(&self.slots)
            .filter(|(_, slot)| slot.task.as_ref().is_some_and(|task| task.host == host))
            .map(|(index, slot)| TaskId { slot: index, generation: slot.generation })
            .collect();
        ids.into_iter().map(|id| self.remove(id)).collect()
    }

    /// Removes all tasks and returns their futures.
    pub fn remove_all(&mut self) -> Vec<Removed> {
        self.free.clear();
        self.slots.drain(..).filter_map(|slot| slot.task).map(|task| task.future).collect()
    }

    /// Returns the number of tasks of a machine, by task name.
    pub fn names(&self, host: MachineId) -> std::collections::BTreeMap<&'static str, u64> {
        let mut names = std::collections::BTreeMap::new();
        for task in self.slots.iter().filter_map(|slot| slot.task.as_ref()) {
            if task.host == host {
                *names.entry(task.name).or_default() += 1;
            }
        }
        names
    }
}
