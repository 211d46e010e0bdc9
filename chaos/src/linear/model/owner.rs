//! Model of an exclusive resource's holder and fence.
//!
//! **Mapping leases to operations.** Each acquire request has a unique number. A request and its retries form
//! one operation, from the first call to the last response. Rejected requests have no effect and are omitted.
//! A possible expiry is an [`OwnerCall::End`] without a response, invoked at the earliest time the lease may
//! expire.
use super::Model;
use std::{hash::Hash, marker::PhantomData};

/// An exclusive resource that is initially free. `R` identifies runs.
#[derive(Debug, Clone, Copy, Default)]
pub struct Owner<R>(PhantomData<R>);

/// The holder returned by a read.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Ownership<R> {
    /// The run.
    pub run: R,
    /// The lease's fence.
    pub fence: u64,
}

/// A request to the owner model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnerCall<R> {
    /// Reads the current holder.
    Read,
    /// Acquires a lease for a run.
    Acquire {
        /// Unique number of this request.
        request: u64,
        /// The run.
        run: R,
    },
    /// Ends the lease acquired by a request.
    End {
        /// The request.
        request: u64,
    },
}

/// A response from the owner model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnerResponse<R> {
    /// The holder returned by a read, if any.
    Held(Option<Ownership<R>>),
    /// The lease was granted, with this fence.
    Granted(u64),
    /// The lease was held, and this call ended it.
    Ended,
}

/// State of the owner model.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OwnerState<R> {
    holder: Option<Holder<R>>,
    /// The highest fence known to have been issued.
    newest: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Holder<R> {
    request: u64,
    run: R,
    /// The fence, or `None` until a response reveals it.
    fence: Option<u64>,
}

impl<R: Clone + Eq + Hash> OwnerState<R> {
    fn acquire(&self, request: u64, run: &R, fence: Option<u64>) -> Option<Self> {
        let grows = fence.is_none_or(|fence| fence > self.newest);
        let holder = Holder { request, run: run.clone(), fence };
        (self.holder.is_none() && grows)
            .then(|| Self { holder: Some(holder), newest: fence.unwrap_or(self.newest) })
    }

    fn end(&self, request: u64) -> Option<Self> {
        let held = self.holder.as_ref().is_some_and(|holder| holder.request == request);
        held.then_some(Self { holder: None, newest: self.newest })
    }

    /// Validates a read. The first observation of an unknown fence fixes its value for later operations.
    fn read(&self, seen: Option<&Ownership<R>>) -> Option<Self> {
        match (&self.holder, seen) {
            (None, None) => Some(self.clone()),
            (Some(holder), Some(seen)) if holder.run == seen.run => match holder.fence {
                Some(fence) => (fence == seen.fence).then(|| self.clone()),
                None => (seen.fence > self.newest).then(|| Self {
                    holder: Some(Holder { fence: Some(seen.fence), ..holder.clone() }),
                    newest: seen.fence,
                }),
            },
            (Some(_), _) | (None, Some(_)) => None,
        }
    }
}

impl<R: Clone + Eq + Hash> Model for Owner<R> {
    type Call = OwnerCall<R>;
    type Response = OwnerResponse<R>;
    type State = OwnerState<R>;

    fn initial(&self) -> Self::State {
        OwnerState { holder: None, newest: 0 }
    }

    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        response: Option<&Self::Response>,
    ) -> Option<Self::State> {
        match (call, response) {
            (OwnerCall::Read, None) => Some(state.clone()),
            (OwnerCall::Read, Some(OwnerResponse::Held(seen))) => state.read(seen.as_ref()),
            (OwnerCall::Acquire { request, run }, None) => state.acquire(*request, run, None),
            (OwnerCall::Acquire { request, run }, Some(OwnerResponse::Granted(fence))) => {
                state.acquire(*request, run, Some(*fence))
            }
            (OwnerCall::End { request }, None | Some(OwnerResponse::Ended)) => state.end(*request),
            (OwnerCall::Read | OwnerCall::Acquire { .. } | OwnerCall::End { .. }, Some(_)) => None,
        }
    }
}
