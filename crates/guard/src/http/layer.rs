//! Middleware that rejects writes without the required grant, idempotency key or version.
use super::{
    headers::{BuiltCommand, DeclaredRoute, GuardHeaders, is_write, read_positions},
    query::Query,
    response::{RETRY_HEADER, Rejection, apply_resolver, describe_approval, name_resource},
    route::{Conflicts, Route, Routes},
};
use crate::{
    guard::Guard,
    headers::VERSION_HEADER,
    idempotency::command::Command,
    refusal::{MissingPrecondition, Reason, Refusal},
    telemetry::requests::{count_rejection, record_write},
    verify::VerifiedGrant,
};
use axum_core::{
    extract::Request,
    response::{IntoResponse, Response},
};
use http::HeaderValue;
#[cfg(feature = "cluster-no-provider")]
use ringfence_protocol::api::Lookup;
use ringfence_protocol::{
    IF_VERSION_HEADER, KEY_WARNING_HEADER, PREVIEW_HEADER, RESOURCE_HEADER, ResourceId, WANT_RESOURCE_HEADER,
    idempotency::{IdempotencyKey, KeyWarning},
};
use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};
use tower_layer::Layer;
use tower_service::Service;

/// A tower layer that guards the routes it wraps. See the [module documentation](super).
///
/// If a route declares no action, the layer cannot tell whether another has the same one. Its requests for approval
/// then always name the route, and it also accepts an approval that names none.
#[derive(Debug, Clone)]
pub struct GuardLayer {
    guard: Guard,
    routes: Routes,
    strict_keys: bool,
    previews: bool,
}

impl GuardLayer {
    /// Creates a layer with no published routes. Conflicts default to human resolution.
    #[must_use]
    pub fn new(guard: Guard) -> Self {
        Self { guard, routes: Routes::default(), strict_keys: false, previews: false }
    }

    /// Applies the settings of these published routes.
    #[must_use]
    pub fn with_routes(mut self, routes: Routes) -> Self {
        self.routes = routes;
        self
    }

    /// Rejects collision-prone idempotency keys, such as timestamps, sentences, names and model tool-call
    /// IDs. By default they are accepted with a warning.
    #[must_use]
    pub const fn with_strict_keys(mut self) -> Self {
        self.strict_keys = true;
        self
    }

    /// Accepts `Ringfence-Preview: true`.
    ///
    /// Enable this only if every wrapped handler writes through a [`GuardedWrite`](super::GuardedWrite) or
    /// [`GuardedAction`](super::GuardedAction). Any other handler would execute a preview as a real write.
    #[must_use]
    pub const fn with_previews(mut self) -> Self {
        self.previews = true;
        self
    }
}

impl<S> Layer<S> for GuardLayer {
    type Service = GuardService<S>;

    fn layer(&self, inner: S) -> GuardService<S> {
        GuardService { layer: self.clone(), inner }
    }
}

/// The service produced by [`GuardLayer`].
#[derive(Debug, Clone)]
pub struct GuardService<S> {
    layer: GuardLayer,
    inner: S,
}

impl<S> Service<Request> for GuardService<S>
where
    S: Service<Request> + Clone + Send + 'static,
    S::Response: IntoResponse,
    S::Future: Send,
{
    type Response = Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request) -> Self::Future {
        let layer = self.layer.clone();
        // Call the instance that was polled ready, and leave the clone in its place.
        let fresh = self.inner.clone();
        let mut ready = mem::replace(&mut self.inner, fresh);
        Box::pin(async move {
            #[cfg(feature = "cluster-no-provider")]
            if request.method() == http::Method::GET && request.headers().contains_key(Lookup::HEADER) {
                let (head, _) = request.into_parts();
                let answer = super::lookup::answer(&layer.guard, &layer.routes, layer.previews, &head).await;
                return Ok(count_rejection(layer.with_guard_id(answer.into_response()).await));
            }

            let started = (!request.method().is_safe()).then(Instant::now);
            let route = layer.routes.find(request.method(), request.uri().path());
            let resolver = route.map_or_else(|| Conflicts::default().resolver(), Route::resolver);
            let retry = route.filter(|_| !request.method().is_safe()).map(Route::retry);
            let resource = route.and_then(|route| route.resource_at(request.uri().path())?.parse().ok());
            let checks_positions = route.is_some_and(|route| route.positions.is_checked);
            let positions = if checks_positions { read_positions(request.headers()) } else { None };
            let command = Arc::<BuiltCommand>::default();
            let (response, warning) =
                match layer.admit(&mut request, route, resource.as_ref(), &command).await {
                    Ok(warning) => (ready.call(request).await?.into_response(), warning),
                    Err(reply) => (reply.into_response(), None),
                };
            let mut response = apply_resolver(resolver, response);
            // Without this item, the receipt of any change would supersede the approval.
            let disregards = command.disregards_independent.get() == Some(&true);
            let positions = positions.map(|it| if disregards { it + ",disregards=independent" } else { it });
            let command = command.shown.get().or_else(|| command.plain.get());
            describe(route, resource.as_ref(), command, positions.as_deref(), &mut response);
            if let Some(warning) = warning {
                let warning = HeaderValue::from_static(warning.as_str());
                response.headers_mut().insert(KEY_WARNING_HEADER, warning);
            }
            if let Some(retry) = retry {
                response.headers_mut().insert(RETRY_HEADER, retry);
            }
            #[cfg(feature = "cluster-no-provider")]
            let response = layer.with_guard_id(response).await;

            if let Some(started) = started {
                record_write(route.map(|route| (&route.method, route.path)), &response, started.elapsed());
            }
            Ok(count_rejection(response))
        })
    }
}

