//! The HTTP state backend of Terraform and `OpenTofu`.
mod errors;
mod facts;
mod lock;
mod model;

use crate::{
    preset::{CredentialKind, Description, Dialect, Facts, Request},
    protocol::{PendingWrite, Protocol},
    response::ClientFormat,
};
use axum::response::Response;
use facts::Fact;
use futures_util::future::BoxFuture;
use http::request::Parts;
use lock::Locker;
use ringfence_protocol::{LeaseId, Problem};

pub(super) struct Terraform;

const DESCRIPTION: Description = Description {
    default_name: "states",
    usual_url: "https://states.example.com",
    resources: "PATH",
    routes: include_str!("routes.toml"),
    policy: include_str!("policy.yaml"),
    facts: Fact::IN_ROUTES,
    credential: CredentialKind::Basic,
    needs_url: true,
    may_serve_pages: true,
    ..Description::DEFAULT
};

impl Dialect for Terraform {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn read_facts(&self, request: Request<'_>) -> Result<Facts, Problem> {
        facts::read(request)
    }

    fn check_path(&self, _url: &str, _repository: Option<&str>) -> String {
        "/".to_owned()
    }

    fn error_format(&self, head: &Parts) -> Option<ClientFormat> {
        errors::is_lock(&head.method, head.uri.path()).then_some(errors::LOCK_FORMAT)
    }
}

impl Protocol for Terraform {
    fn serve_locally<'a>(
        &'a self,
        write: PendingWrite<'a>,
    ) -> BoxFuture<'a, Result<Option<Response>, Problem>> {
        Box::pin(async move {
            if write.context.call.action().as_str() != facts::LOCK_ACTION {
                return Ok(None);
            }
            Locker::new(write).serve(write.lock_ttl_ms).await.map(Some)
        })
    }

    fn required_lease<'a>(
        &'a self,
        write: PendingWrite<'a>,
    ) -> BoxFuture<'a, Result<Option<(LeaseId, bool)>, Problem>> {
        Box::pin(async move { Locker::new(write).required_lease().await })
    }
}
