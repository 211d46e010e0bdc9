//! The one write of a step, or a write of a resumed attempt.
use super::{
    advice::warn_of_origin,
    approval::{self, DENIED_HEADER, Decision},
    held::HeldJob,
    routing::{ResendCheck, is_missing},
    step_call::sha256_hex,
};
use crate::{
    Error, ErrorKind, OperationFilter, SendError,
    first_write::FirstWrite,
    fresh_key,
    hold::GrantRenewals,
    job_error::{JobError, invalid},
    kind::Diagnosis,
    reads::{Location, TaskReads, WriteReads, budget::try_fit_headers, content_digest},
    retry::Invocation,
    route::{Part, UNGUARDED, is_unguarded},
    verdict::{self, Earlier, Verdict, evidence, header},
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use ringfence_protocol::{
    APPROVAL_HEADER, ErrorCode, GRANT_HEADER, Name, OperationState, Problem, READ_POSITION_HEADER,
    REPLAYED_HEADER, Reason,
    api::{
        CancelReason, FindingKind, HistoryEntry, HistoryEvent, HistoryOutcome, Lookup, Operation, SendWrite,
        WriteFinding,
    },
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey},
};
use std::{mem, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Each round follows a request for approval that has ended without a decision.
const MAX_APPROVAL_ROUNDS: usize = 8;
const DECLARE_ROUTING: &str = ". The two requests seem to reach different databases, as a renewed token can after a restart of \
    PostgreSQL. If they reach the same one, pass `routing` or `take_job_with_routing` an empty list. If the job's writes can reach several, as \
    with two tenants' tokens, list the names that select one instead, such as `Authorization`";

/// The permission to make one write. After an error, the same write can be sent again.
#[derive(Debug)]
pub struct JobWrite<'a> {
    pub(super) job: &'a HeldJob,
    announcement: SendWrite,
    pub(super) entry: HistoryEntry,
    /// An outcome that the cluster does not have yet. A step reports it with its end.
    pub(super) finding: Option<WriteFinding>,
    /// Whether a request was made, and no response has shown its effect.
    pub(super) is_unconfirmed: bool,
    pub(super) has_written: bool,
    /// Whether a request under the current key has no outcome, so that it can still take effect.
    pub(super) is_in_doubt: bool,
    /// The last evidence about a request to a guard, or `None` if that request may have taken effect unseen.
    pub(super) last_evidence: Option<FindingKind>,
    /// The method and path of a request without a known outcome, for which no other write may stand in.
    unanswered: Option<String>,
    /// The version with which the last request was rejected as stale.
    pub(super) stale: Option<String>,
    /// A copy of the last request's error if that was about its approval, for a step whose function ignores it.
    pub(super) approval_error: Option<JobError>,
    /// Likewise, the last response if it was a rejection.
    pub(super) rejection: Option<Box<Response<Bytes>>>,
    /// Likewise, the reason that a request was not sent.
    pub(super) refusal: Option<Error>,
    approval_wait: Duration,
    requests_approval: bool,
    /// The missing writes of earlier attempts that have the name of this resumed one, until its first request.
    missing: Vec<HistoryEntry>,
    /// The reads of the step, if its job remembers any.
    pub(super) task: Option<TaskReads>,
    /// The read positions of the write that is being sent.
    pub(super) positions: Option<WriteReads>,
    /// The invocation of `retry_on_conflict` that is running. `task` then has its reads.
    pub(super) invocation: Option<Invocation>,
    #[cfg_attr(not(feature = "reqwest"), expect(dead_code, reason = "only `retry_on_conflict` reads it"))]
    pub(super) uses_drafts: bool,
}

fn is_success(response: &Response<Bytes>) -> bool {
    verdict::is_success(response.status(), response.headers())
}

/// Returns whether a guard may have rejected a write because its statement is for another command or other rows.
fn is_approval_unfit(finding: &WriteFinding) -> bool {
    finding.kind == FindingKind::Rejected && matches!(finding.status, Some(409 | 412))
}

