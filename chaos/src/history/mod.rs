//! The history of a test run, stored as JSON lines. It is the only input to the checkers.
//!
//! Times are microseconds since the run started, on the harness's monotonic clock. An operation is *invoked*
//! before its request is sent and *completed* after its response is read, so it takes effect between the two.
//! Without a response, it is [`Outcome::Unknown`] and may take effect at any time after its invocation.
mod event;
mod file;
mod intent;
mod recorder;

pub use event::{
    Entry, Event, FaultPhase, Header, Holding, Invocation, LeaseRequest, LedgerRow, Outcome, ProcessState,
    StoppedJob,
};
pub use file::{ReadError, read};
pub use intent::{Intent, IntentRequest};
pub use recorder::Recorder;

/// Parses a revision into its incarnation and log index.
#[must_use]
pub fn position(revision: &str) -> Option<(&str, u64)> {
    let (incarnation, index) = revision.rsplit_once('-')?;
    Some((incarnation, index.parse().ok()?))
}
