//! Requests to the OpenID provider.
//!
//! Each step of a sign-in fetches the provider's metadata and keys again, so a key rotation needs no restart.
use super::{OidcSettings, Secrets, SignInError, claims, token};
use axum::body::Body;
use futures_util::future::BoxFuture;
use oauth2::{
    Client as OAuthClient, ExtraTokenFields, StandardRevocableToken, StandardTokenResponse,
    basic::{
        BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
    },
};
use openidconnect::{
    AccessToken, AsyncHttpClient, AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    HttpRequest, HttpResponse, IssuerUrl, Nonce, OAuth2TokenResponse, PkceCodeChallenge, RedirectUrl,
    RequestTokenError, Scope,
    core::{CoreClientAuthMethod, CoreProviderMetadata},
};
use ringfence_connect::{Connector, HttpClient};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{error::Error, io, time::Duration};
use tokio::{sync::Semaphore, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Maximum number of concurrent requests, because starting a sign-in needs no credential.
const MAX_IN_FLIGHT: usize = 16;

type Application = OAuthClient<
    BasicErrorResponse,
    StandardTokenResponse<OtherTokens, BasicTokenType>,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

#[derive(Debug, Serialize, Deserialize)]
struct OtherTokens {
    id_token: Option<String>,
}

impl ExtraTokenFields for OtherTokens {}

pub(super) struct Provider {
    http: HttpClient,
    permits: Semaphore,
}

impl<'a> AsyncHttpClient<'a> for Provider {
    type Error = io::Error;
    type Future = BoxFuture<'a, io::Result<HttpResponse>>;

    fn call(&'a self, request: HttpRequest) -> Self::Future {
        let exchange = async move {
            let _permit = self.permits.acquire().await.map_err(io::Error::other)?;
            let (head, body) =
                self.http.request(request.map(Body::from)).await.map_err(io::Error::other)?.into_parts();
            let body =
                axum::body::to_bytes(Body::new(body), MAX_RESPONSE_BYTES).await.map_err(io::Error::other)?;
            Ok(HttpResponse::from_parts(head, ringfence_input::oauth::standard_token_response(&body)))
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

fn rejected(detail: impl std::fmt::Display) -> SignInError {
    SignInError::new("invalid_response", detail)
}

fn exchange_failed(error: RequestTokenError<io::Error, BasicErrorResponse>) -> SignInError {
    use oauth2::basic::BasicErrorResponseType::{InvalidClient, UnauthorizedClient};
    match &error {
        RequestTokenError::Request(_) => unavailable(error),
        RequestTokenError::ServerResponse(response)
            if matches!(response.error(), InvalidClient | UnauthorizedClient) =>
        {
            rejected(format!(
                "the provider rejected the client ({response}); check oidc.client_id and oidc.client_secret_file"
            ))
        }
        RequestTokenError::ServerResponse(_) | RequestTokenError::Parse(..) | RequestTokenError::Other(_) => {
            invalid(error)
        }
    }
}

impl Provider {
    pub(super) fn new(connector: Connector) -> Self {
        let http = HttpClient::unpooled(connector);
        Self { http, permits: Semaphore::new(MAX_IN_FLIGHT) }
    }

    async fn discover(
        &self,
        settings: &OidcSettings,
        redirect_uri: String,
    ) -> Result<(Application, CoreProviderMetadata), SignInError> {
        let issuer = IssuerUrl::new(settings.issuer.clone()).map_err(unavailable)?;
        let metadata = CoreProviderMetadata::discover_async(issuer, self).await.map_err(|error| {
            let error = unavailable(error);
            SignInError {
                detail: format!("failed to discover the provider at oidc.issuer: {}", error.detail),
                ..error
            }
        })?;
        let methods = metadata.token_endpoint_auth_methods_supported();
        let has_basic =
            methods.is_none_or(|methods| methods.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let mut application = Application::new(ClientId::new(settings.client_id.clone()))
            .set_auth_type(if has_basic { AuthType::BasicAuth } else { AuthType::RequestBody })
            .set_redirect_uri(RedirectUrl::new(redirect_uri).map_err(unavailable)?);
        if let Some(secret) = &settings.client_secret {
            application = application.set_client_secret(ClientSecret::new(secret.clone()));
        }
        Ok((application, metadata))
    }

    /// Returns the URL at which the person signs in, and the secrets of this sign-in.
    pub(super) async fn authorize(
        &self,
        settings: &OidcSettings,
        redirect_uri: String,
    ) -> Result<(String, Secrets), SignInError> {
        let (application, metadata) = self.discover(settings, redirect_uri).await?;
        let ((challenge, verifier), nonce) = (PkceCodeChallenge::new_random_sha256(), Nonce::new_random());
        let (url, state) = application
            .set_auth_uri(metadata.authorization_endpoint().clone())
            .authorize_url(CsrfToken::new_random)
            .add_scope(Scope::new("openid".to_owned()))
            .add_scopes(settings.scopes.iter().filter(|scope| *scope != "openid").cloned().map(Scope::new))
            .add_extra_param("nonce", nonce.secret())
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
        let (application, metadata) = self.discover(settings, redirect_uri).await?;
        let application = application.set_token_uri_option(metadata.token_endpoint().cloned());
        let exchange = application.exchange_code(AuthorizationCode::new(code)).map_err(unavailable)?;
        let tokens = exchange.set_pkce_verifier(secrets.verifier).request_async(self).await;
        let tokens = tokens.map_err(exchange_failed)?;
        let id_token = tokens
            .extra_fields()
            .id_token
            .as_ref()
            .ok_or_else(|| rejected("the provider sent no ID token"))?;
        let own = token::signed_claims(settings, &metadata, id_token).map_err(rejected)?;
        token::check_id_token(settings, &own, secrets.nonce.secret()).map_err(rejected)?;
        if claims::is_sufficient(settings, &own.clone().into()) {
            return Ok(own.into());
        }
        let Some(info) = self.user_info(settings, &metadata, tokens.access_token()).await? else {
            return Ok(own.into());
        };
        if info.get("sub") != own.get("sub") {
            return Err(rejected("the userinfo endpoint describes another subject than the ID token"));
        }
        Ok(claims::merge(own, info))
    }

    /// Returns `None` if the provider has no such endpoint.
    async fn user_info(
        &self,
        settings: &OidcSettings,
        metadata: &CoreProviderMetadata,
        access: &AccessToken,
    ) -> Result<Option<Map<String, Value>>, SignInError> {
        let Some(url) = metadata.userinfo_endpoint() else { return Ok(None) };
        let request = http::Request::get(url.as_str())
            .header("accept", "application/json")
            .header("authorization", format!("Bearer {}", access.secret()));
        let response = self.call(request.body(Vec::new()).map_err(invalid)?).await.map_err(unavailable)?;
        if !response.status().is_success() {
            let detail = format!("the userinfo endpoint responded with {}", response.status());
            return Err(SignInError::new("provider_unavailable", detail));
        }
        let text = String::from_utf8_lossy(response.body());
        if text.trim_start().starts_with('{') {
            return serde_json::from_str(&text).map(Some).map_err(invalid);
        }
        token::signed_claims(settings, metadata, text.trim()).map(Some).map_err(rejected)
    }
}