fn response_in(result: &mut Result<Response<Bytes>, JobError>) -> Option<&mut Response<Bytes>> {
    match result {
        Ok(response) => Some(response),
        Err(JobError::Status(response)) => Some(response),
        Err(_) => None,
    }
}

fn with_header(
    request: &Request<Bytes>,
    name: &'static str,
    value: &str,
) -> Result<Request<Bytes>, JobError> {
    let mut request = request.clone();
    request.headers_mut().insert(name, HeaderValue::from_str(value).map_err(invalid)?);
    Ok(request)
}

pub(super) fn outcome_unknown(detail: &str) -> JobError {
    Error::Refused { problem: Box::new(Problem::new(ErrorCode::OutcomeUnknown, detail)), unanswered: None }
        .into()
}

/// Returns the version and the read positions that a request required, if it was rejected as stale.
fn stale_condition(
    request: &Request<Bytes>,
    response: &Response<Bytes>,
    is_in_invocation: bool,
) -> Option<String> {
    let is_stale = response.status() == 412
        || header(response, "ringfence-error") == Some(ErrorCode::StaleVersion.as_str());
    let version = ["if-match", "ringfence-if-version"]
        .iter()
        .find_map(|name| request.headers().get(*name)?.to_str().ok());

    // The cluster only compares conditions, and positions can be long.
    let mut condition = version.unwrap_or_default().to_owned();
    for positions in request.headers().get_all(READ_POSITION_HEADER) {
        // Each invocation has a new ID, which would keep the cluster from seeing that every attempt is rejected alike.
        let without_writer =
            positions.to_str().ok().and_then(|it| it.split_once(",writer=")).filter(|_| is_in_invocation);
        condition
            .push_str(&sha256_hex(without_writer.map_or(positions.as_bytes(), |(rest, _)| rest.as_bytes())));
    }
    is_stale.then_some(condition)
}

impl<'a> JobWrite<'a> {
    pub(super) fn of_step(
        job: &'a HeldJob,
        step: Reason,
        entry: HistoryEntry,
        task: Option<TaskReads>,
    ) -> Self {
        Self { task, ..Self::new(job, SendWrite { step: Some(step), ..SendWrite::default() }, entry) }
    }

    pub(super) fn resumed(job: &'a HeldJob, name: Reason, history: &[HistoryEntry]) -> Self {
        let missing =
            history.iter().filter(|it| it.name.as_ref() == Some(&name) && is_missing(it)).cloned().collect();
        let key = Some(fresh_key().as_str().to_owned());
        let announcement = SendWrite { key, name: Some(name), ..SendWrite::default() };
        Self { missing, ..Self::new(job, announcement, HistoryEntry::default()) }
    }

    fn new(job: &'a HeldJob, announcement: SendWrite, entry: HistoryEntry) -> Self {
        let is_unconfirmed = entry.outcome == HistoryOutcome::Unknown;
        Self {
            job,
            announcement,
            entry,
            finding: None,
            is_unconfirmed,
            has_written: false,
            is_in_doubt: is_unconfirmed,
            last_evidence: None,
            unanswered: None,
            stale: None,
            approval_error: None,
            rejection: None,
            refusal: None,
            approval_wait: Duration::ZERO,
            requests_approval: true,
            missing: Vec::new(),
            task: None,
            positions: None,
            invocation: None,
            uses_drafts: true,
        }
    }

    /// Whether this call or an earlier one has tried to make the write.
    pub(super) fn is_used(&self) -> bool {
        self.has_written || self.is_unconfirmed || self.entry.outcome == HistoryOutcome::Done
    }

    /// Gives up the key of an earlier call's rejected write, so that the step's next call gets a new entry.
    pub(super) fn spend_key(&mut self) {
        if self.entry.target.is_some() {
            self.finding = Some(self.finding_of(FindingKind::Spent));
        }
    }

