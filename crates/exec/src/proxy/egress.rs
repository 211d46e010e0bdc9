//! The connections that a confined command may open: to ringfence and to named hosts, and never to an upstream's own address.
use super::{
    Failure, Gateway,
    host::{Host, canonical},
};
use futures_util::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::{Mutex, PoisonError},
};

/// The address of the name server inside. Each permitted name gets one of those that follow.
pub(super) const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 53, 0, 1);
const MAX_REPORTED: usize = 256;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refused(String);

/// Every host here has a port.
pub(crate) struct Egress {
    named: BTreeSet<Host>,
    pub(super) own: BTreeSet<Host>,
    upstreams: BTreeSet<Host>,
    /// The host that each listener inside stands for, for clients that use no proxy.
    pub(super) listeners: BTreeMap<SocketAddr, Host>,
    reported: Mutex<BTreeSet<String>>,
    notify: fn(&str),
}

async fn addresses_of(host: &Host) -> Vec<SocketAddr> {
    tokio::net::lookup_host(host.authority())
        .await
        .into_iter()
        .flatten()
        .map(|it| SocketAddr::new(canonical(it.ip()), it.port()))
        .collect()
}

fn is_this_machine(address: IpAddr) -> bool {
    address.is_loopback() || UdpSocket::bind((address, 0)).is_ok()
}

/// Whether an address can be that of a cloud's metadata service, which hands out credentials.
fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(it) => it.is_link_local(),
        IpAddr::V6(it) => it.is_unicast_link_local() || it.segments().starts_with(&[0xfd00, 0xec2]),
    }
}

impl Egress {
    pub(crate) fn new(named: &[Host], own: &[Host], gateway: &Gateway, notify: fn(&str)) -> Self {
        let [named, own] =
            [named, own].map(|hosts| hosts.iter().flat_map(Host::with_ports).collect::<BTreeSet<_>>());
        let served: Vec<_> = gateway
            .upstreams()
            .iter()
            .flat_map(|it| &it.hosts)
            .flat_map(|host| host.parse::<Host>())
            .flat_map(|host| host.with_ports())
            .collect();
        let upstreams = gateway.origins.iter().filter_map(|url| Host::of_url(url)).collect();
        let (mut assigned, mut listeners, mut last) = (BTreeMap::new(), BTreeMap::new(), RESOLVER.to_bits());
        for host in served.iter().filter(|host| host.address().is_none()).chain(&named).chain(&own) {
            let mut assign = || {
                *assigned.entry(&host.name).or_insert_with(|| {
                    last += 1;
                    Ipv4Addr::from_bits(last)
                })
            };
            listeners.insert(
                host.address().unwrap_or_else(|| (assign(), host.port.unwrap_or_default()).into()),
                host.clone(),
            );
        }
        Self { named, own, upstreams, listeners, reported: Mutex::default(), notify }
    }

    /// Returns the files of `/etc` by which names are resolved inside.
    pub(crate) fn resolver_files(&self) -> [(&'static str, String); 3] {
        let lines = self
            .listeners
            .iter()
            .filter(|(_, host)| host.address().is_none())
            .map(|(at, host)| format!("{} {}\n", at.ip(), host.name));
        let (listed, system) = (String::from_iter(BTreeSet::from_iter(lines)), rustix::system::uname());
        [
            (
                "hosts",
                format!(
                    "{listed}127.0.0.1 localhost {}\n::1 ip6-localhost\n",
                    system.nodename().to_string_lossy()
                ),
            ),
            ("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n".to_owned()),
            ("resolv.conf", format!("nameserver {RESOLVER}\nsearch .\n")),
        ]
    }

    /// Prints a refusal the first time.
    fn refuse(&self, host: &Host, advice: &str) -> Failure {
        let (line, mut reported) = (
            format!("refused a connection to {host}{advice}"),
            self.reported.lock().unwrap_or_else(PoisonError::into_inner),
        );
        if reported.len() < MAX_REPORTED && reported.insert(line.clone()) {
            (self.notify)(&format!(
                "ringfence: {line}{}",
                if reported.len() == MAX_REPORTED { " (further refusals are not printed)" } else { "" }
            ));
        }
        Refused(line).into()
    }

    pub(super) fn refuse_unnamed(&self, host: &Host) -> Failure {
        self.refuse(host, &format!("; to permit it, add --host {host}"))
    }

    pub(super) fn is_named(&self, host: &Host) -> bool {
        self.named.contains(host) || self.own.contains(host)
    }

    /// Returns the only addresses to connect to, so that a second lookup cannot give another. There are none if this machine
    /// cannot resolve the name, which the user's own proxy still may.
    pub(super) async fn resolve(&self, host: &Host) -> Result<Vec<SocketAddr>, Failure> {
        const UPSTREAM: &str = ", because that is the address of an upstream; use one of its `hosts`, which lead through the gateway";
        if self.own.contains(host) {
            return Ok(addresses_of(host).await);
        }
        if self.upstreams.contains(host) {
            return Err(self.refuse(host, UPSTREAM));
        }
        if !self.is_named(host) {
            return Err(self.refuse_unnamed(host));
        }
        let (addresses, upstreams) = tokio::join!(
            addresses_of(host),
            join_all(self.upstreams.iter().filter(|it| it.port == host.port).map(addresses_of))
        );
        for address in &addresses {
            let is_own = is_this_machine(address.ip());
            // A server of this machine can listen on all of its addresses.
            if upstreams
                .iter()
                .flatten()
                .any(|upstream| upstream == address || (is_own && is_this_machine(upstream.ip())))
            {
                return Err(self.refuse(host, UPSTREAM));
            }
            if (is_own || is_link_local(address.ip()))
                && host.address().is_none()
                && self.named.iter().all(|named| named.address() != Some(*address))
            {
                return Err(self.refuse(
                    host,
                    &format!(
                        ", because it resolves to a local address; to permit it, also add --host {address}"
                    ),
                ));
            }
        }
        Ok(addresses)
    }
}
