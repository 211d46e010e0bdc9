//! The methods of releases 0.1.0 and 0.1.1 whose types cannot gain fields. They forward to [`Api`](super::Api).
use super::{Result, operations::OperationFilter};
use crate::{ApiResponse, Call, Client, LeaseFilter, PageOf, RunFilter};
use ringfence_protocol::{
    Fence, LeaseId, OperationId, Reason, RunId, api,
    body::{
        AcquireLease, CompleteOperation, CreateOperation, CreateRun, CreateToken, DoubtOperation, Lease,
        Operation, Page, Policies, RenewLease, ResolveOperation, Run, Token, Verdict, Verify,
    },
    idempotency::IdempotencyKey,
};
use std::time::Duration;

fn narrow<T, U: From<T>>(response: ApiResponse<T>) -> ApiResponse<U> {
    response.map(U::from)
}

fn narrow_page<T, U: From<T>>(response: ApiResponse<Page<T>>) -> ApiResponse<Page<U>> {
    response.map(|page| Page {
        items: page.items.into_iter().map(U::from).collect(),
        next_cursor: page.next_cursor,
    })
}

/// The methods of [`Api`](super::Api) with the types of earlier releases, which lack the fields that were added since.
impl Client {
    /// See [`Api::create_run`](super::Api::create_run).
    pub async fn create_run(&self, run: &CreateRun, key: Option<IdempotencyKey>) -> Result<Run> {
        self.api().create_run(run, key).await.map(narrow)
    }

    /// See [`Api::run`](super::Api::run).
    pub async fn run(&self, run: RunId) -> Result<Run> {
        self.api().run(run).await.map(narrow)
    }

    /// See [`Api::runs`](super::Api::runs).
    pub async fn runs(&self, filter: &RunFilter) -> Result<Page<Run>> {
        self.api().runs(filter).await.map(narrow_page)
    }

    /// See [`Api::end_run`](super::Api::end_run).
    pub async fn end_run(&self, run: RunId, reason: Reason, key: Option<IdempotencyKey>) -> Result<Run> {
        self.api().end_run(run, reason, key).await.map(narrow)
    }

    /// See [`Api::revoke_run`](super::Api::revoke_run).
    pub async fn revoke_run(&self, run: RunId, reason: Reason, key: Option<IdempotencyKey>) -> Result<Run> {
        self.api().revoke_run(run, reason, key).await.map(narrow)
    }

    /// See [`Api::acquire`](super::Api::acquire).
    pub async fn acquire(&self, lease: &AcquireLease, key: Option<IdempotencyKey>) -> Result<Lease> {
        self.api().acquire(&lease.clone().into(), key).await.map(narrow)
    }

    /// See [`Api::request_lease`](super::Api::request_lease).
    pub async fn request_lease(&self, lease: &AcquireLease, key: Option<IdempotencyKey>) -> Result<Lease> {
        self.api().request_lease(&lease.clone().into(), key).await.map(narrow)
    }

    /// See [`Api::lease_wait`](super::Api::lease_wait).
    pub async fn lease_wait(&self, lease: LeaseId, wait: Duration) -> Result<Lease> {
        self.api().lease_wait(lease, wait).await.map(narrow)
    }

    /// See [`Api::revoke_lease`](super::Api::revoke_lease).
    pub async fn revoke_lease(&self, lease: LeaseId, fence: Fence, reason: Reason) -> Result<Lease> {
        self.api().revoke_lease(lease, fence, reason).await.map(narrow)
    }

    /// See [`Api::lease`](super::Api::lease).
    pub async fn lease(&self, lease: LeaseId) -> Result<Lease> {
        self.api().lease(lease).await.map(narrow)
    }

    /// See [`Api::leases`](super::Api::leases).
    pub async fn leases(&self, filter: &LeaseFilter) -> Result<Page<Lease>> {
        self.api().leases(filter).await.map(narrow_page)
    }

    /// See [`Api::renew`](super::Api::renew).
    pub async fn renew(&self, lease: LeaseId, renewal: &RenewLease) -> Result<Lease> {
        self.api().renew(lease, &renewal.clone().into()).await.map(narrow)
    }

    /// See [`Api::release`](super::Api::release).
    pub async fn release(&self, lease: LeaseId) -> Result<Lease> {
        self.api().release(lease).await.map(narrow)
    }

    /// See [`Api::verify`](super::Api::verify).
    pub async fn verify(&self, question: &Verify) -> Result<Verdict> {
        self.api().verify(&question.clone().into()).await.map(narrow)
    }

