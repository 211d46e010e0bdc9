//! The start of an attempt in transparent mode: one request claims the write, takes its lease and starts it.
//!
//! A blocked write gives up its connection to the upstream, and waits in the cluster's queue.
use super::{
    Write,
    attempt::{Begun, REPORT_MARGIN_MS, Started, random_id},
    check::Check,
    guard::Demands,
    recording::Recording,
    verdict,
};
use crate::{
    check::model_of,
    cluster::{Deliveries, PendingDelivery, rejection},
    request::Call,
    response::{Buffered, unavailable},
};
use ringfence_client::Error;
use ringfence_protocol::gateway::ReviewDepth;
use ringfence_protocol::{
    ErrorCode, Fingerprint, LeaseId, OperationId, OperationState, Problem, Reason, ResourceId, RunId,
    api::{CancelReason, Operation},
    gateway::{
        CheckStatus, GatewayClaim, GatewayStatus, GatewayWait, GatewayWrite, Inspection, PushedCommits,
        ReadCheck, WriteWait,
    },
};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// The longest single wait at a node. The time limit is checked between waits.
const POLL: Duration = Duration::from_secs(2);
/// A request that is older than this is not sent once its client has left, because the client may have retried it.
const PROMPT: Duration = Duration::from_millis(100);
/// The interval at which a write refreshes its queue position during a long inspection.
const KEEPALIVE: Duration = Duration::from_secs(4);
/// A write that has no lease yet must inspect again whenever another write comes between.
const MAX_INSPECTIONS: u32 = 16;
const DISCONNECTED: &str = "the client disconnected, or the gateway was stopping";

#[derive(Default)]
struct Progress {
    steps: u32,
    run: Option<RunId>,
    /// The operation and its key, once the request has one. Later steps cannot become another write.
    operation: Option<(OperationId, String)>,
    finished: Option<OperationId>,
    warning: Option<String>,
    /// The claim with the findings of a review. They are outdated once the write has waited.
    reviewed: Option<(ReviewDepth, GatewayClaim)>,
    commits: Option<PushedCommits>,
    advice: Option<String>,
    /// The body that binds the write to the findings of its last review.
    bound_body: Option<String>,
    /// The guard's reason for rejecting the write.
    rejection: Option<String>,
    demands: Demands,
    /// Whether another invocation could not resolve a 412 of the upstream.
    is_conflict_final: bool,
}

/// The steps of one client request.
pub(crate) struct Session {
    pub(crate) claim: GatewayClaim,
    pub(super) has_key: bool,
    /// The only lease under which the write may be sent, if it names a lock.
    pub(crate) required_lease: Option<LeaseId>,
    /// Set by an undo that has found its basis stale only because of an interrupted undo. Its own check and its pin remain.
    pub(crate) ignores_basis: bool,
    /// Whether the write gets the read positions that the cluster has kept for its run.
    pub(super) sends_positions: bool,
    /// Whether the cluster can extend the lease, or request an approval, as the upstream's guard demands.
    pub(super) takes_demands: bool,
    pub(super) check: Check,
    pub(super) recording: Option<Recording>,
    /// The amount that `claim` states.
    depth: ReviewDepth,
    identity: Fingerprint,
    request: u64,
    arrived: Instant,
    abandoned: CancellationToken,
    deliveries: Arc<Deliveries>,
    progress: Mutex<Progress>,
}

impl Session {
    /// `abandoned` is cancelled when the client disconnects or the gateway stops.
    pub(crate) async fn new(
        call: &Call<'_>,
        key: Option<&str>,
        abandoned: CancellationToken,
        deliveries: Arc<Deliveries>,
    ) -> Result<Self, Problem> {
        let mut claim = call.claim(key.unwrap_or(ringfence_client::fresh_key().as_str()))?;
        let mut depth = ReviewDepth::Targets;
        if !call.route.is_read() {
            let reach = model_of(call).reach(call)?;
            claim.reach.targets = reach.targets;
            if reach.needs_lookup {
                depth = ReviewDepth::Request;
            }
        }

        Ok(Self {
            depth,
            identity: call.identity(&claim),
            claim,
            has_key: key.is_some(),
            required_lease: None,
            recording: None,
            ignores_basis: false,
            sends_positions: false,
            takes_demands: false,
            request: random_id(),
            arrived: Instant::now(),
            check: Check::new(call).await?,
            abandoned,
            deliveries,
            progress: Mutex::default(),
        })
    }

    /// Records the states that the write replaces, if its upstream keeps them for an undo.
    pub(crate) fn record_changes(&mut self, call: &Call<'_>) {
        self.recording = Recording::of(call, None);
    }

