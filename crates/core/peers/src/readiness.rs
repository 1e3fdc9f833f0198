//! Node readiness: the single list of reasons why this node is not serving, consulted by every component
//! (invariant L8).

use dunlin_types::NotReadyReason;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use tokio::sync::Notify;

/// Readiness of this node to serve requests. The component that detects a [`NotReadyReason`] sets it and
/// later clears it. Client statements, forwarded writes, health checks, admin endpoints, metrics and gossip
/// all consult this state.
#[derive(Debug, Default)]
pub struct Readiness {
    /// Bit set of the current [`NotReadyReason`]s, for a lock-free check on every statement.
    reason_bits: AtomicU8,
    reasons: Mutex<BTreeMap<NotReadyReason, String>>,
    changed: Notify,
}

impl Readiness {
    /// Marks the node as not ready for a reason. `detail` tells the operator what is wrong and what to do;
    /// calling again updates it.
    pub fn set_not_ready(&self, reason: NotReadyReason, detail: impl Into<String>) {
        let mut reasons = self.reasons.lock();
        if reasons.insert(reason, detail.into()).is_none() {
            self.reason_bits.fetch_or(bit(reason), Ordering::AcqRel);
            self.changed.notify_one();
        }
    }

    /// Removes `reason` from the reasons why this node is not ready, if it is set.
    pub fn clear(&self, reason: NotReadyReason) {
        if self.reason_bits.load(Ordering::Acquire) & bit(reason) == 0 {
            return;
        }
        let mut reasons = self.reasons.lock();
        if reasons.remove(&reason).is_some() {
            self.reason_bits.fetch_and(!bit(reason), Ordering::AcqRel);
            self.changed.notify_one();
        }
    }

    /// Returns the most severe reason why this node cannot serve clients, if any. Reasons that only affect
    /// local writes are excluded, because the store enforces those.
    #[inline]
    pub fn not_ready_reason(&self) -> Option<NotReadyReason> {
        match self.reason_bits.load(Ordering::Acquire) {
            0 => None,
            bits => NotReadyReason::ALL.into_iter().find(|o| bits & bit(*o) != 0 && !o.affects_only_writes()),
        }
    }

    /// Returns all reasons why this node is not ready, most severe first, each with its explanation for the
    /// operator.
    pub fn reasons(&self) -> BTreeMap<NotReadyReason, String> {
        self.reasons.lock().clone()
    }

    /// Returns all reasons why this node is not ready as one line, or `None` if it serves and accepts writes.
    pub fn summary(&self) -> Option<String> {
        let lines: Vec<String> = self
            .reasons
            .lock()
            .iter()
            .map(|(reason, detail)| format!("{}: {detail}", reason.name()))
            .collect();
        (!lines.is_empty()).then(|| lines.join("; "))
    }

    /// Waits until a [`NotReadyReason`] has been set or cleared since the previous call returned. Supports a
    /// single caller. Cancel-safe.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}

fn bit(reason: NotReadyReason) -> u8 {
    1 << reason as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_ready_only_when_all_reasons_are_cleared() {
        let readiness = Readiness::default();
        readiness.set_not_ready(NotReadyReason::DiskFull, "97 % are used");
        assert_eq!(readiness.not_ready_reason(), None, "other replicas take the writes");
        readiness.set_not_ready(NotReadyReason::Starting, "n2 is missing");
        readiness.set_not_ready(NotReadyReason::Starting, "n2 and n3 are missing");
        assert_eq!(readiness.not_ready_reason(), Some(NotReadyReason::Starting));
        let reasons: Vec<_> = readiness.reasons().into_iter().collect();
        let expected = [
            (NotReadyReason::Starting, "n2 and n3 are missing"),
            (NotReadyReason::DiskFull, "97 % are used"),
        ];
        assert_eq!(reasons, expected.map(|(reason, detail)| (reason, detail.to_owned())));
        assert_eq!(readiness.summary().unwrap(), "starting: n2 and n3 are missing; disk_full: 97 % are used");
        readiness.clear(NotReadyReason::Starting);
        readiness.clear(NotReadyReason::DiskFull);
        assert_eq!(readiness.summary(), None);
    }

    #[test]
    fn reason_names_round_trip() {
        assert!(NotReadyReason::ALL.is_sorted());
        for reason in NotReadyReason::ALL {
            assert_eq!(NotReadyReason::from_name(reason.name()), Some(reason));
        }
    }
}
