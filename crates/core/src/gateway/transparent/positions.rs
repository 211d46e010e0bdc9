//! The read positions that a gateway sends to a guarded service for a client that keeps none.
//!
//! The cluster only carries them from a run's reads to its writes. The guard decides whether a write conflicts.
use super::Step;
use crate::{
    gateway::state::{
        Gateway,
        calls::SentPositions,
        read_positions::{DatabaseOf, Positions, ReadTime},
    },
    job::state::records::History,
    state::{State, digest::Digest},
};
use alloc::{boxed::Box, string::String};
use ringfence_protocol::{OperationId, ReadPositions, RunId, api::Operation, upgrade};

/// Returns the reads from which a job's next write may have been built.
fn positions_of_job(history: &History, upstream: Digest, database_of: DatabaseOf) -> Positions {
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
        None => log.at_mark(upstream, u64::MAX, database_of),
    };

    // A replayed draft does not read again, although a later step may.
    for mark in history.reads.pins.values() {
        positions.limit_to(&log.at_mark(upstream, *mark, database_of), false, database_of);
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

        let last_mark = history.reads.last_mark();
        let time = ReadTime {
            attempt: worker.attempt,
            serial: self.gateway.bases_mut().next_serial(run),
            last_mark,
        };
        self.jobs
            .change_history(&worker, |history| history.positions.record(upstream, read, time, database_of));
    }

    /// Returns the positions that a write would send now, and the ID that keeps its own changes from conflicting.
    fn present_positions(&self, step: &Step<'_>) -> Option<(Digest, Positions, Digest)> {
        let (run, upstream) = (step.run, Digest::of(&step.write.positions_of.as_deref()?));
        if self.gateway.lacks_positions(run) {
            return None;
        }

        let Some((worker, history)) = self.job_of(run) else {
            let positions = self
                .gateway
                .read_positions(run)
                .map(|log| log.at_mark(upstream, u64::MAX, self.database_of()));
            return Some((upstream, positions.unwrap_or_default(), Digest::of(&run)));
        };
        let writer = match &history.reads.tool {
            // A conversation has not seen the writes of another, nor a late one of an earlier attempt.
            Some(tool) => Digest::of(&(run, &tool.conversation)),
            // A program of steps knows its earlier writes, because it replays them.
            None => Digest::of(&history.earlier_ids.first().map_or(worker.job_id, |first| first.id)),
        };
        Some((upstream, positions_of_job(history, upstream, self.database_of()), writer))
    }

    /// Returns the positions to which the approval of a new write is bound.
    pub(super) fn positions_for_approval(&self, step: &Step<'_>) -> Option<ReadPositions> {
        let (_, positions, writer) = self.present_positions(step).filter(|(_, it, _)| !it.is_empty())?;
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
        // Every copy of a write is checked against the same reads.
        if !operation.has_not_begun() {
            return;
        }
        let sent = self.present_positions(step).map(|(upstream, positions, writer)| {
            Box::new(SentPositions {
                upstream,
                header: positions.header(writer, self.features().keeps_latest_versions()),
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
