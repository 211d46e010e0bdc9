//! The calls about operations, approvals and policies, typed.
//!
//! Whoever claims an operation brings its key: it is made and kept before the first request, so that whoever comes back
//! after a crash finds what it began.
use crate::{
    answer::Answer,
    api::keyed,
    call::{Call, fresh_key},
    client::Client,
    error::Error,
    query::{PageOf, Query},
};
use ringfence_protocol::{
    ApprovalId, LeaseId, OperationId, OperationState, Reason, ResourceId, RunId,
    body::{
        Approval, ApprovalState, ApproveOperation, ApproveRun, CompleteOperation, CreateOperation,
        DenyApproval, DoubtOperation, Nothing, Operation, Page, Policies, PoliciesV2, ResolveOperation,
        StartOperation,
    },
    idempotency::IdempotencyKey,
    name::BusinessKey,
};
use serde::Serialize;

/// Which operations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OperationFilter {
    /// The one that this principal created with this key.
    pub key: Option<IdempotencyKey>,
    /// With this business key only.
    pub business_key: Option<BusinessKey>,
    /// In this state only.
    pub state: Option<OperationState>,
    /// Of this run only.
    pub run: Option<RunId>,
    /// About this resource only.
    pub resource: Option<ResourceId>,
    /// Which page.
    pub page: PageOf,
}

type Result<T> = std::result::Result<Answer<T>, Error>;

/// All of these fail as [`Client::send`] does.
impl Client {
    /// Claims an operation. The same key with the same command gives the operation as it is now; `outcome` says which.
    pub async fn create_operation(&self, wish: &CreateOperation, key: IdempotencyKey) -> Result<Operation> {
        self.ask(Call::post("/v1/operations", wish).key(key)).await
    }

    /// An operation.
    pub async fn operation(&self, operation: OperationId) -> Result<Operation> {
        self.ask(self.read(&format!("/v1/operations/{operation}"))).await
    }

    /// A page of operations.
    pub async fn operations(&self, filter: &OperationFilter) -> Result<Page<Operation>> {
        let run = filter.run.map(|run| run.to_string());
        let query = Query::new("/v1/operations")
            .with("key", filter.key.as_ref().map(IdempotencyKey::as_str))
            .with("business_key", filter.business_key.as_ref().map(BusinessKey::as_str))
            .with("state", filter.state.map(OperationState::as_str))
            .with("run", run.as_deref())
            .with("resource", filter.resource.as_ref().map(ResourceId::as_str))
            .page(&filter.page);
        self.ask(Call::get(query.stale(self.stale_reads).build())).await
    }

    /// Begins an operation under a lease. Only one executor does: somebody who repeats it without knowing whether it was
    /// done needs the key of the first time, or is refused like anybody else.
    pub async fn start_operation(
        &self,
        operation: OperationId,
        lease: Option<LeaseId>,
        key: Option<IdempotencyKey>,
    ) -> Result<Operation> {
        let call = Call::post(format!("/v1/operations/{operation}/start"), &StartOperation { lease });
        self.ask(call.key(key.unwrap_or_else(fresh_key))).await
    }

    /// Says what came of an operation that this client began.
    pub async fn complete_operation(
        &self,
        operation: OperationId,
        ending: &CompleteOperation,
    ) -> Result<Operation> {
        self.about(operation, "complete", ending).await
    }

    /// Calls an operation off before it begins.
    pub async fn cancel_operation(&self, operation: OperationId) -> Result<Operation> {
        self.about(operation, "cancel", &Nothing {}).await
    }

    /// Says that nobody knows what came of an operation.
    pub async fn doubt_operation(&self, operation: OperationId, doubt: &DoubtOperation) -> Result<Operation> {
        self.about(operation, "unknown", doubt).await
    }

    /// Says, with evidence, what came of an operation that was `unknown`.
    pub async fn resolve_operation(
        &self,
        operation: OperationId,
        resolution: &ResolveOperation,
    ) -> Result<Operation> {
        self.about(operation, "resolve", resolution).await
    }

    /// What is said twice changes nothing: none of these needs a key.
    async fn about(&self, operation: OperationId, what: &str, body: &impl Serialize) -> Result<Operation> {
        self.ask(Call::renewal(format!("/v1/operations/{operation}/{what}"), body)).await
    }

    /// An approval; once it is given, with the statement for the target.
    pub async fn approval(&self, approval: ApprovalId) -> Result<Approval> {
        self.ask(self.read(&format!("/v1/approvals/{approval}"))).await
    }

    /// A page of approvals.
    pub async fn approvals(&self, state: Option<ApprovalState>, page: &PageOf) -> Result<Page<Approval>> {
        let query = Query::new("/v1/approvals").with("state", state.map(ApprovalState::as_str)).page(page);
        self.ask(Call::get(query.stale(self.stale_reads).build())).await
    }

    /// Approves an operation, for the fingerprint that was shown.
    pub async fn approve(&self, approval: ApprovalId, shown: &ApproveOperation) -> Result<Approval> {
        self.ask(Call::renewal(format!("/v1/approvals/{approval}/approve"), shown)).await
    }

    /// Denies an operation.
    pub async fn deny(&self, approval: ApprovalId, reason: Reason) -> Result<Approval> {
        self.ask(Call::renewal(format!("/v1/approvals/{approval}/deny"), &DenyApproval { reason })).await
    }

    /// Allows a run beforehand so many versioned writes.
    pub async fn approve_run(&self, allowance: &ApproveRun, key: Option<IdempotencyKey>) -> Result<Approval> {
        self.ask(keyed(Call::post("/v1/approvals", allowance), key)).await
    }

    /// The tenant's policies; the answer's `etag` is their version.
    pub async fn policies(&self) -> Result<Policies> {
        self.ask(self.read("/v1/policies")).await
    }

    /// Reads the policies, including the options added after 0.1.0.
    pub async fn policies_v2(&self) -> Result<PoliciesV2> {
        self.ask(self.read("/v1/policies")).await
    }

    /// Replaces the policies if their current version is `etag`.
    pub async fn put_policies_v2(&self, policies: &PoliciesV2, etag: &str) -> Result<PoliciesV2> {
        self.ask(Call::put("/v1/policies", policies, etag)).await
    }

    /// Puts policies in place, if those that are there are still the ones whose `etag` is named.
    pub async fn put_policies(&self, policies: &Policies, etag: &str) -> Result<Policies> {
        self.ask(Call::put("/v1/policies", policies, etag)).await
    }
}
