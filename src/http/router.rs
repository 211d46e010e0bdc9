//! The axum router. One match selects both the handler and the required permission, so they cannot disagree.
use super::{
    app::App,
    connection::ConnectionHandle,
    handlers::problems,
    middleware,
    routes::{ROUTES, Route},
};
use axum::{
    Router,
    extract::Request,
    http::Method,
    response::Response,
    routing::{MethodRouter, any, future::RouteFuture},
};
use futures_util::FutureExt;
use std::{
    convert::Infallible,
    sync::{Arc, Mutex, PoisonError},
};
use tower::{Service, ServiceExt, service_fn};

/// The entries of the route table for one path.
pub(crate) struct Endpoint {
    pub(crate) app: Arc<App>,
    routes: Vec<&'static Route>,
    /// Locked only to create a handler's future, which is cheaper than cloning the handlers for each request.
    handlers: Mutex<MethodRouter>,
}

pub(crate) fn build(app: &Arc<App>) -> Router {
    let service = |path: &str, handlers: MethodRouter<Arc<App>>| {
        let routes = ROUTES.iter().filter(|route| route.path == path).collect();
        let handlers = Mutex::new(handlers.with_state(Arc::clone(app)));
        let endpoint = Arc::new(Endpoint { app: Arc::clone(app), routes, handlers });
        service_fn(move |request| middleware::handle_request(Arc::clone(&endpoint), request).map(Ok).boxed())
    };
    let mut router = Router::new().fallback_service(service("", any(problems::path_not_found)));
    for (_, described, handlers) in super::api_handlers() {
        let path = described.paths.into_keys().next().expect("a handler has a path");
        router = router.route_service(&path, service(&path, handlers.fallback(problems::method_not_allowed)));
    }
    match &app.console {
        Some(console) => super::console::mount(&router, console),
        None => router,
    }
}

/// Serves one request of a connection.
pub(crate) async fn dispatch(
    router: Router,
    connection: Arc<ConnectionHandle>,
    mut request: Request,
) -> Response {
    request.extensions_mut().insert(connection);
    let Ok(response) = router.oneshot(request).await;
    response
}

impl Endpoint {
    /// Calls the handler for the request's method.
    pub(crate) fn call(&self, request: Request) -> RouteFuture<Infallible> {
        self.handlers.lock().unwrap_or_else(PoisonError::into_inner).call(request)
    }

    /// Returns the path template, for metrics.
    pub(crate) fn template(&self) -> &'static str {
        self.routes.first().map_or("none", |route| route.path)
    }

    /// Returns the route for a method. `HEAD` uses the route of `GET`.
    pub(crate) fn route(&self, method: &Method) -> Option<&'static Route> {
        let method = if method == Method::HEAD { "GET" } else { method.as_str() };
        self.routes.iter().copied().find(|route| route.method == method)
    }
}
