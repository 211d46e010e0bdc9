//! Proposals that carry data from this node's archive: client requests with their lookups, jobs, and expiry.
use crate::{
    audit::FindError,
    raft::{Unavailable, consensus::Consensus, peer_status::refusals::Work},
};
use ringfence_core::{
    Actor, ArchiveLookup, ClientRequest, ExpiredEntries, JobRefresh, JobRequest, LookupKey, OperationRefusal,
    Refusal, Request, RequestKind, Success,
};
use ringfence_protocol::{ErrorCode, RunId, refusal::JobRefusal};
use std::{ops::Range, time::Duration};

/// The result of a request, and its log index.
type Proposed = (Result<Success, Refusal>, u64);

/// A lookup is outdated only if this node's state or index lags, which one retry normally resolves.
const MAX_LOOKUP_RETRIES: usize = 2;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
const LOOKUP_TEST_INTERVAL: Duration = Duration::from_secs(5);
/// Number of operations that one log entry expires.
const EXPIRY_BATCH: u64 = 1000;
/// Another node, or the leader's refresh, can move a job while this node loads it.
const MAX_JOB_LOADS: usize = 2;

impl Consensus {
    /// Proposes a request through the leader and returns its result and log index. This node may not have
    /// applied that index yet.
    ///
    /// # Errors
    /// Returns [`Unavailable`], whose variant indicates whether the request may have been applied.
    pub async fn propose(&self, client: ClientRequest) -> Result<Proposed, Unavailable> {
        if let Some(proposed) = self.propose_refresh(&client).await {
            return proposed;
        }
        let work = Work::of(&client.operation);
        let proposed = self.propose_with_job(client).await?;
        if let Some(work) = work {
            self.bulletin().note_work(work, proposed.0.as_ref().map(drop).map_err(Refusal::code));
        }
        Ok(proposed)
    }

    /// Proposes a request, and first loads the job that it needs if that is archived.
    async fn propose_with_job(&self, client: ClientRequest) -> Result<Proposed, Unavailable> {
        let (actor, mut request) = (client.actor, Request::Client(client));
        for _ in 0..MAX_JOB_LOADS {
            let proposed = self.propose_with_lookup(&mut request).await?;
            let (Err(Refusal::Job(_, JobRefusal::Archived(job, numbers))), _) = proposed else {
                return Ok(proposed);
            };
            match Box::pin(self.load_job(actor, LookupKey(job), numbers)).await? {
                None | Some((Err(Refusal::NotFound(_)), _)) => {}
                Some(rejection) => return Ok(rejection),
            }
        }
        self.propose_with_lookup(&mut request).await
    }

    /// Brings a job back from the archive. Returns the rejection if that fails.
    async fn load_job(
        &self,
        actor: Actor,
        job: LookupKey,
        numbers: Range<u64>,
    ) -> Result<Option<Proposed>, Unavailable> {
        for number in numbers {
            let bytes = match self.archive().read_job(number).await {
                Ok((_, bytes)) => bytes,
                Err(error) => return Ok(Some(self.reject_unreadable(&error))),
            };

            let operation = RequestKind::Job(Box::new(JobRequest::Load { job, number, bytes }));
            let load = ClientRequest { actor, key: None, operation, request_id: None, lookup: None };
            if let rejection @ (Err(_), _) = self.propose_with_lookup(&mut Request::Client(load)).await? {
                return Ok(Some(rejection));
            }
        }
        Ok(None)
    }

    fn reject_unreadable(&self, error: &FindError) -> Proposed {
        if matches!(error, FindError::Files(_)) {
            tracing::error!(%error, "failed to read the archive");
        }
        (Err(OperationRefusal::LookupOutdated.into()), self.read(|_, index| index))
    }

    async fn propose_with_lookup(&self, request: &mut Request) -> Result<Proposed, Unavailable> {
        let mut retries = 0;
        loop {
            if let Err(error) = self.attach_lookup(request).await {
                return Ok(self.reject_unreadable(&error));
            }
            let (reply, index) = self.propose_with_retry(request).await?;
            let is_outdated = matches!(&reply, Err(Refusal::Operation(refusal)) if **refusal == OperationRefusal::LookupOutdated);
            if !is_outdated || retries == MAX_LOOKUP_RETRIES {
                return Ok((reply, index));
            }
            retries += 1;
            self.wait_applied(index).await?;
        }
    }

