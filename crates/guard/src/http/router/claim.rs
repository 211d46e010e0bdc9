//! The claim of an effect route. `schema/api/effects.sql` explains its two transactions.
use super::{
    effect::{EffectClaim, StoredPlan},
    execution::{Continuation, EffectRoute, Execution, detached},
    tx::{OpenTransaction, PgTransaction, failure},
};
use crate::{
    Attempt, Claim, Claimed, ExternalEffect, Guard, Stage, Write,
    effects::receipt::Receipt,
    http::writer::{Open, reject},
    idempotency::RecordId,
};
use axum_core::response::{IntoResponse, Response};
use ringfence_protocol::OperationState;
use serde_json::Value;
use sqlx::{query, query_scalar, types::Json};
use tokio::time::Instant;

/// The lock keeps the record from being resolved before it is claimed again.
const FIND: &str = "SELECT nullif(record->'continuation', 'null')
    FROM jsonb_array_elements(ringfence.find_operations($1, $2, $3, $4, with_adopted => false, for_update => true)) AS record
    WHERE record->>'state' IN ('running', 'unknown')";

impl EffectRoute {
    /// Makes a person's effect conflict with the reads of agents, wait for their effects, and run once for its keys.
    pub(super) async fn admit_person(
        &mut self,
        transaction: &mut PgTransaction,
        input: &Value,
    ) -> Result<(), Response> {
        let deadline_ms = self.deadline_ms();
        self.person = Some(self.request.claim(transaction, &self.resource, input, deadline_ms).await?);
        Ok(())
    }

    /// Returns the stored state of an earlier attempt with this key, if its handler has committed but it has no outcome.
    pub(super) async fn find_claim(
        transaction: &mut PgTransaction,
        attempt: &Attempt,
    ) -> Result<Option<Continuation>, Response> {
        let RecordId { realm, principal, key } = RecordId::of(attempt);
        let select = query_scalar::<_, Option<Json<Continuation>>>(FIND)
            .bind(realm.cluster.to_string())
            .bind(realm.tenant.to_string())
            .bind(principal.to_string())
            .bind(key.to_string());
        Ok(select.fetch_optional(&mut **transaction).await.map_err(failure)?.flatten().map(|found| found.0))
    }

    /// Takes over the claim of an earlier attempt, if its deadline has passed, and finishes it.
    pub(super) async fn resume(
        self,
        transaction: PgTransaction,
        guard: Guard,
        mut attempt: Attempt,
        continuation: Continuation,
    ) -> Response {
        attempt.is_resumed = true;
        let (started, effect) = (Instant::now(), ExternalEffect::within_ms(self.deadline_ms()).with_lookup());
        match guard.claim(transaction, &attempt, effect).await {
            Ok(Claimed::Begun(claim) | Claimed::InDoubt(claim)) => {
                let execution = self.for_agent(guard, claim, continuation, started);
                detached(true, Box::pin(execution.run())).await
            }
            Ok(Claimed::Done(done)) => done.into_response(),
            Err(error) => reject(error),
        }
    }

    /// Commits the handler's transaction and runs the effect, if the handler has returned a plan.
    pub(super) async fn finish(
        self,
        open: OpenTransaction,
        mut result: Result<Response, Response>,
    ) -> Result<Response, Response> {
        let Some(StoredPlan(plan)) = result.as_mut().ok().and_then(|it| it.extensions_mut().remove()) else {
            return open.finish(result).await;
        };

        // The task includes the commit. A disconnect during it would otherwise leave the rows without their effect.
        match open {
            Open::Admitted(write) if write.is_preview() => {
                Open::Admitted(write).finish(Ok(Response::default())).await
            }
            Open::Admitted(write) => Ok(detached(true, Box::pin(self.claim(write, plan))).await),
            person @ Open::Unchecked(_) => {
                Ok(detached(false, Box::pin(self.commit_for_person(person, plan))).await)
            }
        }
    }

    async fn claim(self, mut write: Box<Write<PgTransaction>>, plan: String) -> Response {
        let continuation = Continuation { plan, position: write.permit().protection.position.clone() };

        // The local clock is read first, so that the local deadline is never later than the stored one.
        let started = Instant::now();
        let deadline_unix_ms = write.guard().now_unix_ms().saturating_add(self.deadline_ms());
        let claim = query("SELECT ringfence.claim_effect($1, $2)")
            .bind(Json(&continuation))
            .bind(deadline_unix_ms.cast_signed());
        if let Err(error) = claim.execute(&mut **write).await {
            return write.finish(Err(error.into())).await.map_or_else(reject, IntoResponse::into_response);
        }

        let (transaction, guard, mut claim) = write.into_claim();
        claim.record.deadline_unix_ms = Some(deadline_unix_ms);
        let receipt = Receipt::of(&claim.attempt, Stage::Accepted, guard.now_unix_ms())
            .with_transition(None, OperationState::Running);
        if let Err(error) = guard.commit(transaction, &receipt).await {
            return reject(error);
        }
        self.for_agent(guard, claim, continuation, started).run().await
    }

    async fn commit_for_person(self, open: OpenTransaction, plan: String) -> Response {
        let committed = open.finish(Ok::<_, Response>(Response::default())).await.unwrap_or_else(|it| it);
        if !committed.status().is_success() {
            return committed;
        }

        let stable_key =
            self.person.as_ref().expect("a person's transaction begins with a claim").stable_key();
        let claim = EffectClaim { stable_key, is_in_doubt: false, reference: None };
        let continuation = Continuation { plan, position: None };
        Execution { route: self, claim, agent: None, continuation, started: Instant::now() }.run().await
    }

    fn for_agent(
        self,
        guard: Guard,
        stored: Claim,
        continuation: Continuation,
        started: Instant,
    ) -> Execution {
        let claim =
            EffectClaim { stable_key: stored.stable_key(), is_in_doubt: stored.begun() > 1, reference: None };
        Execution { route: self, claim, agent: Some((guard, stored)), continuation, started }
    }

    fn deadline_ms(&self) -> u64 {
        u64::try_from(self.steps.deadline().as_millis()).expect("`GuardedRouter::effect` limits the deadline")
    }
}
