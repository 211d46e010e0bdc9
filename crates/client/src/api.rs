//! The calls of the API, typed. Each is one request; what repeating means is [`Call`]'s.
use crate::{
    answer::Answer,
    call::{Call, fresh_key},
    client::Client,
    error::Error,
    hold::Withdrawal,
    query::{LeaseFilter, PageOf, Query, RunFilter},
};
use ringfence_protocol::{
    Fence, LeaseId, Reason, ResourceId, RunId, TokenId,
    body::{
        AcquireLease, AddMember, CancelLease, CancelledLease, ClusterStatus, CreateRun, CreateToken, EndRun,
        Heartbeat, Heartbeats, Lease, MoveLeader, NodeStatus, Page, Plan, Planned, RenewLease, RenewLeases,
        RenewedLeases, Resource, RevokeLease, Run, Token, Verdict, VerdictV2, Verify, VerifyV2,
    },
    idempotency::IdempotencyKey,
};
use std::time::Duration;

/// How long a backup may take: it is as large as the state.
const BACKUP_DEADLINE: Duration = Duration::from_secs(600);
/// The most bytes of a backup that are taken.
const MAX_BACKUP_BYTES: usize = 16 << 30;

/// What a call gives.
type Result<T> = std::result::Result<Answer<T>, Error>;

pub(crate) fn keyed(call: Call, key: Option<IdempotencyKey>) -> Call {
    match key {
        Some(key) => call.key(key),
        None => call,
    }
}

/// All of these fail as [`Client::send`] does. Where a key can be given, `None` means a fresh one for this call; one of
/// the caller's own lets it repeat the call later, in another process even, and get the first outcome.
impl Client {
    /// Creates a run. Its credential is in `token`.
    pub async fn create_run(&self, run: &CreateRun, key: Option<IdempotencyKey>) -> Result<Run> {
        self.ask(keyed(Call::post("/v1/runs", run), key)).await
    }

    /// A run, with its live leases.
    pub async fn run(&self, run: RunId) -> Result<Run> {
        self.ask(self.read(&format!("/v1/runs/{run}"))).await
    }

    /// A page of runs.
    pub async fn runs(&self, filter: &RunFilter) -> Result<Page<Run>> {
        let query =
            Query::new("/v1/runs").with("state", filter.state.map(|state| state.as_str())).page(&filter.page);
        self.ask(Call::get(query.stale(self.stale_reads).build())).await
    }

    /// Ends a run and its leases.
    pub async fn end_run(&self, run: RunId, reason: Reason, key: Option<IdempotencyKey>) -> Result<Run> {
        let call = Call::post(format!("/v1/runs/{run}/end"), &EndRun { reason });
        self.ask(keyed(call, key)).await
    }

    /// Renews all leases of a run at once, whoever keeps them: one request and one answer for any number.
    pub async fn heartbeat(&self, run: RunId, heartbeat: &Heartbeat) -> Result<Heartbeats> {
        self.ask(Call::renewal(format!("/v1/runs/{run}/heartbeat"), heartbeat)).await
    }

    /// Revokes a run's credential and ends its leases.
    pub async fn revoke_run(&self, run: RunId, reason: Reason, key: Option<IdempotencyKey>) -> Result<Run> {
        let call = Call::post(format!("/v1/runs/{run}/revoke"), &EndRun { reason });
        self.ask(keyed(call, key)).await
    }

