//! Jobs in the archive.
//!
//! A job that has ended leaves memory as consecutive records, of which the last is found by the job's name and by its
//! job's ID. That record's entry decides most requests. One that needs the history is rejected with the job's
//! location, and its node then proposes the records and repeats the request, so `apply` reads no disk.
use super::{
    Strictness,
    command::JobRequest,
    state::{Jobs, ids::IdRecord, records::JobRecord},
};
use crate::{
    command::{ClientRequest, RequestKind},
    lease::lessor::records::RunRecord,
    limits,
    operation::names::{Name, job_digest, key_of_job},
    outcome::{ArchiveRecord, ArchivedJob, ObjectKind, Refusal, Success},
    state::{ApplyContext, State, digest::Digest, empty_reply},
    stored::{
        archive_entry::{ArchiveEntry, JobPart, JobSummary},
        lookup_key::LookupKey,
    },
    upgrade::features::Features,
};
use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::ops::Range;
use ringfence_protocol::{OperationId, RunId, Tenant, api::JobState, id::Incarnation, refusal::JobRefusal};
use serde::{Deserialize, Serialize};

/// Each part returns in one log entry.
const PART_BYTES: usize = 512 << 10;
/// A larger job keeps its content out of its last record, which every lookup and list reads.
const MAX_INLINE_BYTES: usize = 8 << 10;
/// One log entry archives no further job after this amount, so that a backlog does not delay heartbeats.
const MAX_BYTES_PER_ENTRY: u64 = 4 << 20;
/// The time for which a loaded job, or a part of one, waits for the next request.
const LOAD_GRACE_MS: u64 = 60_000;

/// The encoded content of an archived job. Its parts grow only by tagged fields.
#[derive(Serialize, Deserialize)]
struct StoredJob {
    id: RunId,
    incarnation: Option<Incarnation>,
    run: RunRecord,
    id_record: IdRecord,
    record: JobRecord,
}

/// The place of a job in the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobLocation {
    /// The key of its name, which leads to its current ID.
    pub name: LookupKey,
    /// The sequence numbers of its records.
    pub numbers: Range<u64>,
    /// Whether the job has since returned to memory.
    pub is_in_memory: bool,
}

impl JobSummary {
    fn refusal(&self) -> JobRefusal {
        if self.is_paused {
            JobRefusal::Paused
        } else if self.state == JobState::Finished {
            JobRefusal::Finished
        } else if self.state == JobState::Canceled {
            JobRefusal::Canceled
        } else {
            JobRefusal::Expired
        }
    }
}

impl State {
    /// Whether the archive has ever received a job.
    #[must_use]
    pub const fn has_archived_jobs(&self) -> bool {
        self.jobs.index().has_archived()
    }

    pub(crate) fn archive_jobs(&mut self, apply: &mut ApplyContext) {
        if !self.features().archives_jobs() {
            return;
        }

        let mut bytes = 0;
        while bytes < MAX_BYTES_PER_ENTRY
            && let Some((at, id)) =
                self.jobs.next_to_archive(self.log_ms).filter(|(at, _)| *at <= self.log_ms)
        {
            // A loaded job that was assigned again has left this ID.
            self.jobs.cancel_unloading(id, at);
            if let Some(history) = self.jobs.history(id) {
                bytes += history.bytes();
                self.archive_job(id, apply).expect("a job has an ID record and a run");
            }
        }

        let lists_expire = !self.features().keeps_paused_jobs();
        for _ in 0..limits::MAX_EXPIRATIONS_PER_ENTRY {
            if self.jobs.evict_from_index(self.log_ms, self.archive_cutoff_ms(), lists_expire) {
                continue;
            }
            let Some(run) = self.jobs.pop_ended_run(self.log_ms) else { break };
            self.evict_run(run);
        }
    }

    fn archive_job(&mut self, id: RunId, apply: &mut ApplyContext) -> Option<()> {
        let tenant = self.jobs.record(id)?.tenant.clone();
        let view = self.job_view(&tenant, id)?;
        let until_ms = self.retention_of(&tenant).until_ms(self.log_ms);
        self.index_job(id, Some(if !self.features().keeps_paused_jobs() { until_ms } else { self.log_ms }));
        let earlier_ids = self.jobs.unindex_earlier_ids(id);

        // The view has the reasons from the workers' runs, which are evicted sooner.
        let record = JobRecord {
            attempts: view.attempts.clone(),
            retained_until_ms: None,
            ..self.jobs.remove_record(id)?
        };
        let stored = StoredJob {
            id,
            incarnation: self.genesis.as_ref().map(|genesis| genesis.incarnation),
            run: self.lessor.run(id)?.clone(),
            id_record: self.jobs.id_record(id)?.clone(),
            record,
        };
        self.evict_run(id);
        let name = Name::of_job(&tenant, &view.created_by, &view.job, stored.id_record.job);
        self.operations.keep_name(name, None, apply, self.features());

        let (job, bytes) = (stored.id_record.job, postcard::to_vec(&stored).ok()?);
        let (leading, last) = bytes.split_at(if bytes.len() > MAX_INLINE_BYTES { bytes.len() } else { 0 });
        let leading = leading.chunks(PART_BYTES).map(|bytes| (JobPart::Leading, None, bytes));
        let summary = JobSummary {
            job,
            state: view.state,
            is_paused: view.is_paused,
            leading_parts: leading.len() as u64,
        };

        for (part, view, bytes) in leading.chain([(JobPart::Last(summary), Some(view), last)]) {
            let entry = Arc::new(ArchiveEntry {
                id: OperationId::from_bits(id.bits()),
                tenant: tenant.clone(),
                ended_ms: self.log_ms,
                summary: self.operations.next_job_summary(&tenant, key_of_job(job)),
                requests: Vec::new(),
                approval: None,
                earlier_ids: if view.is_some() { earlier_ids.clone() } else { Vec::new() },
                job: Some(part),
            });
            self.operations.cache_entry(Arc::clone(&entry), until_ms);
            apply.archived.push(ArchiveRecord::Job(Box::new(ArchivedJob {
                entry,
                view,
                bytes: bytes.to_vec(),
            })));
        }
        self.jobs.note_archive_used();
        Some(())
    }

