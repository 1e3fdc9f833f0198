//! Checker of liveness: a request whose consistency level the healthy nodes can meet succeeds within a bound.
//!
//! Health follows from the fault plan alone, and not from what the nodes believe of each other.

use crate::fault::{PlannedFault, SimFault};
use dunlin_check::oracle::{Rule, Violation, WriteOutcome};
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::ops::Range;

/// Time limit of a request for which enough owners are healthy. It is below a quarter of the clients' timeout, after
/// which some steps give up on a silent node even without hedging.
const WITH_OWNERS_WITHIN: Nanos = 750 * MILLISECOND;
/// Time limit of a request that needs fallbacks. It may first wait for silent nodes, to read and again to write.
const WITH_FALLBACKS_WITHIN: Nanos = 3 * SECOND;
/// Time after the end of a fault in which its nodes start and find each other.
const RECOVERY: Nanos = 5 * SECOND;
/// Time for which a node that starts without a majority waits before it serves.
const LONE_WAIT: Nanos = 10 * SECOND;
/// Time in which a node must notice that its disk hangs.
const DISK_DETECTION: Nanos = 5 * SECOND;
/// Time for which a node that has hung still appears to respond: its last response travels, and then replaces a ping.
const LAST_RESPONSE: Nanos = 50 * MILLISECOND;

/// A call that asks a replica to coordinate a write. No other replica can take the write over until it ends.
#[derive(Clone, Copy, Debug)]
pub struct ForwardedWrite {
    /// Machine that was called.
    pub replica: u32,
    /// Time of the call.
    pub sent: Nanos,
    /// Time until its response or failure; `None` if it had neither.
    pub took: Option<Nanos>,
}

/// A finished request, with the machines that could serve it.
#[derive(Clone, Debug)]
pub struct TimedRequest {
    /// The statement and its reply, for the report.
    pub description: String,
    /// Machine that received the request.
    pub coordinator: u32,
    /// Owners of the key that count towards the level.
    pub owners: Vec<u32>,
    /// The other machines of their data centre.
    pub others: Vec<u32>,
    /// Number of responses that the level needs.
    pub required: usize,
    /// Number of those responses that must come from owners rather than fallbacks.
    pub owners_required: usize,
    /// Number of machines that must store the request in their batch logs.
    pub logs_required: usize,
    /// Whether the request must find undelivered hints, and so needs one more owner for each other machine that fails.
    pub needs_hints: bool,
    /// Calls in which the request was forwarded, on the time scale of the fault plan.
    pub forwards: Vec<ForwardedWrite>,
    /// Times of the request and its response, on the scale of the fault plan.
    pub period: Range<Nanos>,
    /// Outcome; a successful read counts as acknowledged.
    pub outcome: WriteOutcome,
}

impl TimedRequest {
    /// Checks the request, and returns whether it had to succeed under these faults.
    ///
    /// # Errors
    ///
    /// Returns a violation if it had to, and failed or was late.
    pub fn check(&self, faults: &[PlannedFault]) -> Result<bool, Violation> {
        let Some(limit) = self.time_limit(faults) else { return Ok(false) };
        let took = self.period.end - self.period.start;
        let held = self.time_at_hung_replicas(faults);
        let rule = match self.outcome {
            WriteOutcome::Acknowledged(_) if took <= limit => return Ok(true),
            // Such a write can go to another replica, unless the first has left too little time for that.
            WriteOutcome::NotApplied if held <= WITH_FALLBACKS_WITHIN => Rule::FAILED_WITH_HEALTHY_NODES,
            _ if held > 0 && took <= held + limit => return Ok(false),
            WriteOutcome::NotApplied | WriteOutcome::Unknown => Rule::FAILED_WITH_HEALTHY_NODES,
            WriteOutcome::Acknowledged(_) => Rule::SLOW_WITH_HEALTHY_NODES,
        };

        let TimedRequest { description, coordinator, owners, forwards, period, .. } = self;
        let active: Vec<_> = faults.iter().filter(|fault| self.overlaps(fault)).collect();
        let message = format!(
            "{description} (on machine {coordinator} from {} to {} ms, with owners {owners:?}, \
             forwarded as {forwards:?}, under {active:?})",
            period.start / MILLISECOND,
            period.end / MILLISECOND
        );
        Err(Violation { rule, message })
    }

    /// Returns the time in which the request must succeed; `None` if it may fail.
    fn time_limit(&self, faults: &[PlannedFault]) -> Option<Nanos> {
        let faults_of = |machine: u32| {
            faults.iter().filter(move |planned| {
                (self.overlaps(planned) || self.may_wait_to_start(planned, faults))
                    && self.impairs(&planned.fault, machine)
            })
        };
        if !faults_of(self.coordinator).all(|fault| self.is_noticed_hung_disk(fault, faults)) {
            return None;
        }

        let healthy = |machines: &[u32]| {
            machines.iter().filter(|machine| faults_of(**machine).next().is_none()).count()
        };
        let owners = healthy(&self.owners);
        if owners < self.owners_required
            || owners + healthy(&self.others) < self.required.max(self.logs_required)
        {
            return None;
        }

        let impaired = self.others.len() - healthy(&self.others);
        if self.needs_hints && impaired > 0 {
            return (owners >= self.required + impaired).then_some(WITH_FALLBACKS_WITHIN);
        }
        let is_prompt = owners >= self.required && !self.may_wait_for_clocks(faults);
        Some(if is_prompt { WITH_OWNERS_WITHIN } else { WITH_FALLBACKS_WITHIN })
    }

