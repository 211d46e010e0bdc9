//! Aliases that keep code written for 0.1.0 compiling.
//!
//! Enums are re-exported, because their variants cannot be imported through a type alias.

/// The 0.1.0 name of [`WriteResponse`](super::WriteResponse).
#[deprecated(note = "use `WriteResponse`")]
pub type Answer = super::WriteResponse;
/// The 0.1.0 name of [`EffectOutcome`](super::EffectOutcome).
#[deprecated(note = "use `EffectOutcome`")]
pub use super::EffectOutcome as Ended;
/// The 0.1.0 name of [`RetentionConfig`](super::RetentionConfig).
#[deprecated(note = "use `RetentionConfig`")]
pub type Keeping = super::RetentionConfig;
/// The 0.1.0 name of [`StoredResponse`](super::StoredResponse).
#[deprecated(note = "use `StoredResponse`")]
pub use super::StoredResponse as Kept;
/// The 0.1.0 name of [`MissingPrecondition`](super::MissingPrecondition).
#[deprecated(note = "use `MissingPrecondition`")]
pub type Lack = super::MissingPrecondition;
/// The 0.1.0 name of [`KnownIncarnation`](super::KnownIncarnation).
#[deprecated(note = "use `KnownIncarnation`")]
pub type Life = super::KnownIncarnation;
/// The 0.1.0 name of [`StaleCause`](super::StaleCause).
#[deprecated(note = "use `StaleCause`")]
pub use super::StaleCause as Newer;
/// The 0.1.0 name of [`ExternalEffect`](super::ExternalEffect).
#[deprecated(note = "use `ExternalEffect`")]
pub type Outside = super::ExternalEffect;
/// The 0.1.0 name of [`FenceState`](super::FenceState).
#[deprecated(note = "use `FenceState`")]
pub type Seen = super::FenceState;
/// The 0.1.0 name of [`ScopeMarks`](super::ScopeMarks).
#[deprecated(note = "use `ScopeMarks`")]
pub type SeenEntry = super::ScopeMarks;
/// The 0.1.0 name of [`MissingVersion`](super::MissingVersion).
#[deprecated(note = "use `MissingVersion`")]
pub use super::MissingVersion as VersionLack;

/// The 0.1.0 path of [`crate::verify::keys`].
#[deprecated(note = "use `verify::keys`")]
pub mod keys {
    pub use crate::verify::keys::*;
}

/// The 0.1.0 path of [`crate::verify::online`].
#[deprecated(note = "use `verify::online`")]
pub mod online {
    pub use crate::verify::online::*;
    /// The 0.1.0 name of [`VerifyFuture`].
    #[deprecated(note = "use `VerifyFuture`")]
    pub type Asking<'a> = VerifyFuture<'a>;
    /// The 0.1.0 name of [`OutagePolicy`].
    #[deprecated(note = "use `OutagePolicy`")]
    pub use self::OutagePolicy as WhenDown;
    /// The 0.1.0 name of [`VerifyError`].
    #[deprecated(note = "use `VerifyError`")]
    pub use self::VerifyError as Doubt;
}

/// The 0.1.0 path of [`crate::effects::outbox`].
#[deprecated(note = "use `effects::outbox`")]
pub mod outbox {
    pub use crate::effects::outbox::*;
    /// The 0.1.0 name of [`OutboxMessage`].
    #[deprecated(note = "use `OutboxMessage`")]
    pub type Letter = OutboxMessage;
    /// The 0.1.0 name of [`PendingMessage`].
    #[deprecated(note = "use `PendingMessage`")]
    pub type Waiting = PendingMessage;
}

/// The 0.1.0 path of [`crate::effects::external`].
#[deprecated(note = "use `effects::external`")]
pub mod outside {
    /// The 0.1.0 name of [`EffectOutcome`].
    #[deprecated(note = "use `EffectOutcome`")]
    pub use self::EffectOutcome as Ended;
    pub use crate::effects::external::*;
    /// The 0.1.0 name of [`ExternalEffect`].
    #[deprecated(note = "use `ExternalEffect`")]
    pub type Outside = ExternalEffect;
}

/// The 0.1.0 path of [`crate::idempotency::key`].
#[deprecated(note = "use `idempotency::key`")]
pub mod key {
    pub use crate::idempotency::key::*;
}

/// The 0.1.0 path of [`crate::idempotency::response`].
#[deprecated(note = "use `idempotency::response`")]
pub mod answer {
    pub use crate::idempotency::response::*;
    /// The 0.1.0 name of [`WriteResponse`].
    #[deprecated(note = "use `WriteResponse`")]
    pub type Answer = WriteResponse;
}

impl super::Guard {
    /// The 0.1.0 name of [`Self::with_retention`].
    #[deprecated(note = "use `with_retention`")]
    #[must_use]
    pub const fn with_keeping(self, retention: super::RetentionConfig) -> Self {
        self.with_retention(retention)
    }

    /// The 0.1.0 name of [`Self::retention`].
    #[deprecated(note = "use `retention`")]
    #[must_use]
    pub const fn keeping(&self) -> super::RetentionConfig {
        self.retention()
    }
}

impl super::Expiry {
    /// The 0.1.0 name of [`Self::has_expired`].
    #[deprecated(note = "use `has_expired`")]
    #[must_use]
    pub const fn is_over(self, exp: u64, now_unix_ms: u64) -> bool {
        self.has_expired(exp, now_unix_ms)
    }
}

impl<S: super::Transaction> super::Write<S> {
    /// The 0.1.0 name of [`Self::set_current_version`].
    #[deprecated(note = "use `set_current_version`")]
    pub const fn saw(&mut self, version: Option<super::Version>) {
        self.set_current_version(version);
    }
}
