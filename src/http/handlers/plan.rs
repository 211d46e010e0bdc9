//! Handler for `/v1/plan`, which detects conflicts between jobs before they are dispatched.
//!
//! Large plans must not delay Raft heartbeats on the runtime thread. Parsing, job comparison, the lookup of active
//! leases and serialization therefore run on the blocking pool.
use crate::http::{
    extract::{
        body,
        call::{Call, Consistency},
    },
    middleware::tenant_limit::{TenantLimiter, TenantPermit},
    response::{ApiError, large::EncodedResponse},
};
use axum::extract::Request;
use ringfence_core::{Draft, LiveBlockers, Permission};
use ringfence_protocol::{
    ErrorCode, Tenant,
    api::{Plan, Planned},
    json,
};
use std::sync::Arc;
use tokio::{sync::Semaphore, task::spawn_blocking};

/// Maximum size of a plan request: about 200 bytes per entry of the largest plan.
const MAX_PLAN_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of plans in memory on a node.
const MAX_PLANS: usize = 32;
/// Maximum number of plans processed concurrently on the blocking pool.
const MAX_PLAN_WORKERS: usize = 2;

/// A node's concurrency limits for plans.
#[derive(Debug)]
pub(crate) struct PlanLimiter {
    places: Arc<TenantLimiter>,
    turns: Arc<Semaphore>,
}

impl Default for PlanLimiter {
    fn default() -> Self {
        Self { places: TenantLimiter::new(MAX_PLANS), turns: Arc::new(Semaphore::new(MAX_PLAN_WORKERS)) }
    }
}

impl PlanLimiter {
    fn try_acquire(&self, tenant: &Tenant) -> Result<TenantPermit, ApiError> {
        self.places.try_acquire(tenant).ok_or_else(|| {
            let detail = format!(
                "too many concurrent plans for this node or tenant (limit: {MAX_PLANS}, shared by \
                 all tenants); retry or use another node"
            );
            ApiError::new(ErrorCode::Overloaded, detail)
        })
    }

    /// Runs `work` on the blocking pool. The permit is held until it finishes, even if the future is dropped.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let unfinished =
            |error: &dyn std::fmt::Display| ApiError::internal("failed to compute the plan", error);
        let turn = Arc::clone(&self.turns).acquire_owned().await.map_err(|error| unfinished(&error))?;
        let worker = spawn_blocking(move || {
            let done = work();
            drop(turn);
            done
        });
        worker.await.map_err(|error| unfinished(&error))?
    }
}

/// Check jobs for conflicts with each other and with active leases.
///
/// The request is read-only and reserves nothing.
#[utoipa::path(post, path = "/v1/plan", operation_id = "plan", tag = "leases", request_body = Plan,
    responses((status = 200, body = Planned, description = "The conflicts, the blocked jobs and the jobs that can run in parallel.")))]
pub(crate) async fn plan(call: Call, request: Request) -> Result<EncodedResponse, ApiError> {
    let plans = &call.app.plans;
    // Acquire the permit before reading the plan into memory.
    let place = plans.try_acquire(&call.tenant().await?)?;
    let bytes = body::read(request, MAX_PLAN_BYTES).await?;
    let (draft, against_live) = plans.run_blocking(move || draft(&bytes)).await?;
    let ((draft, live), index) = if against_live {
        look_up(&call, draft).await?
    } else {
        ((draft, LiveBlockers::default()), check_permission(&call).await?)
    };
    let json = plans.run_blocking(move || encode_plan(&draft.finish(&live))).await?;
    drop(place);
    Ok(EncodedResponse::new(json, index))
}

fn draft(bytes: &[u8]) -> Result<(Draft, bool), ApiError> {
    let plan: Plan = json::from_slice(bytes)?;
    let draft = Draft::new(&plan.jobs).map_err(ApiError::refused)?;
    Ok((draft, plan.against_live))
}

async fn look_up(call: &Call, draft: Draft) -> Result<((Draft, LiveBlockers), u64), ApiError> {
    let read = call.read_offloaded(Consistency::Linearizable, |state, subject, now| {
        let mut live = LiveBlockers::default();
        state.blockers(subject, draft.queries(), now, &mut live).map(|()| (draft, live))
    });
    read.await
}

/// Checks only the caller's permission, for plans that ignore active leases. Works without a leader.
async fn check_permission(call: &Call) -> Result<u64, ApiError> {
    let read = call.read(Consistency::Stale, |_, subject, _| subject.require_permission(Permission::Plan));
    let ((), index) = read.await?;
    Ok(index)
}

fn encode_plan(planned: &Planned) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(planned).map_err(|error| ApiError::internal("failed to serialize the plan", error))
}
