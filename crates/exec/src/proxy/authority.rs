//! The CA of one invocation. Its key stays in memory, and its certificate is valid only for the upstreams' hosts.
use super::Failure;
use base64::{Engine, prelude::BASE64_STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use ringfence_syntax::{exec::Entrance, hosts::ip_address};
use rustls::{ServerConfig, pki_types::PrivatePkcs8KeyDer};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, Ipv6Addr},
    sync::{Arc, Mutex, PoisonError},
    time::SystemTime,
};
use time::{Date, Duration, OffsetDateTime};

/// The time for which a certificate is valid, before and after its issue. A client cannot get a new CA while it runs.
const CA_VALIDITY: Duration = Duration::days(20 * 365);
const SERVER_VALIDITY: Duration = Duration::days(31);
const MAX_CACHED: usize = 256;

/// The settings for each server name, with their day of issue.
type Servers = BTreeMap<Option<String>, (Date, Arc<ServerConfig>)>;

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    addresses: Vec<String>,
    servers: Mutex<Servers>,
}

#[expect(clippy::disallowed_methods, reason = "a certificate contains wall times")]
fn now() -> OffsetDateTime {
    SystemTime::now().into()
}

fn parameters(
    common_name: &str,
    names: Vec<String>,
    validity: Duration,
) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(names)?;
    (parameters.not_before, parameters.not_after) = (now() - validity, now() + validity);
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    // Python 3.13 requires it.
    parameters.use_authority_key_identifier_extension = true;
    Ok(parameters)
}

/// A kind of name that the constraints do not mention would be unconstrained.
fn constraints(names: &BTreeSet<&str>) -> NameConstraints {
    let subtree = |name: &&str| match ip_address(name) {
        Some(address) => GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(
            address,
            if address.is_ipv4() { 32 } else { 128 },
        )),
        None => GeneralSubtree::DnsName((*name).to_owned()),
    };
    let mut permitted_subtrees: Vec<_> = names.iter().map(subtree).collect();
    if names.iter().all(|name| ip_address(name).is_some()) {
        permitted_subtrees.push(GeneralSubtree::DnsName("invalid".to_owned()));
    }
    let every_address = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
        .map(|address| GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(address, 0)));
    let has_address = names.iter().any(|name| ip_address(name).is_some());
    NameConstraints {
        permitted_subtrees,
        excluded_subtrees: if has_address { Vec::new() } else { every_address.into() },
    }
}

impl Authority {
    pub(super) fn new(upstreams: &[Entrance], has_endpoint: bool) -> Result<Self, rcgen::Error> {
        let names: BTreeSet<_> =
            upstreams.iter().flat_map(Entrance::names).chain(has_endpoint.then_some("127.0.0.1")).collect();
        // A nested invocation trusts two such CAs, whose subjects must differ.
        let common_name = format!("ringfence exec CA {:016x}", rand::random::<u64>());
        let mut ca = parameters(&common_name, Vec::new(), CA_VALIDITY)?;
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        ca.name_constraints = Some(constraints(&names));
        let key = KeyPair::generate()?;
        let text = BASE64_STANDARD.encode(ca.self_signed(&key)?.der());
        let lines: Vec<_> = text.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
        Ok(Self {
            issuer: Issuer::new(ca, key),
            pem: format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n")),
            addresses: names
                .into_iter()
                .filter(|name| ip_address(name).is_some())
                .map(str::to_owned)
                .collect(),
            servers: Mutex::default(),
        })
    }

    pub(super) fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the TLS settings for a server name. A client that connects to an IP address sends none.
    pub(super) fn server(&self, name: Option<&str>) -> Result<Arc<ServerConfig>, Failure> {
        let (mut servers, name) =
            (self.servers.lock().unwrap_or_else(PoisonError::into_inner), name.map(str::to_owned));
        let today = now().date();
        if let Some((_, server)) = servers.get(&name).filter(|(day, _)| *day == today) {
            return Ok(Arc::clone(server));
        }
        let mut leaf = parameters(
            "ringfence exec",
            name.clone().map_or_else(|| self.addresses.clone(), |it| vec![it]),
            SERVER_VALIDITY,
        )?;
        // GnuTLS applies the name constraints to the common name of a certificate that has only addresses.
        leaf.distinguished_name.remove(DnType::CommonName);
        leaf.distinguished_name.push(DnType::OrganizationName, "ringfence exec");
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate()?;
        let chain = vec![leaf.signed_by(&key, &self.issuer)?.der().clone()];
        let mut server = ServerConfig::builder_with_provider(ringfence_connect::crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        server.alpn_protocols = vec![b"http/1.1".to_vec()];
        if servers.len() >= MAX_CACHED {
            servers.clear();
        }
        let server = Arc::new(server);
        servers.insert(name, (today, Arc::clone(&server)));
        Ok(server)
    }
}
