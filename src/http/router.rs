//! Which route a request is for. One match gives both the right that is asked for and the handler, so the two can't differ.
//!
//! axum's own router tells a route only to layers within it, each of which is boxed and cloned for every request.
use super::{
    app::App,
    problems,
    routes::{ROUTES, Route},
};
use axum::{
    extract::Request,
    http::Method,
    routing::{MethodRouter, any, future::RouteFuture},
};
use std::{
    convert::Infallible,
    sync::{Arc, Mutex, PoisonError},
};
use tower::Service;

/// All paths of a node.
pub(super) struct Router {
    pub(super) app: Arc<App>,
    paths: matchit::Router<Endpoint>,
    elsewhere: Endpoint,
}

/// What is served at one path.
pub(super) struct Endpoint {
    routes: Vec<&'static Route>,
    /// A service is called by one at a time; that only makes its future.
    handlers: Mutex<MethodRouter>,
}

impl Router {
    pub(super) fn new(app: &Arc<App>) -> Self {
        let mut paths = matchit::Router::new();
        for (_, described, handlers) in super::resources_of_the_api() {
            let path = described.paths.into_keys().next().expect("a handler has a path");
            let routes = ROUTES.iter().filter(|route| route.path == path).collect();
            let handlers = handlers.fallback(problems::not_with_this_method).with_state(Arc::clone(app));
            paths
                .insert(path, Endpoint { routes, handlers: handlers.into() })
                .expect("no path is there twice");
        }
        let elsewhere = Endpoint { routes: Vec::new(), handlers: any(problems::nothing_here).into() };
        Self { app: Arc::clone(app), paths, elsewhere }
    }

    /// What serves a path, and what varies in it, as it was sent. No path has more than one such part.
    pub(super) fn find<'p>(&self, path: &'p str) -> (&Endpoint, Option<&'p str>) {
        match self.paths.at(path) {
            Ok(found) => (found.value, found.params.iter().next().map(|(_, text)| text)),
            Err(_) => (&self.elsewhere, None),
        }
    }
}

impl Endpoint {
    /// The path with `{…}` for what varies, for metrics.
    pub(super) fn template(&self) -> &'static str {
        self.routes.first().map_or("none", |route| route.path)
    }

    /// The route of a method; `HEAD` is what `GET` is.
    pub(super) fn route(&self, method: &Method) -> Option<&'static Route> {
        let method = if method == Method::HEAD { "GET" } else { method.as_str() };
        self.routes.iter().copied().find(|route| route.method == method)
    }

    /// Hands a request to its handler.
    pub(super) fn call(&self, request: Request) -> RouteFuture<Infallible> {
        self.handlers.lock().unwrap_or_else(PoisonError::into_inner).call(request)
    }
}
