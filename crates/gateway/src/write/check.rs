//! The steps of the check for lost updates during one write: inspect its objects, pin it, and report its result.
use super::{Write, recording::Recording};
use crate::{
    check::{FirstSend, Found, Landing, Model, Reader, content, etag, model_of, routes},
    config::UnseenChanges,
    request::Call,
    response::{Buffered, errors},
    upstream::{Context, Sent},
};
use http::StatusCode;
use ringfence_protocol::{
    ErrorCode, Problem,
    api::SkippedStep,
    claims::RunClaims,
    gateway::{
        AttemptEffect, AttemptOutcome, CheckRules, CheckStatus, EditFacts, GatewayStatus, Inspection,
        InspectionDepth, InspectionRequest, ObjectState, WrittenObjects,
    },
    jws,
};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;
use tracing::debug;

/// The number of times that a request tries again after the gateway's own condition has failed.
const MAX_DEFERRALS: u32 = 3;
/// Stands among the refused kinds of pin if the upstream needs their other spelling.
const USUAL_SPELLING: &str = "spelling";

#[derive(Default)]
struct Progress {
    /// The first object before the first send.
    before: Option<Found>,
    /// The calls of MCP read tools that were repeated before the write, and the time at which that ended.
    repeated: Option<(Vec<String>, Instant)>,
    sent_at: Option<Instant>,
    /// Whether a send may have changed the object, so that a later inspection says nothing about its earlier state.
    is_in_doubt: bool,
    deferrals: u32,
    is_deferred: bool,
    is_pin_refused: bool,
    /// Whether the route has `etag`, but the object had no usable one before or after the write.
    lacks_tag: bool,
    /// The last pin to which the upstream responded with 412.
    failed_pin: Option<String>,
    /// The number of attempts of any request, and of those of this one that can no longer take effect.
    starts: u32,
    ended_sends: u32,
}

/// The check of one request.
pub(super) struct Check {
    model: &'static dyn Model,
    pub(super) rules: CheckRules,
    /// The states that the request itself names.
    pub(super) stated: Option<Inspection>,
    progress: Mutex<Progress>,
}

impl Check {
    pub(super) async fn new(call: &Call<'_>) -> Result<Self, Problem> {
        let model = model_of(call);
        let is_checked = model.is_checked(call);
        let edit = if is_checked { model.edit_facts(call) } else { EditFacts::default() };
        let mut rules = CheckRules {
            rejects_unseen: call.upstream.unseen_changes != Some(UnseenChanges::Warn),
            undone_by: call.undone_by(is_checked && !edit.may_append),
            edit,
            patch_body: content::digest_of_patch(call).filter(|_| is_checked),
            ..model.rules(call)?
        };
        rules.kind = model.finer_kind(call, rules.kind);

        // By default, the cluster takes the claimed resources as the objects. For a create, it would then record a
        // change below them instead.
        let claimed = [&[call.resource()?], call.further_resources().0].concat();
        rules.objects.take_if(|objects| *objects == claimed && !call.route.creates);

        let stated = if is_checked { model.prepare(call).await? } else { None };
        Ok(Self { model, rules, stated, progress: Mutex::default() })
    }

