//! The layer for an application whose routes people and agents share.
#[cfg(feature = "sqlx")]
pub(super) mod classify;
#[cfg(feature = "sqlx")]
pub(super) mod operations;

use super::{
    GuardLayer, OUTCOME_HEADER, Rejection, Route, Routes, caching,
    caller::{AgentFunction, BoxFuture, LAYER_ORDER, UnknownCaller},
    headers::read_positions,
    lookup::{Account, RefusedRoute},
    read_position::{ReadPosition, Shown, add_version},
    response::name_resource,
    writer::{Agent, Caller},
};
use crate::{
    Guard, Version, cluster::StartingGuard, postgres::agent_tag, telemetry::requests::count_rejection,
};
use axum::extract::MatchedPath;
use axum_core::{
    extract::Request,
    response::{IntoResponse, Response},
};
use http::{Method, StatusCode, header::UPGRADE, request::Parts};
use ringfence_protocol::{
    Action, ErrorCode, GRANT_HEADER, PREVIEW_HEADER, Problem, ResourceId, WANT_READ_POSITION_HEADER,
    api::Lookup,
};
use std::{
    fmt, mem,
    sync::Arc,
    task::{Context, Poll},
};
use tower_layer::Layer;
use tower_service::Service;

const DISCOVERY_PATH: &str = "/.well-known/ringfence-guard";

