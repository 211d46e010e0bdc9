//! The debug log of the cluster's verdict on a write.
//!
//! The cluster does not report why a write has passed. The gateway infers that from the step that started the write,
//! so the cases here must follow those of `State::check_write` in the core.
use ringfence_client::Error;
use ringfence_protocol::gateway::{CheckStatus, GatewayStatus, GatewayWrite, ObjectState, ReadCheck};
use tracing::debug;

/// Logs why a transparent write has passed, if this step has started it.
pub(super) fn log_pass(write: &GatewayWrite, status: &GatewayStatus) {
    if status.fence.is_some() && write.withdrawal.is_none() {
        debug!("the write passed: {}", pass_reason(write, status));
    }
}

/// Logs why a request to the cluster has failed. The error's detail is left out, because it can name fields.
pub(super) fn log_cluster_error(error: &Error) {
    match error.code() {
        Some(code) if !error.may_have_happened() => debug!(%code, "the write was rejected"),
        Some(_) | None => debug!("the write is not sent: the cluster returned no verdict"),
    }
}

fn pass_reason(write: &GatewayWrite, status: &GatewayStatus) -> &'static str {
    if write.rules.read_check == ReadCheck::Off {
        return "its route is not checked";
    }
    if write.check.as_ref().is_some_and(|rules| rules.kind.is_conditional()) {
        return "the client's own condition protects it";
    }

    // A first send gets its pin from the inspection in its own step, so any other pin is that of an earlier send.
    let is_pinned = matches!(status.check, Some(CheckStatus::Started { pin: Some(_), .. }));
    let supplies_pin = write.inspection.as_ref().is_some_and(|inspection| inspection.pin.is_some());
    if is_pinned && !supplies_pin {
        return "it is a resend bound to the first send's pin";
    }

    // The cluster records its findings only for the first send, so a resend repeats that send's warning.
    let findings = status.operation.as_ref().and_then(|operation| operation.check.as_deref());
    if findings.is_some_and(|findings| findings.unseen_change.is_some()) {
        return "it overwrites an unseen change, because `unseen_changes` is set to warn";
    }

    let Some(inspection) = &write.inspection else {
        return "no inspection was needed and no other run's write conflicts";
    };
    if inspection.version.is_none() {
        return "the stated objects show no conflicting change";
    }

    let unknown = inspection.objects.iter().filter(|object| object.state == ObjectState::Unknown).count();
    if unknown == inspection.objects.len() {
        "the object could not be read, so only gateway writes were compared"
    } else if unknown > 0 {
        "some objects could not be read, so only gateway writes were compared for those"
    } else {
        "the inspected objects show no conflicting change"
    }
}
