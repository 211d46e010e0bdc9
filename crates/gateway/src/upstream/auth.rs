//! Upstream credentials. They come only from the configured files, which are read on each use.
use super::http::Pool;
use crate::{config::Auth, mask::Secrets, request::path::encode};
use aws_sigv4::{
    http_request::{
        PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
        UriPathNormalizationMode, sign,
    },
    sign::v4,
};
use axum::BoxError;
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request, Uri};
use http_body_util::{BodyExt, Full, Limited};
use oauth2::{
    AuthType, ClientId, ClientSecret, RequestTokenError, Scope, TokenResponse, TokenUrl, basic::BasicClient,
};
use percent_encoding::percent_decode_str;
use std::{
    io,
    path::Path,
    time::{Duration, SystemTime},
};
use tokio::{sync::Mutex, time::Instant};

const MAX_SECRET_BYTES: usize = 16 << 10;
const DEFAULT_TOKEN_LIFETIME: Duration = Duration::from_secs(300);

pub(crate) fn read_secret(file: &Path) -> Result<String, String> {
    let text = ringfence_input::file::read_config(file)
        .map_err(|error| format!("failed to read {}: {error}", file.display()))?;
    let secret = text.trim();
    if secret.is_empty() || secret.len() > MAX_SECRET_BYTES {
        return Err(format!("{} must contain a secret of at most 16 KiB", file.display()));
    }
    Ok(secret.to_owned())
}

pub(super) enum Credential {
    None,
    Header(HeaderName, HeaderValue),
    Aws { keys: aws_credential_types::Credentials, region: String, service: String },
}

/// An OAuth2 access token, with when it was requested and how long it is reused.
#[derive(Default)]
pub(super) struct TokenCache(Mutex<Option<(String, Instant, Duration)>>);

impl TokenCache {
    pub(super) async fn clear(&self) {
        *self.0.lock().await = None;
    }
}

impl Credential {
    pub(super) async fn obtain(
        auth: Option<&Auth>,
        secrets: &Secrets,
        cache: &TokenCache,
        pool: &Pool,
    ) -> Result<Self, BoxError> {
        let read = |file: &Path| read_secret(file).inspect(|secret| secrets.add(secret));
        let (name, value) = match auth {
            None | Some(Auth::SshKey { .. }) => return Ok(Self::None),
            Some(Auth::Bearer { secret_file }) => ("authorization", format!("Bearer {}", read(secret_file)?)),
            Some(Auth::Basic { username, secret_file }) => {
                let encoded = BASE64_STANDARD.encode(format!("{username}:{}", read(secret_file)?));
                secrets.add(&encoded);
                ("authorization", format!("Basic {encoded}"))
            }
            Some(Auth::Header { name, prefix, secret_file }) => {
                (name.as_str(), format!("{prefix}{}", read(secret_file)?))
            }
            Some(Auth::AwsSigv4 { region, service, access_key_id_file, secret_file, session_token_file }) => {
                let keys = aws_credential_types::Credentials::new(
                    read_secret(access_key_id_file)?,
                    read(secret_file)?,
                    session_token_file.as_deref().map(read).transpose()?,
                    None,
                    "files",
                );
                return Ok(Self::Aws { keys, region: region.clone(), service: service.clone() });
            }
            Some(Auth::Oauth2 { token_url, client_id, secret_file, scopes, audience, secret_in_body }) => {
                // Held during the refresh, so that concurrent requests share one.
                let mut cached = cache.0.lock().await;
                let token = match cached.take().filter(|(_, at, reuse)| at.elapsed() < *reuse) {
                    Some(token) => token,
                    None => {
                        let client = BasicClient::new(ClientId::new(client_id.clone()))
                            .set_client_secret(ClientSecret::new(read(secret_file)?))
                            .set_token_uri(TokenUrl::new(token_url.clone())?)
                            .set_auth_type(if *secret_in_body {
                                AuthType::RequestBody
                            } else {
                                AuthType::BasicAuth
                            });
                        let request = client
                            .exchange_client_credentials()
                            .add_scopes(scopes.iter().cloned().map(Scope::new));
                        let request = audience
                            .iter()
                            .fold(request, |request, audience| request.add_extra_param("audience", audience));
                        let (at, endpoint) = (Instant::now(), TokenEndpoint(pool.clone()));
                        let response =
                            request.request_async(&endpoint).await.map_err(|error| match error {
                                RequestTokenError::ServerResponse(response) => {
                                    format!("the token endpoint responded with `{}`", response.error())
                                }
                                RequestTokenError::Request(error) => {
                                    format!("failed to reach the token endpoint: {error}")
                                }
                                // A parse error could quote a token that is not masked yet.
                                RequestTokenError::Parse(..) | RequestTokenError::Other(_) => {
                                    "the token endpoint sent an invalid response".to_owned()
                                }
                            })?;
                        (
                            response.access_token().secret().clone(),
                            at,
                            response.expires_in().unwrap_or(DEFAULT_TOKEN_LIFETIME) / 2,
                        )
                    }
                };
                secrets.add(&token.0);
                ("authorization", format!("Bearer {}", cached.insert(token).0))
            }
        };
        let mut value = HeaderValue::try_from(value).map_err(|_| "the secret must be one line of text")?;
        value.set_sensitive(true);
        Ok(Self::Header(name.parse()?, value))
    }

