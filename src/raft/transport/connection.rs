//! A request-response peer connection with one request in flight at a time.
use super::{
    frame,
    handshake::{Hello, HelloRefusal, HelloResponse, Welcome},
    socket::PeerTransport,
};
use crate::tls::Stream;
use serde::{Serialize, de::DeserializeOwned};
use std::{io, time::Duration};
use tokio::{
    io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf, split},
    time::timeout,
};

/// Timeout for opening a connection. It allows for three slow round trips and a few lost packets.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

const CLOSED_EARLY: &str = "the connection was closed during the handshake; check that this is the peer address, and that \
                            both nodes use TLS or neither does";

/// An error from a request to a peer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    /// No connection could be made.
    #[error("failed to reach {address}: {source}")]
    Unreachable { address: String, source: io::Error },
    /// The peer's certificate does not identify the expected node, or the peer rejected this node's
    /// certificate.
    #[error("TLS handshake with node {node} at {address} failed: {source}{}", tls_advice(source))]
    Unproven { node: u64, address: String, source: io::Error },
    /// The peer rejected the handshake.
    #[error("{address} rejected this node: {refusal}")]
    Refused { address: String, refusal: HelloRefusal },
    /// The connection failed or the request timed out.
    #[error("the connection to {address} failed: {source}")]
    Broken { address: String, source: io::Error },
}

impl PeerError {
    /// Whether nothing listens on the peer's address.
    pub(crate) fn is_connection_refused(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if source.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// A peer connection that has completed the handshake.
pub(crate) struct Connection {
    pub(crate) address: String,
    pub(crate) reader: BufReader<ReadHalf<Stream>>,
    pub(crate) writer: WriteHalf<Stream>,
    pub(crate) buffer: Vec<u8>,
}

impl Connection {
    /// Connects and completes the handshake within `limit`.
    pub(crate) async fn open(
        transport: &PeerTransport,
        address: &str,
        hello: &Hello,
        limit: Duration,
    ) -> Result<(Self, Welcome), PeerError> {
        let unreachable = |source| PeerError::Unreachable { address: address.to_owned(), source };
        match timeout(limit, Self::handshake(transport, address, hello, limit)).await {
            Err(_) => Err(unreachable(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out; check the node and the firewall, and that both nodes use TLS or neither does",
            ))),
            Ok(Err(source)) if is_tls(&source) => {
                Err(PeerError::Unproven { node: hello.to, address: address.to_owned(), source })
            }
            Ok(Err(source)) if source.kind() == io::ErrorKind::UnexpectedEof => {
                Err(unreachable(io::Error::new(source.kind(), CLOSED_EARLY)))
            }
            Ok(Err(source)) => Err(unreachable(source)),
            Ok(Ok((_, HelloResponse::Refused(refusal)))) => {
                Err(PeerError::Refused { address: address.to_owned(), refusal })
            }
            Ok(Ok((connection, HelloResponse::Welcome(welcome)))) => Ok((connection, welcome)),
        }
    }

    async fn handshake(
        transport: &PeerTransport,
        address: &str,
        hello: &Hello,
        limit: Duration,
    ) -> io::Result<(Self, HelloResponse)> {
        let (reader, writer) = split(transport.connect(address, hello).await?);
        let reader = BufReader::with_capacity(64 << 10, reader);
        let mut connection = Self { address: address.to_owned(), reader, writer, buffer: Vec::new() };
        let greeting = connection.exchange(hello, limit).await?;
        Ok((connection, greeting))
    }

    async fn exchange<Q: Serialize, A: DeserializeOwned>(
        &mut self,
        question: &Q,
        limit: Duration,
    ) -> io::Result<A> {
        self.buffer.clear();
        frame::push(&mut self.buffer, question)?;
        let request = async {
            self.writer.write_all(&self.buffer).await?;
            self.writer.flush().await?;
            frame::read_length(&mut self.reader).await
        };
        let length = timeout(limit + transfer_time(self.buffer.len()), request)
            .await??
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        timeout(limit + transfer_time(length), frame::read_body(&mut self.reader, length, &mut self.buffer))
            .await?
    }

    /// Sends a request and waits for the response. Discard the connection after an error: a late response
    /// would be matched to the next request.
    pub(crate) async fn send_request<Q: Serialize, A: DeserializeOwned>(
        &mut self,
        question: &Q,
        limit: Duration,
    ) -> Result<A, PeerError> {
        let response = self.exchange(question, limit).await;
        response.map_err(|source| PeerError::Broken { address: self.address.clone(), source })
    }
}

/// Whether the error came from TLS rather than the network.
fn is_tls(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|source| source.is::<rustls::Error>())
}

/// Extra time allowed for a frame of this size. With a fixed timeout, a frame that a slow link cannot carry in time
/// would be resent forever. A dead link is detected sooner by the TCP user timeout.
pub(super) const fn transfer_time(bytes: usize) -> Duration {
    const MIN_BYTES_PER_SECOND: usize = 16 << 10;
    Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64)
}

fn tls_advice(error: &io::Error) -> &'static str {
    use rustls::{
        CertificateError::{BadSignature, UnknownIssuer},
        Error,
    };
    match error.get_ref().and_then(|source| source.downcast_ref()) {
        Some(Error::InvalidMessage(_)) => {
            "; the port does not use TLS, so check that it is the peer port and not the API"
        }
        Some(Error::InvalidCertificate(BadSignature | UnknownIssuer)) => {
            "; its certificate is from a CA that tls.ca_file lacks"
        }
        Some(_) | None => "",
    }
}
