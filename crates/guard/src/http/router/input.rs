//! The body extractors from which the guard takes a write's command.
use crate::http::{StrictJson, secret::digest_of};
use axum::Json;
use bytes::Bytes;
use serde::Serialize;

/// An extractor of the request's body.
///
/// The write's *command* identifies a retry, and approvers see it. For JSON and forms, it is the body as sent, so equal
/// requests have equal commands whatever the type does. Further actions and covered scopes are computed from the extracted
/// value, because the two can differ: serde also reads `[5000]` as `{"cents": 5000}`.
///
/// Approvers get a field with a name such as `password` only as an HMAC. Hide one with another name with
/// [`secret_digest`](crate::http::secret_digest).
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
    /// Whether the value is the body itself.
    #[doc(hidden)]
    const IS_UNPARSED: bool = false;

    /// Returns the extracted value. It is also the command, if the body is neither JSON nor a URL-encoded form.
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
    const IS_UNPARSED: bool = true;

    fn command(&self) -> impl Serialize {
        self
    }
}

/// The command is the digest of the bytes.
impl Input for Bytes {
    const IS_UNPARSED: bool = true;

    fn command(&self) -> impl Serialize {
        digest_of(self)
    }
}

impl<T: Input> Input for Option<T> {
    const IS_UNPARSED: bool = T::IS_UNPARSED;

    fn command(&self) -> impl Serialize {
        self.as_ref().map(T::command)
    }
}

/// The value is `null` if the extractor has rejected the body.
impl<T: Input, E> Input for Result<T, E> {
    const IS_UNPARSED: bool = T::IS_UNPARSED;

    fn command(&self) -> impl Serialize {
        self.as_ref().ok().map(T::command)
    }
}
