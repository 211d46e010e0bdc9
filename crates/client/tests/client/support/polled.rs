//! A fake cluster with long waits, batched polls and extension. Every request is queued until the test settles it.
use super::{
    FakeClock,
    cluster::key,
    serving::{json, refusal, response},
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{Request, Response};
use ringfence_client::{Client, Exchange, SendError, Transport};
use ringfence_protocol::{
    ErrorCode, Fence, LeaseId, Problem, Reason, RunId, Timestamp,
    api::{Assignment, Lease, LeaseState, MAX_WAIT_MS, PolledLease, PolledLeases, Run},
};
use serde_json::Value;
use std::{
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

pub(crate) const POLL: &str = "/v1/leases/poll";
pub(crate) const RUN: RunId = RunId::from_bits(1);
pub(crate) const WORKER_RUN: RunId = RunId::from_bits(2);
const HOUR_MS: u64 = 3_600_000;

#[derive(Debug, Clone)]
pub(crate) struct Received {
    pub(crate) at: Instant,
    pub(crate) path: String,
    pub(crate) key: Option<String>,
    pub(crate) authorization: String,
    pub(crate) body: Value,
}

#[derive(Debug)]
struct Waiter {
    /// The idempotency key, or the job.
    name: String,
    until: Instant,
    outcome: Option<Result<(), ErrorCode>>,
    request: Value,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    /// Whether a proxy rejects the polls and the extension of runs.
    pub(crate) has_filter: bool,
    /// Whether an assignment is a stored one without a history.
    pub(crate) lacks_history: bool,
    /// Whether an ended wait is reported as abandoned.
    pub(crate) abandons: bool,
    /// The TTL of the leases that a poll returns with their first grant, if it returns any.
    pub(crate) early_ttl_ms: Option<u64>,
    pub(crate) hung_node: Option<&'static str>,
    pub(crate) is_down: bool,
    /// The time after which a proxy cuts a request.
    pub(crate) proxy_limit: Option<Duration>,
    received: Vec<Received>,
    waiters: Vec<Waiter>,
}

#[derive(Debug, Clone)]
pub(crate) struct PolledCluster {
    state: Arc<Mutex<State>>,
    changes: watch::Sender<()>,
}

/// Returns the ID of the waiter with this number of arrival, which starts at 0.
pub(crate) fn lease_id(number: usize) -> LeaseId {
    LeaseId::from_bits(number as u128)
}

fn number_of(lease: LeaseId) -> usize {
    usize::try_from(lease.bits()).unwrap()
}

fn problem(code: ErrorCode) -> Problem {
    let mut problem = Problem::new(code, "as the test says");
    problem.queue_position = Some(1);
    problem
}

impl PolledCluster {
    pub(crate) fn start() -> (Self, Client) {
        let cluster = Self { state: Arc::default(), changes: watch::Sender::new(()) };
        let builder = Client::builder().nodes(["http://node-0", "http://node-1"]).token("creator");
        let client = builder.clock(Arc::new(FakeClock::new())).transport(Arc::new(cluster.clone()));
        (cluster, client.build().unwrap())
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Returns the requests whose path ends with `suffix`.
    pub(crate) fn received(&self, suffix: &str) -> Vec<Received> {
        self.state().received.iter().filter(|received| received.path.ends_with(suffix)).cloned().collect()
    }

    /// Returns the number of requests that have ever joined the queue.
    pub(crate) fn arrivals(&self) -> usize {
        self.state().waiters.len()
    }

    pub(crate) fn settle(&self, number: usize, outcome: Result<(), ErrorCode>) {
        self.state().waiters[number].outcome = Some(outcome);
        self.changes.send_replace(());
    }

    fn outcome(&self, number: usize) -> Option<Result<(), ErrorCode>> {
        let state = self.state();
        let waiter = &state.waiters[number];
        waiter.outcome.or((waiter.until <= Instant::now()).then_some(Err(ErrorCode::WriteSetConflict)))
    }

    /// Waits until one of the waiters is settled, or until `until`.
    async fn wait_for_any(&self, numbers: &[usize], until: Instant) {
        let mut changes = self.changes.subscribe();
        let until =
            numbers.iter().map(|number| self.state().waiters[*number].until).fold(until, Instant::min);
        while numbers.iter().all(|number| self.outcome(*number).is_none()) && Instant::now() < until {
            drop(timeout_at(until, changes.changed()).await);
        }
    }

    fn lease(&self, number: usize, state: LeaseState) -> Lease {
        let mut lease = Lease::new(lease_id(number), RUN, state, Timestamp::default());
        if state == LeaseState::Held {
            // A worker's lease has never waited.
            let request = self.state().waiters.get(number).map(|it| it.request.clone()).unwrap_or_default();
            lease.chosen = request["pool"][1]["scope"].as_str().map(|scope| scope.parse().unwrap());
            (lease.fence, lease.grant) = (Fence::new(7), Some("grant".to_owned()));
            let ttl_ms = self.state().early_ttl_ms.unwrap_or(1000);
            (lease.ttl_ms, lease.expires_in_ms) = (ttl_ms, ttl_ms);
        }
        lease
    }

    /// Returns the number of the request's waiter. An ended wait is replayed for a key, and starts again for a job.
    fn join(&self, received: &Received) -> usize {
        let name = received.key.clone().unwrap_or_else(|| "job".to_owned());
        let known = self.state().waiters.iter().rposition(|waiter| waiter.name == name);
        let continues =
            |number: &usize| received.key.is_some() || !matches!(self.outcome(*number), Some(Err(_)));
        if let Some(number) = known.filter(continues) {
            return number;
        }
        let until = Instant::now() + Duration::from_millis(received.body["wait_ms"].as_u64().unwrap());
        let mut state = self.state();
        state.waiters.push(Waiter { name, until, outcome: None, request: received.body.clone() });
        state.waiters.len() - 1
    }

    async fn queue(&self, received: &Received, prefers: &[String]) -> Result<(u16, Vec<u8>), Problem> {
        let is_lease = received.path == "/v1/leases";
        if received.body["wait_ms"].as_u64().unwrap() > MAX_WAIT_MS {
            return Err(Problem::invalid_field("wait_ms", "too long"));
        }

        let number = self.join(received);
        let mut assignment = Assignment::new(RUN, Reason::shortened("job"));
        if is_lease && prefers.iter().any(|it| it == "respond-async") {
            return Ok((202, json(&self.lease(number, LeaseState::Waiting))));
        }
        if prefers.iter().any(|it| it == "batch-poll") {
            assignment.reservation = Some(lease_id(number));
            return Ok((202, json(&assignment)));
        }
        let arrived = Instant::now();
        self.wait_for_any(&[number], arrived + Duration::from_millis(MAX_WAIT_MS)).await;
        self.outcome(number).unwrap().map_err(problem)?;
        Ok(if is_lease {
            let mut lease = self.lease(number, LeaseState::Held);
            lease.waited_ms = arrived.elapsed().as_millis().try_into().unwrap();
            (201, json(&lease))
        } else {
            (200, json(&assignment))
        })
    }

    async fn poll(&self, body: &Value) -> Vec<u8> {
        let leases: Vec<LeaseId> = serde_json::from_value(body["leases"].clone()).unwrap();
        let numbers: Vec<usize> = leases.into_iter().map(number_of).collect();
        let wait = Duration::from_millis(body["wait_ms"].as_u64().unwrap());
        self.wait_for_any(&numbers, Instant::now() + wait).await;

        let mut polled = PolledLeases::default();
        for number in numbers {
            let Some(outcome) = self.outcome(number) else { continue };
            let state = if outcome.is_ok() { LeaseState::Held } else { LeaseState::Ended };
            let mut result = PolledLease::new(lease_id(number), state);
            result.error = outcome.err().map(problem);
            if outcome.is_ok() && self.state().early_ttl_ms.is_some() {
                let mut lease = self.lease(number, state);
                lease.expires_in_ms = 10_000;
                result.granted = Some(Box::new(lease));
            }
            if let Some(error) = &mut result.error {
                error.abandoned = self.state().abandons;
            }
            polled.results.push(result);
        }
        json(&polled)
    }

    fn worker_run(&self) -> Run {
        let mut lease = Lease::new(lease_id(0), WORKER_RUN, LeaseState::Held, Timestamp::default());
        (lease.fence, lease.grant) = (Fence::new(7), Some("grant".to_owned()));
        (lease.ttl_ms, lease.expires_in_ms) = (10_000, 10_000);

        let mut run = run();
        (run.id, run.leases) = (WORKER_RUN, Some(vec![lease]));
        if !self.state().lacks_history {
            run.labels.insert("strict_attempt".parse().unwrap(), Reason::shortened("1"));
        }
        run
    }

    async fn serve(&self, received: &Received, prefers: &[String]) -> Result<(u16, Vec<u8>), Problem> {
        let has_filter = self.state().has_filter;
        let segments: Vec<&str> = received.path.split('/').skip(1).collect();
        match segments[..] {
            ["v1", "leases" | "assignments"] | ["v1", "assignments", _, "continue"] => {
                self.queue(received, prefers).await
            }
            ["v1", "leases", "poll"] if !has_filter => Ok((200, self.poll(&received.body).await)),
            ["v1", "leases", lease, "renew"] => {
                Ok((200, json(&self.lease(number_of(lease.parse().unwrap()), LeaseState::Held))))
            }
            ["v1", "assignments", _, "take"] => Ok((200, json(&self.worker_run()))),
            ["v1", "runs", _, "end"] => Ok((200, json(&run()))),
            ["v1", "runs"] => Ok((201, json(&run()))),
            ["v1", "runs", _, "extend"] if !has_filter => Ok((200, json(&run()))),
            _ => Err(Problem::new(ErrorCode::NotFound, "nothing here")),
        }
    }

    async fn exchange(self, request: Request<Bytes>) -> Result<Response<Bytes>, SendError> {
        let (is_down, hung_node, proxy_limit) = {
            let state = self.state();
            (state.is_down, state.hung_node, state.proxy_limit)
        };
        if is_down {
            return Err(SendError::NotSent("connection refused".to_owned()));
        }
        if hung_node == request.uri().host() {
            return pending().await;
        }

        let values = |name: &str| -> Vec<String> {
            request.headers().get_all(name).iter().map(|value| value.to_str().unwrap().to_owned()).collect()
        };
        let (prefers, authorization) = (values("prefer"), values("authorization").concat());
        let (path, body) = (request.uri().path().to_owned(), serde_json::from_slice(request.body()));
        let received = Received {
            at: Instant::now(),
            path,
            key: key(&request),
            authorization,
            body: body.unwrap_or(Value::Null),
        };
        self.state().received.push(received.clone());

        let limit = proxy_limit.unwrap_or(Duration::from_millis(1000 * HOUR_MS));
        Ok(match timeout(limit, self.serve(&received, &prefers)).await {
            Ok(Ok((status, body))) => response(status, body, false),
            Ok(Err(problem)) => refusal(&problem),
            Err(_) => response(504, b"<html>".to_vec(), false),
        })
    }
}

fn run() -> Run {
    let (tenant, creator) = ("acme".parse().unwrap(), "orchestrator:ci".parse().unwrap());
    let mut run = Run::new(RUN, tenant, Reason::shortened("work"), creator, Timestamp::default());
    let claims = BASE64_URL_SAFE_NO_PAD.encode(serde_json::json!({"sub": RUN}).to_string());
    (run.expires_in_ms, run.token) = (HOUR_MS, Some(format!("header.{claims}.signature")));
    run
}

impl Transport for PolledCluster {
    fn send(&self, request: Request<Bytes>) -> Exchange {
        Box::pin(self.clone().exchange(request))
    }
}