    /// Binds the write to a state that was read before its claim.
    pub(super) fn pin_to(&mut self, pin: Option<String>) {
        if pin.is_some() {
            self.progress().before = Some(Found { pin: pin.clone(), ..Found::default() });
            self.stated = Some(Inspection { depth: InspectionDepth::State, pin, ..Inspection::default() });
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the last attempt had no effect, and the write is to be inspected and sent again.
    pub(super) fn take_deferral(&self) -> bool {
        let mut progress = self.progress();
        std::mem::take(&mut progress.is_deferred) && !progress.is_in_doubt
    }

    /// Notes that no send has had an effect, or can still have one.
    pub(super) fn clear_doubt(&self) {
        let mut progress = self.progress();
        (progress.is_in_doubt, progress.ended_sends) = (false, progress.starts);
    }

    pub(super) fn is_exhausted(&self) -> bool {
        let progress = self.progress();
        progress.deferrals > MAX_DEFERRALS && !progress.is_in_doubt
    }

    pub(super) fn warning(&self, call: &Call<'_>) -> Option<String> {
        if !self.progress().lacks_tag {
            return None;
        }
        Some(routes::no_tag_warning(&call.resource().ok()?))
    }

    /// Adds the way out to the rejection of a stale write.
    pub(super) fn explain(&self, context: Context<'_>, mut problem: Problem) -> Problem {
        let call = context.call;
        let is_stale = problem.error == ErrorCode::StaleVersion && call.route.tool.is_none();
        // The function of an invocation reads by itself, and no read refreshes a draft.
        let is_final = problem.field.as_deref() == Some(ringfence_protocol::CALL_HEADER);
        if !is_stale || call.invocation.is_some() || is_final {
            return problem;
        }
        let Some(resource) = problem.resource.as_ref().and_then(|name| name.parse().ok()) else {
            return problem;
        };

        let words = self.model.read_command(call, &resource);
        let printable = words.filter(|words| !words.concat().contains(char::is_control));
        let command = printable.and_then(|words| shlex::try_join(words.iter().map(String::as_str)).ok());
        // Outside `exec`, the CLI does not know the run.
        let claims = jws::unverified::<RunClaims>(context.cluster.credential);
        let run = claims.map(|claims| format!(" --run {}", claims.sub)).unwrap_or_default();
        let advice = match command {
            Some(command) => format!(". To read it, run `{command}`"),
            None => format!(". To overwrite it unread, run `ringfence run accept {resource}{run}`"),
        };
        problem.detail += &advice;
        if let Some(doubt) = self.progress().before.as_ref().and_then(|found| found.doubt.as_ref()) {
            problem.detail = format!("{doubt}; {}", problem.detail);
        }

        if self.model.deletes_many(call) {
            problem.detail +=
                &format!(". To delete many objects unread, use `ringfence run accept SCOPE{run}`");
        }
        problem
    }
}

/// Names the kind of a request, because a store can support conditions on some and not on others.
fn pin_kind(call: &Call<'_>, pin: &str) -> String {
    format!("{} {} {}", call.route_name(), call.headers.contains_key("x-amz-copy-source"), pin.is_empty())
}

impl<'a> Write<'a> {
    /// Returns `None` in explicit mode, and for a backend other than HTTP.
    fn check_and_reader(&self) -> Option<(&'a Check, Reader<'a>)> {
        let check = &self.session?.check;
        let http = self.backend.as_http()?;
        Some((check, Reader { context: self.context, http }))
    }

    pub(super) fn recording(&self) -> Option<(&'a Recording, Reader<'a>)> {
        Some((self.session?.recording.as_ref()?, self.check_and_reader()?.1))
    }

    /// Whether an earlier send may have taken effect.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.check_and_reader().is_some_and(|(check, _)| check.progress().is_in_doubt)
    }

    /// Whether the upstream does not support the condition, as this request or an earlier one has found.
    fn is_pin_refused(&self, pin: &str) -> bool {
        let Some((check, reader)) = self.check_and_reader() else { return false };
        check.progress().is_pin_refused
            || reader.http.refused_pins().contains(&pin_kind(self.context.call, pin))
    }

    /// Whether the request is harmless to send again as a new write, which lacks the pin of this one.
    pub(super) fn is_repeatable(&self) -> bool {
        let call = self.context.call;
        let unpinned = Inspection::default();
        call.route.repeatable
            && self
                .check_and_reader()
                .is_none_or(|(check, _)| check.model.permits_resend(call, Some(&unpinned)))
    }

    /// Finds out what the cluster has asked for. Cancel safe.
    pub(super) async fn inspect(
        &self,
        request: InspectionRequest,
        tool_calls: Vec<String>,
    ) -> Result<Inspection, Problem> {
        let mut inspection =
            Inspection { version: Some(request.version), depth: request.depth, ..Inspection::default() };
        inspection.tool_results = Box::pin(self.repeat_reads(&tool_calls)).await?;
        if let Some(session) = self.session.filter(|_| !tool_calls.is_empty()) {
            session.check.progress().repeated = Some((tool_calls, Instant::now()));
        }
        let Some((check, reader)) = self.check_and_reader() else { return Ok(inspection) };

        let found = check.model.inspect(reader, &request).await?;
        let first = found.first().filter(|found| found.object.position == 0).cloned();
        inspection.pin = first.as_ref().and_then(|found| found.pin.clone());
        inspection.changed_members = first.as_ref().and_then(|found| found.changed_members.clone());
        inspection.objects = found.into_iter().map(|found| found.object).collect();

        let first_state = inspection.objects.first().map_or(&ObjectState::Unknown, |object| &object.state);
        debug!(
            depth = ?inspection.depth,
            objects = inspection.objects.len(),
            has_pin = inspection.pin.is_some(),
            state = %crate::check::Summary(first_state),
            "inspected the objects for comparison with the run's reads"
        );

        if inspection.objects.iter().any(|object| object.state == ObjectState::Unknown) {
            inspection.skipped.push(SkippedStep::Read);
        }
        if inspection.pin.as_ref().is_some_and(|pin| self.is_pin_refused(pin)) {
            debug!("the write will not be pinned: the upstream does not support the condition");
            inspection.skipped.push(SkippedStep::Pin);
        }

        // Once a send may have landed, the object no longer shows its state from before the write.
        let mut progress = check.progress();
        if !progress.is_in_doubt {
            progress.before = first;
        }
        drop(progress);
        Ok(inspection)
    }

    /// Returns the request that an attempt must send in place of the client's.
    pub(super) fn pinned(&self, status: &GatewayStatus) -> Option<Call<'a>> {
        let (check, reader) = self.check_and_reader()?;
        let mut progress = check.progress();
        progress.starts = status.starts;
        if !progress.is_in_doubt {
            progress.sent_at = Some(Instant::now());
        }
        drop(progress);

        let Some(CheckStatus::Started { pin: Some(pin), .. }) = &status.check else {
            return Some(self.context.call.with_json(self.session?.bound_body()?));
        };
        let needs_respelling = check.progress().failed_pin.as_ref() == Some(pin)
            || reader.http.refused_pins().contains(USUAL_SPELLING);
        let spelled = check.model.respell_pin(pin).filter(|_| needs_respelling).unwrap_or(pin);
        check.model.pinned(self.context.call, spelled).filter(|_| !self.is_pin_refused(pin))
    }

