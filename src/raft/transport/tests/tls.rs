//! Tests of mutual TLS between nodes.
use crate::{
    cli::operate::cluster::{NodeHosts, make},
    config::PeerTlsFiles,
    raft::{
        Unavailable,
        transport::{
            connection::{Connection, PeerError},
            frame,
            handshake::{Admission, ClusterIdentity, Hello, HelloRefusal, PEER_VERSION, Purpose, Welcome},
            message::{ForwardRequest, ForwardResponse, RaftRequest, RaftResponse},
            server::{self, PeerService},
            socket::PeerTransport,
        },
    },
    tasks::{ExitPolicy, Tasks},
    tls::{PeerName, PeerSource, Reloader},
};
use ringfence_protocol::id::{ClusterId, Incarnation};
use std::{fs, io, path::Path, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A service that admits every peer that passes the certificate check.
struct AcceptAll;

impl PeerService for AcceptAll {
    async fn admit(&self, _: &Hello) -> io::Result<Admission> {
        Ok(Admission::Enter(Welcome {
            storage: "s".into(),
            api: "a".into(),
            identity: None,
            build: "b".into(),
            level: 0,
        }))
    }

    async fn raft(&self, call: RaftRequest, _: &mut Vec<u8>) -> RaftResponse {
        let RaftRequest::SnapshotPart(part) = call else { return RaftResponse::PartTaken };
        RaftResponse::Failed(part.len().to_string())
    }

    fn disconnected(&self, _: u64) {}

    fn propose(&self, _: ringfence_core::Request, _: server::ResponseSlot) {}

    async fn forward(&self, _: ForwardRequest) -> ForwardResponse {
        ForwardResponse::ReadPoint(Err(Unavailable::NoLeader))
    }
}

/// Certificates for nodes 1 to 3 of cluster `test`, and a listener for node 2.
struct Fixture {
    directory: TempDir,
    tasks: Tasks,
    address: String,
}

fn certificates() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let nodes: Vec<NodeHosts> = (1..=3).map(|id| format!("{id}=localhost").parse().unwrap()).collect();
    make(directory.path(), "test", &nodes, 1).unwrap();
    directory
}

impl Fixture {
    async fn start() -> Self {
        Self::start_in(certificates()).await
    }

    async fn start_in(directory: TempDir) -> Self {
        let tasks = Tasks::new(CancellationToken::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let transport = transport(directory.path(), 2, &tasks);
        let served = server::serve(listener, transport, Arc::new(AcceptAll), tasks.clone());
        tasks.spawn("served", ExitPolicy::Fine, served);
        Self { directory, tasks, address }
    }

    async fn open(&self, by: u64, hello: &Hello) -> Result<Connection, PeerError> {
        let transport = transport(self.directory.path(), by, &self.tasks);
        self.open_over(&transport, hello).await
    }

    async fn open_over(&self, transport: &PeerTransport, hello: &Hello) -> Result<Connection, PeerError> {
        let opened = Connection::open(transport, &self.address, hello, TIMEOUT).await;
        opened.map(|(connection, _)| connection)
    }
}

fn transport(directory: &Path, id: u64, tasks: &Tasks) -> PeerTransport {
    let files = PeerTlsFiles {
        cert: directory.join(format!("node-{id}.pem")),
        key: directory.join(format!("node-{id}-key.pem")),
        ca: directory.join("ca.pem"),
    };
    let source = PeerSource::new(files, PeerName::new("test", id).unwrap());
    PeerTransport::Tls(Reloader::start(source, tasks).unwrap())
}

fn hello(from: u64, to: u64) -> Hello {
    Hello {
        version: PEER_VERSION,
        audit_key: ringfence_audit::KeyName::NONE,
        name: "test".into(),
        identity: Some(ClusterIdentity {
            cluster: ClusterId::from_bits(1),
            incarnation: Incarnation::from_bits(2),
        }),
        from,
        from_storage: "s".into(),
        to,
        to_storage: Some("s".into()),
        purpose: Purpose::Raft,
    }
}

#[tokio::test]
async fn authenticated_nodes_exchange_large_messages() {
    let world = Fixture::start().await;
    let mut connection = world.open(1, &hello(1, 2)).await.ok().unwrap();
    for bytes in [0, 1, 3 << 20] {
        let response =
            connection.send_request(&RaftRequest::SnapshotPart(vec![7; bytes]), TIMEOUT).await.unwrap();
        assert!(matches!(response, RaftResponse::Failed(count) if count == bytes.to_string()));
    }
}

#[tokio::test]
async fn dialer_rejects_the_certificate_of_an_unexpected_node() {
    let world = Fixture::start().await;
    let error = world.open(1, &hello(1, 3)).await.err().unwrap();
    assert!(matches!(error, PeerError::Unproven { node: 3, .. }), "{error}");
    let said = error.to_string();
    assert!(
        said.contains("node-3.test.ringfence.internal") && said.contains("node-2.test.ringfence.internal"),
        "{said}"
    );
}

#[tokio::test]
async fn identity_mismatch_is_rejected_and_names_both_identities() {
    let world = Fixture::start().await;
    for (claim, claimed) in [
        (hello(3, 2), "node 3 of cluster `test`"),
        (Hello { name: "test".to_owned() + "2", ..hello(1, 2) }, "node 1 of cluster `test2`"),
    ] {
        // Connect with the server name of the node that is actually listening.
        let transport = transport(world.directory.path(), 1, &world.tasks);
        let mut stream = transport.connect(&world.address, &hello(1, 2)).await.unwrap();
        let mut buffer = Vec::new();
        frame::push(&mut buffer, &claim).unwrap();
        stream.write_all(&buffer).await.unwrap();
        stream.flush().await.unwrap();
        let greeting = frame::read(&mut stream, &mut buffer).await.unwrap().unwrap();
        let crate::raft::transport::handshake::HelloResponse::Refused(refusal) = greeting else {
            panic!("{claimed} was let in")
        };
        assert!(matches!(refusal, HelloRefusal::Certificate { .. }), "{refusal}");
        let said = refusal.to_string();
        assert!(said.contains(claimed) && said.contains("node-1.test.ringfence.internal"), "{said}");
    }
}

#[tokio::test]
async fn certificates_from_both_cas_work_during_rotation() {
    let (old, new) = (certificates(), certificates());
    let both = [old.path(), new.path()].map(|directory| fs::read(directory.join("ca.pem")).unwrap()).concat();
    for directory in [&old, &new] {
        fs::write(directory.path().join("ca.pem"), &both).unwrap();
    }
    let world = Fixture::start_in(old).await;
    let renewed = transport(new.path(), 1, &world.tasks);
    assert!(world.open_over(&renewed, &hello(1, 2)).await.is_ok());
}

#[tokio::test]
async fn peer_without_a_certificate_from_the_cluster_ca_is_disconnected() {
    let world = Fixture::start().await;
    let other_ca = certificates();
    let stranger = transport(other_ca.path(), 1, &world.tasks);
    assert!(matches!(world.open_over(&stranger, &hello(1, 2)).await.err(), Some(PeerError::Unproven { .. })));
    assert!(world.open_over(&PeerTransport::Plain, &hello(1, 2)).await.is_err());
    let mut plain = TcpStream::connect(&world.address).await.unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    // Closed, after at most an alert (RFC 8446 §6).
    plain.read_to_end(&mut response).await.ok();
    assert!(response.len() <= 7, "{response:?}");
}
