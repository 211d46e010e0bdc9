//! Request extractors for guarded handlers.
use super::{
    declarations::Declarations,
    headers::{BuiltCommand, Credentials, DeclaredRoute, GuardHeaders},
    query::Query,
    response::{Rejection, internal},
    spellings::is_unusual,
};
use crate::{
    idempotency::{
        attempt::{Attempt, Origin, Trace},
        command::Command,
        route,
    },
    precondition::{Expected, Preconditions},
    refusal::{Reason, Refusal},
    verify::{VerifiedApproval, VerifiedGrant},
};
use axum_core::{
    extract::{FromRequest, FromRequestParts, Request},
    response::IntoResponse,
};
use bytes::Bytes;
use http::{HeaderMap, StatusCode, header::CONTENT_TYPE, request::Parts};
use ringfence_protocol::{ErrorCode, Problem, idempotency::IdempotencyKey, json};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// Extracts the grant, idempotency key and expected version of a write.
///
/// Rejects a `POST` that lacks any of them, as the layer does for the other write methods.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct GuardedWrite {
    /// The client's grant.
    pub grant: VerifiedGrant,
    /// The version that the write expects.
    pub expected: Expected,
    base: AttemptParts,
}

/// Extracts the grant and idempotency key of a `POST` that creates a resource or starts an action. No version
/// is required.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct GuardedAction {
    /// The client's grant.
    pub grant: VerifiedGrant,
    expected: Option<Expected>,
    base: AttemptParts,
}