    pub(super) fn apply(&self, request: &mut Request<Bytes>) -> Result<(), BoxError> {
        match self {
            Self::None => {}
            Self::Header(name, value) => drop(request.headers_mut().insert(name, value.clone())),
            Self::Aws { keys, region, service } => {
                let mut settings = SigningSettings::default();
                if service == "s3" {
                    settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
                    settings.percent_encoding_mode = PercentEncodingMode::Single;
                    settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
                }
                #[expect(clippy::disallowed_methods, reason = "the signature contains the wall time")]
                let (identity, now) = (keys.clone().into(), SystemTime::now());
                let parameters = v4::SigningParams::builder()
                    .identity(&identity)
                    .region(region)
                    .name(service)
                    .time(now)
                    .settings(settings)
                    .build()?
                    .into();
                let headers = request
                    .headers()
                    .iter()
                    .filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
                let uri =
                    if service == "s3" { s3_canonical_uri(request.uri()) } else { request.uri().to_string() };
                let signable = SignableRequest::new(
                    request.method().as_str(),
                    uri,
                    headers,
                    SignableBody::Bytes(request.body()),
                )?;
                // The library traces the canonical request, which includes the session token.
                let signed =
                    tracing::subscriber::with_default(tracing::subscriber::NoSubscriber::new(), || {
                        sign(signable, &parameters)
                    })?;
                signed.into_parts().0.apply_to_request_http1x(request);
            }
        }
        Ok(())
    }
}

/// S3 signs each segment in one encoding, however the request spells it.
fn s3_canonical_uri(uri: &Uri) -> String {
    let segments =
        uri.path().split('/').map(|segment| encode(&percent_decode_str(segment).decode_utf8_lossy()));
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("{}{query}", segments.collect::<Vec<_>>().join("/"))
}

struct TokenEndpoint(Pool);

impl<'a> oauth2::AsyncHttpClient<'a> for TokenEndpoint {
    type Error = io::Error;
    type Future = futures_util::future::BoxFuture<'a, io::Result<oauth2::HttpResponse>>;

    fn call(&'a self, request: oauth2::HttpRequest) -> Self::Future {
        Box::pin(async move {
            let (head, body) =
                self.0.request(request.map(Full::from)).await.map_err(io::Error::other)?.into_parts();
            let body = Limited::new(body, 2 * MAX_SECRET_BYTES).collect().await.map_err(io::Error::other)?;
            Ok(http::Response::from_parts(head, body.to_bytes().into()))
        })
    }
}
