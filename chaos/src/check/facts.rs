//! An indexed view of a history, used by the checkers.
use crate::history::{
    Entry, Event, FaultPhase, Header, Intent, Invocation, LedgerRow, Outcome, ProcessState, position,
};
use ringfence_protocol::{
    Fence, LeaseId, OperationId, RunId,
    api::{Happening, WriteSetEntry},
};
use std::collections::BTreeMap;

/// A log position: incarnation number and entry index.
pub(super) type LogPosition = (usize, u64);

/// One operation, from its invocation to its completion.
#[derive(Debug, Clone)]
pub struct Operation<'a> {
    /// Operation number.
    pub op: u64,
    /// The workload that invoked it.
    pub workload: &'a str,
    /// The node it was pinned to, if any.
    pub node: Option<u64>,
    /// The request.
    pub asked: &'a Invocation,
    /// Time just before the request was sent.
    pub invoked_us: u64,
    /// Completion time, or `u64::MAX` if it never completed.
    pub completed_us: u64,
    /// Log position of the response.
    pub place: Option<LogPosition>,
    /// The outcome, or `None` if the history ends first.
    pub outcome: Option<&'a Outcome>,
}

/// An event from the cluster's watch stream.
#[derive(Debug, Clone)]
pub struct LogEvent<'a> {
    /// Time at which the event was received.
    pub at_us: u64,
    /// Log position of the event.
    pub place: LogPosition,
    /// The event.
    pub what: &'a Happening,
}

/// A phase change of a fault.
#[derive(Debug, Clone)]
pub struct FaultEvent<'a> {
    /// Time of the change.
    pub at_us: u64,
    /// Sequence number of the fault.
    pub number: u32,
    /// Name of the fault.
    pub name: &'a str,
    /// The phase.
    pub phase: FaultPhase,
    /// The affected nodes, or the reason the fault was not injected.
    pub detail: &'a str,
}

/// A granted lease.
#[derive(Debug, Clone, Copy)]
pub struct Grant<'a> {
    /// The run that holds the lease.
    pub run: RunId,
    /// The lease's fence.
    pub fence: Fence,
    /// The lease's write set.
    pub write_set: &'a [WriteSetEntry],
}

