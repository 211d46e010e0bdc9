//! Transparent huge pages, which are used only once the node is under load.
//!
//! The allocator asks for them, and each one that it touches occupies 2 MiB. That wastes memory on an idle node.
use crate::raft::Consensus;
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// Number of log entries per second from which a node counts as loaded.
const LOADED_FROM: u64 = 1000;

/// Whether [`defer_huge_pages`] has disabled them. If the parent process did, they stay disabled.
static DEFERRED: AtomicBool = AtomicBool::new(false);

/// Disables huge pages until a node in this process is under load. Child processes inherit the setting.
pub(crate) fn defer_huge_pages() {
    DEFERRED.store(ringfence_platform::set_huge_pages(false).unwrap_or(false), Ordering::Relaxed);
}

/// Enables deferred huge pages as soon as the node is under load.
pub(super) async fn enable_under_load(consensus: Consensus) {
    let applied = || consensus.read(|_, index| index);
    while DEFERRED.load(Ordering::Relaxed) {
        let before = applied();
        tokio::time::sleep(Duration::from_secs(1)).await;
        if applied().saturating_sub(before) >= LOADED_FROM {
            ringfence_platform::set_huge_pages(true).ok();
            return;
        }
    }
}
