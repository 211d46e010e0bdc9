//! Sign-in with OpenID Connect: the authorization code flow with PKCE.
//!
//! The state of a sign-in is kept in a cookie, so any node can serve the callback.
mod claims;
mod provider;
mod token;

use crate::{
    Console,
    api::{self, Api},
    protection,
};
use axum::response::{IntoResponse, Redirect, Response};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::request::Parts;
use openidconnect::{CsrfToken, Nonce, PkceCodeVerifier};
use provider::Provider;
use ringfence_protocol::{Role, Tenant};
use serde::{Deserialize, Serialize};
use std::{error::Error, fmt::Display};

/// Time that a person has to sign in at the provider.
const SIGN_IN_TTL_MS: u64 = 600_000;
const MAX_NEXT_BYTES: usize = 1024;

/// The configuration of single sign-on.
pub struct OidcSettings {
    /// The provider's issuer URL.
    pub issuer: String,
    /// The client ID.
    pub client_id: String,
    /// The client secret, unless the client is public.
    pub client_secret: Option<String>,
    /// The connector for the provider.
    pub connector: ringfence_connect::Connector,
    /// Scopes to request in addition to `openid`.
    pub scopes: Vec<String>,
    /// The claim that names the person.
    pub name_claim: String,
    /// The claim that lists the person's groups.
    pub groups_claim: String,
    /// The audiences that an ID token may have besides the client.
    pub trusted_audiences: Vec<String>,
    /// The groups that may sign in. The first that matches selects the tenant.
    pub groups: Vec<GroupRoles>,
    /// The credential with which sessions are created for people.
    pub operator_token: String,
}

/// The people that an entry applies to.
#[derive(Debug, Clone)]
pub enum Members {
    /// Those who have this value in the groups claim.
    Group(String),
    /// The person with this verified address.
    Email(String),
    /// Those with a verified address in this domain.
    Domain(String),
}

/// The roles of a group's members.
#[derive(Debug, Clone)]
pub struct GroupRoles {
    /// The members.
    pub members: Members,
    /// The tenant.
    pub tenant: Tenant,
    /// The roles in that tenant.
    pub roles: Vec<Role>,
}

pub(crate) struct Oidc {
    provider: Provider,
    settings: OidcSettings,
}

impl Oidc {
    pub(crate) fn new(settings: OidcSettings) -> Self {
        Self { provider: Provider::new(settings.connector.clone()), settings }
    }
}

/// The secrets that tie a callback to the browser that began the sign-in.
#[derive(Serialize, Deserialize)]
struct Secrets {
    state: CsrfToken,
    nonce: Nonce,
    verifier: PkceCodeVerifier,
}

/// A sign-in in progress.
#[derive(Serialize, Deserialize)]
struct SignInState {
    secrets: Secrets,
    next: String,
    tenant: Option<String>,
}

/// A failed sign-in. The page shows a message for `code`, and `detail` goes to the log.
#[derive(Debug)]
struct SignInError {
    code: &'static str,
    detail: String,
}

impl SignInError {
    fn new(code: &'static str, detail: impl Display) -> Self {
        Self { code, detail: detail.to_string() }
    }

    fn caused_by(code: &'static str, error: &(dyn Error + 'static)) -> Self {
        let causes = std::iter::successors(Some(error), |error| (*error).source());
        Self::new(code, causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }

    fn redirect(&self, prefix: &str, next: &str) -> Response {
        tracing::warn!(code = self.code, detail = ?self.detail, "an OIDC sign-in failed");
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("error", self.code).extend_pairs((next != "/ui").then_some(("next", next)));
        Redirect::to(&format!("{prefix}/ui/sign-in?{}", query.finish())).into_response()
    }
}

impl Console {
    fn redirect_uri(&self) -> String {
        format!("{}{}/ui/auth/callback", self.origin, self.prefix)
    }

