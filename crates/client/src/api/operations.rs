//! Typed API methods for operations, approvals and policies.
//!
//! The caller supplies an operation's key. Persist it before the first request, so that the operation can be
//! found after a crash.
use super::{Api, Result, keyed};
use crate::{
    call::{Call, fresh_key},
    client::Client,
    query::{PageOf, Query},
};
use ringfence_protocol::{
    ApprovalId, LeaseId, OperationId, OperationState, Reason, ResourceId, RunId,
    api::{
        Approval, ApprovalState, ApproveOperation, ApproveRun, CompleteOperation, CreateOperation,
        DenyApproval, DoubtOperation, Nothing, Operation, Page, Policies, RecoverOperation, ResolveOperation,
        StartOperation,
    },
    idempotency::IdempotencyKey,
    name::BusinessKey,
};
use serde::Serialize;

/// Filter for listing operations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OperationFilter {
    /// Only the operation that this principal created with this key.
    pub key: Option<IdempotencyKey>,
    /// Only operations with this business key.
    pub business_key: Option<BusinessKey>,
    /// Only operations in this state.
    pub state: Option<OperationState>,
    /// Only operations of this run.
    pub run: Option<RunId>,
    /// Only operations on this resource.
    pub resource: Option<ResourceId>,
    /// The page to return.
    pub page: PageOf,
}

/// These methods return the same errors as [`Client::send`].
impl Client {
    /// Returns an approval, including the statement for the target once it is approved.
    pub async fn approval(&self, approval: ApprovalId) -> Result<Approval> {
        self.ask(self.read(&format!("/v1/approvals/{approval}"))).await
    }

    /// Returns a page of approvals.
    pub async fn approvals(&self, state: Option<ApprovalState>, page: &PageOf) -> Result<Page<Approval>> {
        let query = Query::new("/v1/approvals").with("state", state.map(ApprovalState::as_str)).page(page);
        self.ask(Call::get(query.stale(self.stale_reads).build())).await
    }

    /// Approves an operation, bound to the fingerprint that the approver reviewed.
    pub async fn approve(&self, approval: ApprovalId, shown: &ApproveOperation) -> Result<Approval> {
        self.ask(Call::idempotent_post(format!("/v1/approvals/{approval}/approve"), shown)).await
    }

    /// Denies an operation.
    pub async fn deny(&self, approval: ApprovalId, reason: Reason) -> Result<Approval> {
        self.ask(Call::idempotent_post(format!("/v1/approvals/{approval}/deny"), &DenyApproval { reason }))
            .await
    }

    /// Creates an allowance: advance approval for a number of versioned writes by one run.
    pub async fn approve_run(&self, allowance: &ApproveRun, key: Option<IdempotencyKey>) -> Result<Approval> {
        self.ask(keyed(Call::post("/v1/approvals", allowance), key)).await
    }
}

impl Api<'_> {
    /// Claims an operation. A retry with the same key and command returns its current state, and `outcome`
    /// indicates the replay.
    pub async fn create_operation(
        &self,
        request: &CreateOperation,
        key: IdempotencyKey,
    ) -> Result<Operation> {
        self.0.ask(Call::post("/v1/operations", request).key(key)).await
    }

    /// Returns an operation.
    pub async fn operation(&self, operation: OperationId) -> Result<Operation> {
        self.0.ask(self.0.read(&format!("/v1/operations/{operation}"))).await
    }

    /// Returns a page of operations.
    pub async fn operations(&self, filter: &OperationFilter) -> Result<Page<Operation>> {
        let run = filter.run.map(|run| run.to_string());
        let query = Query::new("/v1/operations")
            .with("key", filter.key.as_ref().map(IdempotencyKey::as_str))
            .with("business_key", filter.business_key.as_ref().map(BusinessKey::as_str))
            .with("state", filter.state.map(OperationState::as_str))
            .with("run", run.as_deref())
            .with("resource", filter.resource.as_ref().map(ResourceId::as_str))
            .page(&filter.page);
        self.0.ask(Call::get(query.stale(self.0.stale_reads).build())).await
    }

    /// Starts an operation under a lease. Only one executor can start it, so a retry must use the original
    /// key.
    pub async fn start_operation(
        &self,
        operation: OperationId,
        lease: Option<LeaseId>,
        key: Option<IdempotencyKey>,
    ) -> Result<Operation> {
        let call = Call::post(format!("/v1/operations/{operation}/start"), &StartOperation { lease });
        self.0.ask(call.key(key.unwrap_or_else(fresh_key))).await
    }

    /// Reports the outcome of an operation that this client started.
    pub async fn complete_operation(
        &self,
        operation: OperationId,
        ending: &CompleteOperation,
    ) -> Result<Operation> {
        self.post_transition(operation, "complete", ending).await
    }

    /// Cancels an operation that has not started.
    pub async fn cancel_operation(&self, operation: OperationId) -> Result<Operation> {
        self.post_transition(operation, "cancel", &Nothing {}).await
    }

    /// Records the outcome of an operation as unknown.
    pub async fn doubt_operation(&self, operation: OperationId, doubt: &DoubtOperation) -> Result<Operation> {
        self.post_transition(operation, "unknown", doubt).await
    }

    /// Returns an operation to the queue, because the attempt that was started under `lease` had no effect.
    pub async fn requeue_operation(&self, operation: OperationId, lease: LeaseId) -> Result<Operation> {
        self.recover(operation, "requeue", lease).await
    }

    /// Becomes the executor of an `unknown` operation, to resend it to a target that deduplicates by its key.
    pub async fn resume_operation(&self, operation: OperationId, lease: LeaseId) -> Result<Operation> {
        self.recover(operation, "resume", lease).await
    }

    /// Cancels an abandoned `queued` operation, to free its business key. `lease` must be exclusive.
    pub async fn preempt_operation(&self, operation: OperationId, lease: LeaseId) -> Result<Operation> {
        self.recover(operation, "preempt", lease).await
    }

    /// Resolves an `unknown` operation, with evidence of its outcome.
    pub async fn resolve_operation(
        &self,
        operation: OperationId,
        resolution: &ResolveOperation,
    ) -> Result<Operation> {
        self.post_transition(operation, "resolve", resolution).await
    }

    async fn recover(&self, operation: OperationId, transition: &str, lease: LeaseId) -> Result<Operation> {
        let path = format!("/v1/operations/{operation}/{transition}");
        self.0.ask(Call::post(path, &RecoverOperation::new(lease)).key(fresh_key())).await
    }

    /// Sends a state transition. These are idempotent and need no key.
    async fn post_transition(
        &self,
        operation: OperationId,
        what: &str,
        body: &impl Serialize,
    ) -> Result<Operation> {
        self.0.ask(Call::idempotent_post(format!("/v1/operations/{operation}/{what}"), body)).await
    }

    /// Returns the tenant's policies. The response's `etag` is their version.
    pub async fn policies(&self) -> Result<Policies> {
        self.0.ask(self.0.read("/v1/policies")).await
    }

    /// Replaces the policies if their current version is `etag`.
    pub async fn put_policies(&self, policies: &Policies, etag: &str) -> Result<Policies> {
        self.0.ask(Call::put("/v1/policies", policies, etag)).await
    }
}
