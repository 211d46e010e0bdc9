//! Request handling of the fake cluster when no fault is injected.
use super::{
    cluster::{Cluster, Seen, What},
    table::Acquired,
};
use bytes::Bytes;
use http::{Request, Response};
use ringfence_protocol::{
    ErrorCode, LeaseId, Problem, REPLAYED_HEADER, REVISION_HEADER, Reason, RunId, Timestamp,
    api::{
        AcquireLease, CancelLease, Lease, LeaseState, PollLeases, PolledLease, PolledLeases, RenewLease,
        RenewLeases, RenewalResult, RenewedLeases, Run,
    },
    problem::EndReason,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Polling interval for waiters.
const LOOK: Duration = Duration::from_millis(5);

fn only_run() -> Run {
    let (tenant, creator) = ("acme".parse().unwrap(), "orchestrator:ci".parse().unwrap());
    let mut run =
        Run::new(RunId::from_bits(1), tenant, Reason::shortened("work"), creator, Timestamp::default());
    run.expires_in_ms = 3_600_000;
    run
}

impl Cluster {
    pub(super) async fn respond(&self, seen: &Seen, request: &Request<Bytes>) -> Response<Bytes> {
        match self.outcome(seen, request).await {
            Ok(response) => response,
            Err(problem) => refusal(&problem),
        }
    }

    async fn outcome(&self, seen: &Seen, request: &Request<Bytes>) -> Result<Response<Bytes>, Problem> {
        let body = request.body();
        Ok(match (seen.what, seen.lease) {
            (What::Acquire, _) => self.acquire(seen, &ringfence_protocol::json::from_slice(body)?)?,
            (What::Follow, Some(lease)) => {
                response(200, json(&self.follow(lease, &seen.target).await?), false)
            }
            (What::Poll, _) => {
                response(200, json(&self.poll(&ringfence_protocol::json::from_slice(body)?).await), false)
            }
            (What::Renew, Some(lease)) => {
                let renewal: RenewLease = ringfence_protocol::json::from_slice(body)?;
                let mut table = self.table();
                table.advance();
                response(200, json(&table.renew(lease, renewal.progress)?), false)
            }
            (What::RenewMany, _) => {
                response(200, json(&self.renew_many(&ringfence_protocol::json::from_slice(body)?)), false)
            }
            (What::Run, _) => response(200, json(&only_run()), false),
            (What::Release, Some(lease)) => {
                response(200, json(&self.table().end(lease, EndReason::Released)?), false)
            }
            (What::Cancel, _) => {
                let cancel: CancelLease = ringfence_protocol::json::from_slice(body)?;
                response(200, json(&self.table().cancel(&cancel.key)), false)
            }
            (What::Health, _) => response(200, b"{}".to_vec(), false),
            (What::Renew | What::Follow | What::Release | What::Other, _) => {
                return Err(Problem::new(ErrorCode::NotFound, "nothing here"));
            }
        })
    }

    fn renew_many(&self, renewals: &RenewLeases) -> RenewedLeases {
        let mut table = self.table();
        table.advance();
        let each = renewals.leases.iter().map(|renewal| {
            let renewed = table.renew(renewal.lease, renewal.progress);
            let lease = renewed.as_ref().ok();
            let problem = renewed.as_ref().err();
            RenewalResult {
                lease: renewal.lease,
                fence: lease.and_then(|lease| lease.fence),
                expires_in_ms: lease.map(|lease| lease.expires_in_ms),
                grant: lease.filter(|_| renewals.grants).and_then(|lease| lease.grant.clone()),
                error: problem.map(|problem| problem.error),
                reason: problem.and_then(|problem| problem.reason),
                frozen: None,
            }
        });
        RenewedLeases { results: each.collect() }
    }

    fn acquire(&self, seen: &Seen, request: &AcquireLease) -> Result<Response<Bytes>, Problem> {
        let key = seen.key.clone().unwrap();
        let mut table = self.table();
        Ok(match table.acquire(&key, request)? {
            Acquired::Granted(lease, replayed) => {
                response(if replayed { 200 } else { 201 }, json(&lease), replayed)
            }
            Acquired::Waits => {
                assert!(seen.prefer.is_some(), "the client waits with a blocking request");
                let lease = table.waiting(|waiter| waiter.key == key).unwrap();
                table.queue.asked_after(lease.id);
                response(202, json(&lease), false)
            }
        })
    }

    /// Responds when any of the leases stops waiting, or after `wait_ms`.
    async fn poll(&self, request: &PollLeases) -> PolledLeases {
        let until = Instant::now() + Duration::from_millis(request.wait_ms);
        let mut polled = PolledLeases::default();
        loop {
            polled.results.extend(request.leases.iter().filter_map(|lease| self.poll_result(*lease)));
            if !polled.results.is_empty() || Instant::now() >= until {
                return polled;
            }
            sleep(LOOK).await;
        }
    }

    fn poll_result(&self, id: LeaseId) -> Option<PolledLease> {
        let mut table = self.table();
        if table.lease(id).is_some() {
            return Some(PolledLease::new(id, LeaseState::Held));
        }
        if table.waiting(|waiter| waiter.id == id).is_some() {
            table.queue.asked_after(id);
            return None;
        }
        let mut ended = PolledLease::new(id, LeaseState::Ended);
        ended.error = Some(Problem::new(ErrorCode::WriteSetConflict, "timed out waiting"));
        Some(ended)
    }

    /// Responds when the lease stops waiting, or after `wait_ms`.
    async fn follow(&self, id: LeaseId, target: &str) -> Result<Lease, Problem> {
        let wait_ms = target.rsplit_once("wait_ms=").map_or(0, |(_, wait_ms)| wait_ms.parse().unwrap());
        let until = Instant::now() + Duration::from_millis(wait_ms);
        loop {
            {
                let mut table = self.table();
                table.queue.asked_after(id);
                table.advance();
                let waiting = table.waiting(|waiter| waiter.id == id);
                match (waiting, table.lease(id)) {
                    (None, Some(lease)) => return Ok(lease),
                    (None, None) => return Err(Problem::new(ErrorCode::NotFound, "no such lease")),
                    (Some(lease), _) if Instant::now() >= until => return Ok(lease),
                    (Some(_), _) => {}
                }
            }
            sleep(LOOK).await;
        }
    }
}

pub(crate) fn json(body: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(body).unwrap()
}

pub(super) fn refusal(problem: &Problem) -> Response<Bytes> {
    response(problem.status, json(problem), false)
}

pub(crate) fn response(status: u16, body: Vec<u8>, replayed: bool) -> Response<Bytes> {
    let mut response =
        Response::builder().status(status).header(REVISION_HEADER, "rev-7").header("x-request-id", "req-1");
    if replayed {
        response = response.header(REPLAYED_HEADER, "true");
    }
    response.body(body.into()).unwrap()
}
