//! Peer transport over plain TCP or mutual TLS.
use super::handshake::{Hello, HelloRefusal};
use crate::tls::{PeerName, PeerSource, Reloader, Stream};
use futures_util::{StreamExt, stream::FuturesUnordered};
use rustix::net::sockopt;
use std::{io, sync::Arc, time::Duration};
use tokio::{net::TcpStream, time::sleep};

/// The transport between nodes. All nodes of a cluster must use the same one.
#[derive(Debug, Clone)]
pub enum PeerTransport {
    /// Plain TCP. Peers are not authenticated.
    Plain,
    /// Mutual TLS.
    Tls(Arc<Reloader<PeerSource>>),
    /// An in-process simulated network.
    #[cfg(test)]
    Simulated(crate::raft::simulation::Net),
}

impl PeerTransport {
    /// Connects to `address`. With TLS, verifies that the peer is the recipient named in `hello`.
    pub(crate) async fn connect(&self, address: &str, hello: &Hello) -> io::Result<Stream> {
        #[cfg(test)]
        if let Self::Simulated(net) = self {
            return net.connect(address).await;
        }
        let stream = dial(address).await?;
        // Closing discards unsent requests. On a narrow link, they would delay their own retries, and keep a follower
        // from noticing that its leader has yielded.
        sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
        prepare(&stream)?;
        match self {
            Self::Plain => Ok(Stream::Plain(stream)),
            Self::Tls(live) => {
                let name = PeerName::new(&hello.name, hello.to).map_err(io::Error::other)?;
                live.get().connect(stream, &name).await
            }
            #[cfg(test)]
            Self::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Accepts a connection. The peer's identity is checked later, against its handshake request.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        prepare(&stream)?;
        match self {
            Self::Plain => Ok(Stream::Plain(stream)),
            Self::Tls(live) => live.get().accept(stream).await,
            #[cfg(test)]
            Self::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Checks that the identity in `hello` matches the peer's certificate. Always succeeds without TLS.
    pub(crate) fn verify(&self, stream: &Stream, hello: &Hello) -> Result<(), HelloRefusal> {
        let Self::Tls(_) = self else {
            return Ok(());
        };
        let claimed = format!("node {} of cluster `{}`", hello.from, hello.name);
        let refuse = |presented: String| HelloRefusal::Certificate { claimed: claimed.clone(), presented };
        let certificate = stream.certificate().ok_or_else(|| refuse("nobody".to_owned()))?;
        let name = PeerName::new(&hello.name, hello.from).map_err(|error| refuse(error.to_string()))?;
        name.check(&certificate).map_err(|error| refuse(error.presented))
    }
}

/// TCP user timeout: how long sent data may remain unacknowledged, in milliseconds. Without it, a dead
/// connection and its pending requests would linger for about 15 minutes.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT_MS: u32 = 5000;

/// Delay before the second connection. Doubles with each further one.
const INITIAL_REDIAL_DELAY: Duration = Duration::from_millis(150);

/// Connects, and starts further connections until one ends or the caller cancels. The kernel takes a second to
/// retransmit a lost SYN, which exceeds the election timeout. Earlier ones continue, because the link may be slow.
async fn dial(address: &str) -> io::Result<TcpStream> {
    let (mut connections, mut delay) = (FuturesUnordered::new(), INITIAL_REDIAL_DELAY);
    loop {
        connections.push(TcpStream::connect(address));
        tokio::select! {
            biased;
            Some(connected) = connections.next() => return connected,
            () = sleep(delay) => delay *= 2,
        }
    }
}

/// TCP keepalive idle time and probe interval.
#[cfg(target_os = "linux")]
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // Without keepalive, a receiver would never detect a dead sender and free a partial snapshot.
    sockopt::set_socket_keepalive(stream, true)?;
    #[cfg(target_os = "linux")]
    {
        sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_user_timeout(stream, TCP_USER_TIMEOUT_MS)?;
    }
    Ok(())
}
