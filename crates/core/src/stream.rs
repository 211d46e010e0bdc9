//! What the streams are made of: events as their readers get them, and what a reader of fences begins with.
use crate::{
    ask::Subject,
    outcome::{Event, Refusal, WaitEnd},
    permission::Right,
    records::LeaseRecord,
    state::State,
};
use alloc::vec::Vec;
use core::ops::Bound;
use ringfence_protocol::{
    LeaseId, ResourceId, Scope, Tenant, Timestamp,
    body::{FenceEvent, Happening, LeftQueueBecause, WatchEvent, WriteSetEntry},
};

impl Event {
    /// The tenant whose it is: nobody else may see it.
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
            | Self::Withdrawn { tenant, .. } => tenant,
        }
    }

    /// What it is about; nothing where a run is over, whose leases have ends of their own.
    #[must_use]
    pub fn write_set(&self) -> &[WriteSetEntry] {
        match self {
            Self::Granted { write_set, .. }
            | Self::Queued { write_set, .. }
            | Self::LeftQueue { write_set, .. }
            | Self::Ended { write_set, .. } => write_set,
            Self::RunOver { .. }
            | Self::Withdrawn { .. }
            | Self::Operation { .. }
            | Self::Approval { .. } => &[],
        }
    }

    /// The resources that an operation or an approval is about.
    #[must_use]
    pub fn resources(&self) -> &[ResourceId] {
        match self {
            Self::Operation { resources, .. } | Self::Approval { resources, .. } => resources,
            Self::Granted { .. }
            | Self::Queued { .. }
            | Self::LeftQueue { .. }
            | Self::Ended { .. }
            | Self::RunOver { .. }
            | Self::Withdrawn { .. } => &[],
        }
    }

    /// Whether it is about something that overlaps the scope.
    #[must_use]
    pub fn overlaps(&self, scope: &Scope) -> bool {
        self.resources().iter().any(|resource| scope.covers(resource))
            || self.write_set().iter().any(|entry| entry.scope.overlaps(scope))
    }

    /// What a target learns of it, if anything: grants and ends.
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
            | Self::Withdrawn { .. }
            | Self::Operation { .. }
            | Self::Approval { .. } => return None,
        };
        let scopes = FenceEvent::scopes_of(write_set);
        Some(FenceEvent { lease: *lease, fence: *fence, scopes, ended, end_fence })
    }

    /// How it is told to whoever watches.
    #[must_use]
    pub fn for_watchers(&self, at: Timestamp) -> WatchEvent {
        WatchEvent { at, what: self.happening() }
    }

    fn happening(&self) -> Happening {
        let write_set = self.write_set().to_vec();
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
            Self::Withdrawn { .. } => Happening::Other,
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
                // Whoever tells it looks that up.
                to_decide: None,
            },
        }
    }
}

impl From<&WaitEnd> for LeftQueueBecause {
    fn from(why: &WaitEnd) -> Self {
        match why {
            WaitEnd::TimedOut => Self::TimedOut,
            WaitEnd::Canceled => Self::Canceled,
            WaitEnd::Abandoned => Self::Abandoned,
            WaitEnd::RunEnded => Self::RunEnded,
        }
    }
}

/// A page of what a reader of fences begins with.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FencePage {
    /// Leases in the order of their ids.
    pub fences: Vec<FenceEvent>,
    /// From behind which lease the next page goes on; `None`: this is the last.
    pub next: Option<LeaseId>,
}

impl State {
    /// The leases of the tenant that are held, and those that are over and still remembered: their marks are of use as
    /// long as a write under an older grant may still be on its way.
    ///
    /// In pages, so that nobody waits for long while a large state is read: at most `limit` leases are looked at. The
    /// state goes on between two pages. That loses nothing for a reader who afterwards goes through all that was caused
    /// *behind the index of the first page*: what a later page missed or saw too early is there, and marks only rise.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_fences(
        &self,
        subject: &Subject,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<FencePage, Refusal> {
        subject.need(Right::FollowFences)?;
        let Some(record) = self.tenants.get(subject.tenant()?) else {
            return Ok(FencePage::default());
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut leases = record.leases.range((from, Bound::Unbounded));
        let page: Vec<_> = leases.by_ref().take(limit).copied().collect();
        let next = page.last().copied().filter(|_| leases.next().is_some());
        let known = page.iter().filter_map(|lease| fence_of(*lease, self.leases.get(lease)?));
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
