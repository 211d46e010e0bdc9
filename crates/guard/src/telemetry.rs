//! The guard's metrics, which go to the application's recorder. No label takes its value from a request.
use metrics::{describe_counter, describe_gauge, describe_histogram};

const REJECTIONS: &str = "ringfence_guard_rejections_total";
const WRITE_SECONDS: &str = "ringfence_guard_write_seconds";
const UNDELIVERED_RECEIPTS: &str = "ringfence_guard_undelivered_receipts";

pub(crate) fn describe() {
    describe_counter!(REJECTIONS, "Requests that were answered with an error of the guard, by error code.");
    describe_histogram!(
        WRITE_SECONDS,
        "Duration of a guarded write, including its handler and its commit, by declared route and status."
    );
    describe_gauge!(
        UNDELIVERED_RECEIPTS,
        "Receipts in the database that the cluster has not accepted yet, up to 1,000, by tenant."
    );
}

#[cfg(feature = "axum")]
pub(crate) mod requests {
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
        let route =
            route.map_or_else(|| "undeclared".to_owned(), |(method, path)| format!("{method} {path}"));
        let status = response.status().as_str().to_owned();
        histogram!(WRITE_SECONDS, "route" => route, "status" => status).record(duration);
    }
}

#[cfg(feature = "cluster-no-provider")]
pub(crate) mod receipts {
    use super::UNDELIVERED_RECEIPTS;
    use metrics::gauge;
    use ringfence_protocol::Tenant;

    /// Keeps the count cheap after a long outage.
    pub(crate) const MAX_COUNT: u32 = 1000;

    pub(crate) fn set_undelivered(tenant: &Tenant, count: u32) {
        gauge!(UNDELIVERED_RECEIPTS, "tenant" => tenant.to_string()).set(count);
    }
}
