//! Requests to the OpenID provider.
//!
//! Each step of a sign-in fetches the provider's metadata and keys again, so a key rotation needs no restart.
use super::{OidcSettings, Secrets, SignInError, claims::claim};
use axum::body::{Body, Bytes};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use openidconnect::{
    AccessToken, AdditionalClaims, AsyncHttpClient, AuthType, AuthorizationCode, ClientId, ClientSecret,
    CsrfToken, EndpointMaybeSet, EndpointNotSet, EndpointSet, HttpRequest, HttpResponse, IssuerUrl, Nonce,
    OAuth2TokenResponse, PkceCodeChallenge, RedirectUrl, RequestTokenError, Scope, SubjectIdentifier,
    TokenResponse, UserInfoClaims,
    core::{CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreGenderClaim, CoreProviderMetadata},
};
use ringfence_connect::Connector;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{error::Error, io, time::Duration};
use tokio::{sync::Semaphore, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Maximum number of concurrent requests, because starting a sign-in needs no credential.
const MAX_IN_FLIGHT: usize = 16;

type DiscoveredClient = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims(Map<String, Value>);

impl AdditionalClaims for OtherClaims {}

pub(super) struct Provider {
    http: Client<Connector, Full<Bytes>>,
    permits: Semaphore,
}

impl<'a> AsyncHttpClient<'a> for Provider {
    type Error = io::Error;
    type Future = BoxFuture<'a, io::Result<HttpResponse>>;

    fn call(&'a self, request: HttpRequest) -> Self::Future {
        let exchange = async move {
            let _permit = self.permits.acquire().await.map_err(io::Error::other)?;
            let (head, body) =
                self.http.request(request.map(Full::from)).await.map_err(io::Error::other)?.into_parts();
            let body =
                axum::body::to_bytes(Body::new(body), MAX_RESPONSE_BYTES).await.map_err(io::Error::other)?;
            Ok(HttpResponse::from_parts(head, body.into()))
        };
        Box::pin(async { timeout(TIMEOUT, exchange).await? })
    }
}

fn unavailable(error: impl Error + 'static) -> SignInError {
    SignInError::caused_by("provider_unavailable", &error)
}

fn invalid(error: impl Error + 'static) -> SignInError {
    SignInError::caused_by("invalid_response", &error)
}

impl Provider {
    pub(super) fn new(connector: Connector) -> Self {
        let http = Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector);
        Self { http, permits: Semaphore::new(MAX_IN_FLIGHT) }
    }

    async fn discover(
        &self,
        settings: &OidcSettings,
        redirect_uri: String,
    ) -> Result<DiscoveredClient, SignInError> {
        let issuer = IssuerUrl::new(settings.issuer.clone()).map_err(unavailable)?;
        let metadata = CoreProviderMetadata::discover_async(issuer, self).await.map_err(unavailable)?;
        let methods = metadata.token_endpoint_auth_methods_supported();
        let has_basic =
            methods.is_none_or(|methods| methods.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let (id, secret) = (
            ClientId::new(settings.client_id.clone()),
            settings.client_secret.clone().map(ClientSecret::new),
        );
        Ok(CoreClient::from_provider_metadata(metadata, id, secret)
            .set_auth_type(if has_basic { AuthType::BasicAuth } else { AuthType::RequestBody })
            .set_redirect_uri(RedirectUrl::new(redirect_uri).map_err(unavailable)?))
    }

    /// Returns the URL at which the person signs in, and the secrets of this attempt.
    pub(super) async fn authorize(
        &self,
        settings: &OidcSettings,
        redirect_uri: String,
    ) -> Result<(String, Secrets), SignInError> {
        let client = self.discover(settings, redirect_uri).await?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let (url, state, nonce) = client
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                CsrfToken::new_random,
                Nonce::new_random,
            )
            .add_scopes(settings.scopes.iter().filter(|scope| *scope != "openid").cloned().map(Scope::new))
            .set_pkce_challenge(challenge)
            .url();
        Ok((url.into(), Secrets { state, nonce, verifier }))
    }

    /// Redeems an authorization code and returns the person's verified claims.
    pub(super) async fn claims(
        &self,
        settings: &OidcSettings,
        redirect_uri: String,
        code: String,
        secrets: Secrets,
    ) -> Result<Value, SignInError> {
        let client = self.discover(settings, redirect_uri).await?;
        let exchange = client.exchange_code(AuthorizationCode::new(code)).map_err(unavailable)?;
        let tokens =
            exchange.set_pkce_verifier(secrets.verifier).request_async(self).await.map_err(|error| {
                if matches!(error, RequestTokenError::Request(_)) {
                    unavailable(error)
                } else {
                    invalid(error)
                }
            })?;
        let id_token = tokens
            .id_token()
            .ok_or_else(|| SignInError::new("invalid_response", "the provider sent no ID token"))?;
        let subject =
            id_token.claims(&client.id_token_verifier(), &secrets.nonce).map_err(invalid)?.subject().clone();
        // The library's claim type omits custom claims, so read them from the token that it has just verified.
        let payload = URL_SAFE_NO_PAD
            .decode(id_token.to_string().split('.').nth(1).unwrap_or_default())
            .map_err(invalid)?;
        let claims: Value = serde_json::from_slice(&payload).map_err(invalid)?;
        if [&settings.name_claim, &settings.groups_claim].iter().all(|name| claim(&claims, name).is_some()) {
            return Ok(claims);
        }
        let mut all = self.user_info(&client, tokens.access_token().clone(), subject).await?;
        all.extend(claims.as_object().cloned().unwrap_or_default());
        Ok(all.into())
    }

    async fn user_info(
        &self,
        client: &DiscoveredClient,
        token: AccessToken,
        subject: SubjectIdentifier,
    ) -> Result<Map<String, Value>, SignInError> {
        let Ok(request) = client.user_info(token, Some(subject)) else { return Ok(Map::new()) };
        let claims: UserInfoClaims<OtherClaims, CoreGenderClaim> =
            request.request_async(self).await.map_err(unavailable)?;
        serde_json::to_value(claims).and_then(serde_json::from_value).map_err(invalid)
    }
}
