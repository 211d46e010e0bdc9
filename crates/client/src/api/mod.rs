//! Typed API methods. Each sends one request, with the retry semantics of [`Call`].
pub(crate) mod operations;
mod streams;

use crate::{
    call::{Call, fresh_key},
    cancel::CancelOnDrop,
    client::Client,
    clock::millis,
    error::Error,
    query::{LeaseFilter, PageOf, Query, RunFilter},
    response::ApiResponse,
};
use ringfence_protocol::{
    Fence, LeaseId, Reason, ResourceId, RunId, TokenId,
    api::{
        AcquireLease, AddMember, CancelLease, CancelledLease, ClusterStatus, CreateRun, CreateToken, EndRun,
        ExtendRun, Heartbeat, Heartbeats, Lease, MoveLeader, NodeStatus, Page, Plan, Planned, RenewLease,
        RenewLeases, RenewedLeases, Resource, RevokeLease, Run, Token, Verdict, Verify,
    },
    idempotency::IdempotencyKey,
};
use std::{sync::Arc, time::Duration};

/// The number of tokens that one call creates before it gives up on receiving a secret.
const MAX_LOST_SECRETS: usize = 5;
/// Timeout for a backup, which is as large as the whole state.
const BACKUP_DEADLINE: Duration = Duration::from_secs(600);
/// Time that a membership change may take. An earlier retry would conflict with its own first send.
const MEMBERSHIP_WAIT: Duration = Duration::from_secs(4);
/// Maximum accepted size of a backup, in bytes.
const MAX_BACKUP_BYTES: usize = 16 << 30;

/// Result of an API call.
type Result<T> = std::result::Result<ApiResponse<T>, Error>;

/// The plain requests for runs, leases, operations, tokens and policies. [`Client::api`] returns it.
///
/// These methods return the same errors as [`Client::send`]. If `key` is `None`, a key is generated for the call.
#[derive(Debug, Clone, Copy)]
pub struct Api<'a>(&'a Client);

pub(crate) fn keyed(call: Call, key: Option<IdempotencyKey>) -> Call {
    match key {
        Some(key) => call.key(key),
        None => call,
    }
}

pub(crate) fn extension(run: RunId, by: Duration) -> Call {
    Call::post(format!("/v1/runs/{run}/extend"), &ExtendRun::new(millis(by)))
}

