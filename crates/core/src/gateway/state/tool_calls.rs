//! The calls of an MCP read tool that a gateway repeats before a write, to find changes that have bypassed it.
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::gateway::{MAX_REPEATED_CALLS, ToolResult};
use serde::{Deserialize, Serialize};

/// The size of a call without its text. It is a constant, because every build must evict the same bases.
const CALL_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ToolCall {
    /// See [`ToolResult::call`].
    pub(crate) text: Arc<str>,
    /// The digest of the result that the run knows.
    pub(crate) digest: u64,
    /// Orders the calls of all tools of one run.
    pub(crate) serial: u64,
}

impl ToolCall {
    /// Returns the digest of this call's result among `results`.
    pub(crate) fn digest_in(&self, results: &[ToolResult]) -> Option<u64> {
        results.iter().find(|result| *result.call == *self.text).map(|result| result.digest)
    }

    pub(crate) fn differs_from(&self, results: &[ToolResult]) -> bool {
        self.digest_in(results).is_some_and(|digest| digest != self.digest)
    }
}

/// The latest different calls of one tool for one object, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ToolCalls(Vec<ToolCall>);

impl ToolCalls {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &ToolCall> {
        self.0.iter()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.iter().map(|call| CALL_BYTES + call.text.len()).sum()
    }

    /// Returns the calls after a read. With `keeps_result`, the run may still write from an earlier result of it.
    pub(crate) fn after_read(&self, read: &ToolResult, serial: u64, keeps_result: bool) -> Self {
        let earlier = self.iter().find(|call| *call.text == *read.call).filter(|_| keeps_result);
        let digest = earlier.map_or(read.digest, |call| call.digest);

        let mut calls: Vec<_> = self.iter().filter(|call| *call.text != *read.call).cloned().collect();
        calls.push(ToolCall { text: read.call.as_str().into(), digest, serial });
        Self(calls.split_off(calls.len().saturating_sub(MAX_REPEATED_CALLS)))
    }

    /// Returns the calls that the gateway has repeated after the run's own write. That may have changed any other.
    pub(crate) fn after_write(&self, results: &[ToolResult]) -> Self {
        let repeated = |call: &ToolCall| Some(ToolCall { digest: call.digest_in(results)?, ..call.clone() });
        Self(self.iter().filter_map(repeated).collect())
    }
}