    /// Returns whether the coordinator may have started lone, and has yet to read the clocks of its peers over a thin
    /// link. A lone node that reaches a peer waits for those readings.
    fn may_wait_for_clocks(&self, faults: &[PlannedFault]) -> bool {
        let may_have_started_lone = faults.iter().any(|crash| {
            let (SimFault::Kill { machine, lasts } | SimFault::Power { machine, lasts }) = crash.fault else {
                return false;
            };
            let lone_at = crash.at + lasts + LONE_WAIT;
            machine == self.coordinator
                && lone_at <= self.period.end
                && faults.iter().any(|other| is_in_progress(other, &(lone_at..lone_at)))
        });
        let delays_readings = |planned: &PlannedFault| {
            matches!(planned.fault, SimFault::ThinLink { .. }) && self.overlaps(planned)
        };
        may_have_started_lone && faults.iter().any(delays_readings)
    }

    /// Returns whether a fault of the coordinator is a hung disk that it has had time to notice. Any other fault of
    /// that machine may have kept it from starting or from noticing.
    fn is_noticed_hung_disk(&self, hang: &PlannedFault, faults: &[PlannedFault]) -> bool {
        let is_earlier = |other: &&PlannedFault| {
            other.at <= self.period.end && self.impairs(&other.fault, self.coordinator)
        };
        matches!(hang.fault, SimFault::HungDisk { .. })
            && hang.at + DISK_DETECTION <= self.period.start
            && faults.iter().filter(is_earlier).count() == 1
    }

    /// Returns the time for which the request waited for replicas that hung with the forwarded write.
    fn time_at_hung_replicas(&self, faults: &[PlannedFault]) -> Nanos {
        let held = |write: &ForwardedWrite| {
            let end = write.took.map_or(self.period.end, |took| write.sent + took);
            let has_hung =
                faults.iter().any(|fault| self.hangs_unnoticed(fault, write.replica, write.sent..end));
            has_hung.then_some(end - write.sent)
        };
        self.forwards.iter().filter_map(held).sum()
    }

    /// Returns whether a fault makes a replica hang during a call, and began too late for this request to avoid it.
    fn hangs_unnoticed(&self, planned: &PlannedFault, replica: u32, call: Range<Nanos>) -> bool {
        if planned.at > call.end || !self.overlaps(planned) || !self.impairs(&planned.fault, replica) {
            return false;
        }

        let noticeable_at = match planned.fault {
            SimFault::Stutter { paused, running, lasts, .. } => {
                let cycle = paused + running;
                // The pause in which the write was sent, or else the next one.
                let number = (call.start + running).saturating_sub(planned.at) / cycle;
                let pause = planned.at + number * cycle;
                if pause > call.end.min(planned.at + lasts) {
                    return false;
                }
                pause + LAST_RESPONSE
            }
            SimFault::HungDisk { .. } => planned.at + DISK_DETECTION,
            // The queue of the link can fill at any time after a ping has passed.
            SimFault::ThinLink { .. } => return true,
            // The replica still reaches every healthy node.
            SimFault::Cut { a, b, .. } if ![a, b].contains(&self.coordinator) => return false,
            _ => planned.at + LAST_RESPONSE,
        };
        self.period.start <= noticeable_at
    }

    /// Returns whether a node has restarted after `crash`, and another fault may still keep it from a majority.
    fn may_wait_to_start(&self, crash: &PlannedFault, faults: &[PlannedFault]) -> bool {
        let (SimFault::Kill { machine, lasts } | SimFault::Power { machine, lasts }) = crash.fault else {
            return false;
        };
        let restart = crash.at + lasts;

        // The wait counts only while the process runs, and begins only once the disk works.
        let delays = faults.iter().filter_map(|other| match other.fault {
            SimFault::Pause { machine: target, lasts }
            | SimFault::Stutter { machine: target, lasts, .. }
            | SimFault::HungDisk { machine: target, lasts }
                if target == machine =>
            {
                Some(other.at + lasts)
            }
            _ => None,
        });
        let waits_from = delays.fold(restart, Nanos::max);
        (restart..waits_from + LONE_WAIT + RECOVERY).contains(&self.period.start)
            && faults.iter().any(|other| self.overlaps(other))
    }

    /// Returns whether a fault, or the recovery from it, was in progress during the request.
    fn overlaps(&self, planned: &PlannedFault) -> bool {
        is_in_progress(planned, &self.period)
    }

    /// Returns whether a fault keeps a machine from serving this request. An unlisted kind impairs all machines.
    fn impairs(&self, fault: &SimFault, target: u32) -> bool {
        match *fault {
            SimFault::Kill { machine, .. }
            | SimFault::Power { machine, .. }
            | SimFault::Pause { machine, .. }
            | SimFault::Stutter { machine, .. }
            | SimFault::HungDisk { machine, .. } => machine == target,
            SimFault::Split { group, .. } | SimFault::ThinLink { group, .. } => {
                group >> target & 1 != group >> self.coordinator & 1
            }
            SimFault::Cut { a, b, .. } => target != self.coordinator && [a, b].contains(&target),
            _ => true,
        }
    }
}

/// Returns whether a fault, or the recovery from it, was in progress during `period` or at its end.
fn is_in_progress(planned: &PlannedFault, period: &Range<Nanos>) -> bool {
    let lasts = match planned.fault {
        SimFault::Kill { lasts, .. }
        | SimFault::Power { lasts, .. }
        | SimFault::Pause { lasts, .. }
        | SimFault::Stutter { lasts, .. }
        | SimFault::HungDisk { lasts, .. }
        | SimFault::Split { lasts, .. }
        | SimFault::ThinLink { lasts, .. }
        | SimFault::Cut { lasts, .. } => lasts,
        _ => Nanos::MAX,
    };
    planned.at <= period.end && period.start <= (planned.at + RECOVERY).saturating_add(lasts)
}
