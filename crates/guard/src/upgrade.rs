//! Work that an earlier release may have left open.
use ringfence_protocol::OperationId;
use std::num::NonZeroU64;

/// Whether a key has the form `OPERATION.STEP.undo`, under which a saga undoes one of its writes.
///
/// Such a write is rejected. Its approval names no version, and is only valid if the step has taken effect and nobody
/// else has written since. The guard does not check that, so the approval must not count as an ordinary one.
pub(crate) fn is_compensation(key: &str) -> bool {
    let Some((operation, step)) = key.strip_suffix(".undo").and_then(|rest| rest.split_once('.')) else {
        return false;
    };
    operation.parse::<OperationId>().is_ok() && step.parse::<NonZeroU64>().is_ok()
}