    /// Lets the upstream's guard check the write's read positions, and make demands.
    pub(crate) fn use_guard(&mut self, call: &Call<'_>) {
        // A client that sends positions of its own knows best what it has read.
        self.sends_positions = call.read_positions.is_none();
        self.takes_demands = true;
        self.claim.guard = call.guarded_route();
    }

    pub(super) fn with_demands<T>(&self, use_demands: impl FnOnce(&mut Demands) -> T) -> T {
        use_demands(&mut self.progress().demands)
    }

    /// Makes this a write of an undo, which is sent only while its object has the digest `expected`. The claim is final,
    /// because the plan has reviewed it. Returns `None` if the routes no longer allow that check.
    pub(crate) fn for_undo(
        mut self,
        call: &Call<'_>,
        claim: GatewayClaim,
        expected: u64,
        pin: Option<String>,
    ) -> Option<Self> {
        self.recording = Some(Recording::of(call, Some(expected))?);
        self.check.pin_to(pin);
        // The body of an undo comes from its records, and not from a read.
        (self.check.rules.edit.body, self.check.rules.patch_body) = (None, None);
        Some(Self { claim, depth: ReviewDepth::Preview, ..self })
    }

    /// Returns the operation, unless it has ended.
    pub(crate) fn open_operation(&self) -> Option<OperationId> {
        let progress = self.progress();
        Some(progress.operation.as_ref().filter(|_| progress.finished.is_none())?.0)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note(&self, status: &GatewayStatus) {
        let mut progress = self.progress();
        progress.run = status.run.or(progress.run);
        progress.is_conflict_final |= status.is_conflict_final;
        if let Some(operation) = &status.operation {
            progress.operation = Some((operation.id, operation.key.clone()));
            progress.finished = operation.state.is_terminal().then_some(operation.id);

            // A write without an effect has overwritten nothing.
            let may_have_effect =
                matches!(operation.state, OperationState::Succeeded | OperationState::Unknown);
            progress.warning = status.warning.clone().filter(|_| may_have_effect);
        }
    }

    pub(super) fn is_conflict_final(&self) -> bool {
        self.progress().is_conflict_final
    }

    pub(super) fn warning(&self) -> Option<String> {
        self.progress().warning.clone()
    }

    pub(super) fn advice(&self) -> Option<String> {
        self.progress().advice.clone()
    }

    pub(super) fn bound_body(&self) -> Option<String> {
        self.progress().bound_body.clone()
    }

    /// Keeps a guard's rejection for `exec` to print, because many tools show only the status of an error.
    pub(super) fn note_guard_response(&self, call: &Call<'_>, response: &Buffered) {
        let problem = response.decompressed().and_then(|body| serde_json::from_slice::<Problem>(&body).ok());
        self.progress().rejection = problem.map(|Problem { error, detail, resource, .. }| {
            let remedy = if error == ErrorCode::OutOfScope {
                scope_remedy(self.claim.resource.as_str(), resource.as_deref())
            } else {
                String::new()
            };
            let detail = detail.replace(char::is_control, " ");
            format!(
                "the guard of {} rejected {} {}: {error}: {detail}{remedy}",
                call.name,
                call.method,
                call.path()
            )
        });
    }

    pub(super) fn rejection(&self) -> Option<String> {
        self.progress().rejection.clone()
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.abandoned.is_cancelled() && self.arrived.elapsed() > PROMPT
    }

    /// Returns the confirmation that the cluster expects if the response is the final one of a write without a key.
    pub(crate) fn delivery(&self) -> Option<Arc<PendingDelivery>> {
        if self.has_key {
            return None;
        }

        let Progress { run, finished, .. } = *self.progress();
        let write = (run?, self.identity, finished?);
        Some(PendingDelivery::new(&self.deliveries, write))
    }
}

/// Returns the options of `exec` for a write that has changed `other` beside its `own` resource.
///
/// The guard names only the first such row, and a lease of the run replaces the automatic one. So the scopes cover both
/// collections, which only the optimistic mode may.
fn scope_remedy(own: &str, other: Option<&str>) -> String {
    // The name comes from the upstream, and the advice is a command line.
    let Some(other) = other.filter(|other| *other != own && other.parse::<ResourceId>().is_ok()) else {
        return "; under `exec`, pass it with --scope".to_owned();
    };
    let mut options = Vec::from([own, other].map(|resource| {
        let collection = resource.split_once('/').map_or(resource, |(first, _)| first);
        format!("--scope '{collection}/**:optimistic'")
    }));
    options.dedup();
    format!("; under `exec`, pass {}", options.join(" "))
}

fn was_withdrawn(operation: &Operation) -> bool {
    operation.state == OperationState::Queued || operation.cancel_reason == Some(CancelReason::NotSent)
}

impl Write<'_> {
    /// Starts an attempt, after waiting for whatever blocks it, or finds that the operation cannot be sent now.
    pub(crate) async fn begin(&self, session: &Session) -> Result<Begun<'_>, Problem> {
        let mut limit = Instant::now() + self.context.wait_limit();
        // An inspection stays in `inspecting` while it runs. Its result waits in `inspection` for the next step.
        let mut inspecting = None;
        let mut inspection = None;
        let mut inspections = 0;
        session.progress().reviewed = None;

