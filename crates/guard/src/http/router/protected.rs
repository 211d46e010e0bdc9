//! The finished application.
use axum::{
    Router,
    routing::{IntoMakeService, Route, future::RouteFuture},
};
use axum_core::{
    extract::Request,
    response::{IntoResponse, Response},
};
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;

/// The application that [`GuardedRouter::protect`](super::GuardedRouter::protect) returns. It is a tower service, so a
/// test can call it directly.
///
/// ```no_run
/// # use axum::{extract::Request, middleware::map_request};
/// # use ringfence_guard::http::ProtectedRouter;
/// # async fn log_in(request: Request) -> Request { request }
/// # async fn serve(app: ProtectedRouter, listener: tokio::net::TcpListener) -> std::io::Result<()> {
/// axum::serve(listener, app.layer(map_request(log_in)).into_make_service()).await
/// # }
/// ```
///
/// A route that came after the guard would be open to agents without any check, so this does not compile:
///
/// ```compile_fail,E0599
/// # use ringfence_guard::http::ProtectedRouter;
/// fn extend(app: ProtectedRouter) {
///     let _ = app.route("/import", axum::routing::post(|| async {}));
/// }
/// ```
///
/// For the same reason, do not put it into another router as a service.
///
/// # Cancel safety
///
/// A request that is dropped before its commit, as by a timeout layer, is rolled back. If it is dropped during the
/// commit, the write may have been saved. An agent finds out by sending it again with the same idempotency key.
#[derive(Debug, Clone)]
#[must_use]
pub struct ProtectedRouter(Router);

impl ProtectedRouter {
    /// Without `with_state`, axum would apply the layers again for each request.
    pub(super) fn new(router: Router) -> Self {
        Self(router.with_state(()))
    }

    /// Adds a layer that runs before the guard, such as a login whose result `agent` reads.
    pub fn layer<L>(self, layer: L) -> Self
    where
        L: Layer<Route> + Clone + Send + Sync + 'static,
        L::Service: Service<Request> + Clone + Send + Sync + 'static,
        <L::Service as Service<Request>>::Response: IntoResponse + 'static,
        <L::Service as Service<Request>>::Error: Into<!> + 'static,
        <L::Service as Service<Request>>::Future: Send + 'static,
    {
        Self(self.0.layer(layer))
    }

    /// Returns the argument for `axum::serve`. If the handlers need `ConnectInfo`, import `axum::ServiceExt`, and call
    /// its `into_make_service_with_connect_info` instead.
    #[must_use]
    pub fn into_make_service(self) -> IntoMakeService<Self> {
        <Self as axum::ServiceExt<Request>>::into_make_service(self)
    }
}

impl Service<Request> for ProtectedRouter {
    type Response = Response;
    type Error = !;
    type Future = RouteFuture<!>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        <Router as Service<Request>>::poll_ready(&mut self.0, context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        self.0.call(request)
    }
}