/// The parts of an attempt common to both write extractors.
#[derive(Debug, Clone)]
struct AttemptParts {
    key: IdempotencyKey,
    approval: Option<VerifiedApproval>,
    preview: bool,
    command_headers: Vec<(&'static str, Option<String>)>,
    query: Query,
    declarations: Option<Arc<(Declarations, BTreeMap<&'static str, String>)>>,
    /// The handler's input, if the command wraps it.
    input: Option<Value>,
    trace: Trace,
    command: Arc<BuiltCommand>,
    route: Option<DeclaredRoute>,
    /// The request as sent, which then takes the place of the handler's command.
    sent: Option<Command>,
}

impl AttemptParts {
    fn attempt(&self, grant: &VerifiedGrant, expected: Option<&Expected>, mut command: Command) -> Attempt {
        let mut failure = None;
        if let Some((declarations, parameters)) = self.declarations.as_deref() {
            match declarations.extent(parameters, self.input.as_ref().unwrap_or_else(|| command.form())) {
                Ok(extent) => command.extent = extent,
                Err(problem) => failure = Some(Box::new(problem)),
            }
        }

        let query = self.query.missing_from(&command.form);
        let command = command.with_inputs(&self.command_headers, query);
        let (command, extracted) = match self.sent.clone() {
            Some(mut sent) => {
                sent.extent.clone_from(&command.extent);
                (sent, Some(command))
            }
            None => (command, None),
        };
        self.command.plain.get_or_init(|| command.clone());
        let mut attempt = Attempt::new(grant.clone(), self.key.clone(), command);
        attempt.doubt = failure;
        if let Some(expected) = expected {
            attempt = attempt.expecting(expected.clone());
        }
        if let Some(approval) = &self.approval {
            attempt = attempt.approved(approval.clone());
        }
        attempt = attempt.traced(self.trace.clone());
        // The layer does not know the path's parameters, but the resource is made of them.
        let parameters =
            attempt.command.request().resource.as_str().split_once('/').map_or("", |(_, rest)| rest);
        let request = self.trace.method.as_ref().zip(self.trace.route.as_ref());
        attempt.route = request.map(|(method, path)| route::digest(method, path, parameters));

        let declared = self.route.as_ref();
        attempt.stores_response = declared.is_some_and(|route| route.stores_response);
        let from_path = || request.map(|(method, path)| route::name(method, path, parameters));
        attempt.origin = Origin {
            route: declared.map(|route| route.name.clone()).or_else(from_path),
            is_shared: declared.and_then(|route| route.is_shared),
            unusual_key: self.unusual_key(attempt.command.request().resource.as_str()),
            extracted,
            shown: Some(Arc::clone(&self.command.shown)),
        };
        if self.preview { attempt.as_preview() } else { attempt }
    }

    /// Finds a key such as `07`, which could reach the row of `7` past that row's leases and rules.
    fn unusual_key(&self, resource: &str) -> Option<String> {
        let route = self.route.as_ref();
        if route.is_some_and(|route| route.has_text_keys) {
            return None;
        }
        let mut templates = route.map_or("", |route| route.resource).split('/');
        let keys = resource.split('/').filter_map(|segment| match templates.next() {
            Some(template) if template == segment => None,
            Some(template) if template.contains('{') => {
                let (prefix, suffix) = (template.split_once('{')?.0, template.rsplit_once('}')?.1);
                Some(
                    segment
                        .strip_prefix(prefix)
                        .and_then(|rest| rest.strip_suffix(suffix))
                        .unwrap_or(segment),
                )
            }
            Some(_) | None => Some(segment),
        });
        keys.into_iter().find(|key| is_unusual(key)).map(str::to_owned)
    }
}

impl GuardedWrite {
    /// Builds an attempt for `command`, adding the route's command headers and any query parameter that it lacks.
    #[must_use]
    pub fn attempt(&self, command: Command) -> Attempt {
        self.base.attempt(&self.grant, Some(&self.expected), command)
    }
}

impl GuardedAction {
    /// Names the handler's input, for a command that wraps it.
    #[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
    pub(super) fn set_input(&mut self, input: &Value) {
        self.base.input = self.base.declarations.as_ref().map(|_| input.clone());
    }

    /// Notes whether the command disregards the independent columns, for the response that asks for its approval.
    #[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
    pub(super) fn set_disregards_independent(&self, disregards: bool) {
        self.base.command.disregards_independent.get_or_init(|| disregards);
    }

    /// Makes the request as sent the command, with all of its query, and with the route's headers and these.
    #[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
    pub(super) fn set_sent(&mut self, mut sent: Command, mut headers: serde_json::Map<String, Value>) {
        let listed = self.base.command_headers.iter();
        headers.extend(listed.map(|(name, value)| (name.to_ascii_lowercase(), Value::from(value.clone()))));
        for (name, members) in [("headers", headers), ("query", self.base.query.missing_from(&Value::Null))] {
            if !members.is_empty() {
                sent = sent.with_member(name, members.into());
            }
        }
        self.base.sent = Some(sent);
    }

    /// Builds an attempt for `command` on a route that does not check versions.
    ///
    /// # Errors
    /// Returns [`Reason::InvalidPrecondition`] if the client sent a precondition, which would otherwise be
    /// ignored.
    pub fn attempt(&self, command: Command) -> Result<Attempt, Refusal> {
        if let Some(expected) = &self.expected {
            let header = if *expected == Expected::Absent { "If-None-Match" } else { "If-Match" };
            let rule = "is not supported because this route does not check versions; remove the header";
            return Err(Reason::InvalidPrecondition { header, rule }.into());
        }
        Ok(self.base.attempt(&self.grant, None, command))
    }

    /// Builds an attempt for `command` and returns the expected version, if any. The handler must check the
    /// version within the transaction.
    #[must_use]
    pub fn attempt_at(&self, command: Command) -> (Attempt, Option<Expected>) {
        (self.base.attempt(&self.grant, self.expected.as_ref(), command), self.expected.clone())
    }
}

/// Extracts the optional grant and preconditions of a read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct GuardedRead {
    /// The client's grant, if sent. Pass it to [`Guard::observe`](crate::Guard::observe).
    pub grant: Option<VerifiedGrant>,
    /// The conditional request headers.
    pub preconditions: Preconditions,
}

impl<S: Sync> FromRequestParts<S> for GuardedWrite {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Rejection> {
        let inspected = inspected(parts)?;
        let (Credentials { grant, key }, expected) = inspected.for_write()?;
        Ok(Self { grant, expected, base: inspected.base(key, parts) })
    }
}

impl<S: Sync> FromRequestParts<S> for GuardedAction {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Rejection> {
        let inspected = inspected(parts)?;
        let (Credentials { grant, key }, expected) = inspected.for_action()?;
        Ok(Self { grant, expected, base: inspected.base(key, parts) })
    }
}

impl GuardHeaders {
    fn base(&self, key: IdempotencyKey, parts: &Parts) -> AttemptParts {
        let request_id = parts.headers.get("x-request-id").and_then(|id| id.to_str().ok());
        let trace = Trace {
            request_id: request_id.map(str::to_owned),
            method: Some(parts.method.to_string()),
            route: Some(parts.uri.path().to_owned()),
        };
        AttemptParts {
            key,
            approval: self.approval.clone(),
            preview: self.preview,
            command_headers: self.command_headers.clone(),
            query: self.query.clone(),
            declarations: self.declarations.clone(),
            input: None,
            trace,
            command: Arc::clone(&self.command),
            route: self.route.clone(),
            sent: None,
        }
    }
}

impl<S: Sync> FromRequestParts<S> for GuardedRead {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Rejection> {
        let GuardHeaders { grant, preconditions, .. } = inspected(parts)?.clone();
        Ok(Self { grant, preconditions })
    }
}

fn inspected(parts: &Parts) -> Result<&GuardHeaders, Rejection> {
    let inspected = parts.extensions.get::<GuardHeaders>();
    inspected.ok_or_else(|| {
        internal("a guarded handler is on a route without `GuardLayer`; add it with `Router::route_layer`")
    })
}

/// A strictly parsed JSON body. Duplicate members, unknown fields and wrong types produce distinct errors.
#[derive(Debug, Clone, Copy)]
pub struct StrictJson<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for StrictJson<T> {
    type Rejection = Rejection;

    async fn from_request(request: Request, state: &S) -> Result<Self, Rejection> {
        if !is_json(request.headers()) {
            let detail = "unsupported media type; send `Content-Type: application/json`";
            return Err(Problem::new(ErrorCode::UnsupportedMediaType, detail).into());
        }
        let body = Bytes::from_request(request, state)
            .await
            .map_err(|rejection| body_error(rejection.into_response().status()))?;
        Ok(Self(json::from_slice(&body)?))
    }
}

fn body_error(status: StatusCode) -> Rejection {
    if status == StatusCode::PAYLOAD_TOO_LARGE {
        Problem::new(ErrorCode::BodyTooLarge, "the request body exceeds this service's size limit").into()
    } else {
        Problem::new(ErrorCode::MalformedJson, "the request body is incomplete; retry the request").into()
    }
}

/// Accepts `application/json` and `+json` types such as `application/merge-patch+json`.
fn is_json(headers: &HeaderMap) -> bool {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    value.is_some_and(|value| {
        let essence = value.split(';').next().unwrap_or_default().trim_ascii().to_ascii_lowercase();
        essence == "application/json" || (essence.starts_with("application/") && essence.ends_with("+json"))
    })
}
