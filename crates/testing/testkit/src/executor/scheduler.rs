//! The event loop, and preemption, which runs the same loop inside a suspended step.

use super::step::{CONTROL_THREAD, DRIVER, MachineId, SimStep, SimThread};
use super::task::TaskId;
use super::{CURRENT_POLL, ProcessExit, SimEvent, SimWorld, WorldState};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::time::Nanos;
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Maximum number of polls at one instant before the run counts as livelocked.
const POLLS_AT_ONCE_MAX: u64 = 300_000;
/// Maximum number of steps that are suspended at the same time, on all machines together.
const SUSPENDED_MAX: usize = 3;
/// Maximum number of polls and events during one preemption. A task that yields until the suspended step has
/// continued therefore causes no livelock.
const PREEMPTION_ROUNDS_MAX: u32 = 1000;

/// Reason why [`SimWorld::run`] returned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SimStopReason {
    /// The caller's completion condition was met.
    Done,
    /// The virtual time limit was reached.
    TimeUp,
    /// No task is ready and no event is scheduled.
    Dead,
    /// Livelock: tasks keep waking each other without virtual time advancing.
    Spinning,
}

/// Waker of the future that [`SimWorld::block_on`] polls.
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl SimWorld {
    /// Runs the simulation until `future` completes, and returns its output. The future belongs to no machine, and
    /// is polled only while no task is ready. Tasks that are still running continue with the next call.
    ///
    /// # Panics
    ///
    /// Panics on a deadlock or a livelock, or if a process aborts.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let is_woken = Arc::new(WakeFlag(AtomicBool::new(false)));
        let waker = Waker::from(is_woken.clone());
        let mut future = std::pin::pin!(future);
        loop {
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            let aborting = self.core.lock().hosts.iter().find_map(|host| host.pending_exit.clone());
            assert_eq!(aborting, None, "a process aborted");
            if let Poll::Ready(output) = polled {
                return output;
            }
            let has_exit = || !self.exits.lock().is_empty();
            let stopped = self.run(Nanos::MAX, || is_woken.0.swap(false, Ordering::Relaxed) || has_exit());
            assert_eq!(self.exits.lock().pop_front(), None, "a process aborted");
            assert_eq!(stopped, SimStopReason::Done, "the future cannot complete");
        }
    }

    /// Runs `other_worker` when any task next reaches the preemption point `point`.
    pub fn preempt_at(&self, point: &'static str, other_worker: impl FnOnce() + Send + 'static) {
        self.core.lock().scripted_preemption = Some((point, Box::new(other_worker)));
    }

    /// Runs the simulation until `done` returns `true` or virtual time reaches `until`. `done` is evaluated
    /// whenever no task is ready.
    pub fn run(&self, until: Nanos, mut done: impl FnMut() -> bool) -> SimStopReason {
        loop {
            if !self.run_ready() {
                return SimStopReason::Spinning;
            }
            if done() {
                return SimStopReason::Done;
            }
            let mut core = self.core.lock();
            if core.schedule.is_empty() {
                return SimStopReason::Dead;
            }
            let Some(event) = core.next_event(until) else { return SimStopReason::TimeUp };
            drop(core);
            self.handle_event(event);
        }
    }

    /// Sometimes suspends the running step of `host` for a random time, as an operating system suspends a
    /// thread. Meanwhile the node's other threads, the other nodes, the network and the clients continue. The
    /// step resumes early if a fault is due or its process is about to exit.
    pub fn preempt(&self, host: MachineId, point: &'static str) {
        let mut core = self.core.lock();
        if let Some((_, other_worker)) = core.scripted_preemption.take_if(|(name, _)| *name == point) {
            drop(core);
            return other_worker();
        }
        let Some(until) = core.suspend(host, point) else { return };
        let polls_before = core.hosts[host.0 as usize].polls;
        drop(core);
        let mut held = Vec::new();
        for _ in 0..PREEMPTION_ROUNDS_MAX {
            if self.core.lock().must_resume(until) {
                break;
            }
            if self.poll_next(&mut held).is_none() {
                let Some(event) = self.core.lock().next_event(until) else { break };
                self.handle_event(event);
            }
        }
        let mut core = self.core.lock();
        core.ready.append(&mut held);
        let is_interleaved = core.hosts[host.0 as usize].polls > polls_before;
        core.delays.points.entry(point).or_default().interleaved += u64::from(is_interleaved);
        if let Some(step) = core.steps.last_mut() {
            step.suspended_at = None;
        }
        CURRENT_POLL.set((core.now, host.0));
    }

    /// Describes the steps in progress, the outermost first. All but the last are suspended.
    pub fn steps_in_progress(&self) -> Vec<String> {
        let describe = |SimStep { host, thread, name, suspended_at, .. }: &SimStep| {
            let state = suspended_at.map_or("running".to_owned(), |point| format!("suspended at {point:?}"));
            format!("task {name:?} of n{} on {thread:?} is {state}", host.0)
        };
        self.core.lock().steps.iter().map(describe).collect()
    }

    fn handle_event(&self, event: SimEvent) {
        match event {
            SimEvent::Timer(id) => {
                let waker = self.core.lock().timers.fire(id);
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
            SimEvent::Start(id) => self.woken.lock().push(id),
            SimEvent::Release(host) => {
                let core = &mut *self.core.lock();
                let host = &mut core.hosts[host.0 as usize];
                host.release_scheduled = false;
                core.ready.append(&mut host.waiting);
            }
            SimEvent::Control(callback) | SimEvent::Delivery(callback) => callback(),
        }
    }

    /// Polls ready tasks in random order until none is left at this instant. Returns `false` on a livelock.
    fn run_ready(&self) -> bool {
        for round in 0..POLLS_AT_ONCE_MAX {
            let Some(name) = self.poll_next(&mut Vec::new()) else { return true };
            // Log the last few polls before giving up, to identify the livelocked tasks.
            if round + 10 > POLLS_AT_ONCE_MAX {
                tracing::error!(task = name, "livelock: task keeps waking without virtual time advancing");
            }
        }
        false
    }

    /// Polls a random ready task and returns its name, or `None` if no task can run. Moves ready tasks that
    /// must wait for a suspended step to `held`.
    fn poll_next(&self, held: &mut Vec<TaskId>) -> Option<&'static str> {
        let mut core = self.core.lock();
        let WorldState { ready, tasks, .. } = &mut *core;
        ready.extend(self.woken.lock().drain(..).filter(|id| tasks.queue(*id)));
        let (id, step, mut future, waker) = core.take_ready(held)?;
        let now = core.now;
        core.polls += 1;
        core.hosts[step.host.0 as usize].polls += 1;
        core.trace.mix(&[now, id.to_bits(), u64::from(step.host.0)]);
        core.steps.push(step);
        drop(core);
        CURRENT_POLL.set((now, step.host.0));
        tracing::trace!(task = step.name, thread = ?step.thread, "poll");
        let is_done = future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
        let mut core = self.core.lock();
        let removed = if is_done {
            core.tasks.remove(id);
            Some(future)
        } else {
            core.tasks.put_back(id, future)
        };
        drop(core);
        // Destructors are part of the step.
        drop(removed);
        self.end_step(step.host);
        Some(step.name)
    }

    /// Ends the running step. Also ends its process, if that has requested an exit and has no suspended step.
    fn end_step(&self, host: MachineId) {
        let mut core = self.core.lock();
        core.steps.pop();
        if core.steps.iter().any(|step| step.host == host) {
            return;
        }
        let Some(reason) = core.hosts[host.0 as usize].pending_exit.take() else { return };
        drop(core);
        self.end_process(host);
        self.exits.lock().push_back(ProcessExit { host, reason });
        self.exit_notifier.notify_one();
    }
}

