//! Authentication to HTTP upstreams, with one [`Scheme`] per `auth.type`.
mod aws;
mod fixed;
mod kubeconfig;
mod oauth2;
mod plugin;
pub(crate) mod program;

use super::error::UpstreamError;
use crate::{
    config::{Auth, ConfigError, read_secret},
    mask::Secrets,
};
use futures_util::future::BoxFuture;
use http::{HeaderName, HeaderValue, Request};
use std::path::Path;

/// The connections to a token endpoint.
pub(super) type Pool = ringfence_connect::HttpClient;

/// A way to obtain an upstream's credential.
pub(super) trait Scheme: Send + Sync {
    /// Returns the credential for one call, and adds everything in it that is secret to `secrets`.
    fn credential<'a>(&'a self, secrets: &'a Secrets) -> BoxFuture<'a, Result<Credential, UpstreamError>>;

    /// Whether the next credential has to be requested from a server.
    fn needs_request(&self) -> bool {
        false
    }

    /// Whether the last try to renew the credential has failed, or is overdue.
    fn is_failing(&self) -> bool {
        false
    }

    /// Reports that the upstream has rejected the credential.
    fn invalidate(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// Returns the configured scheme, or `None` if requests carry no credential.
pub(super) fn scheme(auth: &Auth, url: &str, pool: &Pool) -> Result<Option<Box<dyn Scheme>>, ConfigError> {
    Ok(Some(match auth.clone() {
        Auth::Bearer(bearer) => Box::new(bearer),
        Auth::Basic(basic) => Box::new(basic),
        Auth::Header(header) => Box::new(header),
        Auth::Oauth2(settings) => Box::new(oauth2::ClientCredentials::new(settings, pool.clone())),
        Auth::AwsSigv4(settings) => aws::scheme(settings),
        Auth::Kubeconfig(settings) => kubeconfig::scheme(settings.load(url)?),
        Auth::SshKey(_) => return Ok(None),
    }))
}

/// The means to authenticate requests without further I/O.
#[derive(Clone)]
pub(super) enum Credential {
    None,
    Header(HeaderName, HeaderValue),
    Aws(aws::Signer),
}

impl Credential {
    fn header(name: &str, value: String) -> Result<Self, UpstreamError> {
        let mut value = HeaderValue::try_from(value).map_err(|_| UpstreamError::SecretNotOneLine)?;
        value.set_sensitive(true);
        Ok(Self::Header(name.parse().map_err(http::Error::from)?, value))
    }

    /// `sha256` returns the hash of the body.
    pub(super) fn apply(
        &self,
        request: &mut Request<()>,
        sha256: impl FnOnce() -> String,
    ) -> Result<(), UpstreamError> {
        match self {
            Self::None => {}
            Self::Header(name, value) => drop(request.headers_mut().insert(name, value.clone())),
            Self::Aws(signer) => signer.sign(request, sha256())?,
        }
        Ok(())
    }
}

/// Reads a secret, and masks it from now on.
fn read_masked(file: &Path, secrets: &Secrets) -> Result<String, UpstreamError> {
    Ok(read_secret(file).inspect(|secret| secrets.add(secret))?)
}
