//! Events for the watch and fence streams, and the fence stream's initial snapshot.
use crate::{
    access::Subject,
    job::state::private_scopes::requested_entries,
    lease::lessor::records::LeaseRecord,
    outcome::{Event, Refusal, WaitEnd},
    permission::Permission,
    state::State,
};
use alloc::vec::Vec;
use core::ops::Bound;
use ringfence_protocol::{
    LeaseId, ResourceId, Scope, Tenant, Timestamp,
    api::{FenceEvent, Happening, LeftQueueBecause, WatchEvent, WriteSetEntry},
};

impl Event {
    /// Returns the only tenant that may see this event.
    #[must_use]
    pub const fn tenant(&self) -> &Tenant {
        match self {
            Self::Granted { tenant, .. }
            | Self::Queued { tenant, .. }
            | Self::LeftQueue { tenant, .. }
            | Self::Ended { tenant, .. }
            | Self::RunOver { tenant, .. }
            | Self::Operation { tenant, .. }
            | Self::Approval { tenant, .. }
            | Self::Job { tenant, .. }
            | Self::PoliciesChanged { tenant, .. }
            | Self::Withdrawn { tenant, .. } => tenant,
        }
    }

    /// Returns the write set of a lease event, or an empty slice for other events. The leases of an ended run
    /// emit their own events.
    #[must_use]
    pub fn write_set(&self) -> &[WriteSetEntry] {
        match self {
            Self::Granted { write_set, .. }
            | Self::Queued { write_set, .. }
            | Self::LeftQueue { write_set, .. }
            | Self::Ended { write_set, .. } => write_set,
            Self::RunOver { .. }
            | Self::Job { .. }
            | Self::PoliciesChanged { .. }
            | Self::Withdrawn { .. }
            | Self::Operation { .. }
            | Self::Approval { .. } => &[],
        }
    }

    /// Returns the resources of an operation or approval event.
    #[must_use]
    pub fn resources(&self) -> &[ResourceId] {
        match self {
            Self::Operation { resources, .. } | Self::Approval { resources, .. } => resources,
            Self::Granted { .. }
            | Self::Queued { .. }
            | Self::LeftQueue { .. }
            | Self::Ended { .. }
            | Self::RunOver { .. }
            | Self::Job { .. }
            | Self::PoliciesChanged { .. }
            | Self::Withdrawn { .. } => &[],
        }
    }

    /// Returns whether the event's resources or write set overlap `scope`.
    #[must_use]
    pub fn overlaps(&self, scope: &Scope) -> bool {
        self.resources().iter().any(|resource| scope.covers(resource))
            || self.write_set().iter().any(|entry| entry.scope.overlaps(scope))
    }

    /// Converts a lease grant or end to a fence stream event.
    #[must_use]
    pub fn for_targets(&self) -> Option<FenceEvent> {
        let (lease, fence, write_set, ended, end_fence) = match self {
            Self::Granted { lease, fence, write_set, .. } => (lease, fence, write_set, None, None),
            Self::Ended { lease, fence, write_set, reason, end_fence, .. } => {
                (lease, fence, write_set, Some(*reason), *end_fence)
            }
            Self::Queued { .. }
            | Self::LeftQueue { .. }
            | Self::RunOver { .. }
            | Self::Job { .. }
            | Self::PoliciesChanged { .. }
            | Self::Withdrawn { .. }
            | Self::Operation { .. }
            | Self::Approval { .. } => return None,
        };
        let scopes = FenceEvent::scopes_of(write_set);
        Some(FenceEvent { lease: *lease, fence: *fence, scopes, ended, end_fence })
    }

    /// Converts the event to a watch stream event.
    #[must_use]
    pub fn for_watchers(&self, at: Timestamp) -> WatchEvent {
        WatchEvent { at, what: self.watch_payload() }
    }

    fn watch_payload(&self) -> Happening {
        let write_set = requested_entries(self.write_set()).to_vec();
        match self {
            Self::Granted { lease, run, fence, .. } => {
                Happening::Granted { lease: *lease, run: *run, fence: *fence, write_set }
            }
            Self::Queued { lease, run, .. } => Happening::Queued { lease: *lease, run: *run, write_set },
            Self::LeftQueue { lease, run, why, .. } => {
                Happening::LeftQueue { lease: *lease, run: *run, write_set, why: why.into() }
            }
            Self::Ended { lease, run, fence, reason, end_fence, note, .. } => Happening::Ended {
                lease: *lease,
                run: *run,
                fence: *fence,
                write_set,
                reason: *reason,
                end_fence: *end_fence,
                note: note.clone(),
            },
            Self::Job { .. } | Self::PoliciesChanged { .. } | Self::Withdrawn { .. } => Happening::Other,
            Self::RunOver { run, state, .. } => Happening::RunOver { run: *run, state: *state },
            Self::Operation { operation, run, resources, action, from, to, .. } => Happening::Operation {
                operation: *operation,
                run: *run,
                resources: resources.to_vec(),
                action: action.clone(),
                from: *from,
                to: *to,
            },
            Self::Approval { approval, operation, resources, state, .. } => Happening::Approval {
                approval: *approval,
                operation: *operation,
                resources: resources.to_vec(),
                state: *state,
                // The stream handler fills this in.
                to_decide: None,
            },
        }
    }
}

impl From<&WaitEnd> for LeftQueueBecause {
    fn from(why: &WaitEnd) -> Self {
        match why {
            WaitEnd::TimedOut => Self::TimedOut,
            // Released clients cannot decode a further value.
            WaitEnd::Canceled | WaitEnd::Forbidden | WaitEnd::Deadlock => Self::Canceled,
            WaitEnd::Abandoned => Self::Abandoned,
            WaitEnd::RunEnded => Self::RunEnded,
        }
    }
}

/// A page of the fence stream's initial snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FencePage {
    /// Leases in ID order.
    pub fences: Vec<FenceEvent>,
    /// The cursor for the next page; `None` on the last page.
    pub next: Option<LeaseId>,
}

impl State {
    /// Returns a page of the tenant's held and retained ended leases. Ended leases matter while a write under
    /// an older grant may be in flight.
    ///
    /// At most `limit` leases are scanned, so that a large read does not block other work. The state can
    /// change between pages. A reader loses nothing if it then replays all events *after the log index of the
    /// first page*, because high-water marks only increase.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_fences(
        &self,
        subject: &Subject,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<FencePage, Refusal> {
        subject.require_permission(Permission::FollowFences)?;
        let Some(record) = self.lessor.tenant(subject.tenant()?) else {
            return Ok(FencePage::default());
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut leases = record.leases.range((from, Bound::Unbounded));
        let page: Vec<_> = leases.by_ref().take(limit).copied().collect();
        let next = page.last().copied().filter(|_| leases.next().is_some());
        let known = page.iter().filter_map(|lease| fence_of(*lease, self.lessor.lease(*lease)?));
        Ok(FencePage { fences: known.collect(), next })
    }
}

fn fence_of(lease: LeaseId, record: &LeaseRecord) -> Option<FenceEvent> {
    Some(FenceEvent {
        lease,
        fence: record.fence,
        scopes: FenceEvent::scopes_of(&record.write_set),
        ended: record.end().map(|end| end.reason),
        end_fence: record.end().and_then(|end| end.fence),
    })
}