    /// Returns whether the gateway's own condition made the first send fail. The client must not see that response.
    pub(super) async fn has_failed_pin(&self, sent: &Sent) -> bool {
        let Some((check, reader)) = self.check_and_reader() else { return false };
        let Some(response) = &sent.response else { return false };

        // The condition of a resend can fail merely because the first send has landed.
        let is_rejected = matches!(sent.outcome, AttemptOutcome::Failed | AttemptOutcome::NoEffect);
        if !is_rejected || check.progress().is_in_doubt || check.model.is_spent(self.context.call, response) {
            return false;
        }

        let status = response.status.as_u16();
        let is_refused = status == 501 || (status == 400 && response.mentions("NotImplemented"));
        let has_own_condition =
            self.context.call.headers.keys().any(|name| name == "if" || name.as_str().contains("-if-"));
        let has_failed = match status {
            _ if is_refused || response.mentions("ConditionalRequestConflict") => true,
            // The pin is the only condition that can have failed.
            412 if !has_own_condition => true,
            // These can have other causes, such as a missing source.
            404 | 409 | 412 => {
                let request =
                    InspectionRequest { version: 0, depth: InspectionDepth::State, objects: vec![0] };
                let found = check.model.inspect(reader, &request).await.unwrap_or_default().pop();
                let current = found.and_then(|found| found.pin);
                check.progress().before.as_ref().is_some_and(|before| before.pin != current)
            }
            _ => false,
        };
        if is_refused {
            debug!(status, "the pin failed: the upstream does not support the condition");
        } else if has_failed {
            debug!(status, "the pin failed: the object is no longer known to be as it was inspected");
        }

        let mut progress = check.progress();
        progress.is_pin_refused |= is_refused;
        progress.failed_pin = progress
            .before
            .as_ref()
            .and_then(|before| before.pin.clone())
            .filter(|pin| status == 412 && !pin.is_empty());
        progress.deferrals += u32::from(has_failed);
        progress.is_deferred = has_failed && progress.deferrals <= MAX_DEFERRALS;
        has_failed
    }

    /// Returns the effect on the objects that an attempt, or else a later read, has shown.
    pub(super) async fn effect(&self, sent: &Sent, is_attempt: bool) -> Option<AttemptEffect> {
        let check = &self.session?.check;
        let call = self.context.call;

        let has_ended = sent.outcome != AttemptOutcome::Unknown
            || sent.response.as_ref().is_some_and(|it| errors::has_finished(call, it));
        let (is_resend, have_all_ended) = {
            let mut progress = check.progress();
            progress.ended_sends += u32::from(has_ended && is_attempt);
            (progress.is_in_doubt, progress.starts > 0 && progress.ended_sends >= progress.starts)
        };

        let is_stored = sent.response.as_ref().is_some_and(|it| errors::is_stored_result(call, it));
        match sent.outcome {
            AttemptOutcome::Succeeded => {
                self.remember_refused_pin();

                let response = sent.response.as_ref()?;
                let mut written = self.written_objects(response).await?;
                written.is_final = have_all_ended || check.model.excludes_late_sends(call);
                written.is_pending = response.status == StatusCode::ACCEPTED && call.route.may_apply_later;
                // A route can count "exists already" as a success.
                if response.status.is_client_error() && !is_resend {
                    written.altered = Some(Vec::new());
                }
                Some(AttemptEffect::Written(written))
            }
            // The upstream deduplicates, so its stored rejection is the result of every send.
            AttemptOutcome::Failed if is_resend && is_stored => Some(AttemptEffect::Rejected),
            AttemptOutcome::Failed if is_resend && call.route.tool.is_none() => {
                // The condition that has rejected this send also rejects the first, if that is still on its way.
                let is_of_condition =
                    matches!(sent.response.as_ref()?.status.as_u16(), 200 | 404 | 405 | 409 | 422);
                let is_final = have_all_ended || (is_of_condition && check.model.excludes_late_sends(call));
                is_final.then_some(AttemptEffect::Ended)
            }
            AttemptOutcome::Failed => {
                // An MCP tool that reports an error may have changed the objects first.
                let has_run = call.route.tool.is_some()
                    && crate::upstream::mcp::is_result(&sent.response.as_ref()?.headers);
                has_run.then_some(AttemptEffect::Possible)
            }
            AttemptOutcome::NoEffect => check.progress().is_deferred.then_some(AttemptEffect::Deferred),
            // A stored result leaves the outcome unknown, but shows that no send is still running.
            AttemptOutcome::Unknown => is_stored.then_some(AttemptEffect::Ended),
        }
    }

