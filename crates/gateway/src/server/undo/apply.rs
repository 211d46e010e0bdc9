//! The write of one object of an undo, as an ordinary write in transparent mode.
use super::{
    Undo,
    object::Planned,
    plan::{Step, impossible},
};
use crate::{
    cluster::rejection,
    response,
    write::{Session, Write},
};
use axum::response::Response;
use http::StatusCode;
use ringfence_protocol::{
    ErrorCode, OperationId, OperationState, Problem,
    api::{UndoItem, UndoVerdict},
    gateway::{DETAILS, ObjectHistory, ObjectRecords, RequestView, ReviewDepth, UndoEvent, UndoOutcome},
};
use serde_json::json;
use std::sync::Arc;

/// A condition also fails after a change that does not matter, such as that of a status.
const MAX_WRITES: u32 = 4;
/// Controllers update the status of an object several times just after it was restored.
const MAX_FOLLOW_UPS: u32 = 10;
pub(super) const CHANGED: &str = "it changed after the plan";
const MAX_QUOTED_BYTES: usize = 64 << 10;

/// An outcome, and the reason that the object is not as before.
pub(super) type Applied = (UndoOutcome, Option<String>);

/// Whether a write can be the one that gets the plan approved.
#[derive(Clone, Copy)]
enum Asking<'a> {
    Never,
    IfRulesRequire(&'a RequestView),
    Always(&'a RequestView),
}

fn has_state(response: &Response, state: OperationState) -> bool {
    response.headers().get("ringfence-state").is_some_and(|value| value == state.as_str())
}

/// The write of an interrupted undo also makes an approval stale, even if it never lands.
fn is_stale(response: &Response) -> bool {
    response.extensions().get::<Problem>().is_some_and(|problem| problem.error == ErrorCode::StaleVersion)
}

/// Explains a write that has not succeeded.
async fn failure_of(response: Response) -> String {
    if let Some(problem) = response.extensions().get::<Problem>() {
        return problem.detail.clone();
    }
    let doubt = if has_state(&response, OperationState::Unknown) { "the outcome is unknown; " } else { "" };
    let status = response.status().as_u16();
    let body = axum::body::to_bytes(response.into_body(), MAX_QUOTED_BYTES).await.unwrap_or_default();
    format!(
        "{doubt}the upstream responded with {status}: {:.400}",
        String::from_utf8_lossy(&body).replace(char::is_control, " ")
    )
}

impl Undo<'_> {
    /// With `asks`, the write waits for the approval of the plan even if no rule holds it.
    pub(super) async fn apply(
        &self,
        history: &ObjectHistory,
        planned: &Planned,
        plan: &RequestView,
        asks: bool,
    ) -> Result<Applied, Problem> {
        let Some(records) = &history.records else {
            return Ok((UndoOutcome::Skipped, history.item.reason.clone()));
        };
        let mut gate = None;
        if asks || planned.rules.may_need_approval {
            gate = Some(self.is_approved.lock().await).filter(|is_approved| !**is_approved);
        }

        // After a failure, the object shows whether it has changed, or whether the write has landed after all.
        let (mut rejected, mut writes, mut was_stale) = (None::<Response>, 0, false);
        loop {
            self.check_running()?;
            if let Some(reason) = self.late_hold(&history.item.resource) {
                return Ok((UndoOutcome::Skipped, Some(reason)));
            }
            let (mut item, found) = (history.item.clone(), self.inspect(records).await?);
            let step = self.step(&found, records, &mut item).await?;
            let Some((step, _)) = step.filter(|(step, _)| step.state == planned.state) else {
                return Ok(match item.verdict {
                    UndoVerdict::AsBefore => (UndoOutcome::AsBefore, None),
                    UndoVerdict::Irreversible => (UndoOutcome::Skipped, item.reason),
                    UndoVerdict::Changed | UndoVerdict::Restore | UndoVerdict::Delete => {
                        (UndoOutcome::Skipped, Some(CHANGED.into()))
                    }
                });
            };
            let may_pass = |response: &Response| {
                is_stale(response)
                    || (response.status() == StatusCode::CONFLICT
                        && has_state(response, OperationState::Failed))
            };
            if let Some(response) =
                rejected.take().filter(|response| writes == MAX_WRITES || !may_pass(response))
            {
                return Ok((UndoOutcome::Failed, Some(failure_of(response).await)));
            }

            let asking = match (gate.is_some(), asks) {
                (false, _) => Asking::Never,
                (true, false) => Asking::IfRulesRequire(plan),
                (true, true) => Asking::Always(plan),
            };
            let (response, is_approved) = self.write(&step, &item, asking, was_stale).await?;
            if let Some(mut gate) = gate.take_if(|_| is_approved) {
                *gate = true;
            }
            let Some(response) = response else {
                return Ok((UndoOutcome::Skipped, self.late_hold(&item.resource).or(Some(CHANGED.into()))));
            };
            was_stale |= is_stale(&response);
            if was_stale
                && !has_state(&response, OperationState::Succeeded)
                && !self.is_still_planned(&item).await?
            {
                return Ok((UndoOutcome::Skipped, Some(CHANGED.into())));
            }
            if has_state(&response, OperationState::Succeeded) {
                drop(gate);
                return Ok(Box::pin(self.complete(records, &item, plan, found.protocol.merges())).await);
            }
            (rejected, writes) = (Some(response), writes + 1);
        }
    }

    async fn complete(
        &self,
        records: &ObjectRecords,
        item: &UndoItem,
        plan: &RequestView,
        has_fields: bool,
    ) -> Applied {
        if item.verdict == UndoVerdict::Delete {
            return (UndoOutcome::Deleted, None);
        }
        let rest = if has_fields { self.follow_up(records, item, plan).await.err() } else { None };
        (UndoOutcome::Restored, rest.map(|it| format!("its fields still belong to the undo: {}", it.detail)))
    }

    /// Makes the second write of a restored object. It alters no field, and is bound to the version that it has read.
    async fn follow_up(
        &self,
        records: &ObjectRecords,
        item: &UndoItem,
        plan: &RequestView,
    ) -> Result<(), Problem> {
        let mut failure = String::new();
        for _ in 0..MAX_FOLLOW_UPS {
            let found = self.inspect(records).await?;
            let Some(write) = found.protocol.follow_up(&found.states) else { return Ok(()) };
            let step = self.step_of(&found, write, item)?;

            // It is not worth an approval of its own, but it can be the write that exhausts a budget.
            let rules = self.rules_for(&self.claim(&step.call, item, ReviewDepth::Targets).await?.0).await?;
            if rules.may_need_approval && !rules.has_budget && !*self.is_approved.lock().await {
                return Err(impossible("a rule requires approval of an update"));
            }
            let (response, is_approved) = self.write(&step, item, Asking::IfRulesRequire(plan), true).await?;
            *self.is_approved.lock().await |= is_approved;
            match response {
                Some(response) if !has_state(&response, OperationState::Succeeded) => {
                    failure = failure_of(response).await;
                }
                Some(_) | None => return Ok(()),
            }
        }
        Err(impossible(failure))
    }

    /// Also returns whether the write has waited for approval, and got it.
    /// There is no response if a change during that wait rules the write out.
    async fn write(
        &self,
        step: &Step<'_>,
        item: &UndoItem,
        asking: Asking<'_>,
        was_stale: bool,
    ) -> Result<(Option<Response>, bool), Problem> {
        let call = &step.call;
        let (mut claim, _) = self.claim(call, item, ReviewDepth::Targets).await?;
        claim.needs_approval |= matches!(asking, Asking::Always(_));
        let plan =
            if let Asking::IfRulesRequire(plan) | Asking::Always(plan) = asking { Some(plan) } else { None };
        let summary = format!("Undo {}: {} {}", self.request.run, item.verdict.label(), item.resource);
        let mut command = claim.command.value();
        command[DETAILS]["view"] = plan.map_or_else(|| json!({"summary": summary}), |plan| json!(plan));
        claim.command = (&command).into();

        let mut is_approved = false;
        loop {
            let session =
                Session::new(call, Some(&claim.key), self.stop.clone(), Arc::clone(&self.shared.deliveries))
                    .await?;
            let session = session.for_undo(call, claim.clone(), step.state, step.write.pin.clone());
            let mut session = session
                .ok_or_else(|| impossible("its routes have changed, so the write cannot be checked"))?;
            session.ignores_basis = was_stale;
            let write = Write {
                context: self.reader(call)?.context,
                backend: &self.active.backends[call.name],
                session: Some(&session),
            };
            let response =
                Box::pin(write.run_transparent(&session)).await.unwrap_or_else(|it| response::problem(&it));
            let Some(operation) = session.open_operation() else { return Ok((Some(response), is_approved)) };

            let mut is_overtaken = false;
            if response
                .extensions()
                .get::<Problem>()
                .is_some_and(|problem| problem.error == ErrorCode::ApprovalPending)
            {
                let decision = match plan {
                    Some(_) => self.await_approval(operation).await,
                    None => Err(impossible(
                        "the rules or the approval have changed since the plan; repeat the undo",
                    )),
                };
                is_approved = decision.map_err(|problem| self.fail(problem)).is_ok();
                if is_approved
                    && self.late_hold(&item.resource).is_none()
                    && self.is_still_planned(item).await?
                {
                    continue;
                }
                is_overtaken = is_approved;
            }

            // No client has the key, so a write that has not started would stay queued.
            if let Ok(client) = self.cluster.client.with_token(self.cluster.credential)
                && !has_state(&response, OperationState::Unknown)
            {
                client.api().cancel_operation(operation).await.ok();
            }
            return Ok(((!is_overtaken).then_some(response), is_approved));
        }
    }

    /// A write of equal content shows only in the cluster's records.
    async fn is_still_planned(&self, item: &UndoItem) -> Result<bool, Problem> {
        let history = self.history_of(&item.resource).await?;
        Ok(history.is_some_and(|history| history.item.reason.is_none()))
    }

    async fn await_approval(&self, operation: OperationId) -> Result<(), Problem> {
        let client = self
            .cluster
            .client
            .with_token(self.cluster.credential)
            .map_err(|error| impossible(error.to_string()))?;
        let mut announced = None;
        loop {
            self.check_running()?;
            let found = client.api().operation(operation).await.map_err(|error| rejection(&error))?.body;
            if found.state == OperationState::Queued {
                return Box::pin(self.review_plan()).await;
            }
            let Some(approval) = found.approval.filter(|_| found.state == OperationState::AwaitingApproval)
            else {
                let why = found.detail.as_ref().map_or("it was canceled", |detail| detail.as_str());
                return Err(Problem::new(
                    ErrorCode::ApprovalDenied,
                    format!("the undo was not approved: {why}"),
                ));
            };
            if announced.replace(approval) != Some(approval) {
                self.emit(UndoEvent::Approval { approval, operation }).await;
            }
            self.stop.run_until_cancelled(self.cluster.decision(Some(operation))).await;
        }
    }
}