    /// Returns a finding that keeps the status and the guard of the entry.
    fn finding_of(&self, kind: FindingKind) -> WriteFinding {
        let HistoryEntry { number, sends, status, ref guard, .. } = self.entry;
        WriteFinding { number, sends, kind, status, guard: guard.clone() }
    }

    /// Reports that a long step is making progress, for a worker with a stall limit.
    pub fn progress(&self) {
        self.job.taken.increment_progress();
    }

    /// Sets how long [`Self::to_guard`] waits for an approver's decision. That wait is not progress, so keep it below
    /// the worker's stall limit. Default: no wait.
    pub const fn wait_for_approval(&mut self, wait: Duration) -> &mut Self {
        self.approval_wait = wait;
        self
    }

    /// Sets whether a step requests an approval that a rule requires. If not, [`Self::to_guard`] returns the guard's
    /// `409 approval_required` as [`JobError::Status`]. Default: true.
    pub const fn request_approval(&mut self, is_requested: bool) -> &mut Self {
        self.requests_approval = is_requested;
        self
    }

    /// Records the write in the history, and sends it to a guarded service with its key and the lease's grant.
    ///
    /// # Errors
    /// Returns [`JobError::Status`] unless the response is a success, and [`JobError::AlreadyWritten`] if an earlier
    /// request took effect in its place, or at a route without a guard. If a rule requires approval, a step requests it,
    /// and returns [`JobError::ApprovalPending`] or [`JobError::ApprovalDenied`] unless it is given.
    pub async fn to_guard(&mut self, request: Request<Bytes>) -> Result<Response<Bytes>, JobError> {
        let uri = request.uri();
        let origin = uri.scheme().zip(uri.authority().and_then(|it| it.as_str().rsplit('@').next()));
        let (scheme, host) = origin.ok_or_else(|| invalid("the request needs an absolute URL"))?;

        let target = format!("{} {scheme}://{host}{}", request.method(), uri.path());
        let location = Location::new(scheme.as_str(), uri.host().unwrap_or(host), uri.port_u16(), uri.path());
        if let Err(error) = self.job.moves.check_origin(location.origin()) {
            // A function that ignores this error must not finish its step.
            self.is_unconfirmed = true;
            return Err(error);
        }

        let digest = || content_digest(uri.query(), request.headers(), request.body());
        self.positions = self
            .task
            .as_ref()
            .map(|task| task.begin_write(request.method(), location, request.headers(), digest));
        self.start(request, Some(target)).await
    }

    /// Sends the write to the gateway, with its key and the run's credential.
    ///
    /// # Errors
    /// As for [`Self::to_guard`].
    pub async fn to_gateway(&mut self, request: Request<Bytes>) -> Result<Response<Bytes>, JobError> {
        self.positions = None;
        self.start(request, None).await
    }

    async fn start(
        &mut self,
        request: Request<Bytes>,
        target: Option<String>,
    ) -> Result<Response<Bytes>, JobError> {
        match self.invocation.clone() {
            Some(invocation) => Box::pin(self.dispatch_in(&invocation, request, target)).await,
            None => self.dispatch(&request, target).await,
        }
    }

