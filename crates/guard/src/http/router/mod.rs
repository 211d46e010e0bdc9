//! A router whose handlers take the guard's transaction. It declares its routes to `ProtectLayer`, and writes through
//! `Writer`.
mod claim;
mod database;
mod effect;
mod endpoint;
mod execution;
mod handler;
mod input;
mod outbox;
mod paths;
mod person;
mod protected;
mod sent;
mod table;
mod tx;

pub use effect::{Effect, EffectClaim, Perform};
pub use endpoint::Endpoint;
pub use handler::TxHandler;
pub use input::Input;
pub use outbox::deliver;
pub use protected::ProtectedRouter;
pub use tx::Tx;

use super::{ProtectLayer, Route};
use crate::cluster::StartingGuard;
use axum::{
    Extension, Router,
    extract::State,
    handler::Handler,
    routing::{self, MethodFilter, MethodRouter},
};
use axum_core::{extract::Request, response::IntoResponse};
use database::Database;
use http::{Method, request::Parts};
use sqlx::PgPool;
use std::{sync::Arc, time::Duration};
use table::RouteTable;
use tower_layer::Layer;
use tower_service::Service;

const MIN_DEADLINE: Duration = Duration::from_millis(1);
const MAX_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// An axum router that opens a write route to agents only if its handler takes a [`Tx`].
///
/// Modules build and nest these routers without a guard, and the application ends with [`protect`](Self::protect).
///
/// ```
/// # use axum::{extract::Path, http::StatusCode, routing::post};
/// # use ringfence_guard::http::{GuardedRouter, Route, Tx};
/// # async fn read() {}
/// # async fn upload() {}
/// async fn remove(mut tx: Tx, Path(id): Path<i32>) -> Result<(), StatusCode> {
///     let delete = sqlx::query("DELETE FROM products WHERE id = $1").bind(id);
///     delete.execute(&mut *tx).await.map(drop).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
/// }
///
/// let products = GuardedRouter::new()
///     .direct("/{id}", "shop/products/{id}", read)
///     .delete("/{id}", remove)
///     .with(Route::summary)
///     .route("/{id}/image", post(upload)); // Only people can use this one.
/// let app: GuardedRouter = GuardedRouter::new().nest("/products", products);
/// ```
///
/// The guard could not check a handler that writes through the pool, so this does not compile:
///
/// ```compile_fail,E0277
/// # use axum::{extract::{Path, State}, http::StatusCode};
/// # use ringfence_guard::http::GuardedRouter;
/// # use sqlx::PgPool;
/// async fn remove(State(pool): State<PgPool>, Path(id): Path<i32>) -> Result<(), StatusCode> {
///     let delete = sqlx::query("DELETE FROM products WHERE id = $1").bind(id);
///     delete.execute(&pool).await.map(drop).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
/// }
///
/// let app: GuardedRouter<PgPool> = GuardedRouter::new().delete("/products/{id}", remove);
/// ```
///
/// # Resources and actions
///
/// Leases and rules name the resource and the action of a write. A write at or below the path of a
/// [`direct`](Self::direct) read has that read's resource, and any other has one of its own. With the prefix `shop`:
///
/// | Route | Resource | Action |
/// | --- | --- | --- |
/// | `PUT` or `PATCH /products/{id}` | `shop/products/{id}` | `edit` |
/// | `DELETE /products/{id}` | `shop/products/{id}` | `delete` |
/// | `POST /products/{id}/publish` | `shop/products/{id}` | `publish.post` |
/// | `DELETE /products/{id}/sizes/{size}` | `shop/products/{id}` | `sizes._.delete` |
/// | `POST /products` | `shop/@post/products` | `post` |
///
/// Every row that the handler changes is also checked against the agent's lease and read positions.
///
/// # Panics
///
/// The methods panic in the same cases as those of [`Router`], for example if two routes overlap.
#[derive(Debug, Clone)]
#[must_use]
pub struct GuardedRouter<S = ()> {
    router: Router<S>,
    table: RouteTable,
}

