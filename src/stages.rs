//! Latency histograms for each stage of a request.
//!
//! Together with `ringfence_log_fsync_seconds`, they break down request latency. The handles are looked up
//! once per process to keep the overhead low.
use crate::clock;
use metrics::{Histogram, describe_histogram, histogram};
use std::{sync::OnceLock, time::Instant};

const NAME: &str = "ringfence_stage_seconds";

/// A stage of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Parsing the request body.
    Decode,
    /// Waiting to be batched into a proposal.
    Queue,
    /// Replicating the proposal to a quorum and applying it.
    Log,
    /// Applying the log entry, measured on every node.
    Apply,
    /// Signing a grant or credential.
    Sign,
    /// Serializing the response as JSON.
    Encode,
}

impl Stage {
    const ALL: [Self; 6] = [Self::Decode, Self::Queue, Self::Log, Self::Apply, Self::Sign, Self::Encode];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Decode => "decode",
            Self::Queue => "queue",
            Self::Log => "log",
            Self::Apply => "apply",
            Self::Sign => "sign",
            Self::Encode => "encode",
        }
    }

    /// Runs `work` and records its duration for this stage.
    pub(crate) fn timed<T>(self, work: impl FnOnce() -> T) -> T {
        let started = clock::monotonic();
        let done = work();
        self.record_since(started);
        done
    }

    /// Records the time from `since` until now for this stage.
    pub(crate) fn record_since(self, since: Instant) {
        if let Some(histograms) = HISTOGRAMS.get() {
            histograms[self as usize].record(clock::since(since).as_secs_f64());
        }
    }
}

static HISTOGRAMS: OnceLock<[Histogram; 6]> = OnceLock::new();

/// Registers the histograms. No samples are recorded before this call.
pub(crate) fn describe() {
    describe_histogram!(
        NAME,
        "Request latency in seconds, by stage: decode, queue, log (includes apply), apply, sign or \
         encode."
    );
    HISTOGRAMS.get_or_init(|| Stage::ALL.map(|stage| histogram!(NAME, "stage" => stage.as_str())));
}
