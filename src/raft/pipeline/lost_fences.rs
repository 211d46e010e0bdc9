//! The first commands of a sole voter, whose directory may lack entries that have issued fences.
use crate::{
    clock,
    raft::{adapter::types::Payload, background::blocking, shared::Shared},
};
use ringfence_core::{Command, Request};
use std::{
    io,
    sync::{PoisonError, atomic::Ordering},
};

/// Moves the fence counter ahead if this node has restarted as sole voter. It must precede every other command.
pub(super) async fn pass_lost_fences(shared: &Shared) -> io::Result<()> {
    if !shared.must_advance_fences.load(Ordering::Relaxed) {
        return Ok(());
    }
    let pending = || shared.truncated.lock().unwrap_or_else(PoisonError::into_inner);
    let truncated = pending().clone();

    // A truncated tail is known to be lost, and the skip also outdates the gateway's reads. Any restart can be from an
    // older copy, but most are not, so open reads stay valid.
    let request = if truncated.is_some() { Request::SkipFences } else { Request::AdvanceFences };
    let (can_apply, log_ms) = shared.replica.read(|state, _| {
        let is_known = truncated.is_some() || request.level() <= state.level();
        (state.identity().is_some() && is_known, state.log_ms())
    });
    if can_apply {
        let command = Command { log_ms, wall: clock::wall(), request };
        shared.raft.client_write(Payload(command.encode())).await.map_err(io::Error::other)?;
    }

    if let Some(truncated) = truncated {
        if can_apply {
            tracing::warn!(
                "the log had an incomplete tail and no peer has a copy; fencing tokens jump ahead"
            );
        }
        blocking(move || truncated.clear()).await??;
        *pending() = None;
    }
    shared.must_advance_fences.store(false, Ordering::Relaxed);
    Ok(())
}