/// Guards the writes of agents to protected tables, and leaves those of people as they are.
///
/// Add it to the outermost router with `Router::layer`, after all routes, because it refuses an agent's write to any
/// route that is not declared, and reports to a job that a lost write to such a route had no effect. Each declared write must go through its [`Writer`](super::Writer). A middleware that logs
/// callers in must run before this layer, so add it afterwards, and not with `route_layer`.
#[derive(Clone)]
pub struct ProtectLayer {
    guard: StartingGuard,
    routes: Routes,
    pub(super) agent: Arc<AgentFunction>,
    unguarded: Arc<Vec<(Method, &'static str)>>,
    #[cfg(feature = "sqlx")]
    endpoints: Arc<[(String, classify::Classify)]>,
    uses_positions: bool,
}

impl ProtectLayer {
    /// Creates the layer for routes from [`Route::read`] and [`Route::write`], with their paths as the router has them.
    ///
    /// `agent` returns the caller's account if the caller is an agent, and `None` for a person or a caller who does not
    /// authenticate. Its error becomes the response.
    ///
    /// # Panics
    /// If a write has no valid action, a resource names anything but parameters of its path, or a write has an option of
    /// read positions after [`Route::without_positions`].
    pub fn new<F, E>(
        guard: impl Into<StartingGuard>,
        routes: impl IntoIterator<Item = Route>,
        agent: impl Fn(Parts) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Option<String>, E>> + Send + 'static,
        E: IntoResponse,
    {
        let mut routes: Vec<_> = routes.into_iter().collect();
        super::positions::apply_defaults(&mut routes);
        let routes = Routes::of(routes);
        for route @ Route { method, path, resource, action, positions, .. } in &*routes.0 {
            let is_write = !method.is_safe() && action.is_some_and(|action| action.parse::<Action>().is_ok());
            assert!(
                route.is_read() || is_write,
                "{method} {path} is not a write with a valid action; use `Route::write` or `Route::read`"
            );
            assert!(
                route.operation.is_some() || route.resource_at(path).is_some(),
                "the resource {resource} names a parameter that {path} lacks"
            );
            let needs_positions =
                is_write && (positions.is_direct || positions.disregards_independent.is_some());
            assert!(
                positions.is_checked || !needs_positions,
                "the options of {method} {path} need positions; remove `without_positions`"
            );
        }
        let uses_positions = routes.0.iter().any(|route| route.positions.is_used());

        let agent: Arc<AgentFunction> = Arc::new(move |head| {
            let account = agent(head);
            Box::pin(async { account.await.map_err(IntoResponse::into_response) })
        });
        Self {
            guard: guard.into(),
            routes,
            agent,
            unguarded: Arc::default(),
            #[cfg(feature = "sqlx")]
            endpoints: Arc::default(),
            uses_positions,
        }
    }

    /// Lets agents use a write route without any check, such as a login, or a search that is a POST.
    #[must_use]
    pub fn unguarded(mut self, method: Method, path: &'static str) -> Self {
        Arc::make_mut(&mut self.unguarded).push((method, path));
        self
    }

    /// Uses the router's own match, because `/notes/import` is another route than `/notes/{id}`.
    fn route_of(&self, method: &Method, head: &Parts) -> Option<&Route> {
        self.routes.0.iter().find(|route| route.method == method && Some(route.path) == matched_path(head))
    }

    fn is_unguarded(&self, method: &Method, head: &Parts) -> bool {
        self.unguarded.iter().any(|(listed, path)| listed == method && matched_path(head) == Some(path))
    }

    async fn connected_guard(&self) -> Result<Guard, Response> {
        let detail = "the guard has not reached the cluster yet, and nothing was written; retry the request";
        self.guard.after_first_attempt().await.ok_or_else(|| reject(ErrorCode::Busy, detail))
    }

    async fn handle(&self, request: Request, inner: impl Inner) -> Result<Response, Response> {
        if request.method() == Method::GET && request.headers().contains_key(Lookup::HEADER) {
            self.look_up(request, inner).await
        } else if request.method() == Method::GET && request.uri().path() == DISCOVERY_PATH {
            Ok(self.discovery(request.into_parts().0).await)
        } else {
            let (head, body) = request.into_parts();
            #[cfg(feature = "sqlx")]
            if let Some(classify) = self.endpoint_of(&head) {
                return Box::pin(self.serve_endpoint(classify, Request::from_parts(head, body), inner)).await;
            }

            let resource = self.resource_of_read(&head);
            let position = self.position_for(&head, resource.as_ref()).await?;
            let is_read = head.method.is_safe();
            let is_tagged = is_read && self.tags_read(&head).await?;
            let version = self.version_of(resource, position.as_ref()).await;
            let request = Request::from_parts(head, body);
            let handler = Box::pin(async {
                match (is_read, is_tagged) {
                    (true, true) => agent_tag::tagged(read(request, version, inner)).await,
                    (true, false) => read(request, version, inner).await,
                    (false, _) => self.write(request, inner).await.unwrap_or_else(|rejection| rejection),
                }
            });
            let mut response = match position {
                Some(position) => position.respond(handler).await,
                None => handler.await,
            };
            if is_read {
                caching::restrict(response.headers_mut());
            }
            Ok(response)
        }
    }

    /// A rule can name a table that has no route, so the document also lists the resources of the tables. Only an agent
    /// gets them, because the path needs no login.
    async fn discovery(&self, head: Parts) -> Response {
        let is_agent = matches!((self.agent)(head).await, Ok(Some(_)));
        let guard = if is_agent { self.guard.after_first_attempt().await } else { None };
        let tables = if let Some(guard) = guard { guard.protected_resources().await } else { None };

        let mut document = self.routes.discovery();
        document["tables"] = tables.unwrap_or_default();
        axum::Json(document).into_response()
    }

    /// Returns whether a read is an agent's, whose handler must then change no protected row.
    async fn tags_read(&self, head: &Parts) -> Result<bool, Response> {
        if self.is_unguarded(&head.method, head) {
            return Ok(false);
        }

        // The headers identify an agent whose login runs after this layer. A failed login is left to the handler,
        // because the page may be public.
        if !wants_position(head) && !matches!((self.agent)(head.clone()).await, Ok(Some(_))) {
            return Ok(false);
        }

        refuse_websocket(head)?;
        Ok(true)
    }

    /// Takes the position of an agent's read before its handler runs. A guarded write gets its own at admission.
    async fn position_for(
        &self,
        head: &Parts,
        resource: Option<&ResourceId>,
    ) -> Result<Option<ReadPosition>, Response> {
        let route = self.route_of(&head.method, head);
        if route.is_some_and(|route| !route.is_read()) {
            return Ok(None);
        }
        self.position_of(route, head, resource).await
    }

    async fn position_of(
        &self,
        route: Option<&Route>,
        head: &Parts,
        resource: Option<&ResourceId>,
    ) -> Result<Option<ReadPosition>, Response> {
        if !self.uses_positions || !wants_position(head) {
            return Ok(None);
        }

        // A query can select a part of the resource.
        let direct =
            route.filter(|route| route.positions.is_direct && head.uri.query().is_none_or(str::is_empty));
        let shown = match direct {
            Some(route) if route.is_named_by_response() => Shown::NamedByResponse,
            Some(_) => resource.cloned().map_or(Shown::Part, Shown::Resource),
            None => Shown::Part,
        };

        // Without a position, a later write would not be checked against this read.
        let position = ReadPosition::take(self.connected_guard().await?, shown, resource, &head.method).await;
        position.map(Some).ok_or_else(|| {
            reject(ErrorCode::Busy, "the guard has failed to take a read position; retry the request")
        })
    }

    async fn look_up(&self, request: Request, inner: impl Inner) -> Result<Response, Response> {
        let (mut head, body) = request.into_parts();
        let account = (self.agent)(head.clone()).await.ok().flatten();
        head.extensions.insert(Account(account.unwrap_or_default()));

        // The store still answers, because a newer replica may declare the route and have a record.
        let is_refused = self.refuses_looked_up_write(&head);
        if is_refused {
            head.extensions.insert(RefusedRoute);
        }

        // A write to an unguarded route leaves no record, so the lookup must not take that route for a guarded one.
        let routes = self.routes.0.iter().filter(|route| Some(route.path) == matched_path(&head));
        let routes = Routes(routes.cloned().collect());
        if routes.is_empty() && !is_refused {
            return Err(reject(ErrorCode::NotFound, "this path has no guarded route"));
        }
        let layer = GuardLayer::new(self.connected_guard().await?).with_routes(routes);
        Ok(call(layer.layer(inner), Request::from_parts(head, body)).await)
    }

    fn refuses_looked_up_write(&self, head: &Parts) -> bool {
        let Ok(lookup) = serde_json::from_slice::<Lookup>(head.headers[Lookup::HEADER].as_bytes()) else {
            return false;
        };
        let Ok(method) = lookup.method.parse::<Method>() else { return false };

        // A client may send `post` as `POST`, which could be an unguarded route.
        let is_write = !method.is_safe() && !lookup.method.bytes().any(|byte| byte.is_ascii_lowercase());
        is_write && self.route_of(&method, head).is_none() && !self.is_unguarded(&method, head)
    }

    /// Returns the resource whose version an agent's read gets.
    fn resource_of_read(&self, head: &Parts) -> Option<ResourceId> {
        if !head.method.is_safe() || !wants_position(head) {
            return None;
        }
        let route =
            self.route_of(if head.method == Method::HEAD { &Method::GET } else { &head.method }, head)?;
        route.resource_at(head.uri.path())?.parse().ok()
    }

    /// Reads the version before the handler reads the rows, so that the content is never older than its `ETag`.
    async fn version_of(
        &self,
        resource: Option<ResourceId>,
        position: Option<&ReadPosition>,
    ) -> Option<(ResourceId, Version)> {
        let resource = resource?;
        let version = match position {
            Some(position) => position.version?,
            None => self.guard.after_first_attempt().await?.version_of(resource.clone()).await?,
        };
        Some((resource, version))
    }

    async fn write(&self, request: Request, inner: impl Inner) -> Result<Response, Response> {
        let (head, body) = request.into_parts();
        self.write_as(self.caller_of(&head).await?, head, body, inner).await
    }

    async fn write_as(
        &self,
        caller: Caller,
        mut head: Parts,
        body: axum::body::Body,
        inner: impl Inner,
    ) -> Result<Response, Response> {
        head.extensions.insert(caller.clone());
        let request = Request::from_parts(head, body);
        let Caller::Agent(agent) = caller else { return Ok(call(inner, request).await) };

        let Agent { guard, route, .. } = *agent;
        let grant = request.headers().get(GRANT_HEADER).cloned();
        let layer = GuardLayer::new(guard.clone()).with_routes(Routes([route].into()));
        let response = agent_tag::tagged(call(layer.layer(inner), request)).await;
        if response.headers().contains_key(OUTCOME_HEADER) {
            return Ok(response);
        }

        // A commit that fails, as on a deferred constraint, also rolls back the fence. A former holder could then write.
        if response.status() == StatusCode::INTERNAL_SERVER_ERROR
            && let Some(grant) = grant.and_then(|it| guard.authenticate_cached(it.to_str().ok()?).ok())
        {
            guard.raise_fences(grant).await;
        }
        if response.status().is_success() {
            let cause = "the handler of a guarded route must return the response of `Writer::write`; its write was not checked";
            tracing::error!("{cause}");
            return Err(reject(ErrorCode::Internal, cause));
        }
        Ok(response)
    }

    async fn caller_of(&self, head: &Parts) -> Result<Caller, Response> {
        let route = self.route_of(&head.method, head);
        if route.is_none() && self.is_unguarded(&head.method, head) {
            refuse_preview(head)?;
            return Ok(Caller::Unchecked);
        }

        match ((self.agent)(head.clone()).await?, route) {
            (None, _) if !has_guard_header(head) => Ok(self.unknown_caller(head)),
            (account, Some(route)) => self.admit_agent(account, route.clone(), head).await.map(Caller::Agent),
            (_, None) => Err(undeclared_route(head)),
        }
    }

    fn unknown_caller(&self, head: &Parts) -> Caller {
        let seen = (head.headers.clone(), head.extensions.len());
        Caller::Unknown(Box::new(UnknownCaller { agent: Arc::clone(&self.agent), seen }))
    }

    async fn admit_agent(
        &self,
        account: Option<String>,
        route: Route,
        head: &Parts,
    ) -> Result<Box<Agent>, Response> {
        // Two callers without an account would share their idempotency keys.
        let Some(account) = account else {
            let detail = format!(
                "the caller is not an agent of this service; send an agent's credential, and {LAYER_ORDER}"
            );
            return Err(reject(ErrorCode::Forbidden, &detail));
        };

        let (guard, path) = (self.connected_guard().await?, head.uri.path().to_owned());
        let positions = self.uses_positions.then(|| read_positions(&head.headers).unwrap_or_default());
        let denied = head.headers.get("ringfence-denied").and_then(|it| it.to_str().ok()).map(str::to_owned);
        Ok(Box::new(Agent { guard, route, account, path, positions, denied, arguments: None }))
    }
}

/// An unguarded handler would execute a preview.
fn refuse_preview(head: &Parts) -> Result<(), Response> {
    if head.headers.get_all(PREVIEW_HEADER).iter().any(|value| value != "false") {
        return Err(reject(
            ErrorCode::InvalidPrecondition,
            "this route has no preview; nothing was executed",
        ));
    }
    Ok(())
}

/// The socket is served by a task of its own, which no tag reaches.
fn refuse_websocket(head: &Parts) -> Result<(), Response> {
    if head
        .headers
        .get(UPGRADE)
        .is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
    {
        return Err(undeclared_route(head));
    }
    Ok(())
}

async fn read(request: Request, version: Option<(ResourceId, Version)>, inner: impl Inner) -> Response {
    let mut response = call(inner, request).await;
    if response.status().is_success()
        && let Some((resource, version)) = version
    {
        add_version(&mut response, version);
        name_resource(resource.as_str(), &mut response);
    }
    response
}

fn undeclared_route(head: &Parts) -> Response {
    forbid(
        "route",
        format!(
            "{} {} is not guarded, so agents cannot write to it; the service's owner must guard the route or list it in `unguarded`",
            head.method,
            matched_path(head).unwrap_or(head.uri.path())
        ),
    )
}

fn forbid(field: &str, detail: String) -> Response {
    // An agent's job takes this field for a refusal, which no retry changes.
    let mut problem = Problem::new(ErrorCode::Forbidden, detail);
    problem.field = Some(field.to_owned());
    Rejection::from(problem).into_response()
}

fn matched_path(head: &Parts) -> Option<&str> {
    head.extensions.get::<MatchedPath>().map(MatchedPath::as_str)
}

fn has_guard_header(head: &Parts) -> bool {
    head.headers.keys().any(|name| name.as_str().starts_with("ringfence-"))
}

fn wants_position(head: &Parts) -> bool {
    has_guard_header(head) || head.headers.contains_key(WANT_READ_POSITION_HEADER)
}

fn reject(code: ErrorCode, detail: &str) -> Response {
    Rejection::from(Problem::new(code, detail)).into_response()
}

/// The application beneath the layer.
trait Inner: Service<Request, Response = Response, Error = !, Future: Send> + Clone + Send + 'static {}

impl<S: Service<Request, Response = Response, Error = !, Future: Send> + Clone + Send + 'static> Inner for S {}

async fn call(mut service: impl Inner, request: Request) -> Response {
    let Ok(response) = service.call(request).await;
    response
}

impl fmt::Debug for ProtectLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProtectLayer").field("routes", &self.routes).finish_non_exhaustive()
    }
}

impl<S> Layer<S> for ProtectLayer {
    type Service = ProtectService<S>;

    fn layer(&self, inner: S) -> ProtectService<S> {
        ProtectService { layer: self.clone(), inner }
    }
}

/// The service produced by [`ProtectLayer`].
#[derive(Debug, Clone)]
pub struct ProtectService<S> {
    layer: ProtectLayer,
    inner: S,
}

impl<S> Service<Request> for ProtectService<S>
where
    S: Service<Request, Response = Response, Error = !, Future: Send> + Clone + Send + 'static,
{
    type Response = Response;
    type Error = !;
    type Future = BoxFuture<Result<Response, !>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        // Call the instance that was polled ready, and leave the clone in its place.
        let (layer, fresh) = (self.layer.clone(), self.inner.clone());
        let ready = mem::replace(&mut self.inner, fresh);
        Box::pin(async move {
            Ok(count_rejection(layer.handle(request, ready).await.unwrap_or_else(|rejection| rejection)))
        })
    }
}