impl<S: Clone + Send + Sync + 'static> Default for GuardedRouter<S> {
    fn default() -> Self {
        Self::new()
    }
}

/// Agents can use the reads of a plain router, but not its writes.
impl<S> From<Router<S>> for GuardedRouter<S> {
    fn from(router: Router<S>) -> Self {
        Self { router, table: RouteTable::default() }
    }
}

impl<S: Clone + Send + Sync + 'static> GuardedRouter<S> {
    /// Creates a router without routes.
    pub fn new() -> Self {
        Router::new().into()
    }

    /// Adds a GET that shows all of `resource`, so that an agent which calls it has seen every earlier edit.
    ///
    /// `resource` is that of a protected table, with the parameters of the path, such as `shop/products/{id}`.
    #[track_caller]
    pub fn direct<T: 'static>(mut self, path: &str, resource: &str, handler: impl Handler<T, S>) -> Self {
        self.table.add_read(path, Some(resource));
        self.route(path, routing::get(handler))
    }

    /// Like [`direct`](Self::direct), for a URL that does not name its resource, for example because it has a slug.
    ///
    /// The handler names the resource in the response header `Ringfence-Resource`.
    #[track_caller]
    pub fn named_by_response<T: 'static>(mut self, path: &str, handler: impl Handler<T, S>) -> Self {
        self.table.add_read(path, None);
        self.route(path, routing::get(handler))
    }

    /// Adds a POST that is open to agents.
    #[track_caller]
    pub fn post<T: 'static>(self, path: &str, handler: impl TxHandler<T, S>) -> Self {
        self.write(Method::POST, path, handler)
    }

    /// Adds a PUT that is open to agents.
    #[track_caller]
    pub fn put<T: 'static>(self, path: &str, handler: impl TxHandler<T, S>) -> Self {
        self.write(Method::PUT, path, handler)
    }

    /// Adds a PATCH that is open to agents.
    #[track_caller]
    pub fn patch<T: 'static>(self, path: &str, handler: impl TxHandler<T, S>) -> Self {
        self.write(Method::PATCH, path, handler)
    }

    /// Adds a DELETE that is open to agents.
    #[track_caller]
    pub fn delete<T: 'static>(self, path: &str, handler: impl TxHandler<T, S>) -> Self {
        self.write(Method::DELETE, path, handler)
    }

    #[track_caller]
    fn write<T: 'static>(self, method: Method, path: &str, handler: impl TxHandler<T, S>) -> Self {
        let call = move |state: State<S>, database: Extension<Database>, request: Request| async move {
            let (State(state), Extension(database)) = (state, database);
            handler.call(request, state, database).await
        };
        let mut added = self.route(path, routing::on(filter_for(&method), call));
        added.table.add_write(method, path);
        added
    }

    /// Adds a write that also calls a provider, which no rollback can undo. People and agents can use it.
    ///
    /// `handler` validates the request, saves its intent, such as the refunded amount of an order, and returns the plan
    /// of the call. It is checked like any other write, and the route's resource must not have changed since the agent's
    /// read. Its rows then commit together with a claim, and only then does `effect` run. Until that has an outcome, the
    /// resource accepts no other write of an agent, and no effect of a person.
    ///
    /// ```
    /// # use axum::{BoxError, Json, extract::Path, http::{Method, StatusCode}, response::{IntoResponse, Response}};
    /// # use ringfence_guard::http::{Effect, EffectClaim, GuardedRouter, Perform, Tx};
    /// # async fn book_courier(key: &str, order: i32) -> std::io::Result<String> { Ok(String::new()) }
    /// async fn ship(mut tx: Tx, Path(id): Path<i32>) -> Result<Perform<i32>, StatusCode> {
    ///     let update = sqlx::query("UPDATE orders SET state = 'shipped' WHERE id = $1 AND state = 'paid' RETURNING id");
    ///     let found = update.bind(id).fetch_optional(&mut *tx).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    ///     found.map(|_| Perform(id)).ok_or(StatusCode::CONFLICT)
    /// }
    ///
    /// struct Courier;
    ///
    /// impl Effect for Courier {
    ///     type Plan = i32;
    ///     type Outcome = String;
    ///
    ///     async fn perform(&self, claim: &mut EffectClaim, order: &i32) -> Result<String, BoxError> {
    ///         Ok(book_courier(claim.stable_key(), *order).await?)
    ///     }
    ///
    ///     async fn record(&self, mut tx: Tx, order: i32, parcel: String) -> Result<Response, BoxError> {
    ///         let update = sqlx::query("UPDATE orders SET parcel = $2 WHERE id = $1").bind(order).bind(&parcel);
    ///         update.execute(&mut *tx).await?;
    ///         Ok(Json(parcel).into_response())
    ///     }
    /// }
    ///
    /// let app: GuardedRouter = GuardedRouter::new().effect(Method::POST, "/orders/{id}/shipment", ship, Courier);
    /// ```
    ///
    /// # Special cases
    ///
    /// - The effect counts as an `edit` of the route's resource even if the handler changes none of its rows. So the rules
    ///   on that action apply, and other agents must read the resource again.
    /// - If the route is not below a [`direct`](Self::direct) read, only the rows that the handler changes are checked
    ///   against the agent's reads. All requests then share one resource, so agents' effects take turns.
    /// - An agent's retry after the deadline needs a current lease, but no new read or approval.
    /// - A person can edit the resource during the call. Both that edit and the outcome are saved.
    /// - No rule or summary applies to [`Effect::record`]. If it changes a resource that it may not, or updates a table
    ///   that is not protected, an agent's outcome stays unknown, and the log says why.
    /// - A person's effect with a business key or an `Idempotency-Key` is recorded, and runs once. If it fails or is
    ///   interrupted, the handler's rows stay, and no retry continues it, so [resolve](crate::Guard::resolve) it.
    /// - Without either key, such an effect leaves no record. Find it by a state in those rows. The error in the log has
    ///   the stable key, but a crash leaves none, so also give the provider a reference of your own.
    /// - The plan is stored unencrypted until the effect has an outcome, so keep credentials out of it. A retry can reach
    ///   a newer version of your service, which must still be able to deserialize it.
    ///
    /// # Panics
    /// If the effect's deadline is below a millisecond or above a day.
    #[track_caller]
    pub fn effect<T: 'static, E: Effect>(
        self,
        method: Method,
        path: &str,
        handler: impl TxHandler<T, S, Success = Perform<E::Plan>>,
        effect: E,
    ) -> Self {
        let deadline = effect.deadline();
        assert!(
            (MIN_DEADLINE..=MAX_DEADLINE).contains(&deadline),
            "the effect of {method} {path} has a deadline of {deadline:?}; choose one from a millisecond to a day"
        );

        let steps: Arc<dyn execution::Steps> = Arc::new(effect);
        let call = move |state: State<S>, database: Extension<Database>, request: Request| async move {
            let (State(state), Extension(database), (mut head, body)) =
                (state, database, request.into_parts());
            let database = database.with_effect(steps, &mut head).await?;
            handler.call(Request::from_parts(head, body), state, database).await
        };
        let mut added = self.route(path, routing::on(filter_for(&method), call));
        added.table.add_write(method, path);
        added
    }

    /// Adds a path whose operation is in the request, as with GraphQL or JSON-RPC. `handler` serves all of its methods.
    ///
    /// A person's request goes to the handler as it is. An agent's is a read, a write like that of any other route, or
    /// gets 403.
    ///
    /// ```
    /// # use axum::{Json, http::{StatusCode, request::Parts}};
    /// # use ringfence_guard::http::{Endpoint, GuardedRouter, Operation, Tx};
    /// # use serde_json::{Value, from_slice};
    /// # async fn rpc(_: Tx, call: Json<Value>) -> Result<Json<Value>, StatusCode> { Ok(call) }
    /// fn operation(_: &Parts, body: &[u8]) -> Option<Operation> {
    ///     let mut call: Value = from_slice(body).ok()?;
    ///     Some(match call["method"].as_str()? {
    ///         "getProduct" => Operation::Read,
    ///         name => Operation::Write { name: name.to_owned(), arguments: call["params"].take() },
    ///     })
    /// }
    ///
    /// let endpoint = Endpoint::new(operation)
    ///     .write("setPrice", |route| route.action("edit").resource("shop/products/{id}"))
    ///     .write("importProducts", |route| route.summary())
    ///     .failed(|response| from_slice::<Value>(response.body()).is_ok_and(|it| it.get("error").is_some()));
    /// let app: GuardedRouter = GuardedRouter::new().endpoint("/rpc", endpoint, rpc);
    /// ```
    ///
    /// A replay has the first response's body, so a layer must give it the retry's JSON-RPC ID.
    #[track_caller]
    pub fn endpoint<T: 'static>(self, path: &str, endpoint: Endpoint, handler: impl TxHandler<T, S>) -> Self {
        let Endpoint { classify, failed, writes } = endpoint;
        let call = move |state: State<S>, database: Extension<Database>, request: Request| async move {
            let (State(state), Extension(database)) = (state, database);
            handler.call(request, state, database.with_failed(failed)).await
        };
        // Unlike `any`, this overlaps with another route of the path, which would be taken for the endpoint.
        let methods = [Method::POST, Method::PUT, Method::PATCH, Method::DELETE, Method::OPTIONS];
        let filter = methods.iter().map(filter_for).fold(MethodFilter::GET, MethodFilter::or);
        let mut added = self.route(path, routing::on(filter, call));
        added.table.add_endpoint(path, classify, writes);
        added
    }

    /// Changes the options of the write that was added last.
    ///
    /// ```
    /// # use axum::{Json, http::StatusCode};
    /// # use ringfence_guard::http::{GuardedRouter, Route, Tx};
    /// # use serde_json::Value;
    /// # async fn create(_: Tx) -> Result<(), StatusCode> { Ok(()) }
    /// # async fn refund(_: Tx, _: Json<Value>) -> Result<(), StatusCode> { Ok(()) }
    /// fn large_refund(refund: &Value) -> Result<Vec<&'static str>, String> {
    ///     let cents = refund["cents"].as_u64().ok_or("`cents` is missing")?;
    ///     Ok(if cents > 10_000 { vec!["large_refund"] } else { vec![] })
    /// }
    ///
    /// let orders: GuardedRouter = GuardedRouter::new()
    ///     .post("/orders", create)
    ///     .with(|route| route.action("create").creates())
    ///     .post("/orders/{id}/refunds", refund)
    ///     .with(|route| route.further_actions(&["large_refund"], large_refund));
    /// ```
    ///
    /// # Panics
    /// If it does not directly follow `post`, `put`, `patch`, `delete`, `effect` or another `with`.
    #[track_caller]
    pub fn with(mut self, options: impl FnOnce(Route) -> Route) -> Self {
        self.table.change_last_write(options);
        self
    }

    /// Changes the options of all writes that have been added so far, as in `.with_each(Route::summary)`.
    pub fn with_each(mut self, options: impl Fn(Route) -> Route) -> Self {
        self.table.change_writes(options);
        self
    }

    /// Adds a write route that agents can use without any check, such as a login, or a search that is a POST.
    #[track_caller]
    pub fn unguarded<T: 'static>(mut self, method: Method, path: &str, handler: impl Handler<T, S>) -> Self {
        let filter = filter_for(&method);
        self.table.add_unguarded(method, path);
        self.route(path, routing::on(filter, handler))
    }

    /// Like [`Router::route`]. Agents can use these reads, and get 403 from these writes.
    #[track_caller]
    pub fn route(self, path: &str, method_router: MethodRouter<S>) -> Self {
        Self { router: self.router.route(path, method_router), table: self.table.settled() }
    }

    /// Like [`Router::nest`]. `router` can also be a plain `Router`, whose writes are closed to agents.
    #[track_caller]
    pub fn nest(self, path: &str, router: impl Into<Self>) -> Self {
        let inner: Self = router.into();
        Self {
            router: self.router.nest(path, inner.router),
            table: self.table.merge(inner.table.under(path)),
        }
    }

    /// Like [`Router::merge`]. Merge a plain `Router` to add a fallback or a service.
    #[track_caller]
    pub fn merge(self, router: impl Into<Self>) -> Self {
        let other: Self = router.into();
        Self { router: self.router.merge(other.router), table: self.table.merge(other.table) }
    }

    /// Like [`Router::layer`]. The layer runs after the guard has called `agent`, so add a login on which `agent`
    /// depends with [`ProtectedRouter::layer`] instead.
    pub fn layer<L>(self, layer: L) -> Self
    where
        L: Layer<routing::Route> + Clone + Send + Sync + 'static,
        L::Service: Service<Request> + Clone + Send + Sync + 'static,
        <L::Service as Service<Request>>::Response: IntoResponse + 'static,
        <L::Service as Service<Request>>::Error: Into<!> + 'static,
        <L::Service as Service<Request>>::Future: Send + 'static,
    {
        Self { router: self.router.layer(layer), table: self.table.settled() }
    }

    /// Like [`Router::route_layer`]. As with [`layer`](Self::layer), it runs after the guard has called `agent`.
    #[track_caller]
    pub fn route_layer<L>(self, layer: L) -> Self
    where
        L: Layer<routing::Route> + Clone + Send + Sync + 'static,
        L::Service: Service<Request> + Clone + Send + Sync + 'static,
        <L::Service as Service<Request>>::Response: IntoResponse + 'static,
        <L::Service as Service<Request>>::Error: Into<!> + 'static,
        <L::Service as Service<Request>>::Future: Send + 'static,
    {
        Self { router: self.router.route_layer(layer), table: self.table.settled() }
    }

    /// Like [`Router::with_state`].
    pub fn with_state<S2>(self, state: S) -> GuardedRouter<S2> {
        GuardedRouter { router: self.router.with_state(state), table: self.table.settled() }
    }
}

