//! The check of a write with `Ringfence-Call`: it passes if nothing that its invocation has read has changed since.
//!
//! The invocation is its own writer, so the changes of its run conflict too. For an object that it has not read, and for
//! the drafts of its job, the run's check applies, and another invocation cannot resolve a conflict.
use super::{
    Step,
    conflicts::Conflict,
    lookup::Owner,
    verdict::{Candidate, Finding},
};
use crate::{
    gateway::{
        ordering::is_at_or_above,
        state::{
            bases::{Basis, BasisKey},
            calls::WritingInvocation,
            held_reads::HeldReads,
            invocations::reader_of,
            object_state::StoredState,
            read_positions::Positions,
            transparent_writes::WriteRecord,
        },
    },
    outcome::Refusal,
    state::{State, digest::Digest},
};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    OperationId, ResourceId, RunId,
    api::{ChangeOrigin, Operation, UnseenChange},
    gateway::{CheckRules, Extent, GatewayWrite, Observation, ReadCheck, ReadKind},
    refusal::{CallConflict, Change, WriteCause, WriteRefusal},
};

impl Candidate<'_> {
    /// Returns the kind of an invocation's conflict. `findings` are all that the check has found.
    pub(super) fn call_conflict(&self, findings: &[Finding<'_>]) -> CallConflict {
        let has_read = |position| {
            let own = &self.bases[..self.invocation_bases];
            own.iter().any(|(own, basis)| *own == position && basis.read_version.is_some())
        };
        let mut rejected =
            findings.iter().filter(|it| self.rules.rejects_unseen || it.conflict.is_after_read);

        if rejected.clone().any(|it| !has_read(it.position)) {
            CallConflict::Unread
        } else if rejected.any(|it| !it.is_of_invocation) {
            CallConflict::Draft
        } else if self.rules.edit.is_partial_view && findings[0].conflict.origin == ChangeOrigin::Outside {
            CallConflict::OtherResponse
        } else {
            CallConflict::Changed
        }
    }
}

impl State {
    /// Returns the reader of a write's invocation. The arguments of an agent's tool come from its model's reads instead.
    pub(in crate::gateway::transparent) fn reader_of_write(
        &self,
        run: RunId,
        write: &GatewayWrite,
    ) -> Option<RunId> {
        let invocation = write.invocation.as_ref()?;
        let is_of_tool = self.job_of(run).is_some_and(|(_, history)| history.reads.tool.is_some());
        (!is_of_tool).then(|| reader_of(run, &invocation.id))
    }

    /// Applies a response to the invocation that has requested it, and to its run.
    pub(super) fn observe_for_invocation(
        &mut self,
        owner: Owner<'_>,
        id: &str,
        version: u64,
        seen: &Observation,
    ) {
        let (reader, database_of) = (reader_of(owner.1, id), self.database_of());
        let is_recorded = !self.gateway.is_evicted_invocation(owner.1, reader);

        if let ReadKind::Positions { upstream, header } = &seen.kind {
            let (upstream, read) = (Digest::of(upstream), Positions::parse(header, database_of));
            if is_recorded && !read.is_empty() {
                self.gateway.update_invocation(owner, (reader, version), |record| {
                    let positions = record.positions.entry(upstream).or_default();
                    record.has_overflowed |= !positions.extend_from_first(&read, database_of);
                });
            }
            let read = if self.has_conversations(owner.1) { read } else { read.without_direct_reads() };
            return self.record_positions(owner.1, upstream, &read);
        }

        if is_recorded {
            // The function can still use its first read.
            let kind = if seen.kind == ReadKind::Reload { ReadKind::Read } else { seen.kind.clone() };
            self.observe((owner.0, reader), version, &Observation { kind, ..seen.clone() });
            self.gateway.update_invocation(owner, (reader, version), |_| {});
        }

        // The read does not vouch for a read result of another task. A push and a model are checked against the run's
        // reads.
        let is_read =
            matches!(seen.kind, ReadKind::Read | ReadKind::Reload | ReadKind::Range | ReadKind::Recheck);
        if is_read && StoredState::from(&seen.state).commits().is_empty() && !self.has_conversations(owner.1)
        {
            self.observe(
                owner,
                version,
                &Observation { kind: ReadKind::Probe, is_shown: true, ..seen.clone() },
            );
        } else {
            self.observe(owner, version, seen);
        }
        self.end_observed_replays(owner.0, owner.1, version, seen);
    }

