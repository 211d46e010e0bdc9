//! The explanations that the state and the audit journal store.
use super::{Detail, Refusal, Violation};
use crate::{Timestamp, problem::EndReason};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// The reason that an operation did not start, has an unknown outcome, or still blocks others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A write was rejected. [`Self::of`] builds this variant, so that it holds no sentence.
    #[non_exhaustive]
    Rejected {
        /// The rejection, with an empty detail.
        refusal: Refusal,
        /// The detail, if it had a type.
        violation: Option<Violation>,
    },
    /// The resource no longer has the version in the request.
    VersionChanged,
    /// The gateway's keepalives for a waiting write ended.
    GatewayStoppedWaiting,
    /// The only attempt had no effect.
    NoEffect,
    /// The upstream responded with this inconclusive status, or not at all.
    Inconclusive(Option<u16>),
    /// The gateway reported nothing in time.
    NoReport,
    /// The lease of a running operation ended.
    LeaseEnded(EndReason),
    /// A resend succeeded, and an earlier send may land until this time, or until the operation is resolved.
    CopyMayLand(Option<Timestamp>),
}

impl Cause {
    /// Returns the part of a rejection that every build agrees on. A [`Detail::Text`] is left out.
    #[must_use]
    pub fn of(mut refusal: Refusal) -> Self {
        let detail = refusal.detail_mut().map(|detail| core::mem::replace(detail, String::new().into()));
        let violation = if let Some(Detail::Typed(violation)) = detail { Some(*violation) } else { None };
        Self::Rejected { refusal, violation }
    }
}

impl Refusal {
    /// Reverses [`Cause::of`]. The error code stands in for a detail that was left out.
    #[must_use]
    pub fn with_violation(&self, violation: Option<&Violation>) -> Self {
        let mut refusal = self.clone();
        if let Some(detail) = refusal.detail_mut() {
            *detail = violation.cloned().map_or_else(|| self.code().as_str().into(), Detail::from);
        }
        refusal
    }
}
