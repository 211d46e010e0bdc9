//! Dispatch of a request that is an operation: by its mode, its lock and its key.
use super::{
    Shared,
    ingress::{Proxied, client_key, key},
};
use crate::{
    cluster::PendingDelivery,
    preset::Preset,
    protocol::PendingWrite,
    response,
    syntax::{
        exec::{LOCK_LEASE, RUN_ONLY},
        headers::set,
    },
    upgrade,
    upstream::{Backend, Context},
    write::{Session, Write, keys},
};
use axum::response::Response;
use http::HeaderMap;
use ringfence_protocol::{ErrorCode, Problem, REPLAYED_HEADER, idempotency::IdempotencyKey};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

pub(super) struct Writer<'a> {
    pub(super) shared: &'a Shared,
    pub(super) context: Context<'a>,
    pub(super) backend: &'a Backend,
    pub(super) headers: &'a HeaderMap,
    pub(super) proxied: Option<Proxied>,
    pub(super) abandoned: &'a CancellationToken,
}

impl Writer<'_> {
    pub(super) async fn run(self) -> Result<Response, Problem> {
        let (mut successor, mut left) = (None, keys::MAX_SUCCESSORS);
        let exec_run = match self.proxied {
            Some(_) => Some(self.shared.credentials.check(self.context.cluster).await?.id),
            None => None,
        };
        loop {
            let mut response = match Box::pin(self.send(successor)).await {
                Ok(response) => response,
                Err(problem) if problem.status == 401 => return Err(problem),
                Err(problem) => response::problem(&problem),
            };
            let is_keyless = self.context.call.upstream.is_transparent()
                && client_key(self.headers, self.context.call)?.is_none();
            let next = (!is_keyless).then(|| keys::successor(self.context, &response, exec_run));
            successor = match next {
                Some(next) => next.await?,
                None => None,
            };
            if left == 0 || (successor.is_none() && !self.ends_empty_replay(&mut response)) {
                if self.proxied.is_some() && (is_keyless || self.context.call.has_invocation_key) {
                    set(response.headers_mut(), RUN_ONLY, &true);
                }
                return Ok(response);
            }
            left -= 1;
        }
    }

    /// Makes a retry a new write if its response was not stored, and its protocol permits that. Returns whether it now is.
    fn ends_empty_replay(&self, response: &mut Response) -> bool {
        let call = self.context.call;
        call.upstream.preset.is_some_and(|preset| preset.protocol().repeats_without_response(call))
            && response
                .extensions()
                .get::<Problem>()
                .is_some_and(|problem| problem.error == ErrorCode::AnswerTooLarge)
            && response.headers().get(REPLAYED_HEADER).is_some_and(|value| value == "true")
            && response
                .extensions_mut()
                .remove::<Arc<PendingDelivery>>()
                .map(PendingDelivery::confirm)
                .is_some()
    }

    /// Runs the write under the client's key, or under its successor.
    async fn send(&self, successor: Option<IdempotencyKey>) -> Result<Response, Problem> {
        let (Self { shared, context, backend, headers, proxied, abandoned }, call) =
            (self, self.context.call);
        let write = Write { context: *context, backend, session: None };
        if !call.upstream.is_transparent() {
            return Box::pin(write.run(&successor.map_or_else(|| key(headers, call), Ok)?, &shared.tasks))
                .await;
        }
        shared.credentials.check(context.cluster).await?;
        let deliveries = &shared.deliveries;
        let (protocol, lock_ttl_ms) =
            (call.upstream.preset.map(Preset::protocol), proxied.and_then(|it| it.lock_ttl_ms));
        let pending = PendingWrite { context: *context, backend, deliveries, abandoned, lock_ttl_ms };
        if let Some(protocol) = protocol
            && let Some(response) = protocol.serve_locally(pending).await?
        {
            return Ok(response);
        }

        let key = successor.map(|key| key.as_str().to_owned()).or(client_key(headers, call)?);
        let mut session =
            Session::new(call, key.as_deref(), (*abandoned).clone(), Arc::clone(deliveries)).await?;
        session.record_changes(call);
        if call.upstream.guarded {
            session.use_guard(call);
        }
        let lock = match protocol {
            Some(protocol) => protocol.required_lease(pending).await,
            None => Ok(None),
        };
        let lock = match lock {
            Err(problem)
                if upgrade::is_exempt(*context, &problem, key.as_deref(), &session.claim).await? =>
            {
                None
            }
            lock => lock?,
        };
        session.required_lease = lock.map(|(lease, _)| lease);
        let mut response =
            Box::pin(Write { session: Some(&session), ..write }.run_transparent(&session)).await?;
        if let Some((lease, true)) = lock {
            set(response.headers_mut(), LOCK_LEASE, &lease);
        }
        Ok(response)
    }
}
