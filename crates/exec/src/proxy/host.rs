//! A host and port that a confined command asks for, or may reach.
use http::Uri;
use ringfence_syntax::hosts;
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    str::FromStr,
};

const DEFAULT_PORTS: [u16; 2] = [80, 443];
const MAX_NAME_BYTES: usize = 253;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Host {
    /// In lowercase. An IPv6 address has brackets.
    pub(super) name: String,
    pub(super) port: Option<u16>,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            "write one host name or address with an optional port, such as api.example.com or localhost:5432, without a scheme or a wildcard".to_owned()
        };
        let (name, port) = hosts::split(text.trim());
        let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let is_valid = (name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label))
            || format!("{name}:0").parse::<SocketAddr>().is_ok();
        let port =
            port.map(|port| port.parse().ok().filter(|port| *port > 0).ok_or_else(invalid)).transpose()?;
        is_valid.then_some(Self { name, port }).ok_or_else(invalid)
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// The value of the `--host` that permits it.
impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.name)?;
        self.port.filter(|port| !DEFAULT_PORTS.contains(port)).map_or(Ok(()), |port| write!(out, ":{port}"))
    }
}

impl Host {
    pub(crate) fn of_url(url: &str) -> Option<Self> {
        let url: Uri = url.trim().parse().ok()?;
        let default = match url.scheme_str() {
            Some("https") => 443,
            Some("ssh") => 22,
            _ => 80,
        };
        Some(Self { port: Some(url.port_u16().unwrap_or(default)), ..url.host()?.parse().ok()? })
    }

    /// Returns one host for each of its ports.
    pub(super) fn with_ports(&self) -> Vec<Self> {
        self.port
            .map_or(DEFAULT_PORTS.to_vec(), |port| vec![port])
            .into_iter()
            .map(|port| Self { port: Some(port), ..self.clone() })
            .collect()
    }

    pub(super) fn authority(&self) -> String {
        format!("{}:{}", self.name, self.port.unwrap_or_default())
    }

    /// Returns the address, if that needs no lookup.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        let address = if self.name == "localhost" {
            Ipv4Addr::LOCALHOST.into()
        } else {
            hosts::ip_address(&self.name)?
        };
        Some(SocketAddr::new(canonical(address), self.port?))
    }
}

/// Returns the address that a connection really reaches.
pub(super) const fn canonical(address: IpAddr) -> IpAddr {
    if address.to_canonical().is_unspecified() {
        IpAddr::V4(Ipv4Addr::LOCALHOST)
    } else {
        address.to_canonical()
    }
}