    /// Acquires a lease and does nothing to keep it alive: see [`hold`](Self::hold) for that.
    ///
    /// A conflict is an answer (`409 write_set_conflict`) and isn't tried again. With `wait_ms` it is waited for in the
    /// queue: where a connection breaks or a node stops, the same request goes on at another, in the same place. Giving
    /// the call up (dropping its future) while it waits leaves the queue, in the background, and gives back what may have
    /// been granted; unless the key is the caller's own, who may mean to repeat it and else [cancels](Self::cancel) it.
    ///
    /// Whoever measures the lease's life by itself counts from before this call and adds the answer's `waited_ms`; never
    /// from this call's return.
    pub async fn acquire(&self, lease: &AcquireLease, key: Option<IdempotencyKey>) -> Result<Lease> {
        let wait = Duration::from_millis(lease.wait_ms.unwrap_or(0));
        let owned_here = key.is_none() && !wait.is_zero();
        let key = key.unwrap_or_else(fresh_key);
        let unwanted = owned_here.then(|| Withdrawal::new(self, lease.run, key.clone()));
        let answer = self.ask(Call::post("/v1/leases", lease).key(key).waiting(wait)).await;
        if let Some(unwanted) = unwanted {
            unwanted.disarm();
        }
        answer
    }

    /// Asks for a lease without waiting for it: what can't be granted at once is answered with a lease that is `waiting`
    /// (`202`), to be followed with [`lease_wait`](Self::lease_wait). It leaves the queue when nobody asks after it for the
    /// cluster's grace (a second), and by [`release`](Self::release).
    pub async fn request_lease(&self, lease: &AcquireLease, key: Option<IdempotencyKey>) -> Result<Lease> {
        self.ask(keyed(Call::post("/v1/leases", lease), key).respond_async()).await
    }

    /// Follows a lease that waits: answers when it waits no more, or after `wait`. As long as it is asked after, it keeps
    /// its place.
    pub async fn lease_wait(&self, lease: LeaseId, wait: Duration) -> Result<Lease> {
        let wait_ms = wait.as_millis().to_string();
        let path = Query::new(&format!("/v1/leases/{lease}")).with("wait_ms", Some(&wait_ms)).build();
        self.ask(Call::get(path).waiting(wait)).await
    }

    /// Cancels what was asked for with this key: leaves the queue or releases the lease. Where the request has not
    /// arrived yet, it will be refused (`409 canceled`). An orchestrator names the run that it asked for.
    pub async fn cancel(&self, key: &IdempotencyKey, run: Option<RunId>) -> Result<CancelledLease> {
        let body = CancelLease { key: key.as_str().to_owned(), run };
        self.ask(Call::renewal("/v1/leases/cancel", &body)).await
    }

    /// Ends the lease of somebody else, if `fence` is its own: `409 stale_fence` otherwise, and nothing changed.
    pub async fn revoke_lease(&self, lease: LeaseId, fence: Fence, reason: Reason) -> Result<Lease> {
        self.ask(Call::renewal(format!("/v1/leases/{lease}/revoke"), &RevokeLease { fence, reason })).await
    }

    /// A lease; one that is over is shown with its reason for ten minutes at least.
    pub async fn lease(&self, lease: LeaseId) -> Result<Lease> {
        self.ask(self.read(&format!("/v1/leases/{lease}"))).await
    }

    /// A page of leases.
    pub async fn leases(&self, filter: &LeaseFilter) -> Result<Page<Lease>> {
        let run = filter.run.map(|run| run.to_string());
        let query = Query::new("/v1/leases")
            .with("run", run.as_deref())
            .with("scope", filter.scope.as_ref().map(|scope| scope.as_str()))
            .with("state", filter.state.map(|state| state.as_str()))
            .page(&filter.page);
        self.ask(Call::get(query.stale(self.stale_reads).build())).await
    }

    /// Renews a lease once. Renewing never creates: `410 lease_ended` where it is over.
    pub async fn renew(&self, lease: LeaseId, renewal: &RenewLease) -> Result<Lease> {
        self.ask(Call::renewal(format!("/v1/leases/{lease}/renew"), renewal)).await
    }

    /// Renews up to 10,000 leases at once: one result each, in the order of the request.
    pub async fn renew_many(&self, leases: &RenewLeases) -> Result<RenewedLeases> {
        self.ask(Call::renewal("/v1/leases/renew", leases)).await
    }

    /// Gives a lease back; one that waits leaves the queue. Repeating it answers the same; it never touches a successor.
    pub async fn release(&self, lease: LeaseId) -> Result<Lease> {
        self.ask(Call::delete(format!("/v1/leases/{lease}"))).await
    }

