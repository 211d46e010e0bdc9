//! The session cookie, and the cookie of an OIDC sign-in in progress.
use axum::response::Response;
use cookie::{Cookie, SameSite, time::Duration};
use http::{
    HeaderMap, HeaderValue,
    header::{COOKIE, SET_COOKIE},
};

pub(crate) struct Cookies {
    pub(crate) session: CookieKind,
    #[cfg(feature = "oidc")]
    pub(crate) oidc_sign_in: CookieKind,
}

/// The name and attributes of a cookie.
pub(crate) struct CookieKind(Cookie<'static>);

impl Cookies {
    pub(crate) fn new(suffix: &str, prefix: &str, secure: bool) -> Self {
        let kind = |name: String, path: &str, same_site| {
            CookieKind(
                Cookie::build(name)
                    .http_only(true)
                    .secure(secure)
                    .path(format!("{prefix}{path}"))
                    .same_site(same_site)
                    .build(),
            )
        };
        Self {
            // A link from another site still works: it loads a static page, whose own requests carry the cookie.
            session: kind(format!("ringfence_{suffix}"), "/ui", SameSite::Strict),
            // The provider's redirect must carry this one.
            #[cfg(feature = "oidc")]
            oidc_sign_in: kind(format!("ringfence_oidc_{suffix}"), "/ui/auth", SameSite::Lax),
        }
    }
}

impl CookieKind {
    /// Returns the cookie's value. A duplicate counts as missing, because a sibling domain may have set it.
    pub(crate) fn get(&self, headers: &HeaderMap) -> Option<String> {
        let lines = headers.get_all(COOKIE).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let mut own =
            lines.flat_map(Cookie::split_parse).flatten().filter(|cookie| cookie.name() == self.0.name());
        let value = own.next()?.value().to_owned();
        own.next().is_none().then_some(value)
    }

    pub(crate) fn set(&self, response: &mut Response, value: &str, max_age_ms: u64) {
        let mut cookie = self.0.clone();
        cookie.set_value(value.to_owned());
        cookie.set_max_age(Duration::milliseconds(max_age_ms.try_into().unwrap_or(i64::MAX)));
        if let Ok(line) = HeaderValue::try_from(cookie.to_string()) {
            response.headers_mut().append(SET_COOKIE, line);
        }
    }

    pub(crate) fn clear(&self, response: &mut Response) {
        self.set(response, "", 0);
    }
}
