//! Compatibility with bytes written by earlier releases.
use crate::raft::transport::{
    connection::Connection,
    frame,
    handshake::{Hello, HelloRefusal, HelloResponse, NodeInfo, PEER_VERSION, Purpose, Welcome},
    message::{Envelope, ForwardRequest, ForwardResponse, RaftRequest, RaftResponse},
    socket::PeerTransport,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{io::AsyncWriteExt, net::TcpListener};

/// Returns the file with this name of each release.
fn fixtures(name: &str) -> Vec<PathBuf> {
    let root = Path::new("tests/fixtures");
    let entries = std::fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<_> = entries.filter(|path| path.is_dir()).map(|release| release.join(name)).collect();
    assert!(files.len() >= 6);
    files
}

fn reencode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> postcard::Result<Vec<u8>> {
    postcard::to_allocvec(&postcard::from_bytes::<T>(bytes)?)
}

#[test]
fn captured_frames_reencode_to_the_same_bytes() {
    let text = fixtures("peer-frames.txt")
        .iter()
        .map(|file| std::fs::read_to_string(file).unwrap())
        .collect::<String>();
    let mut kinds = BTreeSet::new();
    for line in text.lines() {
        let (kind, hex) = line.split_once(' ').unwrap();
        let bytes: Vec<u8> =
            (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
        let again = match kind {
            "hello" => reencode::<Hello>(&bytes),
            "greeting" => reencode::<HelloResponse>(&bytes),
            "raft-request" => reencode::<RaftRequest>(&bytes),
            "raft-response" => reencode::<RaftResponse>(&bytes),
            "forward-request" => reencode::<Envelope<ForwardRequest>>(&bytes),
            "forward-response" => reencode::<Envelope<ForwardResponse>>(&bytes),
            other => panic!("unknown frame kind {other}"),
        };
        assert_eq!(again, Ok(bytes), "{line}");
        kinds.insert(kind);
    }
    assert_eq!(kinds.len(), 6);
}

#[test]
fn a_state_reencodes_to_the_same_bytes() {
    for file in fixtures("cluster.backup") {
        let (_, bytes) = crate::storage::backup::read(&file).unwrap();
        assert!(ringfence_core::State::from_bytes(&bytes).unwrap().to_bytes() == bytes, "{}", file.display());
    }
}

#[tokio::test]
async fn the_dialer_falls_back_to_the_version_of_an_older_peer() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let local = NodeInfo::numbered(1);
    let old_peer = async {
        let rejection = HelloResponse::Refused(HelloRefusal::Version { ours: 9, theirs: PEER_VERSION });
        for (offered, greeting) in
            [(PEER_VERSION, rejection), (9, HelloResponse::Welcome(Welcome::of(&local)))]
        {
            let (mut stream, _) = listener.accept().await.unwrap();
            let hello: Hello = frame::read(&mut stream, &mut Vec::new()).await.unwrap().unwrap();
            assert_eq!(hello.version, offered);
            let mut bytes = Vec::new();
            frame::push(&mut bytes, &greeting).unwrap();
            stream.write_all(&bytes).await.unwrap();
        }
    };
    let hello = Hello { version: PEER_VERSION, ..local.hello(2, None, Purpose::Probe) };
    let ((), opened) = tokio::join!(
        old_peer,
        Connection::open(&PeerTransport::Plain, &address, &hello, Duration::from_secs(30))
    );
    assert_eq!(opened.unwrap().0.version, 9);
}