    pub(super) async fn dispatch(
        &mut self,
        request: &Request<Bytes>,
        target: Option<String>,
    ) -> Result<Response<Bytes>, JobError> {
        if self.has_written {
            return Err(invalid("this write has been made; give each write its own step or name"));
        }
        // The advice for an unknown outcome leads a caller to pass the write's key.
        let key = request.headers().get(IDEMPOTENCY_KEY_HEADER);
        let is_own = |key: &HeaderValue| {
            IdempotencyKey::from_header(key.as_bytes()).is_ok_and(|it| it.as_str() == self.entry.key)
        };
        if key.is_some_and(|key| !is_own(key)) || request.headers().contains_key("ringfence-preview") {
            let refusal = Error::Invalid(
                "the write of a job has its own key, and cannot be a preview; remove that header".to_owned(),
            );
            (self.is_unconfirmed, self.refusal) = (true, Some(refusal.clone()));
            return Err(refusal.into());
        }
        let line = format!("{} {}", request.method(), request.uri().path());
        if let Some(first) = self.unanswered.as_ref().filter(|first| **first != line) {
            return Err(outcome_unknown(&format!(
                "{first} may still take effect; send it again before any other write"
            )));
        }
        self.missing.retain(|it| target.is_some() && it.target == target);
        if !self.missing.is_empty() {
            if let Some(key) = self.job.take_missing_key(&self.missing).await? {
                self.announcement.key = Some(key);
            }
            self.missing.clear();
        }
        self.announcement.target = target;

        let is_step = self.announcement.step.is_some();
        let may_ask = is_step && self.requests_approval && self.announcement.target.is_some();
        let earlier = if may_ask { Box::pin(self.earlier_request(request)).await } else { None };
        let mut result = match &earlier {
            Some(earlier) => Box::pin(self.exchange_after(earlier, request)).await,
            None => self.exchange(request).await,
        };
        if is_step && self.finding.as_ref().is_some_and(|it| it.kind == FindingKind::Spent) {
            result = self.exchange(request).await;
        }
        if may_ask {
            let denied = earlier.filter(|it| it.cancel_reason == Some(CancelReason::ApprovalDenied));
            result = Box::pin(self.resend_with_approval(request, result, denied)).await;
        }
        self.adopt_first_send(&result);
        self.has_written = matches!(result, Ok(_) | Err(JobError::AlreadyWritten(_)));
        self.is_unconfirmed = !self.has_written;
        let is_unanswered =
            self.finding.is_none() && matches!(result, Err(JobError::Send(_) | JobError::Status(_)));
        if is_unanswered || !self.is_in_doubt {
            self.unanswered = is_unanswered.then_some(line);
        }
        self.rejection = match &result {
            Err(JobError::Status(response)) if !is_unanswered => Some(response.clone()),
            Ok(_) | Err(_) => None,
        };
        self.note_approval(result.as_mut().err()).await;

        // A failed report must not look like a failed write. A lookup finds the outcome again.
        if !is_step {
            self.report().await.ok();
        }
        result
    }

    /// Lets later steps treat the write as their own work, if only an earlier send of it has taken effect.
    fn adopt_first_send(&self, result: &Result<Response<Bytes>, JobError>) {
        let Some(positions) = &self.positions else { return };
        match result {
            Ok(replay) if replay.headers().contains_key(REPLAYED_HEADER) => positions.adopt(replay.headers()),
            Err(JobError::AlreadyWritten(first)) if !first.headers.is_empty() => {
                positions.adopt(&first.headers);
                positions.note_changes(&first.headers, false);
            }
            Ok(_) | Err(_) => {}
        }
    }

    async fn note_approval(&mut self, error: Option<&mut JobError>) {
        self.approval_error = None;
        let Some(error) = error else { return };
        if error.kind() == ErrorKind::ApprovalPending {
            Box::pin(self.job.attach_pending_approval(&self.entry.key, error)).await;
        }

        if let JobError::ApprovalPending(approval) = error {
            self.approval_error = Some(JobError::ApprovalPending(approval.clone()));
        } else if let JobError::ApprovalDenied(reason) = error {
            self.approval_error = Some(JobError::ApprovalDenied(reason.clone()));
        }
    }

    /// Returns the request for approval that an earlier send of this write has led to, if it has a summary.
    async fn earlier_request(&self, request: &Request<Bytes>) -> Option<Operation> {
        let is_resend = self.entry.outcome == HistoryOutcome::NotDone
            && self.entry.target == self.announcement.target
            && self.finding.is_none();
        if !is_resend || request.headers().contains_key(APPROVAL_HEADER) {
            return None;
        }
        self.job.summarized_request(&self.entry.key).await
    }

