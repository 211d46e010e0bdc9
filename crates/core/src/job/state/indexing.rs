//! The changes of the [index](super::index) as jobs open, pause, leave memory and return.
use super::{
    Jobs,
    index::{JobIndex, REFRESH_NOW},
};
use crate::{limits, stored::digest::Digest};
use alloc::vec::Vec;
use core::ops::Range;
use ringfence_protocol::RunId;

impl Jobs {
    pub(crate) const fn index(&self) -> &JobIndex {
        &self.index
    }

    pub(crate) fn list_as_open(&mut self, id: RunId) {
        self.index.open.insert(id);
    }

    pub(crate) fn unlist_as_open(&mut self, id: RunId) {
        self.index.open.remove(&id);
    }

    /// Updates the sets of paused and stuck jobs. `until_ms` is the time that they store for a job that is being archived.
    pub(crate) fn reindex(&mut self, id: RunId, is_paused: bool, until_ms: Option<u64>) {
        self.index.paused.remove(id);
        self.index.stuck.remove(id);
        let Some((record, history)) = self.records.get(id).zip(self.records.history(id)) else {
            self.end_wait(id);
            return;
        };

        if is_paused {
            self.index.paused.insert(id, record.tenant.clone(), until_ms);
        }
        // An abandoned job that has done nothing must not be kept for ever.
        let needs_person = history.attention.is_some() || history.is_stopped();
        if needs_person || (history.is_idle() && (is_paused || until_ms.is_none())) {
            self.index.stuck.insert(id, record.tenant.clone(), until_ms);
        }
    }

    /// Makes the leader load every archived job that is paused or stuck, and archive it again.
    pub(crate) fn refresh_kept(&mut self) {
        for set in [&mut self.index.paused, &mut self.index.stuck] {
            for (_, id) in &core::mem::take(&mut set.deadlines) {
                if let Some((tenant, _)) = set.members.remove(id) {
                    set.insert(*id, tenant, Some(REFRESH_NOW));
                }
            }
        }
    }

    pub(crate) const fn note_archive_used(&mut self) {
        self.index.has_archived = true;
    }

    /// Adds the part with sequence number `number` to the job that is being loaded under `key`, if it is the next of
    /// `numbers`. Returns the job's bytes once it is complete. Until then, its parts are kept until `until_ms`.
    pub(crate) fn add_part(
        &mut self,
        key: Digest,
        numbers: Range<u64>,
        (number, bytes): (u64, Vec<u8>),
        until_ms: u64,
    ) -> Option<Vec<u8>> {
        let mut loading = self.index.loading.remove(&key).unwrap_or_default();
        if number == numbers.start + loading.parts.len() as u64 {
            loading.parts.push(bytes.into());
            loading.until_ms = until_ms;
        }

        if numbers.start + (loading.parts.len() as u64) < numbers.end {
            self.index.loading.insert(key, loading);
            return None;
        }
        Some(loading.parts.concat())
    }

    /// Schedules the return of a loaded job to the archive.
    pub(crate) fn schedule_unloading(&mut self, id: RunId, at_ms: u64) {
        self.index.loaded.insert((at_ms, id));
    }

    pub(crate) fn cancel_unloading(&mut self, id: RunId, at_ms: u64) {
        self.index.loaded.remove(&(at_ms, id));
    }

    pub(crate) fn schedule_run_eviction(&mut self, run: RunId, at_ms: u64) {
        self.index.ended_runs.insert((at_ms, run));
    }

    /// Removes an ended run that is due for eviction, or that exceeds the limit.
    pub(crate) fn pop_ended_run(&mut self, now_ms: u64) -> Option<RunId> {
        let (at_ms, _) = self.index.next_ended_run()?;
        if at_ms > now_ms && self.index.ended_runs.len() <= limits::MAX_ENDED_JOB_RUNS {
            return None;
        }
        self.index.ended_runs.pop_first().map(|(_, run)| run)
    }

    /// Evicts one expired member of the index, and returns whether there was one.
    ///
    /// Late outcomes expire with the archive, at `cutoff_ms`. Paused and stuck jobs expire only with `lists_expire`.
    pub(crate) fn evict_from_index(&mut self, now_ms: u64, cutoff_ms: u64, lists_expire: bool) -> bool {
        let index = &mut self.index;
        let is_due = |(at, _): &(u64, RunId)| *at <= now_ms;
        let abandoned = index.loading.iter().find(|(_, it)| it.until_ms <= now_ms).map(|(job, _)| *job);

        if let Some(job) = abandoned {
            index.loading.remove(&job);
        } else if lists_expire && let Some((_, id)) = index.paused.oldest().filter(is_due) {
            index.paused.remove(id);
        } else if lists_expire && let Some((_, id)) = index.stuck.oldest().filter(is_due) {
            index.stuck.remove(id);
        } else if index.late_by_age.first().is_some_and(|(at, _)| *at < cutoff_ms)
            && let Some((_, operation)) = index.late_by_age.pop_first()
        {
            index.late_outcomes.remove(&operation);
        } else {
            return false;
        }
        true
    }
}
