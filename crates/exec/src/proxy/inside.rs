//! The listeners in the network of a confined command.
use super::{
    ACCEPT_PAUSE, Failure, Proxy, Shared,
    egress::{Egress, RESOLVER},
    host::Host,
};
use crate::confine::network::Network;
use std::{io, net::Ipv4Addr, sync::Arc};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream, UdpSocket},
    time::sleep,
};

const DNS_PORT: u16 = 53;
const DNS_HEADER_BYTES: usize = 12;
/// The rest of a header after its ID: a response with NXDOMAIN, one question and no record.
const NO_SUCH_NAME: [u8; 10] = [0x81, 0x83, 0, 1, 0, 0, 0, 0, 0, 0];
const IPV4_QUERY: [u8; 4] = [0, 1, 0, 1];

/// Returns the name in a DNS query, and its whole question. See RFC 1035, section 4.1.
fn question(query: &[u8]) -> Option<(String, &[u8])> {
    let (mut rest, mut labels) = (query.get(DNS_HEADER_BYTES..)?, Vec::new());
    while let length @ 1.. = usize::from(*rest.split_off_first()?) {
        labels.push(String::from_utf8_lossy(rest.split_off(..length)?));
    }
    Some((labels.join("."), query.get(DNS_HEADER_BYTES..query.len() - rest.len() + IPV4_QUERY.len())?))
}

impl Proxy {
    /// Serves a confined command on the same ports in its own network, and from now on opens only permitted connections.
    pub(crate) fn confine(&self, egress: Arc<Egress>, network: Network) -> io::Result<()> {
        let shared = &self.shared;
        let (egress, network) = shared.passage.confinement.get_or_init(|| (egress, network));
        shared.accept(
            network.listen((Ipv4Addr::LOCALHOST, self.port).into())?,
            Some(network.pid),
            Shared::serve_proxy,
        );
        if let Some(endpoint) = &shared.endpoint {
            shared.accept(
                network.listen(endpoint.address.parse().map_err(io::Error::other)?)?,
                Some(network.pid),
                Shared::serve_endpoint,
            );
        }
        // If the system permits none of the rest, clients still reach these hosts through the proxy.
        for (address, host) in &egress.listeners {
            if let Ok(listener) = network.listen(*address) {
                let is_upstream = !egress.own.contains(host) && shared.is_upstream(&host.authority());
                shared.spawn(|shared| shared.stand_in(listener, (!is_upstream).then(|| host.clone())));
            }
        }
        if let Ok(socket) = network.receive_at((RESOLVER, DNS_PORT).into()) {
            shared.spawn(|shared| shared.refuse_names(socket, Arc::clone(egress)));
        }
        Ok(())
    }
}

impl Shared {
    /// Passes connections to a host, or else to the gateway.
    async fn stand_in(self: Arc<Self>, listener: TcpListener, host: Option<Host>) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => self.spawn(|shared| shared.pass(stream, host.clone())),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    async fn pass(self: Arc<Self>, mut inside: TcpStream, host: Option<Host>) -> Result<(), Failure> {
        inside.set_nodelay(true)?;
        let Some(host) = host else { return self.intercept(inside, None).await };
        let mut outside = self.passage.tunnel(&host.authority().parse()?).await?;
        copy_bidirectional(&mut inside, &mut outside).await?;
        Ok(())
    }

    /// The permitted names are in `/etc/hosts`, so a query shows a client that uses no proxy and is about to fail.
    async fn refuse_names(self: Arc<Self>, socket: UdpSocket, egress: Arc<Egress>) {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query).await {
            let Some((name, question)) = question(&query[..length]) else { continue };
            if let Ok(host) = name.parse::<Host>()
                && question.ends_with(&IPV4_QUERY)
                && !self.is_upstream(&name)
                && egress.listeners.values().all(|known| known.name != host.name)
            {
                drop(egress.refuse_unnamed(&host));
            }
            socket.send_to(&[&query[..2], &NO_SUCH_NAME, question].concat(), client).await.ok();
        }
    }
}
