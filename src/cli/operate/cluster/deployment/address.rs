//! The `--node ID=HOST[:PORT][,NAME…]` option.
use rustls::pki_types::DnsName;
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    str::FromStr,
};

const DEFAULT_PORT: u16 = 7101;
const PEER_PORT_OFFSET: u16 = 100;

/// The option as typed. `hosts` is empty for a bare ID.
#[derive(Debug, Clone)]
pub(super) struct NodeOption {
    pub(super) id: u64,
    pub(super) hosts: Vec<String>,
    pub(super) port: Option<u16>,
}

impl FromStr for NodeOption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, names) = text.split_once('=').map_or((text, None), |(id, names)| (id, Some(names)));
        let id = id.trim().parse().ok().filter(|id| *id > 0);
        let id = id.ok_or("expected ID=HOST, with a node ID of at least 1, such as 1=a.example")?;
        let Some(names) = names else { return Ok(Self { id, hosts: Vec::new(), port: None }) };
        if names.contains('=') {
            return Err("repeat --node for each node".to_owned());
        }
        let mut names = names.split(',').map(str::trim);
        let (first, port) = split_port(names.next().unwrap_or_default())?;
        Ok(Self { id, hosts: [first].into_iter().chain(names).map(host).collect::<Result<_, _>>()?, port })
    }
}

fn split_port(address: &str) -> Result<(&str, Option<u16>), String> {
    let is_bare = address.contains("://") || address.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok();
    let Some((host, port)) = address.rsplit_once(':').filter(|_| !is_bare) else {
        return Ok((address, None));
    };
    let max = u16::MAX - PEER_PORT_OFFSET;
    let valid = port.parse().ok().filter(|port| (1..=max).contains(port));
    Ok((host, Some(valid.ok_or_else(|| format!("the port `{port}` is not a number from 1 to {max}"))?)))
}

/// Validates and normalizes a DNS name or an IP address.
pub(super) fn host(text: &str) -> Result<String, String> {
    match text.trim().trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => {
            Err(format!("{ip} is a wildcard; use an address that the other nodes can reach"))
        }
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if DnsName::try_from(text.trim()).is_ok() => {
            Ok(text.trim().trim_end_matches('.').to_ascii_lowercase())
        }
        Err(_) => Err(format!(
            "`{text}` is not a host name; use a DNS name or an IP address, such as a.example, without a scheme, path or wildcard"
        )),
    }
}

/// A node's place in the network.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NodeAddress {
    pub(super) id: u64,
    /// The advertised host.
    pub(super) host: String,
    /// The API port.
    pub(super) port: u16,
    /// Further names in the certificate.
    pub(super) other_names: Vec<String>,
}

impl NodeAddress {
    /// Resolves the option. Without a port, the node gets the first that no other node uses on its host.
    pub(super) fn new(option: &NodeOption, others: &[Self]) -> Result<Self, String> {
        let id = option.id;
        let (host, other_names) = option
            .hosts
            .split_first()
            .ok_or_else(|| format!("--node {id} has no host; write --node {id}=HOST"))?;
        let at = |port| Self { id, host: host.clone(), port, other_names: other_names.to_vec() };
        let conflict = |node: &Self| others.iter().find(|other| other.shares_a_port_with(node));
        let free =
            || (DEFAULT_PORT..DEFAULT_PORT + PEER_PORT_OFFSET).find(|port| conflict(&at(*port)).is_none());
        let node = at(option.port.or_else(free).unwrap_or(DEFAULT_PORT));
        if let Some(other) = conflict(&node) {
            return Err(format!(
                "nodes {} and {id} would use the same port on {host}; each needs its API port and the port {PEER_PORT_OFFSET} above it",
                other.id
            ));
        }
        match others.iter().find(|other| other.loopback().is_some() != node.loopback().is_some()) {
            Some(other) => Err(format!(
                "{} and {host} cannot reach each other, because only one is a loopback address; use names that work from all nodes",
                other.host
            )),
            None => Ok(node),
        }
    }

    fn shares_a_port_with(&self, other: &Self) -> bool {
        let is_same_host =
            self.host == other.host || self.loopback().is_some() && self.loopback() == other.loopback();
        is_same_host && [0, PEER_PORT_OFFSET].contains(&self.port.abs_diff(other.port))
    }

    fn loopback(&self) -> Option<IpAddr> {
        let ip =
            if self.host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { self.host.parse().ok() };
        ip.filter(IpAddr::is_loopback)
    }

    fn with_port(&self, port: u16) -> String {
        if self.host.contains(':') {
            format!("[{}]:{port}", self.host)
        } else {
            format!("{}:{port}", self.host)
        }
    }

    pub(super) fn api(&self) -> String {
        self.with_port(self.port)
    }

    pub(super) fn peer(&self) -> String {
        self.with_port(self.port.saturating_add(PEER_PORT_OFFSET))
    }

    /// Returns the listen addresses of the API and the peer port.
    pub(super) fn listeners(&self) -> [SocketAddr; 2] {
        let any =
            if self.host.contains(':') { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        [self.port, self.port.saturating_add(PEER_PORT_OFFSET)]
            .map(|port| SocketAddr::new(self.loopback().unwrap_or(any), port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(options: &[&str]) -> Result<Vec<String>, String> {
        let mut nodes = Vec::new();
        for option in options {
            nodes.push(NodeAddress::new(&option.parse()?, &nodes)?);
        }
        Ok(nodes.iter().map(|node| format!("{} {}", node.api(), node.listeners()[1])).collect())
    }

    #[test]
    fn nodes_get_default_ports_and_listen_only_where_they_must() {
        let spread =
            place(&["1=A.example.", "2=a.example", "3=[fd00::3]:8000,c.example", "4=fd00::4"]).unwrap();
        assert_eq!(
            spread,
            [
                "a.example:7101 0.0.0.0:7201",
                "a.example:7102 0.0.0.0:7202",
                "[fd00::3]:8000 [::]:8100",
                "[fd00::4]:7101 [::]:7201"
            ]
        );
        assert_eq!(
            place(&["1=localhost", "2=127.0.0.1"]).unwrap(),
            ["localhost:7101 127.0.0.1:7201", "127.0.0.1:7102 127.0.0.1:7202"]
        );
    }

    #[test]
    fn unusable_addresses_are_rejected() {
        for bad in [
            "a",
            "0=a",
            "1",
            "1=",
            "1=https://a",
            "1=a b",
            "1=a:0",
            "1=a:65500",
            "1=0.0.0.0",
            "1=*.a",
            "1=10.0.0.256",
            "1=a,b:1",
            "1=a\"b",
        ] {
            assert!(place(&[bad]).is_err(), "{bad}");
        }
        assert!(place(&["1=a:7101", "2=a:7201"]).is_err() && place(&["1=a", "2=localhost"]).is_err());
    }
}
