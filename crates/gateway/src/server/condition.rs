//! The condition of a replica, which it reports to the cluster for `ringfence doctor`.
use super::{Shared, reload::Active};
use crate::upstream::mcp::MAX_LIST_AGE;
use futures_util::future::join_all;
use ringfence_connect::CertificateFacts;
use ringfence_protocol::{Reason, Timestamp, gateway::Condition};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

const RESTART_INTERVAL: Duration = Duration::from_secs(10);

/// The settings from which the gateway's client was built.
#[derive(Debug, Default)]
pub struct ClusterAccess {
    /// The URLs of the nodes.
    pub urls: Vec<String>,
    /// The file with the CAs of the nodes.
    pub ca_file: Option<PathBuf>,
}

fn authorities(file: &Path) -> Option<Vec<Reason>> {
    let all = CertificateFacts::of_pem(&file.is_file().then(|| ringfence_input::file::read_pem(file))?.ok()?);
    (all.len() <= Condition::MAX_ITEMS)
        .then(|| all.iter().map(|ca| ca.key_id.as_deref().map(Reason::shortened)).collect())?
}

impl Active {
    /// Starts the programs of MCP upstreams that do not run. Returns each upstream, with the cause if its start failed.
    pub(super) async fn start_programs(&self) -> BTreeMap<String, Option<String>> {
        let starts = self.backends.iter().filter_map(|(name, backend)| {
            let server = backend.as_mcp().filter(|server| server.is_program())?;
            Some(async move { (name.clone(), server.start().await.err()) })
        });
        join_all(starts).await.into_iter().collect()
    }
}

impl Shared {
    pub(super) fn condition(&self, url: &str, access: &ClusterAccess) -> Condition {
        let programs = self
            .failed_programs
            .borrow()
            .clone()
            .into_iter()
            .map(|name| format!("the MCP server of `{name}` cannot start"));
        let reload =
            self.is_reload_failing.borrow().then(|| "its changed configuration fails to load".to_owned());
        let active = Arc::clone(&self.active.borrow());
        let credentials = active.backends.iter().filter_map(|(name, backend)| {
            let fault =
                backend.as_http()?.credential_fault(active.config.upstreams[name].is_transparent())?;
            Some(format!("the credential of `{name}` {fault}"))
        });
        let expiry = active.certificate.as_ref().map(CertificateFacts::expiry);
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Condition {
            place: Reason::shortened(&format!("{url} on {}", host)),
            nodes: access.urls.iter().take(Condition::MAX_ITEMS).map(|url| Reason::shortened(url)).collect(),
            authorities: access.ca_file.as_deref().and_then(authorities).unwrap_or_default(),
            certificate_expires_at: expiry.map(|at| Timestamp::from_unix_ms(at.as_secs() * 1000)),
            faults: reload
                .into_iter()
                .chain(programs)
                .chain(credentials)
                .take(Condition::MAX_ITEMS)
                .map(|text| Reason::shortened(&text))
                .collect(),
            is_stopping: self.draining.is_cancelled(),
        }
    }

    /// Keeps the MCP servers of each configuration started, so that the first call need not wait and a fault shows at once.
    pub(super) async fn start_servers(&self) -> ! {
        let (mut configurations, mut is_new) = (self.active.subscribe(), true);
        loop {
            let active = Arc::clone(&configurations.borrow_and_update());
            let listings =
                active.config.upstreams.iter().filter(|_| is_new).filter_map(|(name, upstream)| {
                    Some(active.backends[name].as_mcp()?.tools(None, upstream, MAX_LIST_AGE))
                });
            tokio::join!(join_all(listings), async { self.note_programs(active.start_programs().await) });
            // The children of a configuration end when it is dropped.
            drop(active);
            is_new = tokio::time::timeout(RESTART_INTERVAL, configurations.changed()).await.is_ok();
        }
    }

    fn note_programs(&self, mut programs: BTreeMap<String, Option<String>>) {
        let before = self.failed_programs.borrow().clone();
        // The alert of an upstream that was removed must end.
        for upstream in before.iter().chain(programs.keys()) {
            let cause = programs.get(upstream).and_then(Option::as_ref);
            metrics::gauge!("ringfence_gateway_mcp_server_up", "upstream" => upstream.clone())
                .set(u8::from(cause.is_none()));
            if cause.is_some() && !before.contains(upstream) {
                tracing::error!(
                    upstream,
                    cause,
                    "the MCP server cannot start; check its command, its output above and the service's sandbox"
                );
            }
        }
        programs.retain(|_, cause| cause.is_some());
        self.failed_programs.send_replace(programs.into_keys().collect());
    }
}