impl GuardedRouter {
    /// Returns the whole application, in which every other write route is closed to agents. Supply the
    /// [state](Self::with_state) first.
    ///
    /// Each [`Tx`] comes from `pool`, which needs the guard's [options](crate::postgres::sqlx::pool_options).
    /// `prefix` starts the resources of the routes that are not below a direct read, and
    /// is usually that of `ringfence.protect_schema`. `agent` returns the caller's account if the caller is an agent,
    /// and `None` for a person or a caller who does not authenticate. Its error becomes the response.
    ///
    /// Agents' writes get 500 until the tables of all direct reads are protected.
    ///
    /// # Panics
    /// If a resource names a parameter that its path lacks, or a path is too long to make an action.
    pub fn protect<F, E>(
        self,
        guard: impl Into<StartingGuard>,
        pool: PgPool,
        prefix: &str,
        agent: impl Fn(Parts) -> F + Send + Sync + 'static,
    ) -> ProtectedRouter
    where
        F: Future<Output = Result<Option<String>, E>> + Send + 'static,
        E: IntoResponse,
    {
        let routes = self.table.routes(prefix);

        let guard: StartingGuard = guard.into();
        let mut layer = ProtectLayer::new(guard.clone(), routes.clone(), agent)
            .with_endpoints(self.table.endpoints.clone());
        for (method, path) in self.table.unguarded() {
            layer = layer.unguarded(method, path);
        }

        // The layer takes an extension that is added beneath it for a late login, and would call `agent` again.
        let database = Extension(Database::new(guard, pool, routes, self.table.row_resources()));
        ProtectedRouter::new(self.router.layer(layer).layer(database))
    }
}

#[track_caller]
fn filter_for(method: &Method) -> MethodFilter {
    MethodFilter::try_from(method.clone()).expect("axum routes only the standard methods")
}
