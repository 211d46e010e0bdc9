//! The steps of an effect route that follow its handler.
use super::tx::Tx;
use crate::http::{Rejection, response::internal};
use axum::BoxError;
use axum_core::response::{IntoResponse, Response};
use ringfence_protocol::{ErrorCode, Problem};
use serde::{Serialize, de::DeserializeOwned};
use std::time::Duration;

const DEFAULT_DEADLINE: Duration = Duration::from_secs(30);

/// The call to a provider, such as a payment, that follows the handler of an
/// [effect route](super::GuardedRouter::effect).
///
/// The guard calls [`look_up`](Self::look_up), then [`perform`](Self::perform) if that has found nothing, and then
/// [`record`](Self::record). If any of them fails, the caller gets `409 outcome_unknown`, and the handler's rows stay
/// committed. An agent's retry then repeats these steps with the stored plan, but not the handler.
///
/// # Cancel safety
///
/// The steps run in a task of their own, so they finish even if the caller disconnects.
pub trait Effect: Send + Sync + 'static {
    /// The arguments of the call, which the handler returns in [`Perform`]. They are stored as JSON with the claim.
    type Plan: Serialize + DeserializeOwned + Send + Sync;
    /// The provider's definite response, which can also be a refusal.
    type Outcome: Send;

    /// Returns the time after which a retry may look the effect up. Default: 30 s.
    ///
    /// `look_up` and `perform` together get half of it, so that the retry cannot miss a call that is still on its way.
    fn deadline(&self) -> Duration {
        DEFAULT_DEADLINE
    }

    /// Asks the provider about [`EffectClaim::stable_key`]. Returns `None` only if no such call has taken effect.
    ///
    /// It also runs for a first claim, because a restored database may have lost an earlier one. The default is for a
    /// provider that cannot be asked: it never repeats a call, so an unknown outcome must be
    /// [resolved](crate::Guard::resolve).
    fn look_up(
        &self,
        claim: &mut EffectClaim,
        _plan: &Self::Plan,
    ) -> impl Future<Output = Result<Option<Self::Outcome>, BoxError>> + Send {
        let cause = "an earlier call may have taken effect, and the route has no `look_up`";
        std::future::ready(if claim.is_in_doubt() { Err(cause.into()) } else { Ok(None) })
    }

    /// Calls the provider, with [`EffectClaim::stable_key`] as its idempotency key. No transaction is open.
    fn perform(
        &self,
        claim: &mut EffectClaim,
        plan: &Self::Plan,
    ) -> impl Future<Output = Result<Self::Outcome, BoxError>> + Send;

    /// Saves the outcome, and returns the response. Its rows commit once, together with the response for retries.
    ///
    /// A 4xx status commits too, as a final failure that releases the business key, so undo the handler's changes here
    /// if the provider has refused. A 5xx status counts as an error.
    ///
    /// It is too late to ask for a lease or an approval. So for an agent, this can insert new resources, but can change
    /// only the route's resource and those that the handler has changed.
    fn record(
        &self,
        tx: Tx,
        plan: Self::Plan,
        outcome: Self::Outcome,
    ) -> impl Future<Output = Result<Response, BoxError>> + Send;
}

/// The permission to perform an effect once.
#[derive(Debug)]
pub struct EffectClaim {
    pub(super) stable_key: String,
    pub(super) is_in_doubt: bool,
    pub(super) reference: Option<String>,
}

impl EffectClaim {
    /// Returns the idempotency key for the provider. Every attempt at an agent's operation has the same one. So has
    /// every request of a person with the same `Idempotency-Key`.
    #[must_use]
    pub fn stable_key(&self) -> &str {
        &self.stable_key
    }

    /// Returns whether an earlier attempt was claimed and has no recorded outcome.
    #[must_use]
    pub const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Sets the provider's ID for the effect, for the operation's record and its receipt.
    pub fn refer_to(&mut self, reference: &str) {
        self.reference = Some(reference.to_owned());
    }
}

/// The success of an effect route's handler: commit its rows, and then run the [`Effect`] with this plan.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Perform<P>(pub P);

/// A response extension with the JSON text of a plan.
#[derive(Clone)]
pub(super) struct StoredPlan(pub(super) String);

/// An effect route takes the plan out of this response. Any other route sends it, and so rolls back.
impl<P: Serialize + DeserializeOwned> IntoResponse for Perform<P> {
    fn into_response(self) -> Response {
        // A plan that cannot be read again must fail before the claim.
        let text =
            serde_json::to_string(&self.0).and_then(|text| serde_json::from_str::<P>(&text).map(|_| text));
        let Ok(text) = text.inspect_err(|error| tracing::error!(%error, "failed to convert a plan")) else {
            let cause =
                "an effect's plan cannot be read from its own JSON, so nothing was written; correct its type";
            return internal(cause).into_response();
        };

        let detail = "the handler returns `Perform`, but its route has no effect, so nothing was written; the \
                      service's owner must add it with `GuardedRouter::effect`";
        let mut response = Rejection::from(Problem::new(ErrorCode::Internal, detail)).into_response();
        response.extensions_mut().insert(StoredPlan(text));
        response
    }
}
