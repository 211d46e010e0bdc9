//! Nodes and their certificates.
use super::{
    connection::{Connection, PeerError},
    frame,
    hello::{Admission, Hello, HelloRefusal, Life, PEER_VERSION, Purpose, Welcome},
    message::{ForwardAnswer, ForwardCall, RaftAnswer, RaftCall},
    server::{self, PeerService},
    transport::PeerTransport,
};
use crate::{
    cli::cluster::{NodeHosts, make},
    config::PeerTlsFiles,
    raft::Unavailable,
    tasks::{AtEnd, Tasks},
    tls::{Live, PeerName, PeerSource},
};
use ringfence_protocol::id::{ClusterId, Incarnation};
use std::{fs, io, path::Path, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(30);

/// Takes in whoever gets so far.
struct Anyone;

impl PeerService for Anyone {
    async fn admit(&self, _: &Hello) -> io::Result<Admission> {
        Ok(Admission::Enter(Welcome {
            storage: "s".into(),
            api: "a".into(),
            life: None,
            build: "b".into(),
            level: 0,
        }))
    }

    async fn raft(&self, call: RaftCall, _: &mut Vec<u8>) -> RaftAnswer {
        let RaftCall::SnapshotPart(part) = call else { return RaftAnswer::PartTaken };
        RaftAnswer::Failed(part.len().to_string())
    }

    async fn forward(&self, _: ForwardCall) -> ForwardAnswer {
        ForwardAnswer::ReadPoint(Err(Unavailable::NoLeader))
    }
}

/// Nodes 1 to 3 of the cluster `test`, and node 2 listening.
struct World {
    folder: TempDir,
    tasks: Tasks,
    address: String,
}

fn certificates() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let nodes: Vec<NodeHosts> = (1..=3).map(|id| format!("{id}=localhost").parse().unwrap()).collect();
    make(folder.path(), "test", &nodes, 1).unwrap();
    folder
}

impl World {
    async fn start() -> Self {
        Self::start_in(certificates()).await
    }

    async fn start_in(folder: TempDir) -> Self {
        let tasks = Tasks::new(CancellationToken::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let transport = transport(folder.path(), 2, &tasks);
        let served = server::serve(listener, transport, Arc::new(Anyone), tasks.clone());
        tasks.spawn("served", AtEnd::Fine, served);
        Self { folder, tasks, address }
    }

    async fn open(&self, by: u64, hello: &Hello) -> Result<Connection, PeerError> {
        let transport = transport(self.folder.path(), by, &self.tasks);
        self.open_over(&transport, hello).await
    }

    async fn open_over(&self, transport: &PeerTransport, hello: &Hello) -> Result<Connection, PeerError> {
        let opened = Connection::open(transport, &self.address, hello, PATIENCE).await;
        opened.map(|(connection, _)| connection)
    }
}

fn transport(folder: &Path, id: u64, tasks: &Tasks) -> PeerTransport {
    let files = PeerTlsFiles {
        cert: folder.join(format!("node-{id}.pem")),
        key: folder.join(format!("node-{id}-key.pem")),
        ca: folder.join("ca.pem"),
    };
    let source = PeerSource::new(files, PeerName::new("test", id).unwrap());
    PeerTransport::Tls(Live::start(source, tasks).unwrap())
}

fn hello(from: u64, to: u64) -> Hello {
    Hello {
        version: PEER_VERSION,
        audit_key: ringfence_audit::KeyName::NONE,
        name: "test".into(),
        life: Some(Life { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) }),
        from,
        from_storage: "s".into(),
        to,
        to_storage: Some("s".into()),
        purpose: Purpose::Raft,
    }
}

#[tokio::test]
async fn nodes_that_prove_who_they_are_talk_however_much() {
    let world = World::start().await;
    let mut connection = world.open(1, &hello(1, 2)).await.ok().unwrap();
    for bytes in [0, 1, 3 << 20] {
        let answer = connection.ask(&RaftCall::SnapshotPart(vec![7; bytes]), PATIENCE).await.unwrap();
        assert!(matches!(answer, RaftAnswer::Failed(count) if count == bytes.to_string()));
    }
}

#[tokio::test]
async fn a_node_that_was_not_meant_is_not_talked_to() {
    let world = World::start().await;
    let error = world.open(1, &hello(1, 3)).await.err().unwrap();
    assert!(matches!(error, PeerError::Unproven { node: 3, .. }), "{error}");
    let said = error.to_string();
    assert!(
        said.contains("node-3.test.ringfence.internal") && said.contains("node-2.test.ringfence.internal"),
        "{said}"
    );
}

#[tokio::test]
async fn a_node_that_says_it_is_another_is_refused_and_told_both() {
    let world = World::start().await;
    for (claim, claimed) in [
        (hello(3, 2), "node 3 of cluster `test`"),
        (Hello { name: "test".to_owned() + "2", ..hello(1, 2) }, "node 1 of cluster `test2`"),
    ] {
        // The name that it connects by is that of the node that is there.
        let transport = transport(world.folder.path(), 1, &world.tasks);
        let mut stream = transport.connect(&world.address, &hello(1, 2)).await.unwrap();
        let mut buffer = Vec::new();
        frame::push(&mut buffer, &claim).unwrap();
        stream.write_all(&buffer).await.unwrap();
        stream.flush().await.unwrap();
        let greeting = frame::read(&mut stream, &mut buffer).await.unwrap().unwrap();
        let super::hello::Greeting::Refused(refusal) = greeting else { panic!("{claimed} was let in") };
        assert!(matches!(refusal, HelloRefusal::Certificate { .. }), "{refusal}");
        let said = refusal.to_string();
        assert!(said.contains(claimed) && said.contains("node-1.test.ringfence.internal"), "{said}");
    }
}

#[tokio::test]
async fn while_a_ca_is_replaced_nodes_with_certificates_of_either_talk() {
    let (old, new) = (certificates(), certificates());
    let both = [old.path(), new.path()].map(|folder| fs::read(folder.join("ca.pem")).unwrap()).concat();
    for folder in [&old, &new] {
        fs::write(folder.path().join("ca.pem"), &both).unwrap();
    }
    let world = World::start_in(old).await;
    let renewed = transport(new.path(), 1, &world.tasks);
    assert!(world.open_over(&renewed, &hello(1, 2)).await.is_ok());
}

#[tokio::test]
async fn whoever_has_no_certificate_of_the_clusters_ca_is_cut_off() {
    let world = World::start().await;
    let other_ca = certificates();
    let stranger = transport(other_ca.path(), 1, &world.tasks);
    assert!(matches!(world.open_over(&stranger, &hello(1, 2)).await.err(), Some(PeerError::Unproven { .. })));
    assert!(world.open_over(&PeerTransport::Plain, &hello(1, 2)).await.is_err());
    let mut plain = TcpStream::connect(&world.address).await.unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    // Closed, after at most an alert (RFC 8446 §6).
    plain.read_to_end(&mut answer).await.ok();
    assert!(answer.len() <= 7, "{answer:?}");
}
