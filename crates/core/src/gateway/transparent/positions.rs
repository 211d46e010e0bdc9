//! The read positions that a gateway sends to a guarded service for a client that keeps none.
//!
//! The cluster only carries them from a run's reads to its writes. The guard decides whether a write conflicts.
use super::Step;
use crate::{
    gateway::state::{
        Gateway,
        calls::{CallRecord, SentPositions},
        read_positions::{CHECKED_READS, DatabaseOf, Positions, ReadTime},
    },
    job::state::records::History,
    state::{State, digest::Digest},
};
use alloc::{boxed::Box, string::String, vec::Vec};
use ringfence_protocol::{
    OperationId, OperationState, ReadPositions, RunId,
    api::Operation,
    gateway::{GatewayWrite, Invocation},
    upgrade,
};

const PRECONDITION_FAILED: u16 = 412;

/// Returns the reads from which a job's next write may have been built.
fn positions_of_job(history: &History, pins: &[u64], upstream: Digest, database_of: DatabaseOf) -> Positions {
    let log = &history.positions;
    let mut positions = match &history.reads.tool {
        Some(tool) => {
            // A conversation that repeats another's call can have copied its arguments.
            let [mut own, first] =
                tool.windows.each_ref().map(|windows| log.in_windows(upstream, windows, database_of));
            if own.is_empty() {
                return own;
            }
            own.limit_to(&first, true, database_of);
            own
        }
        None => log.at_cursor(upstream, u64::MAX, database_of),
    };

    // A replayed draft does not read again, although a later step may.
    for cursor in pins {
        positions.limit_to(&log.at_cursor(upstream, *cursor, database_of), false, database_of);
    }
    positions
}

impl State {
    pub(super) fn database_of(&self) -> DatabaseOf {
        if self.features().tells_databases_apart() { ReadPositions::database_of } else { |_| "" }
    }

    pub(super) fn record_positions(&mut self, run: RunId, upstream: Digest, read: &Positions) {
        let database_of = self.database_of();
        if read.is_empty() || self.gateway.lacks_positions(run) {
            return;
        }
        let Some((worker, history)) = self.job_of(run) else {
            return self.gateway.read_positions_mut(run).record(
                upstream,
                read,
                ReadTime::default(),
                database_of,
            );
        };

        let last_cursor = history.reads.last_cursor();
        let time = ReadTime {
            attempt: worker.attempt,
            serial: self.gateway.bases_mut().next_serial(run),
            last_cursor,
        };
        self.jobs
            .change_history(&worker, |history| history.positions.record(upstream, read, time, database_of));
    }

    /// Returns the positions that a write would send now, and the ID that keeps its own changes from conflicting.
    fn present_positions(&self, run: RunId, write: &GatewayWrite) -> Option<(Digest, Positions, Digest)> {
        let upstream = Digest::of(&write.positions_of.as_deref()?);
        if let Some(mut positions) = self.positions_of_invocation(run, write).cloned() {
            for draft in self.positions_of_drafts(run, write) {
                positions.limit_to(&draft, true, self.database_of());
            }
            let writer = Invocation::parse_id(&write.invocation.as_ref()?.id)?;
            return Some((upstream, positions, Digest::from_bytes(writer.to_be_bytes())));
        }
        if self.gateway.lacks_positions(run) {
            return None;
        }

        let Some((worker, history)) = self.job_of(run) else {
            let positions = self
                .gateway
                .read_positions(run)
                .map(|log| log.at_cursor(upstream, u64::MAX, self.database_of()));
            return Some((upstream, positions.unwrap_or_default(), Digest::of(&run)));
        };
        let writer = match &history.reads.tool {
            // A conversation has not seen the writes of another, nor a late one of an earlier attempt.
            Some(tool) => Digest::of(&(run, &tool.conversation)),
            // A program of steps knows its earlier writes, because it replays them.
            None => Digest::of(&history.earlier_ids.first().map_or(worker.job_id, |first| first.id)),
        };
        let positions = positions_of_job(history, &self.pins_of(run, write), upstream, self.database_of());
        Some((upstream, positions, writer))
    }

    /// Returns the reads of a write's upstream by its invocation, if the cluster is to send them.
    pub(super) fn positions_of_invocation(&self, run: RunId, write: &GatewayWrite) -> Option<&Positions> {
        let record = self.gateway.invocation(run, self.reader_of_write(run, write)?)?;
        record.positions.get(&Digest::of(&write.positions_of.as_deref()?))
    }

    /// Returns the reads of a write's upstream that are behind the drafts which apply to it.
    pub(super) fn positions_of_drafts(&self, run: RunId, write: &GatewayWrite) -> Vec<Positions> {
        let Some(((_, history), upstream)) = self.job_of(run).zip(write.positions_of.as_deref()) else {
            return Vec::new();
        };
        let at = |cursor| history.positions.at_cursor(Digest::of(&upstream), cursor, self.database_of());
        self.pins_of(run, write).into_iter().map(at).filter(|it| !it.is_empty()).collect()
    }

    /// Returns the resources for which a write sends a draft's direct read. An invocation and an agent's tool call have
    /// their own advice.
    pub(in crate::gateway) fn drafted_resources(&self, id: OperationId) -> Option<Vec<String>> {
        let call = self.gateway.call(id)?;
        let (_, history) = self.job_of(call.write.as_ref()?.run)?;
        if !self.features().explains_outdated_drafts()
            || call.invocation.is_some()
            || history.reads.tool.is_some()
        {
            return None;
        }

        let sent = call.positions.as_ref()?;
        let at = |cursor: &u64| history.positions.at_cursor(sent.upstream, *cursor, self.database_of());
        let drafts: Vec<_> = history.reads.pins.values().map(at).collect();
        if drafts.is_empty() {
            return None;
        }

        let is_drafted = |resource: &&str| drafts.iter().any(|draft| draft.has_direct_read(resource));
        let positions = Positions::parse(&sent.header, self.database_of());
        Some(positions.directly_read().filter(is_drafted).map(String::from).collect())
    }

