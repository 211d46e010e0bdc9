//! The dates and issuers of certificates, for reloading and diagnosis. No connection is trusted because of them.
use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject};
use std::time::Duration;
use x509_cert::{
    Certificate,
    der::Decode,
    ext::pkix::{AuthorityKeyIdentifier, SubjectKeyIdentifier},
    time::Validity,
};

/// The facts of one certificate.
#[derive(Debug, Clone)]
pub struct CertificateFacts {
    validity: Validity,
    /// The identifier of its key.
    pub key_id: Option<String>,
    /// The identifier of its issuer's key. An old and a new CA often have the same name.
    pub issuer_key_id: Option<String>,
}

impl CertificateFacts {
    /// Returns `None` if the certificate cannot be parsed.
    #[must_use]
    pub fn of(der: &[u8]) -> Option<Self> {
        let certificate = Certificate::from_der(der).ok()?;
        let body = certificate.tbs_certificate();
        let own = body.get_extension::<SubjectKeyIdentifier>().ok().flatten().map(|(_, id)| id.0);
        let issuer = body
            .get_extension::<AuthorityKeyIdentifier>()
            .ok()
            .flatten()
            .and_then(|(_, id)| id.key_identifier);
        let [key_id, issuer_key_id] =
            [own, issuer].map(|id| id.map(|id| BASE64_STANDARD.encode(id.as_bytes())));
        Some(Self { validity: *body.validity(), key_id, issuer_key_id })
    }

    /// Returns the facts of each certificate in a PEM file.
    #[must_use]
    pub fn of_pem(pem: &[u8]) -> Vec<Self> {
        CertificateDer::pem_slice_iter(pem).flatten().filter_map(|der| Self::of(&der)).collect()
    }

    /// Returns the expiry time, since the Unix epoch.
    #[must_use]
    pub fn expiry(&self) -> Duration {
        self.validity.not_after.to_unix_duration()
    }

    /// Explains why the certificate is not valid now, if that is so.
    #[must_use]
    pub fn date_problem(&self) -> Option<String> {
        let (now, from) = (Duration::from_secs(UnixTime::now().as_secs()), self.validity.not_before);
        if now < from.to_unix_duration() {
            return Some(format!(
                "the certificate is not valid until {from}; wait until then, or correct the clock"
            ));
        }
        (now > self.expiry()).then(|| {
            format!("the certificate expired at {}; renew it, or correct the clock", self.validity.not_after)
        })
    }
}