    /// Sends a write that has had its dry run, and spares the guard another whose outcome is known.
    ///
    /// Only the guard can tell whether the command is still the same, so each case leaves that comparison to it.
    async fn exchange_after(
        &mut self,
        earlier: &Operation,
        request: &Request<Bytes>,
    ) -> Result<Response<Bytes>, JobError> {
        if earlier.cancel_reason == Some(CancelReason::ApprovalDenied) {
            let fingerprint = earlier.fingerprint.to_string();
            return self.exchange(&with_header(request, DENIED_HEADER, &fingerprint)?).await;
        }

        if earlier.state == OperationState::Canceled {
            // This key can get no further approval, so the dry run is made under the next one.
            let (number, sends) = (self.entry.number, self.entry.sends);
            self.finding =
                Some(WriteFinding { number, sends, kind: FindingKind::Spent, status: None, guard: None });
        } else if earlier.state == OperationState::Queued
            && let Some(statement) = self.job.start_approved(earlier).await
        {
            let result = self.exchange(&with_header(request, APPROVAL_HEADER, &statement)?).await;
            let asks_again =
                matches!(&result, Err(JobError::Status(it)) if approval::claim_for(request, it).is_some());
            let Some(finding) = self.finding.as_mut().filter(|it| is_approval_unfit(it) && !asks_again)
            else {
                return result;
            };

            // A 412 would end the approval. The dry run shows first whether a larger request must replace it.
            finding.status = None;
        }
        self.exchange(request).await
    }

    /// Unless the write is approved, it goes to the guard again first, so that a stale one reaches no approver.
    async fn resend_with_approval(
        &mut self,
        request: &Request<Bytes>,
        mut result: Result<Response<Bytes>, JobError>,
        mut denied: Option<Operation>,
    ) -> Result<Response<Bytes>, JobError> {
        let started = Instant::now();
        for _ in 0..MAX_APPROVAL_ROUNDS {
            let Err(JobError::Status(response)) = &result else { break };
            let Some(mut claim) = approval::claim_for(request, response) else { break };
            // A guard that skips its dry run does not find the actions that depend on the rows.
            if let Some(denied) = denied.take().filter(|_| claim.summary.is_none()) {
                claim.further_actions = denied.further_actions;
            }
            // A create can have asked before the job had read anything. With positions, it would ask again.
            if self.entry.sends > 1
                && claim.summary.is_none()
                && self.job.request_of(&self.entry.key).await.is_some_and(|it| it.read_positions.is_none())
            {
                claim.read_positions = None;
            }
            let rejection = self.finding.clone();
            self.report().await?;

            let wait = self.approval_wait.saturating_sub(started.elapsed());
            match self.job.obtain_approval(&self.entry.key, &claim, wait).await? {
                Decision::Approved(Some(statement)) => {
                    // The guard asks again if the handler goes on to further changes that need approval.
                    result = self.exchange(&with_header(request, APPROVAL_HEADER, &statement)?).await;
                    continue;
                }
                Decision::Approved(None) => return self.exchange(request).await,
                Decision::Outdated => {}
                Decision::Spent => {
                    // An approved send under this key may still be on its way.
                    let history = self.job.settle().await?.history;
                    if !history
                        .iter()
                        .any(|it| it.number == self.entry.number && it.outcome == HistoryOutcome::NotDone)
                    {
                        let detail =
                            "an earlier request of this step may still take effect; send that request again";
                        return Err(self.already_written().await?.unwrap_or_else(|| outcome_unknown(detail)));
                    }
                    self.finding =
                        rejection.map(|finding| WriteFinding { kind: FindingKind::Spent, ..finding });
                }
            }
            result = self.exchange(request).await;
        }
        result
    }

