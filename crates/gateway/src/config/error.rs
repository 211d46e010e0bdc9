//! Errors in the configuration and in the files that it names.
use std::{borrow::Cow, io, path::PathBuf};

/// The reason that a configuration cannot be used. The message names the key to correct.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] io::Error),
    /// The file is not valid TOML, or a key is unknown or has the wrong type.
    // The line itself is not quoted, in case someone wrote a secret into it.
    #[error("line {line}: {message}")]
    Syntax {
        /// The line number, starting at 1.
        line: usize,
        /// The parser's message.
        message: String,
    },
    /// A value breaks the stated rule.
    #[error("{0}")]
    Invalid(Cow<'static, str>),
    /// A secret cannot be read.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The error is in the named file, upstream, route or key.
    #[error("{0}: {1}")]
    Within(String, Box<Self>),
}

impl ConfigError {
    pub(crate) fn invalid(rule: impl Into<Cow<'static, str>>) -> Self {
        Self::Invalid(rule.into())
    }

    pub(crate) fn within(self, location: impl std::fmt::Display) -> Self {
        Self::Within(location.to_string(), Box::new(self))
    }
}

/// The reason that a file does not yield a secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file cannot be read.
    #[error("failed to read {}: {}", .0.display(), .1)]
    Unreadable(PathBuf, io::Error),
    /// The file is empty or too long.
    #[error("{} must contain a secret of at most 16 KiB", .0.display())]
    Length(PathBuf),
}
