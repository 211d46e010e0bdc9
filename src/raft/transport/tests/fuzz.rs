//! Fuzz tests for peer frames. Each mutated frame must be rejected or decode consistently.
use crate::{
    mutation::{mutated, try_for_a_while},
    raft::{
        ReadPoint, Unavailable,
        adapter::types::{Applied, Entry, Payload, StoredMembership, TypeConfig, Vote},
        transport::{
            frame,
            handshake::{ClusterIdentity, Hello, HelloRefusal, HelloResponse, PEER_VERSION, Purpose},
            message::{Envelope, ForwardRequest, ForwardResponse, RaftRequest, RaftResponse},
        },
    },
};
use openraft::{
    entry::RaftEntry as _,
    raft::{AppendEntriesRequest, VoteRequest},
    testing::log_id,
};
use proptest::prelude::*;
use ringfence_core::Request;
use ringfence_protocol::{
    LeaseId,
    id::{ClusterId, Incarnation},
};
use serde::{Serialize, de::DeserializeOwned};

fn frame_of<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::push(&mut bytes, value).unwrap();
    bytes
}

/// Fuzzes the frame reader with mutations of `valid`, reading until EOF or the first invalid frame.
fn frames<T: Serialize + DeserializeOwned>(valid: &[T]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    try_for_a_while(&mutated(valid.iter().map(frame_of).collect()), |bytes| {
        let (mut reader, mut buffer, mut taken) = (bytes.as_slice(), Vec::new(), false);
        while let Ok(Some(value)) = runtime.block_on(frame::read::<T>(&mut reader, &mut buffer)) {
            taken = true;
            let again = frame_of(&value);
            let read = runtime.block_on(frame::read::<T>(&mut again.as_slice(), &mut Vec::new())).unwrap();
            prop_assert_eq!(read.map(|read| frame_of(&read)), Some(again));
        }
        Ok(taken)
    });
}

#[test]
fn greetings() {
    let identity =
        ClusterIdentity { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };
    let hello = Hello {
        version: PEER_VERSION,
        audit_key: ringfence_audit::KeyName::NONE,
        name: "prod".to_owned(),
        identity: Some(identity),
        from: 1,
        from_storage: "sto_1".to_owned(),
        to: 2,
        to_storage: Some("sto_2".to_owned()),
        purpose: Purpose::Raft,
    };
    frames(&[hello]);
    frames(&[HelloResponse::Refused(HelloRefusal::Removed { node: 7 })]);
}

#[test]
fn fuzzed_raft_messages_are_decoded_or_rejected() {
    let id = |index| log_id::<TypeConfig>(3, 1, index);
    let entries = vec![
        Entry::new_blank(id(8)),
        Entry::new(id(9), openraft::EntryPayload::Normal(Payload(b"a command"[..].into()))),
    ];
    let vote = Vote::new_committed(3, 1);
    frames(&[
        RaftRequest::Append(
            AppendEntriesRequest { vote, prev_log_id: Some(id(7)), entries, leader_commit: Some(id(6)) }
                .into(),
        ),
        RaftRequest::Vote(VoteRequest::new(vote, Some(id(9))).into()),
        RaftRequest::SnapshotPart(vec![7; 100]),
        RaftRequest::SnapshotEnd { vote, last_log_id: Some(id(9)), membership: StoredMembership::default() },
        RaftRequest::MayLead,
    ]);
    frames(&[RaftResponse::PartTaken, RaftResponse::MayLead(true), RaftResponse::Failed("full".to_owned())]);
}

#[test]
fn fuzzed_forwarded_messages_are_decoded_or_rejected() {
    let attend = Request::Attend(vec![LeaseId::from_bits(1), LeaseId::from_bits(2)]);
    frames(&[
        Envelope { id: 1, body: ForwardRequest::Propose(Box::new(attend)) },
        Envelope { id: 2, body: ForwardRequest::ReadPoint },
    ]);
    let applied = Applied { index: 8, reply: None };
    frames(&[
        Envelope { id: 1, body: ForwardResponse::Proposed(Box::new(Ok(applied))) },
        Envelope { id: 2, body: ForwardResponse::ReadPoint(Ok(ReadPoint { index: 7, log_ms: 9 })) },
        Envelope { id: 3, body: ForwardResponse::ReadPoint(Err(Unavailable::NoLeader)) },
    ]);
}