impl WorldState {
    /// Removes the next event and advances the time to it. If none is due by `until`, advances the time to
    /// `until` instead. A control event is left in place while a step is suspended.
    fn next_event(&mut self, until: Nanos) -> Option<SimEvent> {
        let Some(Reverse(next)) = self.schedule.peek().filter(|Reverse(next)| next.at <= until) else {
            self.now = self.now.max(until);
            return None;
        };
        if matches!(next.event, SimEvent::Control(_)) && !self.steps.is_empty() {
            return None;
        }
        let Reverse(next) = self.schedule.pop()?;
        self.now = next.at;
        Some(next.event)
    }

    /// Removes a random task that can run from the ready ones, and takes its future.
    fn take_ready(
        &mut self,
        held: &mut Vec<TaskId>,
    ) -> Option<(TaskId, SimStep, BoxFuture<'static, ()>, Waker)> {
        while !self.ready.is_empty() {
            let id = if self.is_scripted {
                self.ready.remove(0)
            } else {
                self.ready.swap_remove(self.order.below(self.ready.len() as u64) as usize)
            };
            let Some(step) = self.tasks.next_step(id) else { continue };
            if self.steps.iter().any(|suspended| must_wait_for(&step, suspended)) {
                held.push(id);
            } else if !self.defer_if_blocked(&step, id)
                && let Some((future, waker)) = self.tasks.take(id)
            {
                return Some((id, step, future, waker));
            }
        }
        None
    }

    /// Defers a task if its machine is paused or busy, or if it needs a hung disk, and returns whether it did.
    /// Otherwise a step of a worker marks the machine busy for the simulated duration of one poll.
    fn defer_if_blocked(&mut self, step: &SimStep, id: TaskId) -> bool {
        let now = self.now;
        let machine = &mut self.hosts[step.host.0 as usize];
        if let (SimThread::Blocking, Some(waiting)) = (step.thread, &mut machine.waiting_for_disk) {
            waiting.push(id);
            return true;
        }
        if machine.blocked_until > now {
            machine.waiting.push(id);
            let until = machine.blocked_until;
            if !std::mem::replace(&mut machine.release_scheduled, true) {
                self.schedule_event(until, SimEvent::Release(step.host));
            }
            return true;
        }
        if machine.poll_cost > 0 && step.thread != SimThread::Blocking {
            machine.blocked_until = now + machine.poll_cost;
        }
        false
    }

    /// Decides whether to suspend the running step of `host` at `point`. Returns the time until which it is.
    fn suspend(&mut self, host: MachineId, point: &'static str) -> Option<Nanos> {
        let has_room = !self.is_scripted && self.steps.len() <= SUSPENDED_MAX;
        let step = self.steps.last_mut()?;
        if step.host != host || !step.is_preemptible || step.suspended_at.is_some() || !has_room {
            return None;
        }
        let duration = self.delays.preemption(point, self.buggify_on)?;
        step.suspended_at = Some(point);
        Some(self.now.saturating_add(duration))
    }

    /// Returns whether the step that is suspended until `until` must resume. The suspended steps of an
    /// exiting process end before anything else runs.
    fn must_resume(&self, until: Nanos) -> bool {
        let is_exiting = |step: &SimStep| self.hosts[step.host.0 as usize].pending_exit.is_some();
        self.now > until || self.steps.iter().any(is_exiting)
    }
}

/// Returns whether `step` cannot begin until the `suspended` one has ended.
fn must_wait_for(step: &SimStep, suspended: &SimStep) -> bool {
    let thread = (step.host, step.thread);
    thread == (DRIVER, CONTROL_THREAD)
        || (thread == (suspended.host, suspended.thread) && step.thread != SimThread::Blocking)
}
