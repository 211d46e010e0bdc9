//! The guard's metrics, which go to the application's recorder. No label takes its value from a request.
#[cfg(feature = "cluster-no-provider")]
pub(crate) mod receipts;
#[cfg(feature = "axum")]
pub(crate) mod requests;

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
