//! The report to the cluster from which the console shows this replica's upstreams and recent rejections.
//!
//! Many rejections never reach the cluster in another way. Nothing depends on the report, so a failure is not logged.
use super::Shared;
use crate::{
    cluster::Cluster,
    config::{Approval, Upstream},
};
use ringfence_client::Call;
use ringfence_protocol::{
    ErrorCode, Name, Problem, Reason, RunId, Timestamp,
    gateway::{GatewayRejection, GatewayReplica, GatewayUpstream, MAX_REJECTIONS, MAX_REPORTED_UPSTREAMS},
};
use std::{
    convert::Infallible,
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

    pub(super) async fn report_status(&self) -> Infallible {
        let (id, mut configurations) =
            (name(&format!("{:016x}", rand::random::<u64>())), self.active.subscribe());
        loop {
            let active = Arc::clone(&configurations.borrow_and_update());
            let replica = GatewayReplica {
                id: id.clone(),
                version: name(env!("CARGO_PKG_VERSION")),
                reported_at: now(),
                upstreams: active
                    .config
                    .upstreams
                    .iter()
                    .take(MAX_REPORTED_UPSTREAMS)
                    .map(describe)
                    .collect(),
                rejections: self.rejections.recent.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            };
            drop(active);
            self.client.send(Call::renewal("/v1/gateways", &replica).within(TIMEOUT)).await.ok();
            sleep(MIN_INTERVAL).await;
            tokio::select! {
                () = self.rejections.changed.notified() => {}
                Ok(()) = configurations.changed() => {}
                () = sleep(INTERVAL.saturating_sub(MIN_INTERVAL)) => {}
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
