//! The `[proxy]` settings of a node or a gateway.
use crate::Connector;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use serde::Deserialize;
use std::{net::IpAddr, path::PathBuf, sync::Arc};

/// The destinations that a proxy could not reach.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// `[proxy]`: the forward proxy for connections to other services. It must allow `CONNECT` to their ports.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProxyConfig {
    /// Address of the proxy, as `http://host:port` or `https://host:port`. Required.
    pub url: String,
    /// User name for Basic authentication. Default: none.
    #[serde(default)]
    pub username: Option<String>,
    /// File with that user's password. Required with `username`.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
    /// Hosts that are reached directly: names with their subdomains, IP addresses, CIDR ranges or `*`. Loopback is
    /// always excluded. Default: none.
    #[serde(default)]
    pub exclude: Vec<String>,
}

/// A proxy with its password loaded.
#[derive(Debug, Clone)]
pub struct Proxy(pub(crate) Arc<Route>);

#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) url: Uri,
    pub(crate) authorization: Option<HeaderValue>,
    /// Reaches the proxy itself.
    pub(crate) connector: Connector,
    matcher: Matcher,
}

/// Returns an entry of `exclude` as the matcher reads it.
fn exclusion(entry: &str) -> Result<String, String> {
    let host = entry.trim().trim_start_matches("*.").trim_start_matches('.').trim_matches(['[', ']']);
    let is_name =
        !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_name || host == "*" || host.parse::<IpAddr>().is_ok() || host.parse::<ipnet::IpNet>().is_ok() {
        return Ok(host.trim_end_matches('.').to_ascii_lowercase());
    }
    Err(format!(
        "proxy.exclude has {entry:?}; list each host name, IP address or CIDR range on its own, without a port"
    ))
}

impl ProxyConfig {
    /// The error does not quote the URL, which may contain a password.
    fn parse_url(&self) -> Result<Uri, &'static str> {
        if self.url.contains('@') {
            return Err(
                "proxy.url contains credentials; move them to proxy.username and proxy.password_file",
            );
        }
        let is_origin = |url: &Uri| {
            let has_valid_port = |it: &http::uri::Authority| it.port().is_some() || it.as_str() == it.host();
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.authority().is_some_and(|it| !it.host().is_empty() && has_valid_port(it))
                && url.path_and_query().is_none_or(|path| path == "/")
        };
        let url = self.url.trim().parse().ok().filter(is_origin);
        url.ok_or("proxy.url is not valid; write http://host:port or https://host:port, without a path")
    }

    fn authorization(&self) -> Result<Option<HeaderValue>, String> {
        let (name, file) = match (&self.username, &self.password_file) {
            (Some(name), _) if name.contains(':') => {
                return Err("proxy.username contains `:`; remove it".into());
            }
            (Some(name), Some(file)) => (name, file),
            (None, None) => return Ok(None),
            _ => return Err("proxy.username and proxy.password_file require each other; set both".into()),
        };
        let unusable =
            |why: &dyn std::fmt::Display| format!("proxy.password_file ({}): {why}", file.display());
        let text = ringfence_input::file::read_config(file).map_err(|error| unusable(&error))?;
        let password = Some(text.trim()).filter(|text| !text.is_empty() && !text.contains(char::is_control));
        let password = password.ok_or_else(|| unusable(&"expected the password on one line"))?;
        let value =
            HeaderValue::try_from(format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{password}"))));
        let mut value = value.map_err(|error| unusable(&error))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    /// Validates the settings and reads the password. Connects to nothing.
    ///
    /// # Errors
    /// Returns a message that names the invalid setting.
    pub fn load(&self) -> Result<Proxy, String> {
        let url = self.parse_url()?;
        let excluded = self.exclude.iter().map(|entry| exclusion(entry)).collect::<Result<Vec<_>, _>>()?;
        // The matcher applies `*` to names only.
        let matcher = if excluded.iter().any(|entry| entry == "*") {
            Matcher::builder()
        } else {
            Matcher::builder().all(url.to_string()).no(format!("{LOOPBACK},{}", excluded.join(",")))
        };
        let connector =
            if url.scheme_str() == Some("https") { crate::connector(None) } else { crate::plain_connector() };
        let connector = connector.map_err(|error| format!("proxy.url: {error}"))?;
        Ok(Proxy(Arc::new(Route {
            url,
            authorization: self.authorization()?,
            connector,
            matcher: matcher.build_strict().map_err(|error| format!("proxy.url: {error}"))?,
        })))
    }
}

impl Route {
    pub(crate) fn serves(&self, target: &Uri) -> bool {
        let host = target.host().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        format!("https://{host}").parse().is_ok_and(|url| self.matcher.intercept(&url).is_some())
    }
}
