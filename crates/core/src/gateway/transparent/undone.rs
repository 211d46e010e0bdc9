//! The end of a replay: once a run knows that its update was undone, an identical request means to make it again.
//!
//! None of this applies to a create, whose `overwrites` is never set.
use crate::{
    gateway::{
        ordering::is_at_or_above,
        state::{object_state::StoredState, run_history::Undelivered},
    },
    state::{State, digest::Digest},
};
use alloc::vec::Vec;
use ringfence_protocol::{
    OperationId, ResourceId, RunId, Tenant,
    api::Operation,
    gateway::{Extent, Observation, ReadKind},
};

impl State {
    /// Whether a write may yet take effect.
    pub(super) fn is_open_write(&self, id: OperationId) -> bool {
        self.is_gateway_call(id)
            && !(self.features().retires_settled_writes()
                && self.operations.get(id).is_some_and(|it| it.is_settled))
    }

    /// Returns the run's undelivered updates that are no longer open, each with the resource that it changed.
    fn finished_updates(&self, run: RunId) -> impl Iterator<Item = (Digest, &Undelivered, &ResourceId)> {
        let entries =
            self.gateway.run_histories().get(run).into_iter().flat_map(|history| &history.undelivered);
        entries
            .filter_map(|(identity, earlier)| Some((*identity, earlier, earlier.overwrites.as_ref()?)))
            .filter(|(_, earlier, _)| !self.is_open_write(earlier.operation))
    }

    fn end_replays(&mut self, run: RunId, is_undone: impl Fn(&Self, &Undelivered, &ResourceId) -> bool) {
        let undone =
            self.finished_updates(run).filter(|(_, earlier, updated)| is_undone(self, earlier, updated));
        for (identity, operation) in
            undone.map(|(identity, it, _)| (identity, it.operation)).collect::<Vec<_>>()
        {
            self.gateway.close_retry(run, identity, operation);
        }
    }

    /// Keeps a run that sets a value, then another and then the first again from getting a replay for the last write.
    pub(super) fn void_replaced_retries(&mut self, run: RunId, later: &Operation) {
        self.end_replays(run, |_, earlier, updated| earlier.is_idempotent && later.overlaps(updated));
    }

    /// The same for the updates that would do harm if they were repeated, once the later write has had an effect.
    pub(super) fn void_updated_retries(&mut self, run: RunId, later: &Operation) {
        self.end_replays(run, |state, earlier, updated| {
            // A request that was sent in parallel shows nothing about what the client means by its retry.
            let is_parallel = state
                .operations
                .get(earlier.operation)
                .is_some_and(|it| it.ended_at > Some(later.created_at));
            earlier.operation != later.id && later.overlaps(updated) && !is_parallel
        });
    }

    fn was_followed(&self, tenant: &Tenant, earlier: &Undelivered, updated: &ResourceId) -> bool {
        // The pin of a settled write may never match again, so it could not be resent.
        let is_stuck = self
            .operations
            .get(earlier.operation)
            .is_some_and(|it| it.is_settled && self.gateway.has_pinned_send(it));
        is_stuck || !self.gateway.versions().is_current(tenant, updated, earlier.ended_version)
    }

    /// Whether a read of a resource could end a replay, as far as the changes of runs show.
    pub(crate) fn may_end_replay(&self, tenant: &Tenant, run: RunId, read: &ResourceId) -> bool {
        self.finished_updates(run).any(|(_, earlier, updated)| {
            (updated == read || (self.features().checks_objects() && is_related(read, updated)))
                && self.was_followed(tenant, earlier, updated)
        })
    }

    /// Ends the replays of the updates that a response shows to be undone. `version` was sampled before its request.
    pub(crate) fn end_observed_replays(
        &mut self,
        tenant: &Tenant,
        run: RunId,
        version: u64,
        seen: &Observation,
    ) {
        self.end_replays(run, |state, earlier, updated| {
            let is_covered =
                *updated == seen.resource || (seen.covers_parts && is_at_or_above(&seen.resource, updated));
            let is_read =
                is_covered && matches!(seen.kind, ReadKind::Read | ReadKind::Reload | ReadKind::Unchecked);
            let is_probed = state.features().checks_objects()
                && earlier.is_idempotent
                && is_related(&seen.resource, updated);
            (is_read || is_probed)
                && (state.was_followed(tenant, earlier, updated)
                    || state.shows_outside_change((tenant, run), version, (earlier, updated), seen))
        });
    }

    /// Whether a response differs from the state in which an update left its object.
    fn shows_outside_change(
        &self,
        owner: (&Tenant, RunId),
        version: u64,
        (earlier, updated): (&Undelivered, &ResourceId),
        seen: &Observation,
    ) -> bool {
        let shown = StoredState::from(&seen.state);
        let listed = if let (ReadKind::Listing { prefix, .. }, StoredState::Commits(_)) = (&seen.kind, &shown)
        {
            updated.as_str().get(seen.resource.as_str().len() + 1..).filter(|name| name.starts_with(prefix))
        } else {
            None
        };
        let changes =
            self.changes_since(owner, listed.map_or(&seen.resource, |_| updated), Extent::Object, 0);
        let Some(left) =
            changes.first().filter(|it| it.change.operation == earlier.operation && it.version <= version)
        else {
            return false;
        };
        if listed.is_some() {
            return matches!(left.state, StoredState::Version(_)) && !shown.has_commit(&left.state);
        }
        if left.state.has_comparable_fields(&shown) {
            let mut fields = left.state.fields().iter().chain(shown.fields()).map(|(field, _)| *field);
            return fields.any(|field| left.alters(field) && left.state.field(field) != shown.field(field));
        }
        left.state.validator().zip(shown.validator()).is_some_and(|(left, shown)| left != shown)
    }
}

pub(crate) fn is_related(one: &ResourceId, other: &ResourceId) -> bool {
    is_at_or_above(one, other) || is_at_or_above(other, one)
}
