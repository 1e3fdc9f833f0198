//! Machines, the threads of their processes, and the steps that are in progress on them.

/// Identifier of a simulated machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct MachineId(pub u32);

/// Machine that runs the test's own tasks; no fault is injected into it.
pub const DRIVER: MachineId = MachineId(0);

/// Thread of a simulated process on which a task runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SimThread {
    /// The worker with this index. It runs one step at a time, and must not wait for the disk.
    Worker(usize),
    /// A thread of its own, for one piece of blocking work.
    Blocking,
}

/// Thread of the driver's machine that injects faults and inspects the nodes. It may end a process, so it
/// runs only while no step is suspended.
pub(super) const CONTROL_THREAD: SimThread = SimThread::Worker(0);
/// Thread of the driver's machine that runs the clients.
pub(super) const CLIENT_THREAD: SimThread = SimThread::Worker(1);

/// Step in progress: one poll of a task, which is either running or suspended at a preemption point.
#[derive(Clone, Copy, Debug)]
pub(super) struct SimStep {
    pub host: MachineId,
    pub thread: SimThread,
    /// Name of the task.
    pub name: &'static str,
    /// Preemption point at which the step is suspended, if it is.
    pub suspended_at: Option<&'static str>,
    /// Whether the step may be suspended at a preemption point.
    pub is_preemptible: bool,
    /// Whether the step may wait for the disk.
    pub may_wait: bool,
}

impl SimStep {
    /// Creates a running step of the named task.
    pub fn new(host: MachineId, thread: SimThread, name: &'static str) -> SimStep {
        let may_wait = thread == SimThread::Blocking;
        SimStep { host, thread, name, suspended_at: None, is_preemptible: true, may_wait }
    }
}
