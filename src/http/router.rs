//! The router. One match selects both the handler and the required permission, so they cannot disagree.
use super::{
    app::App,
    connection::ConnectionHandle,
    handlers::problems,
    middleware,
    routes::{ROUTES, Route},
};
use axum::{
    extract::Request,
    http::Method,
    response::Response,
    routing::{MethodRouter, any, future::RouteFuture},
};
use percent_encoding::percent_decode_str;
use std::{
    borrow::Cow,
    sync::{Arc, Mutex, PoisonError},
};
use tower::{Service, ServiceExt};

/// The entries of the route table for one path.
#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) app: Arc<App>,
    routes: Vec<&'static Route>,
    /// Locked only to create a handler's future, which is cheaper than cloning the handlers for each request.
    handlers: Mutex<MethodRouter>,
}

/// The endpoints by their paths. axum's router would box each request's service, future and parameters, so only the
/// console uses it.
#[derive(Debug, Clone)]
pub(crate) struct Router {
    endpoints: Arc<matchit::Router<Endpoint>>,
    not_found: Arc<Endpoint>,
    console: Option<axum::Router>,
}

pub(crate) fn build(app: &Arc<App>) -> Router {
    let endpoint = |path: &str, handlers: MethodRouter<Arc<App>>| Endpoint {
        app: Arc::clone(app),
        routes: ROUTES.iter().filter(|route| route.path == path).collect(),
        handlers: Mutex::new(handlers.with_state(Arc::clone(app))),
    };
    let mut endpoints = matchit::Router::new();
    for (_, described, handlers) in super::api_handlers() {
        let path = described.paths.into_keys().next().expect("a handler has a path");
        let endpoint = endpoint(&path, handlers.fallback(problems::method_not_allowed));
        endpoints.insert(path, endpoint).expect("the paths of the API are distinct");
    }
    let not_found = Arc::new(endpoint("", any(problems::path_not_found)));
    let api = Router { endpoints: Arc::new(endpoints), not_found, console: None };
    Router { console: app.console.as_ref().map(|console| super::console::routes(&api, console)), ..api }
}

/// Serves one request of a connection.
pub(crate) async fn dispatch(
    router: Router,
    connection: Arc<ConnectionHandle>,
    mut request: Request,
) -> Response {
    let found = router.endpoints.at(request.uri().path()).ok().map(|found| {
        // No route has more than one parameter.
        let parameter =
            found.params.iter().next().and_then(|(_, value)| percent_decode_str(value).decode_utf8().ok());
        (found.value, parameter.map(Cow::into_owned))
    });
    if let (None, Some(console)) = (&found, router.console) {
        request.extensions_mut().insert(connection);
        let Ok(response) = console.oneshot(request).await;
        return response;
    }
    let (endpoint, parameter) = found.unwrap_or((&*router.not_found, None));
    middleware::handle_request(endpoint, parameter, connection, request).await
}

impl Endpoint {
    /// Calls the handler for the request's method.
    pub(crate) fn call(&self, request: Request) -> RouteFuture<!> {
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
