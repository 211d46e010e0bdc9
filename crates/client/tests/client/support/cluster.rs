//! A fake cluster that records requests, routes them to its lease table and injects scripted faults.
use super::{
    serving::{refusal, response},
    table::Table,
};
use bytes::Bytes;
use http::{Method, Request, Response};
use ringfence_protocol::{
    LeaseId, Problem,
    api::Lease,
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey},
    problem::EndReason,
};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::time::{Instant, sleep};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum What {
    Acquire,
    Renew,
    /// Renewal of several leases by ID.
    RenewMany,
    /// The creation or the end of a run.
    Run,
    Release,
    Cancel,
    Follow,
    /// A batched poll.
    Poll,
    Health,
    Other,
}

/// A received request.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    pub(crate) at: Instant,
    pub(crate) node: usize,
    pub(crate) what: What,
    /// One-based sequence number among requests of this kind.
    pub(crate) nth: usize,
    pub(crate) key: Option<String>,
    pub(crate) lease: Option<LeaseId>,
    pub(crate) target: String,
    pub(crate) authorization: Option<String>,
    pub(crate) prefer: Option<String>,
}

/// Scripted handling of one request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Act {
    /// Respond normally.
    Respond,
    /// Keep the connection open without applying the request or responding.
    Hang,
    /// Apply the request and keep the connection open without responding.
    DoThenHang,
    /// Apply the request and disconnect before responding.
    DoThenDrop,
    /// Start the request and disconnect if it takes longer than this.
    BreakAfter(Duration),
    /// Start the request and reject it if it takes longer than this.
    RefuseAfter(Duration, Box<Problem>),
    /// Disconnect without applying the request.
    Drop,
    /// Refuse the connection (in-memory transport only).
    Closed,
    /// Reject the request.
    Refuse(Box<Problem>),
    /// Delay both the request and the response.
    Slow { there: Duration, back: Duration },
    /// Respond as a server other than ringfence would.
    Foreign(u16),
}

type Script = Box<dyn Fn(&Seen) -> Act + Send + Sync>;

pub(crate) struct Cluster {
    inner: Mutex<Inner>,
}

struct Inner {
    table: Table,
    log: Vec<Seen>,
    counts: BTreeMap<What, usize>,
    script: Script,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cluster")
    }
}

