//! The connection to the gateway, and its list of upstreams.
use axum::body::Body;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, header::AUTHORIZATION};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use ringfence_connect::HttpClient;
use ringfence_protocol::{
    Problem,
    gateway::{UNDO_PATH, UndoEvent, UndoRequest},
};
use ringfence_syntax::exec::{Entrance, Entrances, UPSTREAMS_PATH, WITH_ORIGINS};
use serde::de::DeserializeOwned;
use std::{error::Error, path::Path, time::Duration};

const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Well below the time after which the gateway closes an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The gateway sends an event at least every ten seconds.
const MAX_UNDO_SILENCE: Duration = Duration::from_secs(60);
const MAX_LIST_BYTES: usize = 1 << 20;

/// A gateway, as one run uses it.
pub struct Gateway {
    url: String,
    pub(super) authorization: HeaderValue,
    pub(super) pool: HttpClient,
    upstreams: Vec<Entrance>,
    pub(super) origins: Vec<String>,
}

/// The reason that a gateway cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// The URL, the CA file or the credential is invalid.
    #[error("cannot use the gateway at {0}: {1}")]
    Invalid(String, String),
    /// No response arrived.
    #[error(
        "failed to reach the gateway at {0}: {1}; {advice}", advice = advice(.1)
    )]
    Unreachable(String, String),
    /// The gateway rejected the run.
    #[error(transparent)]
    Rejected(Box<Problem>),
}

/// Returns an error with its causes.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

impl Gateway {
    /// Sends nothing. The gateway's certificate must come from `ca_file` or from a CA of the system.
    ///
    /// # Errors
    /// If the URL, the CA certificates or the credential are invalid.
    pub fn new(url: &str, credential: &str, ca_file: Option<&Path>) -> Result<Self, GatewayError> {
        let url = url.trim().trim_end_matches('/').to_owned();
        let invalid = |why: &str| GatewayError::Invalid(url.clone(), why.to_owned());
        let parsed = url.parse::<Uri>().ok().filter(|parsed| parsed.query().is_none());
        let connector = match parsed.as_ref().and_then(Uri::scheme_str) {
            Some("http") => ringfence_connect::plain_connector(),
            Some("https") => {
                ringfence_connect::following_connector(ca_file, ringfence_connect::SystemCas::Trusted, None)
            }
            _ => return Err(invalid("give its URL as http(s)://host[:port]")),
        };
        let connector = connector.map_err(|error| invalid(&error.to_string()))?;
        let mut authorization = HeaderValue::try_from(format!("Bearer {credential}"))
            .map_err(|_| invalid("the run credential is not one line of text"))?;
        authorization.set_sensitive(true);
        let pool = HttpClient::pooled(connector, IDLE_TIMEOUT);
        Ok(Self { url, authorization, pool, upstreams: Vec::new(), origins: Vec::new() })
    }

    /// Like [`Self::new`], and asks the gateway for its upstreams.
    ///
    /// # Errors
    /// If the gateway cannot be reached, rejects the credential, or has no upstream with a host name.
    pub async fn discover(url: &str, credential: &str, ca_file: Option<&Path>) -> Result<Self, GatewayError> {
        let gateway = Self::new(url, credential, ca_file)?;
        let Entrances { upstreams, .. } = gateway.list(UPSTREAMS_PATH).await?;
        if upstreams.is_empty() {
            return Err(
                gateway.invalid("none of its upstreams has a host name; give one a `preset` or `hosts`")
            );
        }
        Ok(Self { upstreams, ..gateway })
    }

    /// Like [`Self::discover`], with the addresses that a confined command must not reach. Such a command needs the proxy even
    /// without an upstream or a gateway.
    ///
    /// # Errors
    /// If the gateway cannot be reached, or rejects the credential.
    pub async fn for_confinement(
        url: Option<&str>,
        credential: &str,
        ca_file: Option<&Path>,
    ) -> Result<Self, GatewayError> {
        let Some(url) = url else {
            return Ok(Self { url: String::new(), ..Self::new("http://gateway.invalid", credential, None)? });
        };
        let gateway = Self::new(url, credential, ca_file)?;
        let Entrances { upstreams, origins } =
            gateway.list(&format!("{UPSTREAMS_PATH}?{WITH_ORIGINS}")).await?;
        Ok(Self { upstreams, origins, ..gateway })
    }

