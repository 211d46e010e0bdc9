//! The web console: its static files, its sign-in, and a proxy that turns the session cookie into a credential.
//!
//! The console uses the cluster only through the public API, with the viewer's session. The one exception is the
//! end of an OIDC sign-in, which uses the operator token to create that session. The console stores nothing, so
//! any node can serve any request.
mod api;
mod assets;
mod cookies;
#[cfg(feature = "oidc")]
mod oidc;
mod protection;
mod sign_in;

pub use api::Api;
#[cfg(feature = "oidc")]
pub use oidc::{GroupRoles, Members, OidcSettings};

use api::problem;
use axum::{
    Json,
    extract::Request,
    response::{IntoResponse, Redirect, Response},
};
use cookies::Cookies;
use futures_util::future::BoxFuture;
use http::Method;
#[cfg(feature = "oidc")]
use oidc::Oidc;
use ringfence_protocol::ErrorCode;

/// The configuration of a node's console.
pub struct Settings {
    /// The origin and any path prefix below which people reach `/ui`.
    pub base_url: String,
    /// Whether that is the operator's choice, rather than the node's own address.
    pub is_url_configured: bool,
    /// Whether browsers reach the console over HTTPS.
    pub is_https: bool,
    /// Distinguishes the cookies of clusters that share a host. The same on all nodes of a cluster.
    pub cookie_suffix: String,
    /// Lifetime of a session, in milliseconds.
    pub session_ttl_ms: u64,
    /// Single sign-on, if configured.
    #[cfg(feature = "oidc")]
    pub oidc: Option<OidcSettings>,
}

/// The handler for `/ui` and everything below it.
pub struct Console {
    origin: String,
    /// Empty, or a path that starts with a slash.
    prefix: String,
    is_url_configured: bool,
    cookies: Cookies,
    session_ttl_ms: u64,
    #[cfg(feature = "oidc")]
    oidc: Option<Oidc>,
}

impl std::fmt::Debug for Console {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").field("origin", &self.origin).finish_non_exhaustive()
    }
}

impl Console {
    /// Creates the console. It does not contact the OIDC provider until a sign-in.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let url = &settings.base_url;
        let (origin, prefix) =
            url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(start, _)| start));
        Self {
            origin: origin.to_owned(),
            prefix: prefix.to_owned(),
            is_url_configured: settings.is_url_configured,
            cookies: Cookies::new(&settings.cookie_suffix, prefix, settings.is_https),
            session_ttl_ms: settings.session_ttl_ms,
            #[cfg(feature = "oidc")]
            oidc: settings.oidc.map(Oidc::new),
        }
    }

    /// Returns the path prefix, which is empty or starts with a slash.
    #[must_use]
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    fn describe(&self, has_oidc: bool) -> Response {
        let mut config = serde_json::json!({"oidc": has_oidc});
        if self.is_url_configured {
            config["url"] = format!("{}{}", self.origin, self.prefix).into();
        }
        Json(config).into_response()
    }

    /// Serves one request.
    pub fn handle<'a>(&'a self, request: Request, api: &'a Api) -> BoxFuture<'a, Response> {
        // An unboxed future would be compiled in the caller's crate, with all of single sign-on.
        Box::pin(async move {
            let mut response = self.route(request, api).await;
            protection::add_headers(response.headers_mut());
            response
        })
    }

    async fn route(&self, request: Request, api: &Api) -> Response {
        let uri = request.uri().clone();
        let below = |root: &str| {
            uri.path().strip_prefix(root).filter(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let home = format!("{}/ui", self.prefix);
        let Some(path) = below(&home).or_else(|| below("/ui")) else {
            return Redirect::to(&home).into_response();
        };
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        if (path.starts_with("/api/") || !is_read) && !protection::is_same_origin(&request, &self.origin) {
            let detail = "the request does not come from the console; programs must use the API at /v1";
            return problem(ErrorCode::Forbidden, detail);
        }
        let is_post = request.method() == Method::POST;
        #[cfg(feature = "oidc")]
        let oidc = self.oidc.as_ref();
        #[cfg(not(feature = "oidc"))]
        let oidc = None::<()>;
        match (path, oidc) {
            _ if path.starts_with("/api/v1/") => {
                api::proxy(&path["/api".len()..], request, &self.cookies, api).await
            }
            ("/auth/sign-in", _) if is_post => self.sign_in(request, api).await,
            ("/auth/sign-out", _) if is_post => self.sign_out(request, api).await,
            _ if !is_read => {
                problem(ErrorCode::MethodNotAllowed, "this path of the console supports only GET")
            }
            ("/auth/config", oidc) => self.describe(oidc.is_some()),
            #[cfg(feature = "oidc")]
            ("/auth/oidc", Some(oidc)) => self.begin_oidc(oidc, &request.into_parts().0).await,
            #[cfg(feature = "oidc")]
            ("/auth/callback", Some(oidc)) => self.finish_oidc(oidc, &request.into_parts().0, api).await,
            _ if path.starts_with("/auth/") || path.starts_with("/api/") => not_found(),
            _ => assets::serve(
                path.strip_prefix("/assets/").unwrap_or("index.html"),
                &self.prefix,
                request.headers(),
            )
            .unwrap_or_else(not_found),
        }
    }
}

fn not_found() -> Response {
    problem(
        ErrorCode::NotFound,
        "the console has nothing at this path; open its start page, which ends in /ui",
    )
}