/// These methods return the same errors as [`Client::send`].
///
/// If `key` is `None`, a key is generated for the call. Pass your own to retry later, even from another
/// process, and receive the first outcome.
impl Client {
    /// Returns the methods for runs, leases, operations, tokens and policies, with the types of
    /// [`ringfence_protocol::api`].
    #[must_use]
    pub const fn api(&self) -> Api<'_> {
        Api(self)
    }

    /// Renews all leases of a run in one request, whichever process acquired them.
    pub async fn heartbeat(&self, run: RunId, heartbeat: &Heartbeat) -> Result<Heartbeats> {
        self.ask(Call::idempotent_post(format!("/v1/runs/{run}/heartbeat"), heartbeat)).await
    }

    /// Cancels the acquire request with this key, removing it from the queue or releasing its lease.
    ///
    /// A request that arrives later is rejected with `409 canceled`. An orchestrator must pass the request's
    /// run.
    pub async fn cancel(&self, key: &IdempotencyKey, run: Option<RunId>) -> Result<CancelledLease> {
        let body = CancelLease { key: key.as_str().to_owned(), run };
        self.ask(Call::idempotent_post("/v1/leases/cancel", &body)).await
    }

    /// Renews up to 10,000 leases and returns their results in request order.
    pub async fn renew_many(&self, leases: &RenewLeases) -> Result<RenewedLeases> {
        self.ask(Call::idempotent_post("/v1/leases/renew", leases)).await
    }

    /// Returns the holders and waiters of a resource.
    pub async fn resource(&self, resource: &ResourceId) -> Result<Resource> {
        // Resource IDs need no percent-encoding in a path (RFC 3986 §3.3).
        self.ask(self.read(&format!("/v1/resources/{resource}"))).await
    }

    /// Finds conflicts among jobs and with live leases, and returns a conflict-free schedule.
    pub async fn plan(&self, plan: &Plan) -> Result<Planned> {
        self.ask(Call::read_only_post("/v1/plan", plan)).await
    }

    /// Revokes a token.
    pub async fn delete_token(&self, token: TokenId) -> Result<()> {
        let response = self.send(Call::delete(format!("/v1/tokens/{token}"))).await?;
        Ok(response.map(drop))
    }

    /// Returns the cluster's members and leader, as seen by the responding node.
    pub async fn cluster(&self) -> Result<ClusterStatus> {
        // This route always returns the node's local view and has no `consistency` parameter.
        self.ask(Call::get("/v1/cluster")).await
    }

    /// Adds an empty node to the cluster. A retry resumes the change, which is complete once the response
    /// shows the requested state.
    pub async fn add_member(&self, member: &AddMember) -> Result<NodeStatus> {
        self.ask(Call::idempotent_post("/v1/cluster/members", member).waiting(MEMBERSHIP_WAIT)).await
    }

    /// Removes a member, whether or not it is running. Its ID cannot be reused.
    pub async fn remove_member(&self, node: u64) -> Result<()> {
        let response =
            self.send(Call::delete(format!("/v1/cluster/members/{node}")).waiting(MEMBERSHIP_WAIT)).await?;
        Ok(response.map(drop))
    }

    /// Downloads a backup of the whole state, for `ringfence cluster restore`.
    pub async fn backup(&self) -> Result<bytes::Bytes> {
        // A transfer can take minutes and must not trigger a hedged request.
        let call =
            Call::get("/v1/cluster/backup").waiting(BACKUP_DEADLINE).max_response_bytes(MAX_BACKUP_BYTES);
        self.send(call).await
    }

    /// Transfers leadership to a node.
    pub async fn move_leader(&self, node: u64) -> Result<ClusterStatus> {
        self.ask(Call::idempotent_post("/v1/cluster/leader", &MoveLeader { node }).waiting(MEMBERSHIP_WAIT))
            .await
    }

    /// Returns the public keys that verify grants and run credentials, as a JWKS (RFC 7517).
    pub async fn jwks(&self) -> Result<serde_json::Value> {
        self.ask(Call::get("/.well-known/jwks.json")).await
    }

    /// Checks that a node's process is alive.
    pub async fn healthz(&self) -> Result<()> {
        Ok(self.send(Call::get("/healthz")).await?.map(drop))
    }

    /// Waits until a node knows the leader and has caught up, or the client's deadline passes.
    pub async fn readyz(&self) -> Result<()> {
        Ok(self.send(Call::get("/readyz")).await?.map(drop))
    }

    pub(crate) fn read(&self, path: &str) -> Call {
        Call::get(Query::new(path).stale(self.stale_reads).build())
    }
}

