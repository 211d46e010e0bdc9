//! Revocations that the stream has delivered, and that must take effect even while the store cannot record them.
//!
//! The version of the policies and the freezes are never stored, because each snapshot of the stream has them.
use crate::{Attempt, Reason, StaleCause};
use ringfence_protocol::{ApprovalId, Fence, LeaseId, api::Freeze, claims::GrantPayload};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{PoisonError, RwLock},
};

#[derive(Debug, Default)]
struct Revocations {
    leases: BTreeMap<LeaseId, Fence>,
    approvals: BTreeSet<ApprovalId>,
    policy: u64,
    freezes: Vec<Freeze>,
}

impl Revocations {
    /// A grant from after a freeze began says itself whether that stops it, even if the stream is behind.
    fn freeze_reason(&self, grant: &GrantPayload) -> Option<String> {
        let written = || grant.base.scopes.iter().filter(|entry| entry.m.may_write()).map(|entry| &entry.s);
        let announced = self.freezes.iter().find(|it| it.number > grant.last_freeze && it.stops(written()));
        grant.frozen.as_ref().or_else(|| announced.map(|freeze| &freeze.reason)).map(ToString::to_string)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Unstored(RwLock<Revocations>);

impl Unstored {
    pub(crate) fn rejection(&self, attempt: &Attempt) -> Option<Reason> {
        let (known, grant) = (self.0.read().unwrap_or_else(PoisonError::into_inner), attempt.grant.claims());
        if let Some(&fence) = known.leases.get(&grant.lease) {
            return Some(Reason::StaleFence { fence: grant.fence, newer: StaleCause::End { fence } });
        }
        if let Some(reason) = known.freeze_reason(&attempt.grant.0) {
            return Some(Reason::Frozen { reason });
        }
        if attempt.grant.0.policy < known.policy {
            return Some(Reason::OutdatedPolicy);
        }
        known
            .approvals
            .contains(&attempt.approval.as_ref()?.payload.approval?)
            .then_some(Reason::ApprovalWithdrawn)
    }

    /// Takes the latest version of the policies, and the freezes, from `events`.
    pub(crate) fn note_policy(&self, events: &[ringfence_protocol::api::TargetEvent]) {
        for event in events {
            if let ringfence_protocol::api::TargetEvent::Policy(change) = event {
                let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
                (known.policy, known.freezes) = (change.policy, change.freezes.clone());
            }
        }
    }

    /// Adds the revocations among `events`, or removes them once they are stored.
    #[cfg(feature = "cluster-no-provider")]
    pub(crate) fn update(&self, events: &[ringfence_protocol::api::TargetEvent], are_stored: bool) {
        use ringfence_protocol::api::TargetEvent;
        /// Limits the memory that a long outage of the store can take. The oldest IDs are evicted first.
        const MAX_ENTRIES: usize = 500_000;
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        for event in events {
            if let TargetEvent::Fence(event) = event
                && let Some(fence) = crate::fence::events::unclean_end(event)
            {
                if are_stored {
                    known.leases.remove(&event.lease);
                } else if known.leases.insert(event.lease, fence).is_none()
                    && known.leases.len() > MAX_ENTRIES
                {
                    known.leases.pop_first();
                }
            } else if let TargetEvent::Withdrawal(event) = event {
                if are_stored {
                    known.approvals.remove(&event.withdrawn);
                } else if known.approvals.insert(event.withdrawn) && known.approvals.len() > MAX_ENTRIES {
                    known.approvals.pop_first();
                }
            }
        }
    }
}