    /// Who holds a resource and who waits for it.
    pub async fn resource(&self, resource: &ResourceId) -> Result<Resource> {
        // All characters of a resource id stand for themselves in a path (RFC 3986 §3.3).
        self.ask(self.read(&format!("/v1/resources/{resource}"))).await
    }

    /// Asks whether a grant is good for an action on a resource at this moment. A refusal is [`Error::Refused`].
    pub async fn verify(&self, question: &Verify) -> Result<Verdict> {
        self.ask(Call::question("/v1/verify", question)).await
    }

    /// Checks a write, including its approval if the request has a key and a fingerprint.
    pub async fn verify_v2(&self, request: &VerifyV2) -> Result<VerdictV2> {
        self.ask(Call::question("/v1/verify", request)).await
    }

    /// Asks which jobs get in each other's way, which live leases are in theirs, and in which order they are not.
    pub async fn plan(&self, plan: &Plan) -> Result<Planned> {
        self.ask(Call::question("/v1/plan", plan)).await
    }

    /// Makes a token. Its secret is shown once: a replay has none.
    pub async fn create_token(&self, token: &CreateToken, key: Option<IdempotencyKey>) -> Result<Token> {
        self.ask(keyed(Call::post("/v1/tokens", token), key)).await
    }

    /// A page of tokens, without secrets.
    pub async fn tokens(&self, page: &PageOf) -> Result<Page<Token>> {
        let query = Query::new("/v1/tokens").page(page);
        self.ask(Call::get(query.stale(self.stale_reads).build())).await
    }

    /// Makes a token void.
    pub async fn delete_token(&self, token: TokenId) -> Result<()> {
        let answer = self.send(Call::delete(format!("/v1/tokens/{token}"))).await?;
        Ok(answer.map(drop))
    }

    /// The cluster's members and leader, as the node that answers knows them.
    pub async fn cluster(&self) -> Result<ClusterStatus> {
        // Always that node's own view: it takes no `consistency`.
        self.ask(Call::get("/v1/cluster")).await
    }

    /// Takes an empty node into the cluster. Repeating it goes on where it stands; it is done once the answer's state is
    /// what was asked for.
    pub async fn add_member(&self, member: &AddMember) -> Result<NodeStatus> {
        self.ask(Call::renewal("/v1/cluster/members", member)).await
    }

    /// Takes a node out of the cluster, dead or alive. Its number is never used again.
    pub async fn remove_member(&self, node: u64) -> Result<()> {
        let answer = self.send(Call::delete(format!("/v1/cluster/members/{node}"))).await?;
        Ok(answer.map(drop))
    }

    /// A backup of the whole state, for `ringfence cluster restore`.
    pub async fn backup(&self) -> Result<bytes::Bytes> {
        // A node that sends for minutes is no slow node: it is not asked a second time meanwhile.
        let call = Call::get("/v1/cluster/backup").waiting(BACKUP_DEADLINE).answer_bytes(MAX_BACKUP_BYTES);
        self.send(call).await
    }

    /// Has a node lead.
    pub async fn move_leader(&self, node: u64) -> Result<ClusterStatus> {
        self.ask(Call::renewal("/v1/cluster/leader", &MoveLeader { node })).await
    }

    /// The public keys that verify grants and run credentials (RFC 7517), as JSON.
    pub async fn jwks(&self) -> Result<serde_json::Value> {
        self.ask(Call::get("/.well-known/jwks.json")).await
    }

    /// Whether a node's process lives.
    pub async fn healthz(&self) -> Result<()> {
        Ok(self.send(Call::get("/healthz")).await?.map(drop))
    }

    /// Waits until a node knows a leader and is caught up, at most the client's deadline.
    pub async fn readyz(&self) -> Result<()> {
        Ok(self.send(Call::get("/readyz")).await?.map(drop))
    }

    pub(crate) fn read(&self, path: &str) -> Call {
        Call::get(Query::new(path).stale(self.stale_reads).build())
    }
}
