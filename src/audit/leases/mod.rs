//! The leases of the past: those of a run, and those that covered a resource at a time.
//!
//! The state keeps an ended lease only for minutes, so these searches read the journal.
mod freezes;
mod spans;

use super::{FindError, JournalQuery, RecordFilter, Search};
use ringfence_audit::record::open;
use ringfence_protocol::{
    LeaseId, Mode, ResourceId, RunId, Tenant, Timestamp,
    api::{AuditRecord, LeaseHistory, LeaseSpan},
};
use spans::{Spans, Transition, held_scopes};
use std::collections::BTreeSet;

/// Maximum number of leases in a history.
const MAX_LEASES: usize = 1000;
/// Maximum number of a job's runs whose records are read.
const MAX_RUNS: usize = 200;
/// Maximum number of records that one search reads.
const MAX_RECORDS: usize = 200_000;
const PAGE_SIZE: usize = 500;
/// The time by which the clock that has made a lease's ID can be ahead of the leader's.
const MAX_CLOCK_LEAD_MS: u64 = 30_000;

/// The first record of a walk, and its direction.
#[derive(Debug, Clone, Copy)]
enum Start {
    After(u64),
    Before(u64),
}

/// The reason that a walk has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WalkEnd {
    Stopped,
    NoMoreRecords,
    OverBudget,
}

/// Walks through a tenant's records, of which it reads at most [`MAX_RECORDS`] in all.
struct Walker<'a> {
    search: &'a Search,
    tenant: &'a Tenant,
    records_left: usize,
}

impl Walker<'_> {
    /// Passes the matching records to `visit` for as long as it returns `true`.
    fn walk(
        &mut self,
        about: RecordFilter,
        mut start: Start,
        mut visit: impl FnMut(AuditRecord) -> bool,
    ) -> Result<WalkEnd, FindError> {
        let mut question = JournalQuery { tenant: self.tenant.clone(), about, after: 0, limit: PAGE_SIZE };
        while self.records_left > 0 {
            let page = match start {
                Start::Before(seq) => self.search.find_backwards(&question, seq)?,
                Start::After(seq) => {
                    question.after = seq;
                    self.search.find(&question)?
                }
            };
            self.records_left = self.records_left.saturating_sub(page.len());
            let last = page.last().map(|record| record.seq).filter(|_| page.len() == PAGE_SIZE);
            if !page.into_iter().all(&mut visit) {
                return Ok(WalkEnd::Stopped);
            }

            let Some(last) = last else { return Ok(WalkEnd::NoMoreRecords) };
            start = if matches!(start, Start::After(_)) { Start::After(last) } else { Start::Before(last) };
        }
        Ok(WalkEnd::OverBudget)
    }
}

