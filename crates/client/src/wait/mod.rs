//! Requests that wait in the queue for a write set.
//!
//! A request is queued with an immediate response, and keeps its position through the [batched polls](poller) of its
//! credential. A blocking request would be granted even if this process were suspended, and would then block the write
//! set for a whole TTL. If the position is lost, the client asks again for the time that is left.
mod credit;
mod job;
mod lease;
mod poller;
mod waiter;

pub(crate) use lease::Acquired;