    async fn attach_lookup(&self, request: &mut Request) -> Result<(), FindError> {
        let Request::Client(client) = request else { return Ok(()) };
        let (keys, numbers, names, count) = self.read(|state, _| {
            let names = state.permanent_lookups_for(client);
            (state.lookups_for(client), state.uncached_numbers(), names, state.uncached_permanent_keys())
        });
        if !keys.is_empty() {
            let lookup = Box::pin(self.archive().lookup(keys, numbers)).await?;
            client.lookup = Some(Box::new(lookup));
        }
        if !names.is_empty() {
            let lookup = Box::pin(self.permanent_keys().lookup(names, count)).await?;
            client.lookup.get_or_insert_default().permanent = Some(lookup);
        }
        Ok(())
    }

    /// Moves a paused or stuck job to the end of the archive. Returns whether that has succeeded.
    async fn refresh_job(&self, id: RunId) -> Result<bool, FindError> {
        let propose = async |part| {
            let (is_needed, numbers) =
                self.read(|state, _| (state.needs_lookup(id.into()), state.uncached_numbers()));
            let lookup = if is_needed {
                self.archive().lookup(vec![id.into()], numbers).await?
            } else {
                ArchiveLookup::default()
            };
            let request = Request::RefreshArchivedJob(Box::new(JobRefresh { id, lookup, part }));
            Ok::<_, FindError>(self.propose_with_retry(&request).await)
        };

        if let Ok((Err(Refusal::Job(_, JobRefusal::Archived(_, numbers))), _)) = propose(None).await? {
            for number in numbers {
                let (_, bytes) = self.archive().read_job(number).await?;
                if !matches!(propose(Some((number, bytes))).await?, Ok((Ok(_), _))) {
                    break;
                }
            }
        }
        Ok(self.read(|state, _| state.job_to_refresh() != Some(id)))
    }

    /// Proposes the expiry of the oldest operations that are only on disk. Returns whether more may be due.
    async fn expire_batch(&self) -> Result<bool, FindError> {
        if self.shared().ready_term().is_none() {
            return Ok(false);
        }
        if let Some(id) = self.read(|state, _| state.job_to_refresh()) {
            return Box::pin(self.refresh_job(id)).await;
        }

        let (numbers, cutoff_ms) =
            self.read(|state, _| (state.uncached_numbers(), state.archive_cutoff_ms()));
        if numbers.is_empty() {
            return Ok(false);
        }
        let batch = numbers.start..numbers.end.min(numbers.start + EXPIRY_BATCH);
        let entries = self.archive().entries(batch, cutoff_ms).await?;
        let Some(expired) = ExpiredEntries::of(&entries) else { return Ok(false) };
        Ok(self.proposals().propose(Request::ExpireArchived(expired)).await.is_ok()
            && entries.len() as u64 == EXPIRY_BATCH)
    }
}

/// Tests lookups, so that the cluster's health shows a failing index before a client needs it.
pub(crate) async fn test_lookups(consensus: Consensus) {
    loop {
        tokio::time::sleep(LOOKUP_TEST_INTERVAL).await;
        let (numbers, count) =
            consensus.read(|state, _| (state.uncached_numbers(), state.uncached_permanent_keys()));
        let mut lookup = consensus.archive().lookup(Vec::new(), numbers).await.map(drop);
        if lookup.is_ok() && count > 0 {
            lookup = consensus.permanent_keys().lookup(Vec::new(), count).await.map(drop);
        }
        consensus.bulletin().note_work(Work::Lookups, lookup.or(Err(ErrorCode::IndexRebuilding)));
    }
}

/// Expires archived operations while this node is the leader.
pub(crate) async fn expire(consensus: Consensus) {
    loop {
        match consensus.expire_batch().await {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "failed to expire archived operations; retrying"),
        }
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}