    /// Sends the write, and again if the guard asks for a direct read or a newer grant, after a freeze, or in an invocation
    /// after a lost response.
    async fn exchange(&mut self, request: &Request<Bytes>) -> Result<Response<Bytes>, JobError> {
        let (mut request, mut renewals, mut resends) = (request.clone(), GrantRenewals::default(), 0);
        loop {
            // The write is not announced yet, so its outcome stays known if the worker dies meanwhile.
            if self.job.taken.is_frozen() {
                self.report().await?;
                Box::pin(self.job.taken.wait_while_frozen()).await?;
            }
            if let Some(positions) = &self.positions {
                positions.set_header(request.headers_mut())?;
            }
            let grant = Arc::clone(&self.job.taken.grants().borrow().grant);
            if self.invocation.is_some() {
                // Reads that do not fit in the headers must fail before the write is announced.
                self.authorized(&request)?;
            }
            let mut result = self.exchange_once(&request).await;

            if let Some(response) = response_in(&mut result) {
                if Box::pin(self.job.is_stopped_by_freeze(response, &grant)).await {
                    // With its status, the rejection would count as the step's outcome.
                    self.finding.iter_mut().for_each(|finding| finding.status = None);
                    continue;
                }
                if self.announcement.target.is_some()
                    && Box::pin(renewals.renew(&self.job.taken, &grant, response)).await
                {
                    continue;
                }
            }
            if Box::pin(self.wait_if_lost(&result, &mut resends)).await? {
                continue;
            }

            let (Some(positions), Some(response)) = (&mut self.positions, response_in(&mut result)) else {
                return result;
            };
            if !positions.receive(response.status(), response.headers(), response.body()) {
                positions.explain(response);
                return result;
            }
        }
    }

    async fn exchange_once(&mut self, request: &Request<Bytes>) -> Result<Response<Bytes>, JobError> {
        self.is_unconfirmed = true;
        self.report().await?;
        let parts = self.job.routing.parts_of(request);
        self.choose_route(&parts).await?;

        self.entry = match self.job.record_settled(self.send_event()).await {
            Err(JobError::Cluster(error)) if error.code() == Some(ErrorCode::FingerprintConflict) => {
                return Err(self.already_written().await?.unwrap_or(error.into()));
            }
            update => update?.entry.ok_or_else(|| invalid("the cluster returned no entry for the write"))?,
        };

        self.job.sent_parts().insert(self.entry.key.clone(), parts);

        let had_send = mem::replace(&mut self.is_in_doubt, true);
        let mut sent = (self.job.http)(self.authorized(request)?).await;
        let kind = match &mut sent {
            Ok(response) => self.evidence_of(response),
            Err(SendError::NotSent(_)) => Some(FindingKind::Rejected),
            Err(SendError::NoAnswer(_)) => None,
        };
        tracing::debug!(self.entry.number, ?kind, "a write was sent");
        self.is_in_doubt = kind.is_none_or(|kind| kind == FindingKind::Rejected && had_send);
        let response = sent.as_ref().ok();
        self.stale =
            response.and_then(|response| stale_condition(request, response, self.invocation.is_some()));
        self.finding = kind.map(|kind| WriteFinding {
            number: self.entry.number,
            sends: self.entry.sends,
            kind,
            status: response
                .filter(|it| kind != FindingKind::Done || is_success(it))
                .map(|it| it.status().as_u16()),
            guard: response.and_then(|it| header(it, Lookup::GUARD_HEADER)?.parse().ok()),
        });

        self.last_evidence = kind;
        let guard =
            self.finding.as_ref().filter(|it| it.kind == FindingKind::Done).and_then(|it| it.guard.clone());
        if let Some(guard) = guard {
            self.correct_route(Some(&guard)).await;
        }

        let response = sent?;
        if is_success(&response) {
            if self.announcement.target.is_some() && header(&response, "ringfence-outcome").is_none() {
                Box::pin(self.record_unguarded()).await;
            }
            return Ok(response);
        }
        if header(&response, "ringfence-error") == Some(ErrorCode::FingerprintConflict.as_str()) {
            return Err(self
                .gateway_conflict()
                .await?
                .unwrap_or_else(|| JobError::Status(Box::new(response))));
        }

        // The cluster can know of a lost send's success, whose response an invocation still gets from a resend.
        if self.invocation.is_some() && Verdict::of(&response, Earlier::followed(had_send)).needs_resend {
            return Err(JobError::Status(Box::new(response)));
        }
        let may_be_done = kind == Some(FindingKind::Done) || self.entry.outcome == HistoryOutcome::Done;
        match if may_be_done { self.already_written().await? } else { None } {
            // A service that answers no lookups still describes the write in its rejection.
            Some(JobError::AlreadyWritten(first))
                if first.headers.is_empty() && kind == Some(FindingKind::Done) =>
            {
                Err(JobError::AlreadyWritten(FirstWrite::new(
                    first.response,
                    response.into_parts().0.headers,
                )))
            }
            earlier => Err(earlier.unwrap_or_else(|| JobError::Status(Box::new(response)))),
        }
    }

