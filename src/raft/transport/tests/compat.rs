//! Compatibility with bytes written by earlier releases.
use crate::raft::transport::{
    handshake::{Hello, HelloResponse},
    message::{Envelope, ForwardRequest, ForwardResponse, RaftRequest, RaftResponse},
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// Returns the file with this name of each release.
fn fixtures(name: &str) -> Vec<PathBuf> {
    let root = Path::new("tests/fixtures");
    let entries = std::fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.is_dir()).map(|release| release.join(name)).collect()
}

fn reencode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
    Ok(postcard::to_vec(&postcard::from_bytes::<T>(bytes)?)?)
}

#[test]
fn captured_frames_reencode_to_the_same_bytes() {
    let text = fixtures("peer-frames.txt")
        .iter()
        .filter(|file| file.exists())
        .map(|file| std::fs::read_to_string(file).unwrap())
        .collect::<String>();
    let mut kinds = BTreeSet::new();
    for line in text.lines() {
        let (kind, frame) = line.split_once(' ').unwrap();
        let bytes = hex::decode(frame).unwrap();
        let again = match kind {
            "hello" => reencode::<Hello>(&bytes),
            "greeting" => reencode::<HelloResponse>(&bytes),
            "raft-request" => reencode::<RaftRequest>(&bytes),
            "raft-response" => reencode::<RaftResponse>(&bytes),
            "forward-request" => reencode::<Envelope<ForwardRequest>>(&bytes),
            "forward-response" => reencode::<Envelope<ForwardResponse>>(&bytes),
            other => panic!("unknown frame kind {other}"),
        };
        assert_eq!(again.expect(line), bytes, "{line}");
        kinds.insert(kind);
    }
    assert_eq!(kinds.len(), 6);
}

#[test]
fn a_state_reencodes_to_the_same_bytes() {
    let files = fixtures("cluster.backup");
    assert!(files.len() >= 6);
    for file in files {
        let (_, bytes) = crate::storage::backup::read(&file).unwrap();
        assert!(ringfence_core::State::from_bytes(&bytes).unwrap().to_bytes() == bytes, "{}", file.display());
    }
}