    /// Returns the positions with which a write's body was first rejected. A model, an invocation and a draft that has
    /// run again have decided on that body from a later read.
    pub(super) fn first_positions_of_body(&self, run: RunId, write: &GatewayWrite) -> Option<&Positions> {
        let body = (Digest::of(&write.positions_of.as_deref()?), write.check.as_ref()?.body()?);
        let first = self.gateway.rejected_body(run, &write.claim.resource, body)?;
        // A draft binds the write only if it has read the resource. Otherwise a later read would excuse the old body.
        let is_bound = |draft: &Positions| draft.has_direct_read(write.claim.resource.as_str());
        let has_decided_again = write.invocation.is_some()
            || self.has_conversations(run)
            || self.positions_of_drafts(run, write).iter().any(is_bound);
        (!has_decided_again).then_some(first)
    }

    /// Records the body of a write that the gateway has rejected on the way to its guard.
    pub(super) fn note_rejected_body(
        &mut self,
        run: RunId,
        write: &GatewayWrite,
        operation: Option<OperationId>,
    ) {
        if self.features().compares_rejected_bodies()
            && write.invocation.is_none()
            && let Some(body) = write.check.as_ref().and_then(|rules| rules.body())
            && let Some((upstream, present, _)) = self.present_positions(run, write)
        {
            let captured = operation.and_then(|id| self.gateway.captured_positions(id));
            let positions = captured.map_or(present, |header| Positions::parse(&header, self.database_of()));
            self.gateway.add_rejected_body(run, &write.claim.resource, (upstream, body), positions);
        }
    }

    /// Records the body of a write that its guard has rejected. After a success, the run has moved on from such bodies.
    pub(super) fn follow_guard_verdict(&mut self, operation: &Operation, call: &CallRecord) {
        let Some((sent, check)) = call.positions.as_ref().zip(call.check.as_ref()) else { return };
        if !self.features().compares_rejected_bodies()
            || !self.lessor.is_active_in(&operation.tenant, check.run)
        {
            return;
        }

        if operation.state == OperationState::Succeeded {
            if check.bases.iter().all(|(_, basis)| !basis.held_reads.is_shared) {
                self.gateway.clear_rejected_bodies(check.run, &operation.resource);
            }
        } else if operation.result.as_ref().is_some_and(|it| it.status == Some(PRECONDITION_FAILED))
            && let Some(body) = check.rules.body()
        {
            let positions = Positions::parse(&sent.header, self.database_of());
            self.gateway.add_rejected_body(check.run, &operation.resource, (sent.upstream, body), positions);
        }
    }

    /// Returns the positions to which the approval of a new write is bound.
    pub(super) fn positions_for_approval(&self, step: &Step<'_>) -> Option<ReadPositions> {
        let (_, positions, writer) =
            self.present_positions(step.run, step.write).filter(|(_, it, _)| !it.is_empty())?;
        let header = positions.header(writer, self.features().keeps_latest_versions());
        if self.features().tells_databases_apart() {
            header.parse().ok()
        } else if self.features().keeps_latest_versions() {
            upgrade::positions_before_databases(&header).ok()
        } else {
            upgrade::positions_before_versions(&header).ok()
        }
    }

    /// Keeps the positions from the arrival of a request, because a later read cannot have influenced its body.
    pub(super) fn capture_positions(&mut self, step: &Step<'_>, operation: &Operation) {
        // Every send of a write is checked against the same reads.
        if !operation.has_not_begun() {
            return;
        }
        let (run, write) = (step.run, step.write);
        let sent = self.present_positions(run, write).map(|(upstream, mut positions, writer)| {
            let mut further = Vec::new();
            if let Some(first) = self.first_positions_of_body(run, write) {
                further = positions.body_items(operation.resource.as_str(), first, self.database_of());
            } else if self.positions_of_invocation(run, write).is_some_and(Positions::has_direct_reads) {
                further.push(CHECKED_READS.into());
            }
            Box::new(SentPositions {
                upstream,
                header: positions.header_with(writer, self.features().keeps_latest_versions(), &further),
                is_empty: positions.is_empty(),
            })
        });
        if sent.is_some() || self.gateway.call(operation.id).is_some_and(|call| call.positions.is_some()) {
            self.gateway.calls_mut().update(operation.id, |call| call.positions = sent);
        }
    }

    /// The response to a create shows the new row, so a run that starts with one gets its oldest position there.
    pub(in crate::gateway) fn record_written_positions(&mut self, operation: &Operation, header: &str) {
        let Some(sent) = self.gateway.call(operation.id).and_then(|call| call.positions.as_deref()) else {
            return;
        };
        let (upstream, is_first) = (sent.upstream, sent.is_empty);

        if let Some(run) = self.gateway.write_record(operation.id).map(|record| record.run)
            && is_first
            && self.lessor.is_active_in(&operation.tenant, run)
        {
            self.record_positions(
                run,
                upstream,
                &Positions::parse(header, self.database_of()).without_direct_reads(),
            );
        }
    }
}

impl Gateway {
    pub(in crate::gateway) fn captured_positions(&self, id: OperationId) -> Option<String> {
        Some(self.call(id)?.positions.as_ref()?.header.clone())
    }
}