    /// The run of an earlier ID can stay in memory for longer than its job.
    fn may_be_archived(&self, id: RunId) -> bool {
        let has_left = || self.jobs.is_job_id(id) && self.jobs.job_id_of(id).is_none();
        !self.lessor.runs().contains_key(&id) || (self.features().links_job_ids() && has_left())
    }

    /// Returns the key of the job that a request names, unless that job is in memory.
    pub(crate) fn job_reference(&self, request: &ClientRequest) -> Option<LookupKey> {
        if !self.has_archived_jobs() {
            return None;
        }
        let of_id = |id: &RunId| self.may_be_archived(*id).then(|| LookupKey::from(*id));
        if let RequestKind::EndRun { run, .. } = &request.operation {
            return of_id(run);
        }

        let RequestKind::Job(job_request) = &request.operation else { return None };
        match &**job_request {
            JobRequest::Create(new) | JobRequest::CreateStrict { new, .. } => {
                let job = job_digest(&self.subject(&request.actor).ok()?, &new.job).ok()?;
                self.jobs.current_id(job).is_none().then(|| key_of_job(job).into())
            }
            JobRequest::Take(takeover)
            | JobRequest::TakeStrict(takeover, _)
            | JobRequest::TakeNamed(takeover, ..) => of_id(&takeover.job_id),
            JobRequest::Finish(id)
            | JobRequest::FinishAndWithdraw(id)
            | JobRequest::FinishUnapplied { job_id: id, .. }
            | JobRequest::Pause(id)
            | JobRequest::PauseFor(id, _)
            | JobRequest::Resolve(id, _) => of_id(id),
            JobRequest::Continue(continuation) => of_id(&continuation.job_id),
            JobRequest::Load { job, .. } => Some(*job),
            JobRequest::Update(..) => None,
        }
    }

    fn archived_job(&self, tenant: &Tenant, key: LookupKey) -> Option<(&ArchiveEntry, &JobSummary)> {
        let entry = self.operations.archive_entry(key)?;
        let Some(JobPart::Last(summary)) = &entry.job else { return None };
        (entry.tenant == *tenant && self.is_retained(entry)).then_some((entry, summary))
    }

    /// Locates a tenant's job by its ID or name. Returns `None` also if a restore has left out the archive.
    #[must_use]
    pub fn locate_job(&self, tenant: &Tenant, key: LookupKey) -> Option<JobLocation> {
        let (entry, summary) = self.archived_job(tenant, key)?;
        let last = self.operations.archive().on_disk(entry.summary.number);
        (last > summary.leading_parts).then(|| JobLocation {
            name: entry.summary.key.into(),
            numbers: last - summary.leading_parts..last + 1,
            is_in_memory: self.jobs.current_id(summary.job).is_some(),
        })
    }

    /// Returns the reason that a job which is not in memory cannot be used.
    pub(super) fn archived_refusal(&self, tenant: &Tenant, id: RunId) -> JobRefusal {
        if let Some((_, earlier)) = self.jobs.continuation_of(tenant, id) {
            return if earlier.was_paused { JobRefusal::Paused } else { JobRefusal::Expired };
        }
        self.archived_job(tenant, id.into()).map_or(JobRefusal::Unknown, |(_, job)| job.refusal())
    }

