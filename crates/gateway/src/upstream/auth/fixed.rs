//! Schemes that send the content of a file in a header.
use super::{Credential, Scheme, UpstreamError, read_masked};
use crate::{
    config::auth::{Basic, Bearer, Header},
    mask::Secrets,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::future::BoxFuture;

impl Scheme for Bearer {
    fn credential<'a>(&'a self, secrets: &'a Secrets) -> BoxFuture<'a, Result<Credential, UpstreamError>> {
        Box::pin(async move {
            Credential::header(
                "authorization",
                format!("Bearer {}", read_masked(&self.secret_file, secrets)?),
            )
        })
    }
}

impl Scheme for Basic {
    fn credential<'a>(&'a self, secrets: &'a Secrets) -> BoxFuture<'a, Result<Credential, UpstreamError>> {
        Box::pin(async move {
            let pair = format!("{}:{}", self.username, read_masked(&self.secret_file, secrets)?);
            let encoded = BASE64_STANDARD.encode(pair);
            secrets.add(&encoded);
            Credential::header("authorization", format!("Basic {encoded}"))
        })
    }
}

impl Scheme for Header {
    fn credential<'a>(&'a self, secrets: &'a Secrets) -> BoxFuture<'a, Result<Credential, UpstreamError>> {
        Box::pin(async move {
            Credential::header(
                &self.name,
                format!("{}{}", self.prefix, read_masked(&self.secret_file, secrets)?),
            )
        })
    }
}
