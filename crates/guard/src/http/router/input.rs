//! The body extractors from which the guard takes a write's command.
use crate::http::{StrictJson, secret::digest_of};
use axum::Json;
use bytes::Bytes;
use serde::Serialize;

/// An extractor of the request's body, whose value is the write's *command*.
///
/// The command identifies a retry, approvers see it, and further actions are computed from it. It is the extracted value
/// and not the raw body, because the two can differ: serde also reads `[5000]` as `{"cents": 5000}`.
///
/// **The command must have everything that the handler uses.** An approval does not cover a field with
/// `skip_serializing`, so hide a field with [`secret_digest`](crate::http::secret_digest) instead.
///
/// `Form` needs the feature `form`. For an extractor of your own, return the value that it has validated:
///
/// ```
/// # use ringfence_guard::http::Input;
/// # use serde::Serialize;
/// struct Validated<T>(T);
///
/// impl<T: Serialize> Input for Validated<T> {
///     fn command(&self) -> impl Serialize {
///         &self.0
///     }
/// }
/// ```
pub trait Input {
    /// Returns the command.
    fn command(&self) -> impl Serialize;
}

impl<T: Serialize> Input for Json<T> {
    fn command(&self) -> impl Serialize {
        &self.0
    }
}

impl<T: Serialize> Input for StrictJson<T> {
    fn command(&self) -> impl Serialize {
        &self.0
    }
}

#[cfg(feature = "form")]
impl<T: Serialize> Input for axum::Form<T> {
    fn command(&self) -> impl Serialize {
        &self.0
    }
}

impl Input for String {
    fn command(&self) -> impl Serialize {
        self
    }
}

/// The command is the digest of the bytes.
impl Input for Bytes {
    fn command(&self) -> impl Serialize {
        digest_of(self)
    }
}

impl<T: Input> Input for Option<T> {
    fn command(&self) -> impl Serialize {
        self.as_ref().map(T::command)
    }
}

/// The command is `null` if the extractor has rejected the body.
impl<T: Input, E> Input for Result<T, E> {
    fn command(&self) -> impl Serialize {
        self.as_ref().ok().map(T::command)
    }
}