    pub(crate) fn invalid(&self, why: &str) -> GatewayError {
        GatewayError::Invalid(self.url.clone(), why.to_owned())
    }

    /// Fetches one of the lists below `/_ringfence`.
    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<T, GatewayError> {
        let exchange = async {
            let body = self.send(Method::GET, path, HeaderMap::new(), Body::empty()).await?.into_body();
            Ok::<_, super::Failure>(Limited::new(body, MAX_LIST_BYTES).collect().await?.to_bytes())
        };
        let body =
            tokio::time::timeout(DISCOVERY_TIMEOUT, exchange).await.unwrap_or_else(|late| Err(late.into()));
        let body = body.map_err(|error| GatewayError::Unreachable(self.url.clone(), describe(&*error)))?;
        match (serde_json::from_slice(&body), serde_json::from_slice::<Problem>(&body)) {
            (Ok(list), _) => Ok(list),
            (_, Ok(problem)) if problem.status != 404 => Err(GatewayError::Rejected(Box::new(problem))),
            _ => Err(self.invalid("it does not list its upstreams; use the main listener of a gateway")),
        }
    }

    /// Starts an undo, and returns its events. They end without [`UndoEvent::Ended`] if the connection fails.
    ///
    /// # Errors
    /// If the gateway cannot be reached, or rejects the request.
    pub async fn undo(&self, request: &UndoRequest) -> Result<BoxStream<'static, UndoEvent>, GatewayError> {
        let body = serde_json::to_vec(request).unwrap_or_default().into();
        let sent = tokio::time::timeout(
            DISCOVERY_TIMEOUT,
            self.send(Method::POST, UNDO_PATH, HeaderMap::new(), body),
        )
        .await;
        let response = sent
            .unwrap_or_else(|late| Err(late.into()))
            .map_err(|error| GatewayError::Unreachable(self.url.clone(), describe(&*error)))?;
        if !response.status().is_success() {
            let body = Limited::new(response.into_body(), MAX_LIST_BYTES).collect().await.unwrap_or_default();
            return Err(match serde_json::from_slice::<Problem>(&body.to_bytes()) {
                Ok(problem) if problem.status != 404 => GatewayError::Rejected(Box::new(problem)),
                Ok(_) | Err(_) => self.invalid("it cannot undo a run; use the main listener of a gateway"),
            });
        }

        let events =
            stream::unfold((response.into_body(), Vec::new()), |(mut body, mut unread)| async move {
                loop {
                    if let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                        let event = serde_json::from_slice(unread.drain(..=end).as_slice()).ok()?;
                        return Some((event, (body, unread)));
                    }
                    let frame = tokio::time::timeout(MAX_UNDO_SILENCE, body.frame()).await.ok()??.ok()?;
                    unread.extend_from_slice(frame.data_ref()?);
                }
            });
        Ok(events.boxed())
    }

    /// Sends a request once, with the run's credential.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        body: Body,
    ) -> Result<Response<Incoming>, super::Failure> {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.url)).body(body)?;
        headers.insert(AUTHORIZATION, self.authorization.clone());
        *request.headers_mut() = headers;
        Ok(self.pool.request(request).await?)
    }

    /// Returns its URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the upstreams that a host name selects.
    #[must_use]
    pub fn upstreams(&self) -> &[Entrance] {
        &self.upstreams
    }
}

fn advice(cause: &str) -> &'static str {
    if cause.contains("UnknownIssuer") {
        "add the CA of its certificate to the file of --ca-file, or to SSL_CERT_FILE"
    } else {
        "start it, or correct --gateway or RINGFENCE_GATEWAY_URL"
    }
}
