//! A simulated agent: a run and its client, with every operation recorded in the history.
use super::RunContext;
use crate::{
    history::{Invocation, LeaseRequest, Outcome},
    target::Write,
};
use rand::{RngExt, rngs::SmallRng};
use ringfence_client::{ApiResponse, Call, Client, Error, fresh_key};
use ringfence_protocol::{
    ErrorCode, Fence, Mode, ResourceId, RunId, Scope,
    api::{AcquireLease, Actions, Lease, LeaseState, RenewLease, WriteSetEntry},
    idempotency::IdempotencyKey,
    problem::Applied,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// Error codes indicating that the run's credential is no longer valid.
const INVALID_CREDENTIAL_CODES: [ErrorCode; 4] = [
    ErrorCode::Unauthenticated,
    ErrorCode::CredentialRevoked,
    ErrorCode::CredentialExpired,
    ErrorCode::RunEnded,
];

pub(crate) struct Agent {
    pub(crate) stage: Arc<RunContext>,
    pub(crate) random: SmallRng,
    workload: &'static str,
    who: u64,
    run: Option<(RunId, Client)>,
    token: String,
    members: watch::Receiver<Vec<u64>>,
}

/// A lease that the agent believes it holds.
#[derive(Debug, Clone)]
pub(crate) struct HeldLease {
    pub(crate) lease: Lease,
    pub(crate) fence: Fence,
    pub(crate) grant: String,
}

/// Builds a write set entry that allows any action.
pub(crate) fn entry(scope: &str, mode: Mode) -> WriteSetEntry {
    let scope: Scope = scope.parse().expect("workload scopes are valid");
    WriteSetEntry { scope, mode, actions: Actions::default() }
}

impl Agent {
    pub(crate) fn new(stage: Arc<RunContext>, workload: &'static str, who: u64) -> Self {
        let random = stage.rng_for(who);
        let members = stage.access.members();
        Self { stage, random, workload, who, run: None, token: String::new(), members }
    }

    /// Returns the agent's unique number.
    pub(crate) const fn number(&self) -> u64 {
        self.who
    }

    /// Returns whether a request belongs to the agent's current run and can therefore be retried.
    pub(crate) fn can_retry(&self, spec: &LeaseRequest) -> bool {
        self.run.as_ref().is_some_and(|(run, _)| *run == spec.run)
    }

    pub(crate) fn should_stop(&self) -> bool {
        self.stage.should_stop()
    }

    pub(crate) async fn pause(&mut self, least_ms: u64, most_ms: u64) {
        let time = Duration::from_millis(self.random.random_range(least_ms..=most_ms));
        self.stage.pause(time).await;
    }

    pub(crate) fn one_of<'a>(&mut self, choices: &'a [&'a str]) -> &'a str {
        choices[self.random.random_range(0..choices.len())]
    }

    /// Returns the agent's run and a client for the current members, creating them if needed.
    pub(super) async fn client(&mut self) -> Option<(RunId, Client)> {
        while self.run.is_none() && !self.should_stop() {
            match self.stage.access.create_run().await {
                Ok((run, token)) => {
                    self.members.mark_unchanged();
                    self.run = self.stage.access.agent(&token).ok().map(|client| (run, client));
                    self.token = token;
                }
                Err(_) => self.pause(50, 200).await,
            }
        }
        if self.members.has_changed().unwrap_or(false) {
            self.members.mark_unchanged();
            let client = self.stage.access.agent(&self.token).ok()?;
            self.run = self.run.take().map(|(run, _)| (run, client));
        }
        self.run.clone()
    }

    /// Records an invocation and returns its operation number.
    pub(super) fn record_invocation(&self, asked: Invocation) -> u64 {
        self.stage.recorder.invoke(self.workload, None, asked)
    }

    /// Builds an acquire request with a fresh idempotency key.
    pub(crate) async fn lease_request(
        &mut self,
        write_set: Vec<WriteSetEntry>,
        ttl_ms: u64,
        wait_ms: u64,
    ) -> Option<LeaseRequest> {
        let (run, _) = self.client().await?;
        let key = fresh_key().as_str().to_owned();
        // This marker entry identifies the request's grant in the log.
        let marker = entry(&format!("key/{key}"), Mode::Optimistic);
        let write_set = write_set.into_iter().chain([marker]).collect();
        Some(LeaseRequest {
            key,
            run,
            write_set,
            pool: Vec::new(),
            pool_count: None,
            skipped: Vec::new(),
            ttl_ms,
            wait_ms,
        })
    }

    /// Acquires a lease. Passing the same request again retries it, which only the same run can do because
    /// keys are scoped to a run.
    pub(crate) async fn acquire(&mut self, spec: &LeaseRequest) -> Option<HeldLease> {
        let (run, client) = self.client().await?;
        if run != spec.run {
            return None;
        }
        let key = IdempotencyKey::from_text(&spec.key).ok()?;
        let op = self.record_invocation(Invocation::Acquire(spec.clone()));
        let mut body = AcquireLease::new(spec.write_set.clone());
        body.pool.clone_from(&spec.pool);
        body.pool_count = spec.pool_count;
        body.ttl_ms = Some(spec.ttl_ms);
        body.wait_ms = (spec.wait_ms > 0).then_some(spec.wait_ms);
        // `Api::acquire` would queue again under another key, whose lease the checkers would take for a duplicate.
        let call =
            Call::idempotent_post("/v1/leases", &body).key(key).waiting(Duration::from_millis(spec.wait_ms));
        let response = client.ask::<Lease>(call).await;
        let held = response.as_ref().ok().and_then(|response| held(&response.body));
        self.complete(op, &response, lease_outcome);
        held
    }

    /// Acquires an exclusive lease on one scope.
    pub(crate) async fn lock(&mut self, scope: &str, ttl_ms: u64, wait_ms: u64) -> Option<HeldLease> {
        let spec = self.lease_request(vec![entry(scope, Mode::Exclusive)], ttl_ms, wait_ms).await?;
        self.acquire(&spec).await
    }

    /// Renews a lease and returns whether it may still be held.
    pub(crate) async fn renew(&mut self, held: &mut HeldLease) -> bool {
        let Some((_, client)) = self.client().await else { return false };
        let op = self.record_invocation(Invocation::Renew { lease: held.lease.id });
        let response = client.api().renew(held.lease.id, &RenewLease::new(None)).await;
        if let Some(grant) = response.as_ref().ok().and_then(|response| response.body.grant.clone()) {
            held.grant = grant;
        }
        let is_alive = response.as_ref().map_or_else(|error| error.code().is_none(), |_| true);
        self.complete(op, &response, lease_outcome);
        is_alive
    }

    /// Simulates a crash: abandons the run without cleanup. The next request uses a new run.
    pub(crate) fn crash(&mut self) {
        self.run = None;
    }

    pub(crate) async fn release(&mut self, held: &HeldLease) {
        let Some((_, client)) = self.client().await else { return };
        let op = self.record_invocation(Invocation::Release { lease: held.lease.id });
        let response = client.api().release(held.lease.id).await;
        self.complete(op, &response, lease_outcome);
    }

    /// Records the outcome of a request to the cluster.
    pub(super) fn complete<T>(
        &mut self,
        op: u64,
        response: &Result<ApiResponse<T>, Error>,
        read: fn(&T, bool) -> Outcome,
    ) {
        if let Err(Error::Refused { problem, .. }) = response
            && INVALID_CREDENTIAL_CODES.contains(&problem.error)
        {
            self.run = None;
        }
        let revision = response.as_ref().ok().and_then(|response| response.revision.clone());
        let outcome =
            response.as_ref().map_or_else(failure, |response| read(&response.body, response.replayed));
        self.stage.recorder.complete(op, revision, outcome);
    }

    /// Reads a resource's version from the target.
    pub(crate) async fn read(&self, resource: &ResourceId) -> Option<u64> {
        let op = self.record_invocation(Invocation::Read { resource: resource.clone() });
        let outcome = self.stage.target.read(resource.clone()).await;
        let version = if let Outcome::Version { version, .. } = &outcome { Some(*version) } else { None };
        self.stage.recorder.complete(op, None, outcome);
        version
    }

    /// Writes to the target. Sometimes sends a concurrent duplicate, as a retrying proxy might.
    pub(crate) async fn write(&mut self, held: &HeldLease, resource: &ResourceId, expected: u64) -> bool {
        let asked = Invocation::Write {
            resource: resource.clone(),
            lease: held.lease.id,
            fence: held.fence,
            expected,
        };
        let op = self.record_invocation(asked);
        let write = Write { op, grant: held.grant.clone(), resource: resource.clone(), expected };
        let outcome = if self.random.random_bool(0.1) {
            let (first, second) =
                tokio::join!(self.stage.target.write(write.clone()), self.stage.target.write(write));
            // At most one send takes effect and the other may be rejected as a result, so prefer the success.
            if matches!(first, Outcome::Version { .. }) { first } else { second }
        } else {
            self.stage.target.write(write).await
        };
        let written = matches!(outcome, Outcome::Version { .. });
        self.stage.recorder.complete(op, None, outcome);
        written
    }
}

fn held(lease: &Lease) -> Option<HeldLease> {
    let held = lease.state == LeaseState::Held;
    let (fence, grant) = lease.fence.zip(lease.grant.clone()).filter(|_| held)?;
    Some(HeldLease { lease: lease.clone(), fence, grant })
}

fn lease_outcome(lease: &Lease, replayed: bool) -> Outcome {
    match (lease.state, lease.fence) {
        (LeaseState::Held, Some(fence)) => Outcome::Held {
            lease: lease.id,
            fence,
            expires_in_ms: lease.expires_in_ms,
            waited_ms: lease.waited_ms,
            replayed,
        },
        _ => Outcome::Ended { reason: lease.reason },
    }
}

/// Classifies a client error. The outcome is unknown unless the error rules out any effect.
fn failure(error: &Error) -> Outcome {
    if let Error::Refused { problem, unanswered: None } = error {
        if problem.status != 503 {
            return Outcome::Refused { code: problem.error, reason: problem.reason };
        }
        if problem.applied == Some(Applied::No) {
            return Outcome::Failed { why: problem.to_string() };
        }
    }
    let why = error.to_string();
    if matches!(error, Error::Unreachable { .. } | Error::Invalid(_)) {
        Outcome::Failed { why }
    } else {
        Outcome::Unknown { why }
    }
}