        loop {
            // Connecting can fail harmlessly, so it comes before the cluster commits the attempt.
            let connection = match self.backend.connect(self.context).await {
                Ok(connection) => connection,
                Err(problem) => return self.withdraw(session, problem).await,
            };
            let attempt = random_id();
            let deadline = self.attempt_deadline();
            let status = self.try_start(session, attempt, inspection.take()).await?;

            if let Some(CheckStatus::Review(depth)) = status.check {
                drop(connection);
                match Box::pin(self.review(session, depth)).await {
                    Ok(()) => continue,
                    Err(problem) => return self.withdraw(session, problem).await,
                }
            }

            if let Some(CheckStatus::Inspect(request)) = status.check {
                drop(connection);
                let mut inspect =
                    inspecting.take().unwrap_or_else(|| Box::pin(self.inspect(request, status.tool_calls)));
                match timeout(KEEPALIVE, &mut inspect).await {
                    Ok(Ok(_)) if inspections == MAX_INSPECTIONS => {
                        debug!("the write is not sent: the object changed during every inspection");
                        return self.withdraw(session, unavailable(super::KEEPS_CHANGING)).await;
                    }
                    Ok(Ok(found)) => {
                        inspection = Some(found);
                        inspections += 1;
                    }
                    Ok(Err(problem)) => return self.withdraw(session, problem).await,
                    Err(_) if session.is_abandoned() => {
                        return self.withdraw(session, unavailable(DISCONNECTED)).await;
                    }
                    // The next step refreshes the queue position, and then the same inspection continues.
                    Err(_) => inspecting = Some(inspect),
                }
                continue;
            }
            inspecting = None;

            // The cluster returns a fencing token only if this attempt may send.
            let Some(wait) = status.wait else {
                return Ok(match (status.fence, status.operation.clone()) {
                    (Some(_), Some(operation)) => {
                        Begun::Started(Box::new(Started { connection, operation, status, attempt, deadline }))
                    }
                    _ => Begun::Found(Box::new(status)),
                });
            };

            drop(connection);
            if let Err(problem) = self.wait_until_unblocked(session, wait, &mut limit).await {
                return self.withdraw(session, problem).await;
            }
        }
    }

    async fn try_start(
        &self,
        session: &Session,
        attempt: u64,
        inspection: Option<Inspection>,
    ) -> Result<GatewayStatus, Problem> {
        let result = self.send_step(session, attempt, None, inspection).await;
        // If the step was committed after all, the resource would otherwise stay blocked.
        if result.as_ref().is_err_and(Error::may_have_happened) {
            drop(self.send_step(session, attempt, Some("the cluster did not respond in time"), None).await);
        }
        result.map_err(|error| rejection(&error))
    }

    /// Finds out what a rule or an approver needs, for the next steps.
    async fn review(&self, session: &Session, depth: ReviewDepth) -> Result<(), Problem> {
        debug!(?depth, "reviewing the write: the policy needs more than the request states");

        let context = self.context;
        let mut claim = session.claim.clone();
        if let Some(http) = self.backend.as_http().filter(|_| !context.call.route.is_read()) {
            let mut review =
                model_of(context.call).review(crate::check::Reader { context, http }, depth).await?;
            let mask = context.secrets.mask();
            session.progress().commits = review.commits.take();
            session.progress().bound_body = review.bound_body.take();
            session.progress().advice =
                review.advice.take().map(|text| mask.text(&text).replace(char::is_control, " "));
            review.add_to(&mut claim, &mask);
        }

        session.progress().reviewed = Some((depth, claim));
        Ok(())
    }

    /// Sends the next step of a write to the cluster. With `withdrawal`, the step gives up the write for that reason.
    async fn send_step(
        &self,
        session: &Session,
        attempt: u64,
        withdrawal: Option<&str>,
        inspection: Option<Inspection>,
    ) -> Result<GatewayStatus, Error> {
        let call = self.context.call;
        let (depth, reviewed_claim) = session.progress().reviewed.clone().unzip();
        let mut claim = reviewed_claim.unwrap_or_else(|| session.claim.clone());

        // Once the request has an operation, every step names it, so that it cannot become another write.
        let (step, operation) = {
            let mut progress = session.progress();
            progress.steps += 1;
            (progress.steps - 1, progress.operation.clone())
        };
        let (operation, key) = operation.unzip();
        claim.key = key.unwrap_or(claim.key);

        let commits = session.progress().commits.clone().filter(|_| depth.is_some());
        // The plan of an undo has examined what its push drops, and the push adds no commit.
        let commits = commits.or_else(|| {
            claim.undo.and(session.check.rules.repository.as_ref()).map(|_| PushedCommits::default())
        });
        let model = model_of(call);
        let permits_resend = model.permits_resend(call, inspection.as_ref());
        let mut rules = call.write_rules(model.is_checked(call) && !session.ignores_basis);
        // An undo reads its object itself.
        if claim.undo.is_some() && rules.read_check == ReadCheck::Required {
            rules.read_check = ReadCheck::IfRead;
        }
        let write = GatewayWrite {
            claim,
            commits,
            has_key: session.has_key,
            review: Some(depth.unwrap_or(session.depth)),
            identity: session.identity,
            route: call.route_name(),
            rules,
            request: session.request,
            step,
            operation,
            attempt,
            timeout_ms: call.timeout_ms() + REPORT_MARGIN_MS,
            resend_within_ms: if permits_resend { call.resend_within_ms() } else { 0 },
            needs_grant: call.upstream.guarded,
            withdrawal: withdrawal.map(Reason::shortened),
            deliveries: session.deliveries.take(),
            check: Some(session.check.rules.clone()),
            upstream_key: call.upstream_key.clone(),
            positions_of: session.sends_positions.then(|| call.name.to_owned()),
            invocation: call.invocation.clone(),
            lock: call.facts.lock.as_ref().map(|id| Reason::shortened(id)),
            inspection: inspection.or_else(|| session.check.stated.clone()),
        };

        let result = self.context.cluster.call(&write).await;
        match &result {
            Ok(status) => {
                verdict::log_pass(&write, status);
                session.note(status);
            }
            Err(error) => {
                verdict::log_cluster_error(error);
                session.deliveries.restore(write.deliveries);
            }
        }
        result
    }

    /// Leaves the queue. The cluster names the blocker if there is one, and a finished write is still replayed.
    async fn withdraw(&self, session: &Session, cause: Problem) -> Result<Begun<'_>, Problem> {
        debug!(code = %cause.error, "withdrawing the attempt: it cannot start");

        let status = self
            .send_step(session, random_id(), Some(&cause.detail), None)
            .await
            .map_err(|error| rejection(&error))?;
        if status.operation.as_ref().is_none_or(was_withdrawn) {
            Err(cause)
        } else {
            Ok(Begun::Found(Box::new(status)))
        }
    }

    /// Waits until the next step can make progress. Time behind another gateway write does not count towards `limit`.
    async fn wait_until_unblocked(
        &self,
        session: &Session,
        mut wait: WriteWait,
        limit: &mut Instant,
    ) -> Result<(), Problem> {
        if wait.ticket.is_none() {
            debug!("the write waits: an identical request is in progress");
        } else {
            debug!(behind_gateway_write = wait.is_bounded, "the write waits: its resource is not free");
        }

        let _hurry = wait.ticket.is_none().then(|| session.deliveries.hurry());

        // Identical requests all wake when one ends, and all but one must wait again.
        let steps = session.progress().steps;
        session.progress().reviewed = None;
        if steps > 2 {
            sleep(Duration::from_millis(u64::from(steps).min(100))).await;
        }

        loop {
            let left = if wait.is_bounded { POLL } else { limit.saturating_duration_since(Instant::now()) };
            if left.is_zero() {
                return Err(unavailable("the resource did not become free in time; retry the request"));
            }

            let request = GatewayWait {
                operation: Some(wait.operation),
                request: session.request,
                identity: (!session.has_key).then_some(session.identity),
                wait_ms: left.min(POLL).as_millis().try_into().unwrap_or(0).max(1),
            };
            let result = session.abandoned.run_until_cancelled(self.context.cluster.wait(&request)).await;
            let Some(result) = result else { return Err(unavailable(DISCONNECTED)) };
            let status = result.map_err(|error| rejection(&error))?;

            if wait.is_bounded {
                *limit = Instant::now() + self.context.wait_limit();
            }
            let Some(next) = status.wait else { return Ok(()) };
            wait = next;
        }
    }
}
