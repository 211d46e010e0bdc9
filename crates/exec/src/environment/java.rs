//! The options that send Java's HTTP clients to the proxy. They read neither proxy variables nor PEM files.
//!
//! `p12-keystore` does not fit: it cannot read JKS, the format of Debian's trust store, and Java can read the stores that it
//! writes only with their password.
use super::has_own_proxy;
use crate::{Error, Proxy, workspace::Workspace};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use ringfence_syntax::exec::Entrance;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use std::{env, fs, net::IpAddr, path::PathBuf};

pub(super) const OPTIONS: &str = "JAVA_TOOL_OPTIONS";
const TRUST_STORE: &str = "-Djavax.net.ssl.trustStore";

/// Returns the trust store of the JDK that the command would run.
fn default_store(workspace: &Workspace) -> Option<PathBuf> {
    let on_path = || {
        env::split_paths(&workspace.inherited("PATH")?)
            .find_map(|it| Some(it.join("java").canonicalize().ok()?.parent()?.parent()?.to_owned()))
    };
    let home = workspace.inherited("JAVA_HOME").map(PathBuf::from).or_else(on_path)?;
    let files = ["lib/security/jssecacerts", "lib/security/cacerts", "jre/lib/security/cacerts"]
        .map(|file| home.join(file));
    files.into_iter().chain(["/etc/ssl/certs/java/cacerts".into()]).find(|file| file.exists())
}

/// Finds the certificates in a store by their first bytes. JKS and the JDK's own PKCS #12 files do not encrypt them.
fn certificates_in(mut store: &[u8]) -> Vec<&[u8]> {
    let mut found = Vec::new();
    while !store.is_empty() {
        let certificate = match *store {
            // Two sequences, and then the version or the serial number.
            [0x30, 0x82, high, low, 0x30, 0x82, _, _, 0xa0 | 0x02, ..]
            | [0x30, 0x82, high, low, 0x30, 0x81, _, 0xa0, ..] => {
                store.get(..usize::from(u16::from_be_bytes([high, low])) + 4)
            }
            _ => None,
        };
        found.extend(certificate);
        store = &store[certificate.map_or(1, <[u8]>::len)..];
    }
    found
}

/// Returns a store of trusted certificates in the JKS format, which every version of Java reads.
fn jks(certificates: &[&[u8]], password: &str) -> Vec<u8> {
    const MAGIC_AND_VERSION: [u8; 8] = [0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, 2];
    const TRUSTED_ENTRY: usize = 2;
    let number = |value: usize| u32::try_from(value).unwrap_or(u32::MAX).to_be_bytes();
    let text = |text: &str| [&number(text.len())[2..], text.as_bytes()].concat();
    let mut store = [&MAGIC_AND_VERSION[..], &number(certificates.len())].concat();
    for (alias, der) in certificates.iter().enumerate() {
        store.extend(
            [
                &number(TRUSTED_ENTRY)[..],
                &text(&alias.to_string()),
                &[0; 8],
                &text("X.509"),
                &number(der.len()),
                der,
            ]
            .concat(),
        );
    }
    let key: Vec<_> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    // The format prescribes this text.
    let checksum = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[&key, &b"Mighty Aphrodite"[..], &store].concat());
    [&store, checksum.as_ref()].concat()
}

/// Returns the value of [`OPTIONS`], or `None` if Java is missing, or if its other traffic would break.
pub(super) fn options(proxy: &Proxy, workspace: &Workspace) -> Result<Option<String>, Error> {
    let mut options = workspace.inherited(OPTIONS).unwrap_or_default().into_string().unwrap_or_default();
    let property = |suffix: &str| {
        let (before, value) = options.rsplit_once(&format!("{TRUST_STORE}{suffix}="))?;
        let is_quoted = before.ends_with(['"', '\'']) || value.starts_with(['"', '\'']);
        let ends: &[char] = if is_quoted { &['"', '\''] } else { &[' '] };
        value.trim_start_matches(['"', '\'']).split(ends).next().map(str::to_owned)
    };
    let (own, password, kind) = (property(""), property("Password"), property("Type"));
    // Java sends no password to a proxy, and this one can pass its traffic only to a proxy that the environment names.
    let is_usable = ringfence_platform::connection::knows_peers()
        && (has_own_proxy(workspace) || !options.contains("proxyHost"));
    let Some(file) = own.map(PathBuf::from).or_else(|| default_store(workspace)).filter(|_| is_usable) else {
        return Ok(None);
    };
    for scheme in ["http", "https"] {
        options += &format!(" -D{scheme}.proxyHost=127.0.0.1 -D{scheme}.proxyPort={}", proxy.port());
    }
    let is_loopback =
        |name: &str| name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    // Any other list includes loopback.
    if proxy.gateway().upstreams().iter().flat_map(Entrance::names).any(is_loopback) {
        options += " -Dhttp.nonProxyHosts=";
    }
    let store = fs::read(file).unwrap_or_default();
    let mut certificates = certificates_in(&store);
    if let Some(ca) = CertificateDer::from_pem_slice(proxy.ca_certificate().as_bytes())
        .as_ref()
        .ok()
        .filter(|_| !certificates.is_empty())
    {
        certificates.push(ca);
        let file =
            workspace.write("java-ca.jks", jks(&certificates, password.as_deref().unwrap_or("changeit")))?;
        options += &format!(" \"{TRUST_STORE}={}\"", file.display());
        options.extend(kind.map(|_| format!(" {TRUST_STORE}Type=JKS")));
    }
    Ok(Some(options.trim_start().to_owned()))
}
