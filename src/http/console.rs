//! Mounts the web console, and gives it in-process access to the public API.
use super::{
    connection::ConnectionHandle,
    router::{Router, dispatch},
};
use axum::{
    extract::Request,
    http::header::ACCEPT,
    response::{IntoResponse, Redirect, Response},
    routing::any,
};
use ringfence_console::Console;
use std::{collections::BTreeSet, sync::Arc};

/// Returns the routes of `/ui`. The API responds to any other path.
pub(super) fn routes(api: &Router, console: &Arc<Console>) -> axum::Router {
    let (inner, own) = (api.clone(), Arc::clone(console));
    let ui = any(move |request| serve(inner.clone(), Arc::clone(&own), request));
    let (inner, prefix) = (api.clone(), console.prefix());
    let home = format!("{prefix}/ui");
    let fallback = api.clone();
    let mut router = axum::Router::new()
        .fallback(move |request| pass_to_api(fallback.clone(), request))
        .route("/", any(move |request| root(inner.clone(), home.clone(), request)));
    // A proxy may or may not remove the prefix.
    for prefix in BTreeSet::from(["", prefix]) {
        for path in ["/ui", "/ui/", "/ui/{*page}"] {
            router = router.route(&format!("{prefix}{path}"), ui.clone());
        }
    }
    if prefix.is_empty() { router } else { router.route(prefix, ui.clone()).route(&format!("{prefix}/"), ui) }
}

async fn serve(api: Router, console: Arc<Console>, mut request: Request) -> Response {
    let connection = take_connection(&mut request);
    let api = move |request| Box::pin(dispatch(api.clone(), Arc::clone(&connection), request)) as _;
    console.handle(request, &api).await
}

/// Sends browsers to the console.
async fn root(api: Router, home: String, request: Request) -> Response {
    let accept = request.headers().get(ACCEPT).and_then(|value| value.to_str().ok());
    if accept.is_some_and(|accept| accept.contains("text/html")) {
        return Redirect::to(&home).into_response();
    }
    pass_to_api(api, request).await
}

async fn pass_to_api(api: Router, mut request: Request) -> Response {
    dispatch(api, take_connection(&mut request), request).await
}

fn take_connection(request: &mut Request) -> Arc<ConnectionHandle> {
    request.extensions_mut().remove().expect("`dispatch` adds the connection")
}