    /// Spares later writes a pin that the upstream has refused. Call it only after a success without the pin, because
    /// only that shows that the condition was the cause of the earlier error.
    fn remember_refused_pin(&self) {
        let Some((check, reader)) = self.check_and_reader() else { return };
        let progress = check.progress();
        let Some(pin) = progress.before.as_ref().and_then(|before| before.pin.as_ref()) else { return };

        let kind = if progress.is_pin_refused {
            Some(pin_kind(self.context.call, pin))
        } else {
            (progress.failed_pin.as_ref() == Some(pin)).then(|| USUAL_SPELLING.to_owned())
        };
        drop(progress);
        reader.http.refused_pins().extend(kind);
    }

    /// Returns the states in which a successful write has left its objects.
    async fn written_objects(&self, response: &Buffered) -> Option<WrittenObjects> {
        let repeated = self.session?.check.progress().repeated.clone();
        if let Some((calls, start)) = repeated {
            let tool_results = Box::pin(self.repeat_reads_after_write(calls, start)).await;
            return Some(WrittenObjects { tool_results, ..WrittenObjects::default() });
        }

        let (check, reader) = self.check_and_reader()?;
        let before = check.progress().before.clone();
        let written = check.model.written(reader, before.as_ref(), response).await;

        check.progress().lacks_tag = routes::expects_tag(reader.call(), response)
            && (before.is_some_and(|found| found.pin.is_none())
                || written.states.contains(&ObjectState::Unknown));
        Some(written)
    }

    /// Reads the object of a write whose outcome is unknown.
    pub(super) async fn landing(&self, status: &GatewayStatus) -> Result<Landing, Problem> {
        let Some((check, reader)) = self.check_and_reader() else {
            debug!("the lost write stays open: this mode or backend does not read objects back");
            return Ok(Landing::Open);
        };
        check.progress().is_in_doubt = true;

        let (pin, previous) = if let Some(CheckStatus::Started { pin, previous }) = status.check.clone() {
            (pin, previous)
        } else {
            (None, None)
        };
        let call = self.context.call;
        let is_bound = pin.is_some() || etag::chosen(call).is_some();

        // The status is empty if the report failed.
        if status.starts == 0 {
            debug!("the lost write stays open: its outcome could not be reported");
            return Ok(Landing::Open);
        }
        if call.route.stale_check == Some(false) && !is_bound {
            debug!("the lost write stays open: its route is not checked, and it has no condition");
            return Ok(Landing::Open);
        }

        let first = {
            let progress = check.progress();
            FirstSend {
                pin,
                previous,
                age: progress.sent_at.map(|it| it.elapsed()),
                before: progress.before.clone(),
            }
        };
        match check.model.landing(reader, &first).await {
            Ok(Landing::Landed(response)) => {
                debug!("the lost write has landed: the object has gained its result");
                Ok(Landing::Landed(crate::upstream::masked(call, &self.context.secrets.mask(), response)))
            }
            Ok(Landing::Arrived) => {
                debug!("the lost write has arrived, but only a resend can get its response");
                if status.starts > 1 {
                    return Ok(Landing::Arrived);
                }

                // The only send has arrived, so none is still on its way.
                check.progress().ended_sends = 1;
                Ok(Landing::Open)
            }
            Ok(Landing::Open) => {
                debug!("the lost write stays open: nothing shows that it has landed or been superseded");
                Ok(Landing::Open)
            }
            // A write with neither a condition nor a basis can be resent whatever the object's state.
            Ok(Landing::Superseded) if !is_bound && first.before.is_none() => {
                debug!("the lost write stays open: it has neither a condition nor a basis");
                Ok(Landing::Open)
            }
            Ok(Landing::Superseded) => {
                debug!("the lost write is superseded: a resend could overwrite another change");
                Ok(Landing::Superseded)
            }
            Err(_) if !is_bound => {
                debug!("the lost write stays open: the read failed, and the write has no condition");
                Ok(Landing::Open)
            }
            Err(problem) => {
                debug!("the lost write stays unknown: the read failed, and the write has a condition");
                Err(problem)
            }
        }
    }
}
