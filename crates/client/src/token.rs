//! The credential of a client, as the value of its `Authorization` header.
use crate::{
    call::{Call, PreparedRequest},
    error::Error,
};
use http::HeaderValue;
#[cfg(feature = "tls-no-provider")]
use {
    ringfence_connect::Watched,
    std::{io, path::Path, sync::Arc},
};

#[derive(Debug, Clone)]
pub(crate) enum Token {
    Fixed(HeaderValue),
    #[cfg(feature = "tls-no-provider")]
    File(Arc<Watched<HeaderValue>>),
}

fn bearer(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim())).ok()?;
    // Redacts the token from `Debug` output.
    value.set_sensitive(true);
    Some(value)
}

impl Token {
    pub(crate) fn fixed(token: &str) -> Option<Self> {
        bearer(token).map(Self::Fixed)
    }

    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn file(file: &Path) -> io::Result<Self> {
        // A file is empty for a moment while it is overwritten.
        let parse = |text: &str| {
            bearer(text)
                .filter(|_| !text.trim().is_empty())
                .ok_or_else(|| io::Error::other("expected a token on one line"))
        };
        Ok(Self::File(Arc::new(Watched::text(file, parse)?)))
    }

    pub(crate) fn header(&self) -> HeaderValue {
        match self {
            Self::Fixed(value) => value.clone(),
            #[cfg(feature = "tls-no-provider")]
            Self::File(watched) => HeaderValue::clone(&watched.get()),
        }
    }
}

/// A token, and the form of the grants that its calls ask for.
#[derive(Debug, Clone)]
pub(crate) struct Credential {
    pub(crate) token: Option<Token>,
    pub(crate) compact_grants: bool,
}

impl Credential {
    /// Encodes a call with this credential.
    pub(crate) fn prepare(&self, call: Call) -> Result<PreparedRequest, Error> {
        let mut request = call.outgoing(self.token.as_ref().map(Token::header).as_ref())?;
        if self.compact_grants {
            request.headers.append("prefer", HeaderValue::from_static("compact-grant"));
        }
        Ok(request)
    }
}