/// The indexed contents of a history.
#[derive(Debug, Default)]
pub struct HistoryIndex<'a> {
    /// Parameters of the test run.
    pub header: Option<&'a Header>,
    /// Operations in invocation order.
    pub operations: Vec<Operation<'a>>,
    /// Watch events in log order.
    pub log: Vec<LogEvent<'a>>,
    /// Leases granted according to the log.
    pub grants: BTreeMap<LeaseId, Grant<'a>>,
    /// Leases returned to clients, with the requested write sets.
    pub given: BTreeMap<LeaseId, Grant<'a>>,
    /// Last log index received from the watch stream, per incarnation.
    watched_through: BTreeMap<usize, u64>,
    /// The target's ledger.
    pub ledger: Vec<&'a LedgerRow>,
    /// Fault phase changes in chronological order.
    pub faults: Vec<FaultEvent<'a>>,
    /// Process state changes of each node, with their times.
    pub processes: BTreeMap<u64, Vec<(u64, ProcessState)>>,
    /// Times at which each node responded.
    responses: BTreeMap<u64, Vec<u64>>,
    /// Leader changes, as `(time, node)` pairs.
    pub leaders: Vec<(u64, u64)>,
    /// State digests reported by each node, by log index.
    pub digests: BTreeMap<u64, Vec<(u64, &'a str)>>,
    /// Digest of each node's final audit journal.
    pub journals: Vec<(u64, &'a str)>,
    /// Leases in the final state.
    pub shown: BTreeMap<LeaseId, Option<Fence>>,
    /// The ringfence operations in the final state.
    pub kept: BTreeMap<OperationId, &'a Intent>,
    /// Acknowledged data found missing during the run.
    pub lost: Vec<(u64, &'a str)>,
    /// The time, agent, job and action of each row in the target of the jobs.
    pub job_rows: Vec<(u64, u32, (u32, &'a str))>,
    /// The jobs that have stopped, each with the time at which that was seen.
    pub stopped_jobs: Vec<(u64, &'a crate::history::StoppedJob)>,
    /// Gaps in the watch stream.
    pub gaps: Vec<(u64, &'a str)>,
    /// Violations observed by the fault injectors.
    pub unexpected: Vec<(u64, &'a str)>,
    /// Scheduling delays of the harness or a node, as `(time, duration)` pairs.
    pub lags: Vec<(u64, u64)>,
    /// Percentage of the run during which some task waited for a CPU.
    pub waited_percent: Option<u64>,
    /// End time of the run.
    pub end_us: u64,
}

/// Numbers cluster incarnations in order of first appearance.
#[derive(Default)]
struct Incarnations(Vec<String>);

impl Incarnations {
    fn log_position(&mut self, revision: &str) -> Option<LogPosition> {
        let (incarnation, index) = position(revision)?;
        let number = self.0.iter().position(|number| number == incarnation).unwrap_or_else(|| {
            self.0.push(incarnation.to_owned());
            self.0.len() - 1
        });
        Some((number, index))
    }
}

impl<'a> HistoryIndex<'a> {
    /// Indexes a history.
    #[must_use]
    pub fn of(entries: &'a [Entry]) -> Self {
        let mut facts = Self::default();
        let mut incarnations = Incarnations::default();
        let mut at = BTreeMap::new();
        for Entry { at_us, event } in entries {
            facts.end_us = *at_us;
            facts.add_event(*at_us, event, &mut incarnations, &mut at);
        }
        facts
    }

    fn add_event(
        &mut self,
        at_us: u64,
        event: &'a Event,
        incarnations: &mut Incarnations,
        at: &mut BTreeMap<u64, usize>,
    ) {
        match event {
            Event::Began(header) => self.header = Some(header),
            Event::Invoked { op, workload, node, asked } => {
                at.insert(*op, self.operations.len());
                self.operations.push(Operation {
                    op: *op,
                    workload,
                    node: *node,
                    asked,
                    invoked_us: at_us,
                    completed_us: u64::MAX,
                    place: None,
                    outcome: None,
                });
            }
            Event::Completed { op, revision, outcome } => {
                if let Some(operation) = at.get(op).and_then(|at| self.operations.get_mut(*at)) {
                    operation.completed_us = at_us;
                    operation.place =
                        revision.as_deref().and_then(|revision| incarnations.log_position(revision));
                    operation.outcome = Some(outcome);
                    if let (Some(node), Some(_)) = (operation.node, operation.place) {
                        self.responses.entry(node).or_default().push(at_us);
                    }
                    if let (Invocation::Acquire(spec), Outcome::Held { lease, fence, .. }) =
                        (operation.asked, outcome)
                    {
                        let grant = Grant { run: spec.run, fence: *fence, write_set: &spec.write_set };
                        self.given.insert(*lease, grant);
                    }
                }
            }
            Event::Told { revision, events } => {
                let place = incarnations.log_position(revision).unwrap_or_default();
                self.watched_through.insert(place.0, place.1);
                for event in events {
                    if let Happening::Granted { lease, run, fence, write_set } = &event.what {
                        let grant = Grant { run: *run, fence: *fence, write_set };
                        self.grants.entry(*lease).or_insert(grant);
                    }
                    self.log.push(LogEvent { at_us, place, what: &event.what });
                }
            }
            Event::Shown { lease, fence } => drop(self.shown.insert(*lease, *fence)),
            Event::Kept(intent) => drop(self.kept.insert(intent.id, intent)),
            Event::JobRow { agent, job, action } => self.job_rows.push((at_us, *agent, (*job, action))),
            Event::JobStopped(job) => self.stopped_jobs.push((at_us, job)),
            Event::Lost { what } => self.lost.push((at_us, what)),
            Event::Gap { why } => self.gaps.push((at_us, why)),
            Event::Wrote(written) => self.ledger.push(written),
            Event::Fault { number, name, phase, detail } => {
                self.faults.push(FaultEvent { at_us, number: *number, name, phase: *phase, detail });
            }
            Event::Node { node, state } => self.processes.entry(*node).or_default().push((at_us, *state)),
            Event::Unexpected { what } => self.unexpected.push((at_us, what)),
            Event::Led { leader, .. } => self.leaders.push((at_us, *leader)),
            Event::Digest { node, index, digest } => {
                self.digests.entry(*index).or_default().push((*node, digest));
            }
            Event::Journal { node, digest } => self.journals.push((*node, digest)),
            Event::Finished { waited_percent } => self.waited_percent = *waited_percent,
            Event::Lagged { by_us } => self.lags.push((at_us, *by_us)),
        }
    }

    /// Returns whether a node ran throughout the interval and had already responded since its last start or
    /// resume.
    pub(super) fn was_serving(&self, node: u64, from_us: u64, to_us: u64) -> bool {
        let changes = self.processes.get(&node).map_or(&[][..], Vec::as_slice);
        let before = changes.iter().rev().find(|(at, _)| *at <= from_us);
        let within = changes.iter().any(|(at, _)| (from_us..=to_us).contains(at));
        let Some((since, ProcessState::Up)) = before else { return false };
        let responses = self.responses.get(&node).map_or(&[][..], Vec::as_slice);
        let first = responses.partition_point(|at| at < since);
        !within && responses.get(first).is_some_and(|first| *first <= from_us)
    }

    /// Looks up a lease in the log, falling back to the response its holder received.
    pub(super) fn grant(&self, lease: LeaseId) -> Option<Grant<'a>> {
        self.grants.get(&lease).or_else(|| self.given.get(&lease)).copied()
    }

    /// Returns whether the position's incarnation ended before the watch stream reached it.
    pub(super) fn is_unobserved(&self, place: Option<LogPosition>) -> bool {
        place.is_some_and(|(number, index)| {
            number < self.last_incarnation()
                && self.watched_through.get(&number).is_some_and(|last_index| index > *last_index)
        })
    }

    /// Returns the number of the final incarnation.
    pub(super) fn last_incarnation(&self) -> usize {
        self.watched_through.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// Returns the start times of cluster restores.
    pub(super) fn restores(&self) -> impl Iterator<Item = u64> {
        let begun = |fault: &&FaultEvent<'_>| fault.name == "restore" && fault.phase == FaultPhase::Installed;
        self.faults.iter().filter(begun).map(|fault| fault.at_us)
    }

    /// Returns the total scheduling delay of the harness or nodes during an interval.
    pub(super) fn lag_us(&self, from_us: u64, to_us: u64) -> u64 {
        let within = self.lags.iter().filter(|(at, by)| *at >= from_us && at.saturating_sub(*by) <= to_us);
        within.map(|(_, by)| by).sum()
    }
}
