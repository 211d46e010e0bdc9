//! A guard's rejection of a grant from before a change of policy or a failover.
//!
//! Nothing was written, and the lease's next renewal would bring a valid grant. But with a long TTL, that can be minutes
//! away, so the write asks for that renewal and is resent. After a restart of its database, the guard accepts
//! only a grant from some seconds later, and says how long to wait.
use super::{claims::last_freeze_of, view::LeaseView};
use bytes::Bytes;
use http::{Response, StatusCode};
use ringfence_protocol::ErrorCode;
use serde_json::Value;
use std::{sync::Arc, time::Duration};

/// A renewal that is already in progress can bring another outdated grant.
const MAX_GRANT_RENEWALS: usize = 3;
/// After this wait, the guard is asked again.
const MAX_DELAY: Duration = Duration::from_secs(10);

pub(crate) fn wants_newer_grant(response: &Response<Bytes>) -> bool {
    response.status() == StatusCode::SERVICE_UNAVAILABLE
        && serde_json::from_slice::<Value>(response.body())
            .is_ok_and(|problem| problem["error"] == ErrorCode::Busy.as_str() && problem["field"] == "grant")
}

/// The renewals that one write has asked for.
#[derive(Debug, Default)]
pub(crate) struct GrantRenewals {
    count: usize,
    /// That of the grant which was rejected last.
    last_freeze: Option<u64>,
}

impl GrantRenewals {
    /// Gets a newer grant if the response asks for one. Returns whether to resend the write.
    pub(crate) async fn renew(
        &mut self,
        lease: &LeaseView,
        rejected: &str,
        response: &Response<Bytes>,
    ) -> bool {
        if !wants_newer_grant(response) {
            return false;
        }

        // Each new freeze outdates the grant again, which does not show that renewals are of no use.
        let last_freeze = last_freeze_of(rejected);
        if last_freeze != self.last_freeze {
            *self = Self { count: 0, last_freeze };
        }
        if self.count == MAX_GRANT_RENEWALS {
            return false;
        }

        let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let delay = Duration::from_millis(problem["retry_after_ms"].as_u64().unwrap_or(0));
        self.count += usize::from(delay <= MAX_DELAY);
        if delay.is_zero() {
            return lease.renew_grant(rejected).await;
        }

        if lease.sleep(delay.min(MAX_DELAY)).await.is_err() {
            return false;
        }
        // A regular renewal during the wait has brought a grant that is still too early.
        let latest = Arc::clone(&lease.grants().borrow().grant);
        lease.renew_grant(&latest).await
    }
}
