//! Requests that only share their host with an upstream. They go to that host as the client sent them.
use super::{Failure, PLACEHOLDER, Shared, forward::Held, gateway::describe};
use axum::response::Response;
use http::{Method, Request, header::AUTHORIZATION, request::Parts};
use hyper::body::Incoming;
use ringfence_protocol::{ErrorCode, Problem};
use ringfence_syntax::{exec::NOT_SERVED, query::split_signature, spool::Payload};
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
    /// Handles a request that the gateway does not serve. Returns `None` if the gateway's response stands.
    pub(super) async fn serve_elsewhere(
        self: &Arc<Self>,
        held: &Held,
        response: &mut Response<Incoming>,
    ) -> Result<Option<Result<Response, Problem>>, Failure> {
        let (headers, is_confined) = (response.headers_mut(), self.passage.confinement.get().is_some());
        let path =
            percent_encoding::percent_decode_str(held.head.uri.path()).decode_utf8_lossy().to_lowercase();
        let creates_lock =
            !held.is_read() && path.ends_with("/info/lfs/locks") && headers.contains_key("ringfence-error");
        let is_unserved = headers.remove(NOT_SERVED).is_some() || creates_lock;

        // Routes that were written out before they included Git LFS disable it.
        let is_lfs_off = held.is_git
            && !is_confined
            && ringfence_syntax::git::split_lfs(&path).is_some()
            && headers.get("ringfence-error").is_some_and(|code| code == "forbidden");
        if held.is_read() && (is_unserved || is_lfs_off) {
            return Ok(Some(Ok(self.pass_on(held).await?)));
        }
        // A server may accept a spelling of a push that the gateway has no route for.
        if !is_unserved || !held.is_git || path.contains("git-receive-pack") {
            return Ok(None);
        }

        if is_confined {
            let detail = "this request is not git's, and a confined command can write to this host only through the gateway; add an upstream for its API, as with `ringfence gateway add github`, or send the request without --confine";
            return Ok(Some(Err(Problem::new(ErrorCode::Forbidden, detail))));
        }
        (self.options.notify)(&format!(
            "note: {} is not git's, so it goes to its host unchecked, with the command's own credential",
            held.name
        ));
        Ok(Some(Ok(self.pass_on(held).await?)))
    }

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

        // A confined command could have changed git's settings, or git itself.
        let ca_pem = if held.is_git && self.passage.confinement.get().is_none() {
            let url = format!("{}{}", held.origin, held.head.uri.path());
            tokio::task::spawn_blocking(move || crate::git::trust::users_ca(&url)).await?
        } else {
            None
        };
        self.send_directly(request, ca_pem.as_deref()).await.inspect_err(|error| {
            (self.options.notify)(&format!(
                "ringfence: {} has no route at the gateway, and failed at its own host: {}",
                held.name,
                describe(&**error)
            ));
        })
    }
}