impl Cluster {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            inner: Mutex::new(Inner {
                table: Table::default(),
                log: Vec::new(),
                counts: BTreeMap::new(),
                script: Box::new(|_| Act::Respond),
            }),
        })
    }

    pub(crate) fn script(&self, script: impl Fn(&Seen) -> Act + Send + Sync + 'static) {
        self.inner.lock().unwrap().script = Box::new(script);
    }

    pub(crate) fn behave(&self) {
        self.script(|_| Act::Respond);
    }

    /// Returns the number of waiters.
    pub(crate) fn waiting(&self) -> usize {
        let mut table = self.table();
        table.advance();
        table.queue.in_order().len()
    }

    pub(crate) fn seen(&self, what: What) -> Vec<Seen> {
        let inner = self.inner.lock().unwrap();
        inner.log.iter().filter(|seen| seen.what == what).cloned().collect()
    }

    pub(crate) fn log(&self) -> Vec<Seen> {
        self.inner.lock().unwrap().log.clone()
    }

    pub(crate) fn held(&self) -> Vec<LeaseId> {
        self.inner.lock().unwrap().table.held()
    }

    pub(crate) fn is_held(&self, lease: LeaseId) -> bool {
        self.held().contains(&lease)
    }

    pub(crate) fn granted(&self) -> usize {
        self.inner.lock().unwrap().table.granted()
    }

    pub(crate) fn lease(&self, lease: LeaseId) -> Option<Lease> {
        self.table().lease(lease)
    }

    pub(crate) fn revoke(&self, lease: LeaseId) {
        self.inner.lock().unwrap().table.end(lease, EndReason::Revoked).unwrap();
    }

    pub(crate) fn forget(&self, lease: LeaseId) {
        self.inner.lock().unwrap().table.forget(lease);
    }

    /// Handles a request. Returns `None` to break the connection.
    pub(crate) async fn serve(&self, node: usize, request: Request<Bytes>) -> Option<Response<Bytes>> {
        let (seen, act) = self.arrived(node, &request);
        match act {
            Act::Respond => Some(self.respond(&seen, &request).await),
            Act::Hang => std::future::pending().await,
            Act::DoThenHang => {
                self.respond(&seen, &request).await;
                std::future::pending().await
            }
            Act::DoThenDrop => {
                self.respond(&seen, &request).await;
                None
            }
            Act::BreakAfter(after) => self.begin(&seen, &request, after).await,
            Act::RefuseAfter(after, problem) => {
                Some(self.begin(&seen, &request, after).await.unwrap_or_else(|| refusal(&problem)))
            }
            Act::Drop | Act::Closed => None,
            Act::Refuse(problem) => Some(refusal(&problem)),
            Act::Slow { there, back } => {
                sleep(there).await;
                let reply = self.respond(&seen, &request).await;
                sleep(back).await;
                Some(reply)
            }
            Act::Foreign(status) => Some(response(status, b"<html>".to_vec(), false)),
        }
    }

    /// Returns whether the script refuses the connection for a request that is about to be sent.
    pub(crate) fn is_closed(&self, node: usize, request: &Request<Bytes>) -> bool {
        let inner = self.inner.lock().unwrap();
        (inner.script)(&inner.look(node, request)) == Act::Closed
    }

    fn arrived(&self, node: usize, request: &Request<Bytes>) -> (Seen, Act) {
        let mut inner = self.inner.lock().unwrap();
        let seen = inner.look(node, request);
        inner.counts.insert(seen.what, seen.nth);
        let act = (inner.script)(&seen);
        inner.log.push(seen.clone());
        (seen, act)
    }

    /// Processes a request for a limited time, then treats the client as disconnected.
    async fn begin(&self, seen: &Seen, request: &Request<Bytes>, max: Duration) -> Option<Response<Bytes>> {
        tokio::time::timeout(max, self.respond(seen, request)).await.ok()
    }

    pub(super) fn table(&self) -> impl std::ops::DerefMut<Target = Table> + '_ {
        MappedTable(self.inner.lock().unwrap())
    }
}

struct MappedTable<'a>(MutexGuard<'a, Inner>);

impl std::ops::Deref for MappedTable<'_> {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.0.table
    }
}

impl std::ops::DerefMut for MappedTable<'_> {
    fn deref_mut(&mut self) -> &mut Table {
        &mut self.0.table
    }
}

impl Inner {
    fn look(&self, node: usize, request: &Request<Bytes>) -> Seen {
        let path = request.uri().path();
        let lease = path.split('/').nth(3).and_then(|id| id.parse().ok());
        let what = if *request.method() == Method::DELETE && lease.is_some() {
            What::Release
        } else if path == "/v1/leases" && *request.method() == Method::POST {
            What::Acquire
        } else if request.uri().query().is_some_and(|query| query.starts_with("wait_ms=")) {
            What::Follow
        } else if path == "/v1/leases/poll" {
            What::Poll
        } else if path == "/v1/leases/renew" {
            What::RenewMany
        } else if path == "/v1/leases/cancel" {
            What::Cancel
        } else if path == "/healthz" {
            What::Health
        } else if path == "/v1/runs" || path.ends_with("/end") {
            What::Run
        } else if path.ends_with("/renew") {
            What::Renew
        } else {
            What::Other
        };
        Seen {
            at: Instant::now(),
            node,
            what,
            nth: self.counts.get(&what).copied().unwrap_or(0) + 1,
            key: key(request),
            lease,
            target: request.uri().path_and_query().unwrap().to_string(),
            authorization: header(request, "authorization"),
            prefer: header(request, "prefer"),
        }
    }
}

fn header(request: &Request<Bytes>, name: &str) -> Option<String> {
    Some(request.headers().get(name)?.to_str().unwrap().to_owned())
}

pub(super) fn key(request: &Request<Bytes>) -> Option<String> {
    let value = request.headers().get(IDEMPOTENCY_KEY_HEADER)?;
    Some(IdempotencyKey::from_header(value.as_bytes()).unwrap().as_str().to_owned())
}