impl Api<'_> {
    /// Creates a run. Its credential is in `token`.
    ///
    /// Without `lifetime_ms`, this client and its clones extend the run by the time that they wait for its leases.
    pub async fn create_run(&self, run: &CreateRun, key: Option<IdempotencyKey>) -> Result<Run> {
        let created: ApiResponse<Run> = self.0.ask(keyed(Call::post("/v1/runs", run), key)).await?;
        let (token, poller) = (self.0.credential.token.clone(), Arc::clone(&self.0.poller));
        self.0.created_runs.insert(token, poller, &created.body, run.lifetime_ms.is_none());
        Ok(created)
    }

    /// Extends the lifetime of a run or a job, to at most 30 days after its creation.
    ///
    /// This needs the token of the creator or an admin. An ended run stays ended, and no lease's `max_hold_ms` changes.
    pub async fn extend_run(&self, run: RunId, by: Duration, key: Option<IdempotencyKey>) -> Result<Run> {
        let extended: ApiResponse<Run> = self.0.ask(keyed(extension(run, by), key)).await?;
        if !extended.replayed {
            self.0.created_runs.note_extension(run, by);
        }
        Ok(extended)
    }

    /// Returns a run with its live leases.
    pub async fn run(&self, run: RunId) -> Result<Run> {
        self.0.ask(self.0.read(&format!("/v1/runs/{run}"))).await
    }

    /// Returns a page of runs.
    pub async fn runs(&self, filter: &RunFilter) -> Result<Page<Run>> {
        let query =
            Query::new("/v1/runs").with("state", filter.state.map(|state| state.as_str())).page(&filter.page);
        self.0.ask(Call::get(query.stale(self.0.stale_reads).build())).await
    }

    /// Ends a run and its leases.
    ///
    /// Fails with `409 invalid_transition` if this client's take of that job ID has failed and the job has continued
    /// under another ID, as with a queue's late message. [`Self::revoke_run`] cancels a job through any of its IDs.
    pub async fn end_run(&self, run: RunId, reason: Reason, key: Option<IdempotencyKey>) -> Result<Run> {
        self.0.check_not_late(run).await?;
        self.0.created_runs.remove(run);
        let call = Call::post(format!("/v1/runs/{run}/end"), &EndRun { reason });
        self.0.ask(keyed(call, key)).await
    }

    /// Revokes a run's credential and ends its leases.
    pub async fn revoke_run(&self, run: RunId, reason: Reason, key: Option<IdempotencyKey>) -> Result<Run> {
        self.0.created_runs.remove(run);
        let call = Call::post(format!("/v1/runs/{run}/revoke"), &EndRun { reason });
        self.0.ask(keyed(call, key)).await
    }

    /// Acquires a lease without keeping it alive. Use [`RunHandle::lease`](crate::RunHandle::lease) for automatic
    /// renewal.
    ///
    /// A conflict returns `409 write_set_conflict` and is not retried. With `wait_ms`, the request joins the
    /// wait queue, is polled, and is renewed once when it is granted. If the connection breaks or the node stops, it
    /// fails over to another node and keeps its position. A wait of more than 30 days is shortened to that. If a wait
    /// loses its position, it joins the queue again with a new key, which dropping the future always cancels.
    ///
    /// With a `pool`, the lease also has one of its members, which is in `chosen`.
    ///
    /// To compute the lease's deadline, take the time before this call and add the response's `waited_ms`.
    /// Never count from when the call returns.
    ///
    /// # Cancel safety
    /// Dropping the future while it waits leaves the queue in the background and releases the lease if it was
    /// granted. If you supplied the key, nothing is cancelled: retry with the key or [cancel](Client::cancel)
    /// it.
    pub async fn acquire(&self, lease: &AcquireLease, key: Option<IdempotencyKey>) -> Result<Lease> {
        let wait = Duration::from_millis(lease.wait_ms.unwrap_or(0));
        let owned_here = key.is_none() && !wait.is_zero();
        let key = key.unwrap_or_else(fresh_key);
        let unwanted = owned_here.then(|| CancelOnDrop::new(self.0, lease.run, key.clone()));
        let response = self.0.acquire_lease(lease, key, None).await.map(|acquired| acquired.response);
        if let Some(unwanted) = unwanted {
            unwanted.disarm();
        }
        response
    }

    /// Requests a lease without waiting for it.
    ///
    /// A request that cannot be granted immediately returns `202` and a `waiting` lease. Poll it with
    /// [`lease_wait`](Self::lease_wait). It leaves the queue on [`release`](Self::release), or if it is not
    /// polled within the cluster's grace period (one second).
    pub async fn request_lease(&self, lease: &AcquireLease, key: Option<IdempotencyKey>) -> Result<Lease> {
        self.0.ask(keyed(Call::post("/v1/leases", lease), key).respond_async()).await
    }

    /// Long-polls a queued lease until it leaves the queue or `wait` elapses. Polling keeps its queue
    /// position.
    pub async fn lease_wait(&self, lease: LeaseId, wait: Duration) -> Result<Lease> {
        let wait_ms = wait.as_millis().to_string();
        let path = Query::new(&format!("/v1/leases/{lease}")).with("wait_ms", Some(&wait_ms)).build();
        self.0.ask(Call::get(path).waiting(wait)).await
    }

    /// Revokes a lease. Fails with `409 stale_fence` and changes nothing if `fence` does not match.
    pub async fn revoke_lease(&self, lease: LeaseId, fence: Fence, reason: Reason) -> Result<Lease> {
        self.0
            .ask(Call::idempotent_post(format!("/v1/leases/{lease}/revoke"), &RevokeLease { fence, reason }))
            .await
    }

    /// Returns a lease. An ended lease and its end reason are retained for at least ten minutes.
    pub async fn lease(&self, lease: LeaseId) -> Result<Lease> {
        self.0.ask(self.0.read(&format!("/v1/leases/{lease}"))).await
    }

    /// Returns a page of leases.
    pub async fn leases(&self, filter: &LeaseFilter) -> Result<Page<Lease>> {
        let run = filter.run.map(|run| run.to_string());
        let query = Query::new("/v1/leases")
            .with("run", run.as_deref())
            .with("scope", filter.scope.as_ref().map(|scope| scope.as_str()))
            .with("state", filter.state.map(|state| state.as_str()))
            .page(&filter.page);
        self.0.ask(Call::get(query.stale(self.0.stale_reads).build())).await
    }

    /// Renews a lease once. An ended lease is never recreated and returns `410 lease_ended`.
    pub async fn renew(&self, lease: LeaseId, renewal: &RenewLease) -> Result<Lease> {
        self.0.ask(Call::idempotent_post(format!("/v1/leases/{lease}/renew"), renewal)).await
    }

    /// Releases a lease or removes it from the queue. Idempotent, and never affects a later lease.
    pub async fn release(&self, lease: LeaseId) -> Result<Lease> {
        self.0.ask(Call::delete(format!("/v1/leases/{lease}"))).await
    }

    /// Checks whether a grant currently permits an action on a resource. Returns [`Error::Refused`] if not.
    pub async fn verify(&self, question: &Verify) -> Result<Verdict> {
        self.0.ask(Call::read_only_post("/v1/verify", question)).await
    }

    /// Creates a token.
    ///
    /// The cluster stores only a hash of the secret, so a replay has none. Without a `key`, a token whose first
    /// response was lost is revoked and replaced, and the result has a secret. With a `key`, you get the replay.
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if the secrets of several tokens in a row were lost. See also [`Client::send`].
    pub async fn create_token(&self, token: &CreateToken, key: Option<IdempotencyKey>) -> Result<Token> {
        let call = || Call::post("/v1/tokens", token);
        if let Some(key) = key {
            return self.0.ask(call().key(key)).await;
        }

        for _ in 0..MAX_LOST_SECRETS {
            let created: ApiResponse<Token> = self.0.ask(call()).await?;
            if created.body.secret.is_some() {
                return Ok(created);
            }
            self.0.delete_token(created.body.id).await?;
        }
        let detail = format!(
            "the secrets of {MAX_LOST_SECRETS} new tokens were lost in transit, and those tokens are revoked; check the \
             connection to the cluster, and create the token again"
        );
        Err(Error::Unreadable { status: 201, detail })
    }

    /// Returns a page of tokens, without their secrets.
    pub async fn tokens(&self, page: &PageOf) -> Result<Page<Token>> {
        let query = Query::new("/v1/tokens").page(page);
        self.0.ask(Call::get(query.stale(self.0.stale_reads).build())).await
    }
}
