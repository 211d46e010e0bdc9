//! What an error proves about a write and its idempotency key.
//!
//! The Rust client uses these rules directly. `tests/proof_tables.rs` generates the tables of the other clients from them.

/// The effect of the request that has got an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It has had none.
    None,
    /// It has had none, but another send of it may have caused the error, such as a proxy's retry.
    NoneIfOnlyCopy,
    /// It may have taken effect, or may still do so.
    Unknown,
    /// Another request has used the key, and the error's `state` is that of the other.
    ByState,
}

/// The meaning of a [`Proof`] for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent column of the table")]
pub struct Rule {
    /// The effect of this send of the write.
    pub effect: Effect,
    /// Whether the error also holds for the earlier sends. If not, the retry of a lost write keeps its key.
    pub covers_earlier: bool,
    /// Whether the retry keeps the key even if there is no earlier send.
    pub keeps_key: bool,
    /// Whether the error stands for a response that a resend can get.
    pub is_lost: bool,
    /// Whether a client that may wait for the gateway resends the request.
    pub is_waitable: bool,
}

/// What an error proves about a write. If in doubt, choose [`Self::Inconclusive`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// No send has taken effect, because the target has looked up the key, or rejects every such request.
    Rejected,
    /// No send has taken effect, and the write can continue under its key.
    Pending,
    /// This send was rejected, perhaps before the target has looked up the key.
    NotAdmitted,
    /// Like [`Self::Unavailable`], for a cause that usually ends soon.
    Deferred,
    /// This send was not executed, but an operation may already have its key.
    Unavailable,
    /// This send was rolled back, perhaps because another holds its locks.
    Busy,
    /// A send, or another write of the resource, is being executed.
    InProgress,
    /// The outcome is unknown, and a resend can show it.
    Lost,
    /// The outcome is unknown.
    Inconclusive,
    /// The target has recorded that the outcome is unknown.
    Unresolved,
    /// The request has ended, in the way that a form does after either outcome.
    Redirected,
    /// The key belongs to an earlier request.
    KeyUsed,
}

impl Proof {
    /// Returns the proof of a status of 300 or above that comes without a code, as from a proxy or a handler.
    #[must_use]
    pub const fn of_status(status: u16) -> Self {
        match status {
            302 | 303 => Self::Redirected,
            // The caller can follow these with the same request.
            307 | 308 => Self::Unavailable,
            502..=504 => Self::Lost,
            // A proxy can give up on a request that the service still executes.
            408 | 499.. => Self::Inconclusive,
            // A proxy or a login can send these without asking the guard.
            ..=399 | 401 | 403 | 404 | 407 | 409 | 421 | 425 | 429 | 431 => Self::NotAdmitted,
            _ => Self::Rejected,
        }
    }

    /// Returns its meaning for a client.
    #[must_use]
    pub const fn rule(self) -> Rule {
        let effect = match self {
            Self::Rejected | Self::Pending | Self::NotAdmitted | Self::Deferred | Self::Unavailable => {
                Effect::None
            }
            Self::Busy => Effect::NoneIfOnlyCopy,
            Self::InProgress | Self::Lost | Self::Inconclusive | Self::Unresolved | Self::Redirected => {
                Effect::Unknown
            }
            Self::KeyUsed => Effect::ByState,
        };
        Rule {
            effect,
            covers_earlier: matches!(
                self,
                Self::Rejected | Self::Pending | Self::Unresolved | Self::Redirected | Self::KeyUsed
            ),
            keeps_key: !matches!(
                self,
                Self::Rejected | Self::NotAdmitted | Self::Busy | Self::Redirected | Self::KeyUsed
            ),
            is_lost: matches!(self, Self::InProgress | Self::Lost),
            is_waitable: matches!(self, Self::Pending | Self::Deferred | Self::InProgress),
        }
    }
}
