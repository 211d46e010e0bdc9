//! The failure of one request to one node.
use std::error::Error;

/// Error for a request that got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The request was not sent and had no effect.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request may have arrived and taken effect.
    #[error("no response: {0}")]
    NoAnswer(String),
}

/// Formats an error with its causes, such as "client error (Connect): tcp connect error: connection refused".
pub(super) fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
