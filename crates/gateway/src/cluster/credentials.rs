//! The run credentials that the cluster has recently accepted.
//!
//! In transparent mode, the gateway spools a body and connects to the upstream before its first request to the cluster.
//! This keeps a caller without a credential from causing either. It authorizes nothing.
use super::{Cluster, rejection};
use ringfence_protocol::{ErrorCode, Problem, RunId, Scope, gateway::GatewayWait};
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

const MAX_CREDENTIALS: usize = 10_000;
const RETENTION: Duration = Duration::from_secs(60);

/// The run of an accepted credential.
#[derive(Clone)]
pub(crate) struct KnownRun {
    pub(crate) id: RunId,
    pub(crate) allow: Option<Arc<[Scope]>>,
}

#[derive(Default)]
pub(crate) struct KnownCredentials(Mutex<BTreeMap<[u8; 32], (Instant, KnownRun)>>);

impl KnownCredentials {
    /// Returns the run of the credential.
    pub(crate) async fn check(&self, cluster: &Cluster<'_>) -> Result<KnownRun, Problem> {
        let known = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let hash: [u8; 32] = Sha256::digest(cluster.credential).into();
        if let Some((_, run)) = known().get(&hash).filter(|(expires, _)| Instant::now() < *expires) {
            return Ok(run.clone());
        }
        let request = GatewayWait { operation: None, request: 0, identity: None, wait_ms: 0 };
        let status = cluster.wait(&request).await.map_err(|error| rejection(&error))?;
        let id =
            status.run.ok_or_else(|| Problem::new(ErrorCode::Internal, "the cluster returned no run"))?;
        let run = KnownRun { id, allow: status.allow.map(Into::into) };
        let mut known = known();
        if known.len() >= MAX_CREDENTIALS {
            known.clear();
        }
        known.insert(hash, (Instant::now() + RETENTION, run.clone()));
        Ok(run)
    }
}