    /// Makes the node load a job if that is in the archive.
    pub(crate) fn check_job_loaded(&self, tenant: &Tenant, id: RunId) -> Result<(), Refusal> {
        match self.locate_job(tenant, id.into()) {
            Some(JobLocation { name, numbers, is_in_memory: false }) if self.may_be_archived(id) => {
                Err(Refusal::Job(id, JobRefusal::Archived(name.0, numbers)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that a name which is not in memory can start a job without a history. `id` is the new job's.
    pub(super) fn check_name_is_new(
        &self,
        tenant: &Tenant,
        job: Digest,
        id: RunId,
        strictness: Strictness,
    ) -> Result<(), Refusal> {
        let key = key_of_job(job);
        if let Some((entry, summary)) = self.archived_job(tenant, key.into()) {
            let reject = |refusal| Err(Refusal::Job(RunId::from_bits(entry.id.bits()), refusal));
            match (summary.refusal(), strictness) {
                (refusal @ JobRefusal::Finished, Strictness::Lenient | Strictness::Strict)
                | (refusal @ JobRefusal::Canceled, Strictness::Strict) => return reject(refusal),
                (_, Strictness::Lenient) => return reject(JobRefusal::OtherStrictness),
                (_, Strictness::Strict | Strictness::Redo) => {}
            }
            if let Some(JobLocation { name, numbers, .. }) = self.locate_job(tenant, key.into()) {
                return reject(JobRefusal::Archived(name.0, numbers));
            }
        }

        let is_retired =
            self.operations.archive_entry(key).is_some() || self.operations.archive().by_key(key).is_err();
        if is_retired && strictness == Strictness::Strict {
            return Err(Refusal::Job(id, JobRefusal::Retired));
        }
        Ok(())
    }

    /// Several nodes can load a job at once, so a part that is not the next one changes nothing.
    pub(super) fn load_job_part(
        &mut self,
        tenant: &Tenant,
        name: LookupKey,
        number: u64,
        bytes: Vec<u8>,
    ) -> Result<Success, Refusal> {
        // The records of an earlier ID must not replace the history of a later one.
        let location =
            self.locate_job(tenant, name).filter(|it| it.name == name && it.numbers.contains(&number));
        let location = location.ok_or(Refusal::NotFound(ObjectKind::Run))?;
        if location.is_in_memory {
            return Ok(empty_reply());
        }
        self.add_job_part(location, (number, bytes), LOAD_GRACE_MS)
    }

    /// After its last part, a job stays in memory for `stay_ms`.
    pub(super) fn add_job_part(
        &mut self,
        JobLocation { name, numbers, .. }: JobLocation,
        part: (u64, Vec<u8>),
        stay_ms: u64,
    ) -> Result<Success, Refusal> {
        let (key, until_ms) = (Digest::of(&name), self.log_ms.saturating_add(LOAD_GRACE_MS));
        if let Some(bytes) = self.jobs.add_part(key, numbers, part, until_ms) {
            let id = self.insert_archived_job(name, &bytes)?;
            self.jobs.schedule_unloading(id, self.log_ms.saturating_add(stay_ms));
        }
        Ok(empty_reply())
    }

    /// Returns the key of the next archived job that a read of a job ID needs: its own, and then its job's latest.
    #[must_use]
    pub fn missing_job_key(&self, id: RunId) -> Option<LookupKey> {
        let key = match self.jobs.id_record(id) {
            Some(record) => self.jobs.current_id(record.job).is_none().then(|| key_of_job(record.job).into()),
            None => (!self.lessor.runs().contains_key(&id) && self.jobs.job_of_earlier_id(id).is_none())
                .then(|| id.into()),
        };
        key.filter(|_| self.has_archived_jobs())
    }

    /// Inserts an archived job ID. It gets its history only if `key` is that of its name, which shows that it is the
    /// job's latest. Outside `apply`, call this only on a copy of the state.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if the bytes are not a whole job.
    pub fn insert_archived_job(&mut self, key: LookupKey, bytes: &[u8]) -> Result<RunId, Refusal> {
        let StoredJob { id, incarnation, run, id_record, record } =
            postcard::from_bytes(bytes).map_err(|_| Refusal::NotFound(ObjectKind::Run))?;
        self.lessor.reinsert_run(id, run);
        if key != key_of_job(id_record.job).into() {
            self.jobs.reinsert_id(id, id_record, None);
            return Ok(id);
        }

        // The job may have continued after the backup from which this cluster was restored.
        let is_restored = incarnation != self.genesis.as_ref().map(|genesis| genesis.incarnation);
        let may_have_continued = is_restored && !record.is_finished;
        self.jobs.reinsert_id(id, id_record, Some(record));
        if may_have_continued {
            self.jobs.update_history(id, |history| history.incomplete_since = Some(0));
            if self.features().cancels_restored_jobs() {
                self.cancel_restored_job(id);
            }
        }
        self.jobs.index_earlier_ids(id);

        self.jobs.refresh_job_entries(id);
        self.index_job(id, None);
        Ok(id)
    }
}

impl Jobs {
    fn next_to_archive(&self, log_ms: u64) -> Option<(u64, RunId)> {
        self.records().next_to_archive(log_ms).into_iter().chain(self.index().next_loaded()).min()
    }

    pub(crate) fn next_deadline_ms(&self, features: Features, log_ms: u64) -> Option<u64> {
        if !features.archives_jobs() {
            return self.records().next_eviction().map(|(at, _)| at);
        }

        let index = self.index();
        let mut next = [self.next_to_archive(log_ms), index.next_ended_run(), None, None];
        if !features.keeps_paused_jobs() {
            (next[2], next[3]) = (index.paused().oldest(), index.stuck().oldest());
        }
        next.into_iter().flatten().map(|(at, _)| at).min()
    }
}
