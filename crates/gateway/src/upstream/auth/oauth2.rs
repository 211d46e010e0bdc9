//! The OAuth 2.0 client credentials grant.
use super::{Credential, Pool, Scheme, UpstreamError, read_masked};
use crate::{
    config::auth::{MAX_SECRET_BYTES, Oauth2},
    mask::Secrets,
};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use oauth2::{
    AuthType, ClientId, ClientSecret, RequestTokenError, Scope, TokenResponse, TokenUrl, basic::BasicClient,
};
use std::{io, time::Duration};
use tokio::{sync::Mutex, time::Instant};

const DEFAULT_TOKEN_LIFETIME: Duration = Duration::from_secs(300);

pub(super) struct ClientCredentials {
    settings: Oauth2,
    endpoint: TokenEndpoint,
    cached: Mutex<Option<AccessToken>>,
}

struct AccessToken {
    secret: String,
    requested_at: Instant,
    reuse_for: Duration,
}

impl AccessToken {
    fn is_fresh(&self) -> bool {
        self.requested_at.elapsed() < self.reuse_for
    }
}

impl ClientCredentials {
    pub(super) fn new(settings: Oauth2, pool: Pool) -> Self {
        Self { settings, endpoint: TokenEndpoint(pool), cached: Mutex::default() }
    }

    async fn request_token(&self, secrets: &Secrets) -> Result<AccessToken, UpstreamError> {
        let Oauth2 { token_url, client_id, secret_file, scopes, audience, secret_in_body } = &self.settings;
        let client = BasicClient::new(ClientId::new(client_id.clone()))
            .set_client_secret(ClientSecret::new(read_masked(secret_file, secrets)?))
            .set_token_uri(TokenUrl::new(token_url.clone())?)
            .set_auth_type(if *secret_in_body { AuthType::RequestBody } else { AuthType::BasicAuth });
        let request = client.exchange_client_credentials().add_scopes(scopes.iter().cloned().map(Scope::new));
        let request =
            audience.iter().fold(request, |request, audience| request.add_extra_param("audience", audience));
        let requested_at = Instant::now();
        let response = request.request_async(&self.endpoint).await.map_err(|error| match error {
            RequestTokenError::ServerResponse(response) => {
                UpstreamError::TokenRejected(response.error().to_string())
            }
            RequestTokenError::Request(error) => UpstreamError::TokenEndpoint(error),
            RequestTokenError::Parse(..) | RequestTokenError::Other(_) => UpstreamError::TokenMalformed,
        })?;
        let reuse_for = response.expires_in().unwrap_or(DEFAULT_TOKEN_LIFETIME) / 2;
        Ok(AccessToken { secret: response.access_token().secret().clone(), requested_at, reuse_for })
    }
}

impl Scheme for ClientCredentials {
    fn credential<'a>(&'a self, secrets: &'a Secrets) -> BoxFuture<'a, Result<Credential, UpstreamError>> {
        Box::pin(async move {
            // Held during the refresh, so that concurrent requests share one.
            let mut cached = self.cached.lock().await;
            let token = match cached.take().filter(AccessToken::is_fresh) {
                Some(token) => token,
                None => self.request_token(secrets).await?,
            };
            secrets.add(&token.secret);
            Credential::header("authorization", format!("Bearer {}", cached.insert(token).secret))
        })
    }

    fn needs_request(&self) -> bool {
        !self.cached.try_lock().is_ok_and(|cached| cached.as_ref().is_some_and(AccessToken::is_fresh))
    }

    fn invalidate(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { *self.cached.lock().await = None })
    }
}

struct TokenEndpoint(Pool);

impl<'a> oauth2::AsyncHttpClient<'a> for TokenEndpoint {
    type Error = io::Error;
    type Future = BoxFuture<'a, io::Result<oauth2::HttpResponse>>;

    fn call(&'a self, request: oauth2::HttpRequest) -> Self::Future {
        Box::pin(async move {
            let (head, body) = self
                .0
                .request(request.map(axum::body::Body::from))
                .await
                .map_err(io::Error::other)?
                .into_parts();
            let body = Limited::new(body, 2 * MAX_SECRET_BYTES).collect().await.map_err(io::Error::other)?;
            Ok(http::Response::from_parts(
                head,
                ringfence_input::oauth::standard_token_response(&body.to_bytes()),
            ))
        })
    }
}
