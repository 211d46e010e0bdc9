//! Computes the digest of the local state at each comparison entry.
use super::Digest;
use crate::raft::{adapter::state_machine::AppliedState, background::blocking, shared::Shared};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// Hashes each state submitted for comparison on a blocking thread. A state that arrives while another is
/// pending is skipped.
pub(crate) async fn follow(shared: Arc<Shared>) {
    loop {
        let content = shared.replica.comparison_slot().next().await;
        let index = content.position().index;
        // Also drop the state on the blocking thread, because freeing the last clone of a large state is
        // slow.
        let Ok(digest) = blocking(move || digest(&content)).await else { return };
        tracing::debug!(index, %digest, "the state's digest");
        shared.peer_status.record_digest(index, digest);
    }
}

fn digest(content: &AppliedState) -> Digest {
    // A snapshot may be encoded at the same time, so a second buffer would raise the node's peak memory.
    let mut hash = Sha256::new();
    content.state().encode_in_chunks(&mut |chunk| hash.update(chunk));
    Digest(hash.finalize().into())
}