impl Search {
    /// Returns the newest leases of some runs, or only `lease`.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn leases_of(
        &self,
        tenant: &Tenant,
        runs: &BTreeSet<RunId>,
        lease: Option<LeaseId>,
    ) -> Result<LeaseHistory, FindError> {
        let mut walker = Walker { search: self, tenant, records_left: MAX_RECORDS };
        let (mut history, mut records) = (LeaseHistory::default(), Vec::new());
        history.truncated = runs.len() > MAX_RUNS;

        for run in runs.iter().rev().take(MAX_RUNS) {
            let about = RecordFilter { run: Some(*run), ..RecordFilter::default() };
            let end = walker.walk(about, Start::Before(u64::MAX), |record| {
                if Transition::of(&record).is_some() && lease.is_none_or(|only| record.lease == Some(only)) {
                    records.push(record);
                }
                // A lease has at most four such records, apart from retries.
                records.len() <= 4 * MAX_LEASES
            })?;
            if end != WalkEnd::NoMoreRecords {
                history.truncated = true;
                break;
            }
        }

        history.leases = Spans::of(records).list;
        let surplus = history.leases.len().saturating_sub(MAX_LEASES);
        history.leases.drain(..surplus);
        self.add_freezes(tenant, &mut history.leases, crate::clock::wall())?;
        history.truncated |= surplus > 0 || runs.first().is_some_and(|run| self.has_lost_start_of(*run));
        Ok(history)
    }

    /// Finds the run of a lease that the cluster has evicted. No index has leases, but an ID starts with its time.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn run_of_lease(&self, tenant: &Tenant, lease: LeaseId) -> Result<Option<RunId>, FindError> {
        let earliest = Timestamp::from_unix_ms(created_ms(lease.bits()).saturating_sub(MAX_CLOCK_LEAD_MS));
        let mut walker = Walker { search: self, tenant, records_left: MAX_RECORDS };
        let mut run = None;
        walker.walk(RecordFilter::default(), Start::After(self.last_seq_at(earliest)?), |record| {
            run = record.run.filter(|_| record.lease == Some(lease) && Transition::of(&record).is_some());
            run.is_none()
        })?;
        Ok(run)
    }

    /// Returns the leases that covered a resource at a time, by the leader's clock.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn holders_at(
        &self,
        tenant: &Tenant,
        resource: &ResourceId,
        at: Timestamp,
    ) -> Result<LeaseHistory, FindError> {
        let about = || RecordFilter { scope: Some(resource.scope()), ..RecordFilter::default() };
        let mut walker = Walker { search: self, tenant, records_left: MAX_RECORDS };
        let boundary = self.last_seq_at(at)?;

        // Every lease before an exclusive one had ended when that was granted, so the walk can stop there.
        let mut records = Vec::new();
        let end = walker.walk(about(), Start::Before(boundary + 1), |record| {
            let Some(transition) = Transition::of(&record) else { return true };
            let is_exclusive = transition == Transition::Granted
                && held_scopes(&record)
                    .any(|it| it.mode == Some(Mode::Exclusive) && it.scope.covers(resource));
            records.push(record);
            !is_exclusive
        })?;
        let mut spans = Spans::of(records);
        let is_holder = |span: &&LeaseSpan| span.granted_at.is_some() && span.ended_at.is_none();
        let holders: BTreeSet<_> = spans.list.iter().filter(is_holder).map(|span| span.lease).collect();

        let mut open = holders.clone();
        if !open.is_empty() {
            walker.walk(about(), Start::After(boundary), |record| {
                if Transition::of(&record) == Some(Transition::Ended)
                    && record.lease.is_some_and(|lease| open.remove(&lease))
                {
                    spans.add(&record);
                }
                !open.is_empty()
            })?;
        }

        let mut history = LeaseHistory::default();
        let granted = spans.list.into_iter().filter(|span| span.granted_at.is_some());
        if holders.is_empty() {
            history.previous = granted.max_by_key(|span| span.ended_at);
        } else {
            history.leases = granted.filter(|span| holders.contains(&span.lease)).take(MAX_LEASES).collect();
        }
        history.truncated = holders.len() > MAX_LEASES
            || end == WalkEnd::OverBudget
            || (end == WalkEnd::NoMoreRecords && !self.view.reaches_back_to(1));
        Ok(history)
    }

    /// Whether the retention has removed records from after a run was created.
    fn has_lost_start_of(&self, run: RunId) -> bool {
        let oldest = self.view.segments.first();
        oldest.is_some_and(|oldest| oldest.before > 0 && oldest.signed_at >= created_ms(run.bits()))
    }

    /// Returns the sequence number up to which the records are not later than `at`.
    fn last_seq_at(&self, at: Timestamp) -> Result<u64, FindError> {
        let mut low = self.view.segments.first().map_or(0, |oldest| oldest.before);
        let mut high = self.view.last_seq();
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            if self.first_time_in(middle, high)?.is_some_and(|time| time <= at) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        Ok(low)
    }

    /// Returns the time of the first record from `first` to `last`. The signed tree heads between records have none.
    fn first_time_in(&self, first: u64, last: u64) -> Result<Option<Timestamp>, FindError> {
        for seq in first..=last {
            let record = self.read_encoded(seq)?.and_then(|encoded| open(&encoded, &self.view.cipher));
            if let Some(record) = record {
                return Ok(Some(record.at));
            }
        }
        Ok(None)
    }
}

/// Returns the Unix time in milliseconds with which an ID starts.
fn created_ms(id: u128) -> u64 {
    u64::try_from(id >> 80).unwrap_or(u64::MAX)
}
