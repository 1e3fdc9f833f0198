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
/// Time for which a node that has stopped responding may still be sent forwarded writes.
const SILENCE_DETECTION: Nanos = 500 * MILLISECOND;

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
    /// Replicas to which the request may be forwarded, after which no other replica can take it over.
    pub forwarded_to: Vec<u32>,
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
        let rule = match self.outcome {
            WriteOutcome::Acknowledged(_) if self.period.end - self.period.start <= limit => return Ok(true),
            WriteOutcome::NotApplied => Rule::FAILED_WITH_HEALTHY_NODES,
            _ if faults.iter().any(|fault| self.may_have_been_forwarded_into(fault)) => return Ok(false),
            WriteOutcome::Unknown => Rule::FAILED_WITH_HEALTHY_NODES,
            WriteOutcome::Acknowledged(_) => Rule::SLOW_WITH_HEALTHY_NODES,
        };

        let TimedRequest { description, coordinator, owners, period, .. } = self;
        let active: Vec<_> = faults.iter().filter(|fault| self.overlaps(fault)).collect();
        let message = format!(
            "{description} (on machine {coordinator} from {} to {} ms, with owners {owners:?}, under {active:?})",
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
        Some(if owners >= self.required { WITH_OWNERS_WITHIN } else { WITH_FALLBACKS_WITHIN })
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

    /// Returns whether a replica may have taken the write before its fault could be known.
    fn may_have_been_forwarded_into(&self, planned: &PlannedFault) -> bool {
        let unknown_for = match planned.fault {
            SimFault::HungDisk { .. } => DISK_DETECTION,
            // Such a node responds at one moment, and is silent at the next.
            SimFault::Stutter { .. } | SimFault::ThinLink { .. } => Nanos::MAX,
            // The coordinator learns of the links of other nodes by gossip.
            SimFault::Cut { a, b, .. } if a != self.coordinator && b != self.coordinator => Nanos::MAX,
            _ => SILENCE_DETECTION,
        };
        self.overlaps(planned)
            && self.period.start <= planned.at.saturating_add(unknown_for)
            && self.forwarded_to.iter().any(|replica| self.impairs(&planned.fault, *replica))
    }

    /// Returns whether a node has restarted after `crash`, and another fault may still keep it from a majority.
    fn may_wait_to_start(&self, crash: &PlannedFault, faults: &[PlannedFault]) -> bool {
        let (SimFault::Kill { lasts, .. } | SimFault::Power { lasts, .. }) = crash.fault else {
            return false;
        };
        let restart = crash.at + lasts;
        (restart..restart + LONE_WAIT + RECOVERY).contains(&self.period.start)
            && faults.iter().any(|other| other.at <= restart + RECOVERY && self.overlaps(other))
    }

    /// Returns whether a fault, or the recovery from it, was in progress during the request.
    fn overlaps(&self, planned: &PlannedFault) -> bool {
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
        planned.at <= self.period.end && self.period.start <= (planned.at + RECOVERY).saturating_add(lasts)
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
