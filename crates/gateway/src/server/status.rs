//! The report to the cluster from which the console shows this replica's upstreams and recent rejections.
//!
//! Many rejections never reach the cluster in another way. The report also shows whether the cluster is reachable.
use super::{Shared, condition::ClusterAccess};
use crate::{
    cluster::Cluster,
    config::{Approval, Upstream},
};
use ringfence_client::Call;
use ringfence_protocol::{
    ErrorCode, Name, Problem, Reason, RunId, Timestamp,
    gateway::{
        Announcement, Condition, GatewayRejection, GatewayReplica, GatewayUpstream, MAX_REJECTIONS,
        MAX_REPORTED_UPSTREAMS,
    },
};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// A quarter of the time for which a node keeps a report.
const INTERVAL: Duration = Duration::from_secs(15);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const FAILURES_PER_LOG_LINE: u64 = 20;
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Rejections {
    /// Newest first.
    recent: Mutex<Vec<GatewayRejection>>,
    changed: Notify,
}

fn name(text: &str) -> Name {
    text.parse().expect("a word of the program's own")
}

fn now() -> Timestamp {
    #[expect(clippy::disallowed_methods, reason = "people read these times")]
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_unix_ms(since.as_millis().try_into().unwrap_or(0))
}

impl Rejections {
    pub(super) fn add(&self, run: RunId, upstream: &str, request: &str, code: ErrorCode, detail: &str) {
        if code == ErrorCode::ApprovalPending {
            return;
        }
        let [upstream, request, detail] = [upstream, request, detail].map(Reason::shortened);
        let mut new = GatewayRejection {
            at: now(),
            upstream,
            request,
            run,
            error: name(code.as_str()),
            detail,
            count: 1,
        };
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same =
            |old: &GatewayRejection| GatewayRejection { at: new.at, count: 1, ..old.clone() } == new;
        if let Some(index) = recent.iter().position(is_same) {
            new.count += recent.remove(index).count;
        }
        recent.insert(0, new);
        recent.truncate(MAX_REJECTIONS);
        self.changed.notify_one();
    }
}

impl Shared {
    /// Records a rejection once the credential is known to be valid, so that strangers cannot write to the console.
    pub(super) fn note_rejection(
        self: &Arc<Self>,
        credential: String,
        upstream: &str,
        request: &str,
        problem: &Problem,
    ) {
        if problem.status == 401 || problem.error == ErrorCode::ApprovalPending {
            return;
        }
        let hide = |text: &str| text.replace(&credential, "…");
        let (request, detail) = (hide(request), hide(&problem.detail));
        let (shared, upstream, code) = (Arc::clone(self), upstream.to_owned(), problem.error);
        self.tasks.spawn(timeout(TIMEOUT, async move {
            let cluster = Cluster { client: &shared.client, credential: &credential };
            if let Ok(run) = shared.credentials.check(&cluster).await.map(|run| run.id) {
                shared.rejections.add(run, &upstream, &request, code, &detail);
            }
        }));
    }
}

pub(super) struct Reporter<'a> {
    shared: &'a Shared,
    id: Name,
    url: String,
    access: ClusterAccess,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(shared: &'a Shared, url: String, access: ClusterAccess) -> Self {
        Self { shared, id: name(&format!("{:016x}", rand::random::<u64>())), url, access }
    }

    async fn send(&self, limit: Duration) -> Result<(), ringfence_client::Error> {
        let shared = self.shared;
        let replica = GatewayReplica {
            id: self.id.clone(),
            version: name(env!("CARGO_PKG_VERSION")),
            reported_at: now(),
            upstreams: shared
                .active
                .borrow()
                .config
                .upstreams
                .iter()
                .take(MAX_REPORTED_UPSTREAMS)
                .map(describe)
                .collect(),
            rejections: shared.rejections.recent.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        };
        let report = Announcement { replica, condition: Some(shared.condition(&self.url, &self.access)) };
        shared.client.send(Call::idempotent_post("/v1/gateways", &report).within(limit)).await.map(drop)
    }

    async fn until_changed(&self, reported: Condition) {
        while self.shared.condition(&self.url, &self.access) == reported {
            sleep(MIN_INTERVAL / 2).await;
        }
    }

    /// Reports a clean stop, so that the replica is not missed.
    pub(super) async fn sign_off(&self) {
        self.send(TIMEOUT / 4).await.ok();
    }

    pub(super) async fn run(&self) -> ! {
        let (shared, mut failures) = (self.shared, 0_u64);
        let mut configurations = shared.active.subscribe();
        loop {
            let reported = shared.condition(&self.url, &self.access);
            // A node that limits the rate of requests is reachable.
            let is_limited =
                |error: &ringfence_client::Error| error.problem().is_some_and(|it| it.status == 429);
            let error = self.send(TIMEOUT).await.err().filter(|error| !is_limited(error));
            metrics::gauge!("ringfence_gateway_cluster_reachable").set(u8::from(error.is_none()));
            match &error {
                Some(error) if failures.is_multiple_of(FAILURES_PER_LOG_LINE) => {
                    tracing::warn!(%error, "cannot use the cluster; check the nodes, and the URLs, CA file and token of the gateway");
                }
                None if failures > 0 => tracing::info!("the cluster is reachable again"),
                Some(_) | None => {}
            }
            failures = if error.is_some() { failures + 1 } else { 0 };
            sleep(MIN_INTERVAL).await;
            tokio::select! {
                () = shared.rejections.changed.notified() => {}
                Ok(()) = configurations.changed() => {}
                () = self.until_changed(reported) => {}
                () = sleep(if failures > 0 { MIN_INTERVAL } else { INTERVAL.saturating_sub(MIN_INTERVAL) }) => {}
            }
        }
    }
}

fn describe((own, upstream): (&String, &Upstream)) -> GatewayUpstream {
    let protocol = match &upstream.mcp {
        Some(_) => "mcp",
        None if upstream.url.starts_with("ssh:") => "ssh",
        None => "http",
    };
    GatewayUpstream {
        name: Reason::shortened(own),
        protocol: name(protocol),
        mode: name(if upstream.is_transparent() { "transparent" } else { "explicit" }),
        preset: upstream.preset.map(|preset| name(&preset.to_string())),
        approval: name(match upstream.approval {
            Approval::Policy => "policy",
            Approval::Writes => "writes",
            Approval::EveryCall => "every_call",
        }),
        routes: upstream.routes.iter().filter(|route| !route.is_disabled).count() as u64,
    }
}