    pub(crate) async fn begin_oidc(&self, oidc: &Oidc, request: &Parts) -> Response {
        // The callback receives only cookies of its own host. The marker ends the redirects if a proxy rewrites `Host`.
        let requested = protection::host(&request.uri, &request.headers);
        if host_name(requested) != host_name(Some(&self.origin)) && parameter(request, "moved").is_none() {
            let query = request.uri.query().unwrap_or_default();
            return Redirect::to(&format!("{}{}/ui/auth/oidc?moved=1&{query}", self.origin, self.prefix))
                .into_response();
        }
        let next = console_path(parameter(request, "next").as_deref()).to_owned();
        let (url, secrets) = match oidc.provider.authorize(&oidc.settings, self.redirect_uri()).await {
            Ok(begun) => begun,
            Err(error) => return error.redirect(&self.prefix, &next),
        };
        let tenant = parameter(request, "tenant").map(|tenant| tenant.trim().chars().take(100).collect());
        let sign_in =
            SignInState { secrets, next, tenant: tenant.filter(|tenant: &String| !tenant.is_empty()) };
        let mut response = Redirect::to(&url).into_response();
        let value = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&sign_in).unwrap_or_default());
        self.cookies.oidc_sign_in.set(&mut response, &value, SIGN_IN_TTL_MS);
        response
    }

    pub(crate) async fn finish_oidc(&self, oidc: &Oidc, request: &Parts, api: &Api) -> Response {
        let cookie = self
            .cookies
            .oidc_sign_in
            .get(&request.headers)
            .and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
        let sign_in = cookie.and_then(|bytes| serde_json::from_slice::<SignInState>(&bytes).ok());
        let state = parameter(request, "state");
        let Some(sign_in) = sign_in.filter(|sign_in| Some(sign_in.secrets.state.secret()) == state.as_ref())
        else {
            return SignInError::new("invalid_response", "the state matches no sign-in of this browser")
                .redirect(&self.prefix, "/ui");
        };
        let next = console_path(Some(&sign_in.next)).to_owned();
        let mut response = match self.create_oidc_session(oidc, sign_in, request, api).await {
            Ok(secret) => {
                let mut response = Redirect::to(&format!("{}{next}", self.prefix)).into_response();
                self.cookies.session.set(&mut response, &secret, self.session_ttl_ms);
                response
            }
            Err(error) => error.redirect(&self.prefix, &next),
        };
        self.cookies.oidc_sign_in.clear(&mut response);
        response
    }

    async fn create_oidc_session(
        &self,
        oidc: &Oidc,
        sign_in: SignInState,
        request: &Parts,
        api: &Api,
    ) -> Result<String, SignInError> {
        if let Some(error) = parameter(request, "error") {
            let description = parameter(request, "error_description").map(|text| format!(": {text:.1000}"));
            let detail = format!("the provider returned `{error:.100}`{}", description.unwrap_or_default());
            return Err(SignInError::new("denied", detail));
        }
        let missing = || SignInError::new("invalid_response", "the callback has no code");
        let code = parameter(request, "code").ok_or_else(missing)?;
        let claims = oidc.provider.claims(&oidc.settings, self.redirect_uri(), code, sign_in.secrets).await?;
        let mut session = self.session_request();
        session.person = Some(claims::person(&oidc.settings, &claims, sign_in.tenant.as_deref())?);
        match api::create_session(api, &oidc.settings.operator_token, &session).await {
            Ok((_, secret)) => Ok(secret),
            Err(response) => {
                let body = axum::body::to_bytes(response.into_body(), 4096).await.unwrap_or_default();
                Err(SignInError::new("cluster_unavailable", String::from_utf8_lossy(&body)))
            }
        }
    }
}

fn parameter(request: &Parts, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(request.uri.query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

fn host_name(address: Option<&str>) -> Option<String> {
    Some(address?.parse::<http::Uri>().ok()?.host()?.to_ascii_lowercase())
}

/// Returns `next` if it is a page of the console, and the inbox otherwise.
fn console_path(next: Option<&str>) -> &str {
    let is_page = |next: &&str| {
        let path = next.split(['?', '#']).next().unwrap_or_default();
        // Browsers resolve `..` and its escaped forms, and read a backslash as a slash.
        let leaves =
            path.to_ascii_lowercase().replace("%2e", ".").split('/').any(|part| matches!(part, "." | ".."));
        (path == "/ui" || path.starts_with("/ui/") && !path.starts_with("/ui/auth/"))
            && !leaves
            && next.len() <= MAX_NEXT_BYTES
            && next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
    };
    next.filter(is_page).unwrap_or("/ui")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_cannot_leave_the_console() {
        assert_eq!(console_path(Some("/ui/activity?key=a..b")), "/ui/activity?key=a..b");
        for outside in
            ["https://example.com", "//example.com", "/uix", "/ui/../v1", "/ui/%2E./x", "/ui/\\x", "/ui/\n"]
        {
            assert_eq!(console_path(Some(outside)), "/ui", "{outside}");
        }
    }
}
