//! Node identities in peer certificates.
use rustls::{
    CertificateError, Error,
    client::verify_server_name,
    pki_types::{CertificateDer, DnsName, ServerName},
    server::ParsedCertificate,
};
use std::fmt;

/// The TLS name of a node: `node-<id>.<cluster.name>.ringfence.internal`.
///
/// The node's certificate contains it as a DNS subject alternative name (RFC 5280 §4.2.1.6), so that standard
/// hostname verification applies. The name is never resolved: addresses come from `cluster.initial` and the
/// membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerName(DnsName<'static>);

/// The cluster name is not a valid lowercase DNS label.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster name is part of a DNS name in certificates; use 1 to 63 lower-case letters, \
     digits and hyphens, with no leading or trailing hyphen"
)]
pub struct InvalidClusterNameError;

/// The certificate does not identify the expected node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the certificate was issued for {presented}, not {expected}; check that node's tls.peer_cert_file")]
pub struct PeerNameMismatchError {
    /// Expected node name.
    pub expected: String,
    /// Names in the certificate.
    pub presented: String,
}

impl PeerName {
    /// Builds the TLS name of a node.
    ///
    /// # Errors
    /// Returns [`InvalidClusterNameError`] if `cluster` is not a valid DNS label. Uppercase letters are also rejected,
    /// because cluster names are case-sensitive and DNS names are not.
    pub fn new(cluster: &str, node: u64) -> Result<Self, InvalidClusterNameError> {
        let is_label = (1..=63).contains(&cluster.len())
            && cluster.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
            && !cluster.starts_with('-')
            && !cluster.ends_with('-');
        let name = format!("node-{node}.{cluster}.ringfence.internal");
        let name = DnsName::try_from(name).ok().filter(|_| is_label);
        name.map(Self).ok_or(InvalidClusterNameError)
    }

    /// Returns the name as a TLS server name.
    #[must_use]
    pub fn server_name(&self) -> ServerName<'static> {
        ServerName::DnsName(self.0.clone())
    }

    /// Checks that a certificate is valid for this name. Its chain must already be verified.
    ///
    /// # Errors
    /// Returns [`PeerNameMismatchError`] with the expected and presented names if they do not match.
    pub fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), PeerNameMismatchError> {
        let verified = ParsedCertificate::try_from(certificate)
            .and_then(|parsed| verify_server_name(&parsed, &self.server_name()));
        verified.map_err(|error| PeerNameMismatchError {
            expected: self.to_string(),
            presented: presented(&error),
        })
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_ref())
    }
}

/// Extracts the certificate's names from a verification error, if available.
fn presented(error: &Error) -> String {
    if let Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) = error
        && !presented.is_empty()
    {
        return presented.join(", ");
    }
    format!("an unknown name ({error})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_contains_the_cluster_and_node_id() {
        let name = PeerName::new("prod-eu", 12).unwrap();
        assert_eq!(name.to_string(), "node-12.prod-eu.ringfence.internal");
    }

    #[test]
    fn cluster_name_must_be_a_valid_dns_label() {
        let long = "a".repeat(64);
        for bad in ["", "Prod", "a.b", "a_b", "-a", "a-", "a b", "ä", "*", &long] {
            assert_eq!(PeerName::new(bad, 1), Err(InvalidClusterNameError), "{bad}");
        }
    }
}