    /// Like [`evidence`]. An invocation knows of every send, because it resends each write that may be lost.
    fn evidence_of(&self, response: &mut Response<Bytes>) -> Option<FindingKind> {
        let usual = evidence(response);
        if usual.is_some() || self.invocation.is_none() {
            return usual;
        }
        let kind = Verdict::of(response, Earlier::None).evidence?;
        response.extensions_mut().insert(Diagnosis { kind: ErrorKind::Unavailable, advice: None });
        Some(kind)
    }

    /// Records at once a success of which the service keeps no record, so that no retry sends the write again.
    async fn record_unguarded(&mut self) {
        warn_of_origin(
            &self.entry,
            "a write was not guarded, so a retry can repeat it if its response is lost; guard its route, or use the gateway",
        );
        // A resumed attempt repeats no write by itself.
        if self.announcement.step.is_none() {
            return;
        }

        // A failure here must not look like a failed write. The step's end then reports the finding.
        let route = self.announcement.route.get_or_insert_default();
        route.withheld.push((UNGUARDED.to_owned(), String::new()));
        if self.job.record(self.send_event()).await.is_ok() {
            self.job.record(HistoryEvent::Report(Vec::from_iter(self.finding.clone()))).await.ok();
        }
    }

    fn send_event(&self) -> HistoryEvent {
        self.job.moves.send_event(&self.announcement, &self.entry)
    }

    /// Records where a write of unknown outcome has gone, while this attempt still has its credential.
    pub(super) async fn note_failure(&mut self) {
        if self.last_evidence.is_none() {
            self.correct_route(None).await;
        }
    }

    /// Records the write again if a probe has found out more about its route. The cluster accepts another route only
    /// until it has the finding.
    async fn correct_route(&mut self, guard: Option<&Name>) {
        if self.announcement.target.is_none() || self.announcement.target != self.entry.target {
            return;
        }
        let Some(route) = self.job.corrected_route(&self.entry, guard).await else { return };
        self.announcement.route = Some(route);

        // A failure here must not look like a failed write.
        let update = self.job.record(self.send_event()).await;
        if let Some(entry) = update.ok().and_then(|it| it.entry) {
            self.entry = entry;
        }
    }

    /// Sets the route of the next request. Fails if an earlier one may have taken effect in another database.
    async fn choose_route(&mut self, parts: &[Part]) -> Result<(), JobError> {
        self.announcement.route = None;
        let Some(target) = &self.announcement.target else { return Ok(()) };
        self.announcement.route = self.job.route_for(target, parts).await;

        let may_have_effect =
            |entry: &HistoryEntry| matches!(entry.outcome, HistoryOutcome::Done | HistoryOutcome::Unknown);
        let is_resend = self.entry.target == self.announcement.target && may_have_effect(&self.entry);
        if !is_resend {
            return Ok(());
        }
        if is_unguarded(&self.entry) {
            // The worker may have stopped between the flag and the finding.
            self.finding = Some(self.finding_of(FindingKind::Done));
            return Err(self.already_written().await?.unwrap_or(JobError::AlreadyWritten(Box::default())));
        }
        let check =
            Box::pin(self.job.check_resend(&self.entry, parts, self.announcement.route.as_deref())).await?;
        if let ResendCheck::Allowed(route) = check {
            self.announcement.route = route;
            return Ok(());
        }

        let history = self.job.settle().await?.history;
        if !history.iter().any(|entry| entry.number == self.entry.number && may_have_effect(entry)) {
            return Ok(());
        }
        let detail = "an earlier request with other headers or parameters may have taken effect in another database; \
                      send that request again, or check the service and run `ringfence job resolve`";
        let advice = if self.job.has_probes() { DECLARE_ROUTING } else { "" };
        Err(self.already_written().await?.unwrap_or_else(|| outcome_unknown(&format!("{detail}{advice}"))))
    }