    /// See [`Api::create_token`](super::Api::create_token).
    pub async fn create_token(&self, token: &CreateToken, key: Option<IdempotencyKey>) -> Result<Token> {
        self.api().create_token(&token.clone().into(), key).await.map(narrow)
    }

    /// See [`Api::tokens`](super::Api::tokens).
    pub async fn tokens(&self, page: &PageOf) -> Result<Page<Token>> {
        self.api().tokens(page).await.map(narrow_page)
    }

    /// See [`Api::create_operation`](super::Api::create_operation).
    pub async fn create_operation(
        &self,
        request: &CreateOperation,
        key: IdempotencyKey,
    ) -> Result<Operation> {
        self.api().create_operation(&request.clone().into(), key).await.map(narrow)
    }

    /// See [`Api::operation`](super::Api::operation).
    pub async fn operation(&self, operation: OperationId) -> Result<Operation> {
        self.api().operation(operation).await.map(narrow)
    }

    /// See [`Api::operations`](super::Api::operations).
    pub async fn operations(&self, filter: &OperationFilter) -> Result<Page<Operation>> {
        self.api().operations(filter).await.map(narrow_page)
    }

    /// See [`Api::start_operation`](super::Api::start_operation).
    pub async fn start_operation(
        &self,
        operation: OperationId,
        lease: Option<LeaseId>,
        key: Option<IdempotencyKey>,
    ) -> Result<Operation> {
        self.api().start_operation(operation, lease, key).await.map(narrow)
    }

    /// See [`Api::complete_operation`](super::Api::complete_operation).
    pub async fn complete_operation(
        &self,
        operation: OperationId,
        ending: &CompleteOperation,
    ) -> Result<Operation> {
        self.api().complete_operation(operation, ending).await.map(narrow)
    }

    /// See [`Api::cancel_operation`](super::Api::cancel_operation).
    pub async fn cancel_operation(&self, operation: OperationId) -> Result<Operation> {
        self.api().cancel_operation(operation).await.map(narrow)
    }

    /// See [`Api::doubt_operation`](super::Api::doubt_operation).
    pub async fn doubt_operation(&self, operation: OperationId, doubt: &DoubtOperation) -> Result<Operation> {
        self.api().doubt_operation(operation, doubt).await.map(narrow)
    }

    /// See [`Api::resolve_operation`](super::Api::resolve_operation).
    pub async fn resolve_operation(
        &self,
        operation: OperationId,
        resolution: &ResolveOperation,
    ) -> Result<Operation> {
        self.api().resolve_operation(operation, resolution).await.map(narrow)
    }

    /// See [`Api::acquire`](super::Api::acquire).
    pub async fn acquire_v2(&self, lease: &api::AcquireLease, key: Option<IdempotencyKey>) -> Result<Lease> {
        self.api().acquire(lease, key).await.map(narrow)
    }

    /// See [`Api::renew`](super::Api::renew).
    pub async fn renew_v2(&self, lease: LeaseId, renewal: &api::RenewLease) -> Result<Lease> {
        self.api().renew(lease, renewal).await.map(narrow)
    }

    /// See [`Api::verify`](super::Api::verify).
    pub async fn verify_v2(&self, request: &api::Verify) -> Result<api::Verdict> {
        self.api().verify(request).await
    }

    /// See [`Api::create_token`](super::Api::create_token).
    pub async fn create_token_v2(
        &self,
        token: &api::CreateToken,
        key: Option<IdempotencyKey>,
    ) -> Result<api::Token> {
        self.api().create_token(token, key).await
    }

    /// See [`Api::tokens`](super::Api::tokens).
    pub async fn tokens_v2(&self, page: &PageOf) -> Result<Page<api::Token>> {
        self.api().tokens(page).await
    }

    /// See [`Api::policies`](super::Api::policies).
    pub async fn policies_v2(&self) -> Result<api::Policies> {
        self.api().policies().await
    }

    /// See [`Api::put_policies`](super::Api::put_policies).
    pub async fn put_policies_v2(&self, policies: &api::Policies, etag: &str) -> Result<api::Policies> {
        self.api().put_policies(policies, etag).await
    }

    /// See [`Api::policies`](super::Api::policies). Fails if the policies use a newer option, which writing them back would remove.
    pub async fn policies(&self) -> Result<Policies> {
        self.ask(self.read("/v1/policies")).await
    }

    /// See [`Api::put_policies`](super::Api::put_policies).
    pub async fn put_policies(&self, policies: &Policies, etag: &str) -> Result<Policies> {
        self.ask(Call::put("/v1/policies", policies, etag)).await
    }
}
