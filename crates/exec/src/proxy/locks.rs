//! The renewal of Terraform locks.
use super::Shared;
use ringfence_platform::{connection::Peer, process::Process};
use ringfence_protocol::{LeaseId, api::RenewLease};
use std::sync::Arc;
use tokio::time::sleep;

impl Shared {
    /// Renews a lock until it is released, while the process that took it runs.
    ///
    /// The command may be an agent that outlives a killed `tofu`. If the process is unknown, the command stands for it.
    pub(super) fn keep_lock(self: &Arc<Self>, lease: LeaseId, peer: Option<Peer>) {
        let owner = peer.and_then(Peer::process_id);
        let renewal = RenewLease::new(None);
        self.spawn(|shared| async move {
            loop {
                sleep(shared.options.lock_ttl / 4).await;
                match owner.map(Process::with_id) {
                    Some(Some(process)) if process.is_stopped() => continue,
                    Some(process) if process.is_none_or(|process| !process.is_alive()) => return,
                    Some(_) | None => {}
                }
                let renewed = shared.options.client.api().renew(lease, &renewal).await;
                if renewed.is_err_and(|error| error.problem().is_some_and(|problem| !problem.retryable)) {
                    return;
                }
            }
        });
    }
}
