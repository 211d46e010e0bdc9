//! Serves a request to an endpoint as the read, the write or the unguarded route that its operation is.
use super::classify::{Classify, Operation};
use super::{
    Inner, ProtectLayer, call, forbid, matched_path, refuse_preview, refuse_websocket, wants_position,
};
use crate::{
    http::{
        Route, caching,
        writer::{self, Caller},
    },
    postgres::agent_tag,
};
use axum_core::{
    extract::{FromRequest, Request},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::request::Parts;
use serde_json::Value;

impl ProtectLayer {
    /// The writes of an endpoint are among the layer's routes.
    pub(in crate::http) fn with_endpoints(self, endpoints: Vec<(String, Classify)>) -> Self {
        Self { endpoints: endpoints.into(), ..self }
    }

    pub(super) fn endpoint_of(&self, head: &Parts) -> Option<&Classify> {
        let path = matched_path(head)?;
        self.endpoints.iter().find(|(listed, _)| listed == path).map(|(_, classify)| classify)
    }

    pub(super) async fn serve_endpoint(
        &self,
        classify: &Classify,
        request: Request,
        inner: impl Inner,
    ) -> Result<Response, Response> {
        let (head, body) = request.into_parts();
        let (account, is_safe) = ((self.agent)(head.clone()).await?, head.method.is_safe());

        let mut response = if account.is_none() && !wants_position(&head) {
            call_as(self.unknown_caller(&head), head, body, inner).await
        } else {
            // The head has the limit on the size of a body.
            let body = Bytes::from_request(Request::from_parts(head.clone(), body), &()).await;
            let body = body.map_err(IntoResponse::into_response)?;
            match classify.0(&head, &body) {
                Some(Operation::Read) => self.read_operation(head, body, inner).await?,
                Some(Operation::Write { name, arguments }) => {
                    let route = self.route_of_write(&head, &name, &arguments)?;
                    let mut agent = self.admit_agent(account, route, &head).await?;
                    agent.arguments = Some(arguments);
                    self.write_as(Caller::Agent(agent), head, body.into(), inner).await?
                }
                Some(Operation::Unguarded) => {
                    refuse_preview(&head)?;
                    call_as(Caller::Unchecked, head, body.into(), inner).await
                }
                None => return Err(closed(&head, "the operation of this request")),
            }
        };
        if is_safe {
            caching::restrict(response.headers_mut());
        }
        Ok(response)
    }

    async fn read_operation(
        &self,
        head: Parts,
        body: Bytes,
        inner: impl Inner,
    ) -> Result<Response, Response> {
        refuse_websocket(&head)?;
        let position = self.position_of(None, &head, None).await?;
        let handler = Box::pin(agent_tag::tagged(call_as(Caller::Unchecked, head, body.into(), inner)));
        Ok(match position {
            Some(position) => position.respond(handler).await,
            None => handler.await,
        })
    }

    fn route_of_write(&self, head: &Parts, name: &str, arguments: &Value) -> Result<Route, Response> {
        // A client neither records such a request nor gives it a key.
        if head.method.is_safe() {
            let detail = format!(
                "the operation {name:.64} is a write, which cannot be a {}; send a POST",
                head.method
            );
            return Err(forbid("operation", detail));
        }

        let is_declared =
            |route: &&Route| Some(route.path) == matched_path(head) && route.operation == Some(name);
        let route = self.routes.0.iter().find(is_declared);
        let route = route.ok_or_else(|| closed(head, &format!("the operation {name:.64}")))?;
        route.for_operation(head, arguments).map_err(writer::reject)
    }
}

async fn call_as(caller: Caller, mut head: Parts, body: axum::body::Body, inner: impl Inner) -> Response {
    head.extensions.insert(caller);
    call(inner, Request::from_parts(head, body)).await
}

fn closed(head: &Parts, operation: &str) -> Response {
    forbid(
        "operation",
        format!(
            "{operation} is not guarded at {}, so agents cannot use it; the service's owner must add it to the endpoint",
            matched_path(head).unwrap_or_default()
        ),
    )
}
