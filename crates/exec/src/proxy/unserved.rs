//! Reads that only share their host with an upstream. They go to that host as the client sent them.
use super::{Failure, PLACEHOLDER, Shared, forward::Held, gateway::describe};
use axum::response::Response;
use http::{Method, Request, header::AUTHORIZATION, request::Parts};
use ringfence_syntax::{query::split_signature, spool::Payload};
use serde_json::Value;
use std::sync::Arc;

/// Removes the signature from a URL that the command has presigned. Returns whether the URL has another's signature.
pub(super) fn remove_own_signature(head: &mut Parts) -> Result<bool, http::uri::InvalidUri> {
    let Some((credential, rest)) = split_signature(head.uri.query().unwrap_or_default()) else {
        return Ok(false);
    };
    if !credential.starts_with(PLACEHOLDER) {
        return Ok(true);
    }
    head.uri = format!("{}{}{rest}", head.uri.path(), if rest.is_empty() { "" } else { "?" }).parse()?;
    Ok(false)
}

impl Held {
    /// Whether the request changes nothing. Git and Git LFS read with POST.
    pub(super) fn is_read(&self) -> bool {
        let path = self.head.uri.path();
        let downloads = || matches!(&self.body, Payload::Memory(body) if serde_json::from_slice::<Value>(body).is_ok_and(|it| it["operation"] == "download"));
        match self.head.method {
            Method::POST if path.ends_with("/info/lfs/objects/batch") => downloads(),
            Method::POST => path.ends_with("/git-upload-pack") || path.ends_with("/info/lfs/locks/verify"),
            Method::GET | Method::HEAD => true,
            _ => false,
        }
    }
}

impl Shared {
    pub(super) async fn pass_on(self: &Arc<Self>, held: &Held) -> Result<Response, Failure> {
        let mut request = Request::from_parts(held.head.clone(), held.body.clone().into_body());
        *request.uri_mut() = format!("{}{}", held.origin, held.target()).parse()?;
        if request
            .headers()
            .get(AUTHORIZATION)
            .is_some_and(|value| value.to_str().is_ok_and(|it| it.contains(PLACEHOLDER)))
        {
            request.headers_mut().remove(AUTHORIZATION);
        }
        self.send_directly(request).await.inspect_err(|error| {
            (self.options.notify)(&format!(
                "ringfence: {} has no route at the gateway, and failed at its own host: {}",
                held.name,
                describe(&**error)
            ));
        })
    }
}
