//! An effect after its claim: the lookup, the call and the recording of the outcome.
use super::{
    effect::{Effect, EffectClaim},
    outbox,
    person::{PersonalClaim, PersonalRequest},
    tx::{Loan, OpenTransaction, PgTransaction},
};
use crate::{
    Claim, EffectOutcome, Guard, GuardError, WriteResponse,
    http::{
        Rejection, run_detached,
        writer::{Open, buffer, reject},
    },
    postgres::{agent_tag, protection::checked_rows},
    protection::prepare_for_check,
};
use axum::BoxError;
use axum_core::response::{IntoResponse, Response};
use ringfence_protocol::{ErrorCode, OperationState, Problem, READ_POSITION_HEADER, problem::Applied};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sqlx::{PgPool, query, query_scalar};
use std::{pin::Pin, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// An [`Effect`] without its types.
pub(super) trait Steps: Send + Sync {
    fn deadline(&self) -> Duration;

    /// After an error, the outcome is unknown.
    fn run<'a>(&'a self, execution: &'a mut Execution) -> BoxFuture<'a, Result<Response, BoxError>>;
}

impl<E: Effect> Steps for E {
    fn deadline(&self) -> Duration {
        Effect::deadline(self)
    }

    fn run<'a>(&'a self, execution: &'a mut Execution) -> BoxFuture<'a, Result<Response, BoxError>> {
        Box::pin(async move {
            let plan: E::Plan = serde_json::from_str(&execution.continuation.plan)?;
            let cutoff = execution.started + Effect::deadline(self) / 2;
            let outcome = timeout_at(cutoff, call(self, &mut execution.claim, &plan, cutoff)).await??;

            let (loan, tx) = Loan::new(execution.begin().await?);
            let response = self.record(tx, plan, outcome).await?;
            execution.commit(loan, response).await
        })
    }
}

async fn call<E: Effect>(
    effect: &E,
    claim: &mut EffectClaim,
    plan: &E::Plan,
    cutoff: Instant,
) -> Result<E::Outcome, BoxError> {
    if let Some(outcome) = effect.look_up(claim, plan).await? {
        return Ok(outcome);
    }
    // A timeout polls its future first. After a stall, that could start a call which the next attempt's lookup has missed.
    if Instant::now() >= cutoff {
        return Err("too little time was left before the deadline, so the provider was not called".into());
    }
    effect.perform(claim, plan).await
}

/// An effect whose handler has committed.
pub(super) struct Execution {
    pub(super) route: EffectRoute,
    pub(super) claim: EffectClaim,
    /// `None` for a person, whose claim is in `route`.
    pub(super) agent: Option<(Guard, Claim)>,
    pub(super) continuation: Continuation,
    pub(super) started: Instant,
}

impl Execution {
    pub(super) async fn run(mut self) -> Response {
        let steps = Arc::clone(&self.route.steps);
        match steps.run(&mut self).await {
            Ok(response) => response,
            Err(error) => self.leave_unknown(error).await,
        }
    }

    /// Begins the transaction of `record`. Fails if a later attempt has taken the claim over.
    async fn begin(&self) -> Result<OpenTransaction, BoxError> {
        let mut transaction = self.route.pool.begin().await?;
        if let Some((_, stored)) = &self.agent {
            let resume = query("SELECT ringfence.resume_effect($1)").bind(locator(stored));
            resume.execute(&mut *transaction).await.map_err(GuardError::<sqlx::Error>::from)?;
        }
        Ok(Open::Unchecked(transaction))
    }

    async fn commit(&self, loan: Loan, response: Response) -> Result<Response, BoxError> {
        let Some((Open::Unchecked(mut transaction), messages)) = loan.end() else {
            return Err(
                "`record` has returned while its `Tx` is still in use; await the task that has it".into()
            );
        };
        if response.status().is_server_error() {
            return Err(format!("`record` has returned the status {}", response.status()).into());
        }
        outbox::insert(&mut transaction, &format!("{}-outcome", self.claim.stable_key), messages).await?;

        if let Some((guard, stored)) = self.stored_claim() {
            return self.conclude(transaction, &guard, stored, response).await;
        }
        self.conclude_for_person(transaction, response).await
    }

    async fn conclude_for_person(
        &self,
        mut transaction: PgTransaction,
        response: Response,
    ) -> Result<Response, BoxError> {
        let person = self.route.person.as_ref().expect("an effect has an agent or a person");
        let (head, mut body) = response.into_parts();
        let mut outcome = WriteResponse::new(head.status.as_u16());
        if person.has_record() {
            outcome = buffer(&head, body).await?;
            body = outcome.body.clone().into();
        }

        // This fails if an earlier statement has. `COMMIT` would then roll back, and report no error.
        person.end(&mut transaction, Some(&outcome)).await?;
        transaction.commit().await?;
        Ok(Response::from_parts(head, body))
    }

    async fn conclude(
        &self,
        mut transaction: PgTransaction,
        guard: &Guard,
        stored: Claim,
        response: Response,
    ) -> Result<Response, BoxError> {
        let (head, body) = response.into_parts();
        let mut response = buffer(&head, body).await?;

        let settle = query_scalar::<_, Value>("SELECT ringfence.settle_effect($1)").bind(locator(&stored));
        let checked = checked_rows(&settle.fetch_one(&mut *transaction).await.map_err(explained)?);
        let position = self.continuation.position.as_deref();
        let state = if response.status < 400 { OperationState::Succeeded } else { OperationState::Failed };
        if state == OperationState::Succeeded {
            response = checked.add_to(prepare_for_check(response, &stored.attempt, position));
        } else if let Some(position) = position {
            response = response.with_header(READ_POSITION_HEADER, position);
        }

        let Claim { record, attempt } = stored;
        let written = checked.written.as_ref();
        let done = guard.store_outcome(transaction, record, Some(&attempt), state, response, written).await?;
        Ok((head.extensions, done).into_response())
    }

    /// The response is the same whatever has failed, because any other error would say that nothing has happened.
    async fn leave_unknown(self, error: BoxError) -> Response {
        let stable_key = &self.claim.stable_key;
        tracing::error!(%error, stable_key, resource = self.route.resource, "an external effect has failed, and its outcome is unknown");

        let mut advice = "check it at the provider before you repeat the request";
        if let Some((guard, stored)) = self.stored_claim() {
            advice = "retry with the same idempotency key";
            // If this fails too, the claim becomes unknown at its deadline.
            if let Ok(transaction) = self.route.pool.begin().await {
                drop(guard.settle(transaction, stored, EffectOutcome::Unknown).await);
            }
        } else if let Some(person) = &self.route.person
            && let Ok(mut connection) = self.route.pool.acquire().await
        {
            drop(person.end(&mut connection, None).await);
        }

        let detail = format!("the outcome of the external effect is unknown; {advice}");
        let mut problem = Problem::new(ErrorCode::OutcomeUnknown, detail);
        (problem.state, problem.applied) = (Some(OperationState::Unknown), Some(Applied::Unknown));
        problem.resource = Some(self.route.resource);
        reject(problem)
    }

    /// Returns an agent's claim with the provider's reference.
    fn stored_claim(&self) -> Option<(Guard, Claim)> {
        let (guard, mut stored) = self.agent.clone()?;
        if let Some(reference) = &self.claim.reference {
            stored.refer_to(reference);
        }
        Some((guard, stored))
    }
}

/// Identifies one claim of an operation to the SQL functions.
fn locator(Claim { record, .. }: &Claim) -> Value {
    json!({
        "grant": {"iss": record.id.realm.cluster, "tenant": record.id.realm.tenant, "principal": record.id.principal},
        "key": record.id.key,
        "begun": record.begun,
        "deadline_unix_ms": record.deadline_unix_ms,
    })
}

/// The database would advise a wider lease, which does not help `record`.
fn explained(error: sqlx::Error) -> BoxError {
    match GuardError::<sqlx::Error>::from(error) {
        GuardError::Service(problem) if problem.error == ErrorCode::OutOfScope => {
            let resource = problem.resource.unwrap_or_default();
            format!(
                "`record` changes {resource}, which the handler has not changed; change it in the handler too"
            )
            .into()
        }
        GuardError::Store(error) => error.into(),
        other @ (GuardError::Refused(_)
        | GuardError::Service(_)
        | GuardError::Final(_)
        | GuardError::Busy
        | GuardError::Uncertain(_)) => other.into(),
    }
}

/// Runs an effect in its own task, which keeps an agent's tag.
///
/// The effect is boxed because each wrapper would hold a copy of it, which overflows the stack of a debug build.
pub(super) async fn detached(is_agent: bool, effect: BoxFuture<'static, Response>) -> Response {
    let task = async move {
        Ok::<_, Rejection>(if is_agent { agent_tag::tagged(effect).await } else { effect.await })
    };
    run_detached(task.in_current_span()).await.unwrap_or_else(reject)
}

/// The part of `operations.continuation` that the guard needs in order to finish without the handler.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Continuation {
    pub(super) plan: String,
    /// The response's `Ringfence-Read-Position`.
    pub(super) position: Option<String>,
}

/// An effect route, for one request.
#[derive(Clone)]
pub(super) struct EffectRoute {
    pub(super) steps: Arc<dyn Steps>,
    pub(super) pool: PgPool,
    pub(super) resource: String,
    pub(super) request: Arc<PersonalRequest>,
    /// Set once a person has been admitted.
    pub(super) person: Option<PersonalClaim>,
}