    /// Finds out from the cluster what has used the key, because a preset's error format leaves that out.
    async fn gateway_conflict(&mut self) -> Result<Option<JobError>, JobError> {
        let finding = self.finding.take();
        if let Some(error) = self.already_written().await? {
            return Ok(Some(error));
        }

        // The operation can be older than the history, which may have been evicted.
        let filter = OperationFilter {
            key: Some(IdempotencyKey::from_text(&self.entry.key).map_err(invalid)?),
            ..OperationFilter::default()
        };
        let Some(operation) = self.job.taken.client().api().operations(&filter).await?.body.items.pop()
        else {
            return Ok(None);
        };
        if operation.state == OperationState::Succeeded {
            self.entry.operation = Some(operation.id);
            return Ok(Some(JobError::AlreadyWritten(self.job.first_write(&self.entry).await?)));
        }

        if operation.has_not_begun() || operation.state.is_terminal() {
            self.finding = finding.map(|finding| WriteFinding { kind: FindingKind::Spent, ..finding });
        }
        Ok(None)
    }

    fn authorized(&self, request: &Request<Bytes>) -> Result<Request<Bytes>, JobError> {
        let (mut request, grant) = (request.clone(), self.job.taken.authority()?.grant);
        let (name, value) = match self.announcement.target {
            Some(_) => (GRANT_HEADER, grant.to_string()),
            None => (
                "authorization",
                format!("Bearer {}", self.job.taken.run().token.as_deref().unwrap_or_default()),
            ),
        };

        let mut value = HeaderValue::try_from(value).map_err(invalid)?;
        value.set_sensitive(true);
        request.headers_mut().insert(name, value);
        request.headers_mut().insert(IDEMPOTENCY_KEY_HEADER, self.entry.key.parse().map_err(invalid)?);
        try_fit_headers(request.headers_mut())?;
        Ok(request)
    }

    /// Returns the error for a write that an earlier request has made, if one has.
    async fn already_written(&mut self) -> Result<Option<JobError>, JobError> {
        if self.finding.as_ref().is_some_and(|it| it.kind == FindingKind::Done) {
            self.report().await?;
        }
        let history = self.job.read().await?.history;
        let done =
            history.iter().find(|it| it.number == self.entry.number && it.outcome == HistoryOutcome::Done);
        let Some(entry) = done else { return Ok(None) };

        self.finding = None;
        Ok(Some(JobError::AlreadyWritten(self.job.first_write(entry).await?)))
    }

    pub(super) async fn report(&mut self) -> Result<(), JobError> {
        if let Some(finding) = self.finding.take() {
            self.job.record(HistoryEvent::Report(vec![finding])).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(status: u16, positions: &str) -> Option<String> {
        let request = Request::builder().header(READ_POSITION_HEADER, positions).body(Bytes::new()).unwrap();
        stale_condition(&request, &Response::builder().status(status).body(Bytes::new()).unwrap(), false)
    }

    #[test]
    fn a_rejection_after_a_new_read_is_not_a_repeated_one() {
        assert_eq!(condition(412, "a.1"), condition(412, "a.1"));
        assert_ne!(condition(412, "a.1"), condition(412, "a.2"));
        assert_eq!(condition(409, "a.1"), None);
    }
}
