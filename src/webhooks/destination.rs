//! Signing and sending of one message, as specified by Standard Webhooks.
use super::message::Message;
use crate::{
    clock,
    config::{ConfigError, WebhookConfig, WebhookEvent, console::secure_url, read_file},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use hmac::{Hmac, KeyInit, Mac};
use http::{
    Request, StatusCode, Uri,
    header::{CONTENT_TYPE, RETRY_AFTER, USER_AGENT},
};
use ringfence_connect::{Body, HttpClient, Proxy};
use ringfence_protocol::api::AuditRecord;
use sha2::Sha256;
use std::{error::Error, time::Duration};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A failed try. It never contains the URL, which may be a secret.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    /// With the time in `Retry-After`.
    #[error("the receiver returned {0}{advice}", advice = advice(*.0))]
    Status(StatusCode, Option<Duration>),
    #[error("the receiver did not respond within {TIMEOUT:?}")]
    Timeout,
    #[error("{0}")]
    Connection(String),
}

fn advice(status: StatusCode) -> &'static str {
    if status == StatusCode::GONE {
        ", so the webhook is paused for an hour; correct its URL, or remove it"
    } else {
        ""
    }
}

/// A webhook with its files loaded.
pub(crate) struct Destination {
    pub(super) config: WebhookConfig,
    url: Uri,
    key: Option<Hmac<Sha256>>,
    client: HttpClient,
}

impl Destination {
    pub(crate) fn load(config: &WebhookConfig, proxy: Option<&Proxy>) -> Result<Self, ConfigError> {
        let parse_url = |url: &str| secure_url(url).map_err(|problem| format!("the URL {problem}"));
        let url = match &config.url_file {
            Some(file) => read_file("webhooks.url_file", file, parse_url)?,
            None => parse_url(config.url.as_deref().unwrap_or_default()).map_err(ConfigError::Invalid)?,
        };
        let key =
            config.secret_file.as_ref().map(|file| read_file("webhooks.secret_file", file, signing_key));
        let connector = crate::tls::outbound_connector("webhooks.ca_file", config.ca_file.as_deref(), proxy)?;
        let client = HttpClient::unpooled(connector);
        Ok(Self { config: config.clone(), url, key: key.transpose()?, client })
    }

    pub(super) fn wants(&self, event: WebhookEvent, record: &AuditRecord) -> bool {
        let WebhookConfig { events, tenants, .. } = &self.config;
        let is_of = |tenants: &Vec<_>| record.tenant.as_ref().is_some_and(|tenant| tenants.contains(tenant));

        // A receiver that lists no events may not know this one.
        events
            .as_ref()
            .map_or(!matches!(event, WebhookEvent::JobStuck | WebhookEvent::JobUnapplied), |events| {
                events.contains(&event)
            })
            && tenants.as_ref().is_none_or(is_of)
    }

    pub(super) async fn send(&self, message: &Message) -> Result<(), DeliveryError> {
        let timestamp = clock::wall().unix_ms() / 1000;
        let mut request = Request::post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("ringfence/", env!("CARGO_PKG_VERSION")))
            .header("webhook-id", &message.id)
            .header("webhook-timestamp", timestamp);
        if let Some(key) = &self.key {
            let mac =
                key.clone().chain_update(format!("{}.{timestamp}.", message.id)).chain_update(&message.body);
            request = request
                .header("webhook-signature", format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes())));
        }
        let request =
            request.body(Body::from(message.body.clone())).map_err(|error| connection_error(&error))?;
        let response =
            timeout(TIMEOUT, self.client.request(request)).await.map_err(|_| DeliveryError::Timeout)?;
        let response = response.map_err(|error| connection_error(&error))?;
        let wait =
            response.headers().get(RETRY_AFTER).and_then(|value| retry_after(value.to_str().ok()?.trim()));
        if response.status().is_success() {
            Ok(())
        } else {
            Err(DeliveryError::Status(response.status(), wait))
        }
    }
}

/// Parses a number of seconds or a date.
fn retry_after(text: &str) -> Option<Duration> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(Duration::from_secs(text.parse().unwrap_or(u64::MAX)));
    }
    let at = httpdate::parse_http_date(text).ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(at.saturating_sub(Duration::from_millis(clock::wall().unix_ms())))
}

fn connection_error(error: &(dyn Error + 'static)) -> DeliveryError {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    DeliveryError::Connection(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}

fn signing_key(secret: &str) -> Result<Hmac<Sha256>, &'static str> {
    let bytes = secret.strip_prefix("whsec_").and_then(|text| STANDARD.decode(text).ok());
    let key = bytes
        .filter(|bytes| (24..=64).contains(&bytes.len()))
        .and_then(|bytes| Hmac::new_from_slice(&bytes).ok());
    key.ok_or("expected `whsec_` and 24 to 64 bytes in base64; create it with `echo \"whsec_$(openssl rand -base64 32)\"`")
}
