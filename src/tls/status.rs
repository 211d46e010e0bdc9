//! The state of this node's certificates, for `doctor` and the alerts. Like the metrics, it is shared by the process.
use crate::clock;
use ringfence_connect::CertificateFacts;
use ringfence_protocol::Timestamp;
use rustls::{AlertDescription, pki_types::CertificateDer};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// Longer than one command retries, so that only a service that is stuck counts.
const MIN_REJECTING: Duration = Duration::from_secs(15);
/// Longer than the interval at which gateways report.
const REJECTION_RETENTION: Duration = Duration::from_secs(20);
const MAX_CLIENTS: usize = 32;

/// The part that a node reports to its peers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TlsStatus {
    /// The key IDs of which a client must trust one. Empty if they are not known.
    pub(crate) api_issuers: BTreeSet<String>,
    /// The hash of the certificates in `tls.ca_file`.
    pub(crate) authorities: Option<u32>,
    /// The reason that the files of a listener are not in use, or not valid.
    pub(crate) errors: BTreeMap<String, String>,
    /// The clients that keep rejecting the API's certificate.
    pub(crate) rejecting: Vec<IpAddr>,
}

#[derive(Default)]
struct Known {
    status: TlsStatus,
    expiry: BTreeMap<&'static str, Duration>,
    /// The first and the last rejection of each client.
    rejections: BTreeMap<IpAddr, (Instant, Instant)>,
}

fn known() -> MutexGuard<'static, Known> {
    static KNOWN: LazyLock<Mutex<Known>> = LazyLock::new(Mutex::default);
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    known.rejections.retain(|_, (_, last)| clock::since(*last) < REJECTION_RETENTION);
    known
}

pub(crate) fn current() -> TlsStatus {
    let known = known();
    let stuck = known.rejections.iter().filter(|(_, (first, last))| *last - *first >= MIN_REJECTING);
    TlsStatus { rejecting: stuck.map(|(client, _)| *client).collect(), ..known.status.clone() }
}

const fn timestamp(since_epoch: Duration) -> Timestamp {
    Timestamp::from_unix_ms(since_epoch.as_secs().saturating_mul(1000))
}

/// Returns the earliest expiry time of the loaded certificates.
pub(crate) fn earliest_expiry() -> Option<Timestamp> {
    known().expiry.values().min().copied().map(timestamp)
}

/// Returns the latest expiry time of the certificates in a PEM file.
pub(crate) fn latest_expiry_in(pem: &[u8]) -> Option<Timestamp> {
    CertificateFacts::of_pem(pem).iter().map(CertificateFacts::expiry).max().map(timestamp)
}

fn export_expiry(listener: &'static str, at: Duration) {
    metrics::gauge!("ringfence_tls_certificate_expiry_seconds", "listener" => listener).set(at);
}

pub(super) fn set_certificate(listener: &'static str, leaf: &CertificateDer<'_>) {
    let Some(leaf) = CertificateFacts::of(leaf) else {
        return tracing::warn!(listener, "failed to read the certificate's expiry time");
    };
    export_expiry(listener, leaf.expiry());
    known().expiry.insert(listener, leaf.expiry());
}

pub(super) fn set_api_issuers(chain: &[CertificateDer<'_>]) {
    let issuers: Option<_> = chain.iter().map(|der| CertificateFacts::of(der)?.issuer_key_id).collect();
    known().status.api_issuers = issuers.unwrap_or_default();
}

pub(super) fn set_authorities(authorities: &[CertificateDer<'_>]) {
    let distinct: BTreeSet<&[u8]> = authorities.iter().map(AsRef::as_ref).collect();
    if let Some(at) = distinct.iter().filter_map(|der| Some(CertificateFacts::of(der)?.expiry())).max() {
        export_expiry("ca", at);
    }
    known().status.authorities = Some(distinct.into_iter().fold(0, crc32c::crc32c_append));
}

/// Records the result of loading a listener's files.
pub(super) fn set_error(listener: &'static str, error: Option<String>) {
    metrics::gauge!("ringfence_tls_files_valid", "listener" => listener).set(u8::from(error.is_none()));
    let errors = &mut known().status.errors;
    errors.remove(listener);
    errors.extend(error.map(|error| (listener.to_owned(), error)));
}

/// Records a handshake that failed because the client does not trust the issuer.
pub(super) fn note_failed_handshake(client: IpAddr, error: &io::Error) {
    // A CA of the same name makes it a wrong signature. A browser whose user has added an exception sends neither alert.
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if matches!(
        cause,
        Some(rustls::Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError))
    ) {
        let (now, rejections) = (clock::monotonic(), &mut known().rejections);
        if rejections.len() < MAX_CLIENTS || rejections.contains_key(&client) {
            rejections.entry(client).or_insert((now, now)).1 = now;
        }
    }
}