    /// Returns the bases of a write's invocation, each with the position of its object.
    pub(super) fn invocation_bases(
        &self,
        step: &Step<'_>,
        objects: &[&ResourceId],
        rules: &CheckRules,
    ) -> Vec<(u16, Basis)> {
        let reader = self.reader_of_write(step.run, step.write);
        let Some(record) = reader.and_then(|reader| self.gateway.invocation(step.run, reader)) else {
            return Vec::new();
        };
        let mut bases = self.current_bases(record.reader, objects, rules);

        // A guard's position covers every row, whichever read has returned it.
        if self.positions_of_invocation(step.run, step.write).is_some() {
            let version = record.first_version;
            let first = Basis::at(version, StoredState::Unknown, 0);
            let first = Basis { read_version: Some(version), is_informed: true, ..first };
            bases.retain(|(_, basis)| basis.read_version.is_some());
            let unread: Vec<_> =
                (0..).take(objects.len()).filter(|it| bases.iter().all(|(own, _)| own != it)).collect();
            bases.extend(unread.into_iter().map(|position| (position, first.clone())));
        }

        for (position, basis) in &mut bases {
            let of_run = self.bases_of(step.run, objects[usize::from(*position)], rules);
            basis.follows_conflict = of_run.iter().any(|it| it.follows_conflict);
            basis.held_reads = HeldReads::default();
        }
        bases
    }

    pub(in crate::gateway::transparent) fn capture_invocation(&mut self, step: &Step<'_>, id: OperationId) {
        let (run, write) = (step.run, step.write);
        let invocation = self.reader_of_write(run, write).map(|reader| {
            let is_conflict_final = if write.positions_of.is_some() {
                self.positions_of_invocation(run, write).is_none()
                    || !self.positions_of_drafts(run, write).is_empty()
            } else {
                self.gateway.invocation(run, reader).is_none()
            };
            let uses_drafts = write.invocation.as_ref().is_some_and(|it| it.uses_drafts);
            WritingInvocation { reader, uses_drafts, is_conflict_final }
        });
        if self.gateway.call(id).is_some_and(|call| call.invocation != invocation) {
            self.gateway.calls_mut().update(id, |call| call.invocation = invocation);
        }
    }

    /// Rejects a write if its invocation's reads are incomplete, or another object that it has read has changed.
    pub(super) fn check_invocation(
        &self,
        step: &Step<'_>,
        write: &Candidate<'_>,
        operation: Option<&Operation>,
    ) -> Result<(), Refusal> {
        let Some(reader) = write.reader else { return Ok(()) };
        let reject = |change: UnseenChange, conflict| {
            let (operation, resource) = (operation.map(|it| it.id), change.resource.clone());
            Err(WriteRefusal { operation, resource, cause: WriteCause::OfCall(Box::new(change), conflict) }
                .into())
        };
        let own = || UnseenChange::new(step.write.claim.resource.clone(), ChangeOrigin::Unknown);

        // A resend to a guard has the positions of its first send.
        let is_resend = operation.is_some_and(|it| !it.has_not_begun());
        let has_positions = step.write.positions_of.is_some();
        if self.gateway.is_evicted_invocation(step.run, reader) && !(is_resend && has_positions) {
            return reject(own(), CallConflict::Evicted);
        }
        if is_resend {
            return Ok(());
        }
        if has_positions && self.gateway.invocation(step.run, reader).is_some_and(|it| it.has_overflowed) {
            return reject(own(), CallConflict::TooManyReads);
        }

        let is_checked = step.write.rules.read_check != ReadCheck::Off;
        for (key, basis) in self.gateway.bases().of(reader).into_iter().flat_map(|bases| bases.iter()) {
            if matches!(key, BasisKey::Object(..))
                && basis.read_version.is_some()
                && let Ok(resource) = key.path().parse::<ResourceId>()
                && !(is_checked && write.objects.contains(&&resource))
                && let Some(conflict) = self.find_change_of_read((write.owner.0, reader), &resource, basis)
            {
                return reject(self.describe_conflict(&resource, &conflict), CallConflict::Changed);
            }
        }
        Ok(())
    }

    /// Finds a change of an object that is only read. One below it does not count, because the read may be a listing.
    fn find_change_of_read(
        &self,
        owner: Owner<'_>,
        resource: &ResourceId,
        basis: &Basis,
    ) -> Option<Conflict> {
        let rules = CheckRules { extent: Extent::Object, ..CheckRules::default() };
        self.find_conflict(owner, resource, basis, &rules, None).or_else(|| {
            // Two invocations that each write what the other has read would otherwise both start.
            let running = self.operations.overlapping(owner.0, resource).find(|it| {
                !it.has_not_begun()
                    && self.is_gateway_call(it.id)
                    && !self.gateway.write_record(it.id).is_some_and(WriteRecord::creates)
                    && it.resources().any(|written| is_at_or_above(written, resource))
            })?;
            let change = Change { operation: running.id, run: running.executor?.run, at: running.created_at };
            Some(Conflict { origin: ChangeOrigin::FailedCall, change: Some(change), ..Conflict::STRICT })
        })
    }

    /// Lets the rules for a write after a conflict apply to the next invocation.
    pub(super) fn note_invocation_conflict(&mut self, write: &Candidate<'_>, position: u16) {
        let resource = write.object(position);
        for basis in self.bases_of(write.owner.1, resource, write.rules) {
            self.gateway.bases_mut().put_object(
                write.owner,
                resource,
                Basis { follows_conflict: true, ..basis },
            );
        }
    }
}
