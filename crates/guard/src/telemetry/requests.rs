//! The metrics of requests.
use super::{REJECTIONS, WRITE_SECONDS};
use axum_core::response::Response;
use http::Method;
use metrics::{counter, histogram};
use ringfence_protocol::ErrorCode;
use std::time::Duration;

/// A response extension for a rejection that no layer has counted yet.
#[derive(Clone, Copy)]
pub(crate) struct UncountedRejection(pub(crate) ErrorCode);

/// A rejection can be built twice, and pass through two layers, so it is counted by the first that it leaves.
pub(crate) fn count_rejection(mut response: Response) -> Response {
    if let Some(UncountedRejection(code)) = response.extensions_mut().remove() {
        counter!(REJECTIONS, "code" => code.as_str()).increment(1);
    }
    response
}

pub(crate) fn record_write(route: Option<(&Method, &str)>, response: &Response, duration: Duration) {
    // The caller chooses the method and the path of a route that is not declared.
    let route = route.map_or_else(|| "undeclared".to_owned(), |(method, path)| format!("{method} {path}"));
    let status = response.status().as_str().to_owned();
    histogram!(WRITE_SECONDS, "route" => route, "status" => status).record(duration);
}