impl GuardLayer {
    /// Flags a response that comes from the store, if a lookup can find its record later.
    #[cfg(feature = "cluster-no-provider")]
    async fn with_guard_id(&self, mut response: Response) -> Response {
        let is_from_store = response.headers().contains_key(super::response::OUTCOME_HEADER);
        if is_from_store && let Some(id) = self.guard.database_id().await.and_then(|id| id.parse().ok()) {
            response.headers_mut().insert(Lookup::GUARD_HEADER, id);
        }
        response
    }

    /// Checks a request before it reaches its handler. Returns a warning if its idempotency key is prone to
    /// collisions.
    async fn admit(
        &self,
        request: &mut Request,
        route: Option<&Route>,
        resource: Option<&ResourceId>,
        command: &Arc<BuiltCommand>,
    ) -> Result<Option<KeyWarning>, Rejection> {
        let is_versioned = route.map_or_else(|| is_write(request.method()), Route::is_versioned);
        // Such a caller wants to choose the version once it knows the resource, which the rejection names.
        // If it has named the right resource, it has already chosen.
        let headers = request.headers_mut();
        let wants_resource = headers.contains_key(WANT_RESOURCE_HEADER)
            && headers.get(PREVIEW_HEADER).is_none_or(|it| it != "true");
        let is_unnamed =
            |resource: &ResourceId| headers.get(RESOURCE_HEADER).is_none_or(|it| it != resource.as_str());
        if is_versioned && wants_resource && resource.is_some_and(is_unnamed) {
            headers.remove(http::header::IF_MATCH);
            headers.remove(IF_VERSION_HEADER);
        }

        let command_headers = route.map(Route::headers).unwrap_or_default();
        let inspected = GuardHeaders::of(request.headers(), &self.guard, command_headers).await;
        let inspected = inspected.map_err(|refusal| refused(request, None, refusal))?;
        let lack: Option<Refusal> = if inspected.preview && !self.previews && !request.method().is_safe() {
            let rule = "is not supported by this service; the request was not executed";
            Some(Reason::InvalidPrecondition { header: "Ringfence-Preview", rule }.into())
        } else if is_versioned {
            inspected.for_write().err()
        } else if route.is_some() && !request.method().is_safe() {
            // Published routes are guarded regardless of the handler's extractors.
            inspected.for_action().err()
        } else {
            None
        };
        if let Some(mut refusal) = lack {
            if is_versioned
                && matches!(
                    refusal.reason,
                    Reason::PreconditionRequired(MissingPrecondition { grant: false, .. })
                )
            {
                refusal.resource = resource.cloned();
            }
            return Err(refused(request, inspected.grant.as_ref(), refusal));
        }
        let warning = inspected.key.as_ref().and_then(IdempotencyKey::warning);
        if let Some(warning) = warning.filter(|_| self.strict_keys) {
            let refusal = Reason::KeyNoIdentity(warning).into();
            return Err(refused(request, inspected.grant.as_ref(), refusal));
        }
        let exempt = route.map(Route::exempt_parameters).unwrap_or_default();
        let query = Query::parse(request.uri().query().unwrap_or_default(), exempt);
        let declarations = route
            .filter(|route| !route.declarations.is_empty())
            .map(|route| Arc::new((route.declarations.clone(), route.parameters(request.uri().path()))));
        let command = Arc::clone(command);
        let route = route.map(|route| DeclaredRoute {
            name: route.name(),
            resource: route.resource,
            is_shared: route.is_shared,
            has_text_keys: route.has_text_keys,
            stores_response: route.stores_response,
        });
        request.extensions_mut().insert(GuardHeaders { query, declarations, command, route, ..inspected });
        Ok(warning)
    }
}

/// Names the resource of a successful read or write, and the command that lacks an approval.
fn describe(
    route: Option<&Route>,
    resource: Option<&ResourceId>,
    command: Option<&Command>,
    read_positions: Option<&str>,
    response: &mut Response,
) {
    if let Some(command) = command {
        describe_approval(command, read_positions, response);
        // The version after a create is that of a resource which only the store or the handler can name.
        if response.status().as_u16() < 400 && !route.is_some_and(Route::is_create) {
            name_resource(command.request().resource.as_str(), response);
        }
    } else if let Some(resource) = resource
        && response.headers().contains_key(VERSION_HEADER)
    {
        name_resource(resource.as_str(), response);
    }
}

/// Logs a rejection by the layer. There is no transaction yet in which to store a receipt.
fn refused(request: &Request, grant: Option<&VerifiedGrant>, refusal: Refusal) -> Rejection {
    let rejection = Rejection::from(refusal);
    tracing::info!(
        method = %request.method(),
        route = request.uri().path(),
        run = grant.map(|grant| tracing::field::display(grant.claims().sub)),
        error = rejection.problem().error.as_str(),
        "request rejected before reaching its handler"
    );
    rejection
}
