//! Blocking work in virtual time, and the check that no worker waits for the disk.

use super::step::{MachineId, SimStep, SimThread};
use super::{SimEvent, SimWorld};
use dunlin_types::runtime::BoxFuture;
use std::sync::Arc;
use tokio::sync::oneshot;

impl SimWorld {
    /// Runs `work` on a thread of its own after a random delay, unless the machine's process ends first. The
    /// returned future completes after a further delay, or when the work is discarded. Dropping the future
    /// does not cancel the work.
    pub fn run_blocking(
        self: &Arc<Self>,
        host: MachineId,
        work: Box<dyn FnOnce() + Send>,
    ) -> BoxFuture<'static, ()> {
        let (done, is_done) = oneshot::channel();
        let mut core = self.core.lock();
        let allows_long = core.buggify_on;
        let [before, after] =
            [(); 2].map(|()| if core.is_scripted { 0 } else { core.delays.blocking(allows_long) });
        let world = self.clone();
        let task = async move {
            work();
            world.deliver_after(after, move || _ = done.send(()));
        };
        let id = core.tasks.insert(host, SimThread::Blocking, "blocking work", Box::pin(task), &self.woken);
        let at = core.now.saturating_add(before);
        core.schedule_event(at, SimEvent::Start(id));
        Box::pin(async move { _ = is_done.await })
    }

    /// Keeps all blocking work of a machine from starting, also that of later processes. Its workers continue.
    pub fn hang_disk(&self, host: MachineId) {
        self.core.lock().hosts[host.0 as usize].waiting_for_disk.get_or_insert_default();
    }

    /// Reverts [`SimWorld::hang_disk`].
    pub fn resume_disk(&self, host: MachineId) {
        let mut core = self.core.lock();
        let waiting = core.hosts[host.0 as usize].waiting_for_disk.take();
        core.ready.extend(waiting.into_iter().flatten());
    }

    /// Returns the name of the running task if it is on a worker of `host`, where it must not wait for the
    /// disk.
    pub fn task_on_worker(&self, host: MachineId) -> Option<&'static str> {
        let core = self.core.lock();
        let step = core.steps.last()?;
        (step.host == host && step.suspended_at.is_none() && !step.may_wait).then_some(step.name)
    }

    /// Runs `work` as a part of the current step that may wait for the disk and is never preempted: the start
    /// of a node, its last work before it aborts, or the simulator's inspection of it.
    pub fn exempt<T>(&self, work: impl FnOnce() -> T) -> T {
        self.with_step(|step| SimStep { may_wait: true, is_preemptible: false, ..step }, work)
    }
}
