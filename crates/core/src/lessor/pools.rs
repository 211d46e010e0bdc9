//! Pools: lists of scopes of which a request needs any one.
//!
//! A waiter keeps later requests away from its fixed scopes, but not from the members. It may never need a given
//! member, so reserving all of them would leave most idle. The order of arrival holds because the waiters
//! [choose in that order](super::handoff) whenever a member becomes free.
use super::{
    Lessor,
    blockers::{Blocker, LeaseRequestRef},
    handoff::Rechecks,
};
use ringfence_protocol::{
    RunId,
    api::WriteSetEntry,
    planted::{self, Bug},
};

/// Whether a request can be granted now.
pub(crate) enum Availability {
    Blocked,
    /// The request has no pool, and no blocker.
    Free,
    /// The fixed entries are free, and so is this member.
    FreeWith(WriteSetEntry),
}

impl Lessor {
    /// Returns whether a request can be granted now, and with which member of its pool.
    pub(crate) fn availability(&self, request: LeaseRequestRef<'_>) -> Availability {
        if self.blockers_of(request).next().is_some() {
            return Availability::Blocked;
        }
        if request.pool.is_empty() {
            return Availability::Free;
        }
        self.free_member(request).cloned().map_or(Availability::Blocked, Availability::FreeWith)
    }

    /// Returns the members that the run neither holds nor awaits as a fixed scope, so that it can take a second one.
    pub(super) fn usable_members<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = &'a WriteSetEntry> + 'a {
        request.pool.iter().filter(move |member| self.check_self_overlap(request.for_member(member)).is_ok())
    }

    fn free_member<'a>(&'a self, request: LeaseRequestRef<'a>) -> Option<&'a WriteSetEntry> {
        self.usable_members(request).find(|member| {
            planted::has(Bug::PoolMemberTwice)
                || self.blockers_of(request.for_member(member)).next().is_none()
        })
    }

    /// Returns the blockers of the fixed entries and then, unless a member is free, those of each member.
    pub(crate) fn all_blockers_of<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let members = self.free_member(request).is_none().then(|| self.usable_members(request));
        let of_members =
            members.into_iter().flatten().flat_map(move |it| self.blockers_of(request.for_member(it)));
        self.blockers_of(request).chain(of_members)
    }

    /// Schedules a search for cycles after a waiting run has got or lost a scope.
    ///
    /// With fixed scopes alone, every edge of the wait-for graph exists from the moment that a request is queued. But a
    /// member can go to a later request, and a run can start to wait for a member that it held itself.
    pub(super) fn note_pool_change(&self, run: RunId, rechecks: &mut Rechecks) {
        if !self.pool_waiters.is_empty()
            && let Some(record) = self.runs.get(&run)
            && !record.waiting.is_empty()
            && self.pool_waiters.has_any(&record.tenant)
        {
            rechecks.suspect_once(run);
        }
    }
}
