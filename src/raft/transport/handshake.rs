//! The peer handshake, which checks the cluster, incarnation, node ID and data directory.
//!
//! A node is rejected if:
//!
//! - It belongs to another cluster or incarnation.
//! - Its data directory was wiped, because it may have lost votes and entries that it acknowledged.
//! - It has a different audit key, because its journal would differ and, as leader, it would sign tree heads
//!   that match no other node's journal.
use ringfence_audit::KeyName;
use ringfence_protocol::id::{ClusterId, Incarnation};
use serde::{Deserialize, Serialize};

/// The peer protocol version.
pub(crate) const PEER_VERSION: u16 = 10;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Identity discovery before bootstrap or a membership change.
    Probe,
    /// Raft RPCs, one at a time.
    Raft,
    /// Multiplexed requests, such as client requests forwarded by a follower.
    Forward,
}

/// A cluster ID and incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterIdentity {
    pub(crate) cluster: ClusterId,
    pub(crate) incarnation: Incarnation,
}

/// The handshake request: the first message on a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    /// The configured `cluster.name`. Separates clusters, such as test and production, before they have IDs.
    pub(crate) name: String,
    /// `None` with [`Purpose::Probe`] only.
    pub(crate) identity: Option<ClusterIdentity>,
    pub(crate) from: u64,
    pub(crate) from_storage: String,
    pub(crate) to: u64,
    /// The receiver's storage ID according to the membership. `None` only with [`Purpose::Probe`].
    pub(crate) to_storage: Option<String>,
    pub(crate) purpose: Purpose,
    /// The name of the key that encrypts the sender's journals.
    pub(crate) audit_key: KeyName,
}

/// The handshake response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HelloResponse {
    /// The connection was accepted.
    Welcome(Welcome),
    /// The connection was rejected.
    Refused(HelloRefusal),
}

/// The identity of the node that accepted a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) storage: String,
    pub(crate) api: String,
    pub(crate) identity: Option<ClusterIdentity>,
    /// The node's software version.
    pub(crate) build: String,
    /// The highest feature level that the node supports.
    pub(crate) level: u32,
}

impl Welcome {
    /// Builds the response from the local identity.
    pub(crate) fn of(local: &NodeInfo) -> Self {
        Self {
            storage: local.storage.clone(),
            api: local.api.clone(),
            identity: local.identity,
            build: env!("CARGO_PKG_VERSION").to_owned(),
            level: local.max_level,
        }
    }
}

/// The reason for rejecting a handshake. Messages are worded for the log of the connecting node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum HelloRefusal {
    #[error(
        "the peer uses peer protocol version {ours}, but this node uses {theirs}; upgrade the older node"
    )]
    Version { ours: u16, theirs: u16 },
    #[error(
        "`cluster.name` is `{ours}` on the peer and `{theirs}` on this node; correct one of the \
         configurations"
    )]
    Name { ours: String, theirs: String },
    #[error(
        "the peer is node {ours}, not node {asked}; check the ID and the address in `cluster add` or `cluster.initial`"
    )]
    Node { ours: u64, asked: u64 },
    #[error(
        "the data directory of node {node} was wiped or replaced after it joined; remove the node \
         from the cluster and add it with a new ID"
    )]
    WipedThere { node: u64 },
    #[error(
        "the data directory of connecting node {node} was wiped or replaced after it joined; \
         remove the node from the cluster and add it with a new ID"
    )]
    WipedHere { node: u64 },
    #[error(
        "the peer belongs to another cluster or, after a restore, to another incarnation of this \
         one; check the peer addresses and stop nodes that predate the restore"
    )]
    OtherIncarnation,
    #[error("the peer has not joined a cluster yet")]
    NotJoined,
    #[error(
        "this node identifies as {claimed}, but its certificate was issued to {presented}; check \
         `tls.peer_cert_file`"
    )]
    Certificate { claimed: String, presented: String },
    #[error("node {node} was removed from the cluster")]
    Removed { node: u64 },
    #[error(
        "node {ours} encrypts its journals with {our_key}, but node {theirs} uses {their_key}; \
         `audit.key_file` must have the same content on all nodes. Copy it from the \
         longer-standing member and restart the other node"
    )]
    AuditKey { ours: u64, our_key: KeyName, theirs: u64, their_key: KeyName },
}

/// The identity that this node presents in handshakes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    pub(crate) name: String,
    pub(crate) node: u64,
    pub(crate) storage: String,
    pub(crate) api: String,
    pub(crate) identity: Option<ClusterIdentity>,
    pub(crate) audit_key: KeyName,
    /// The highest feature level that this node accepts.
    pub(crate) max_level: u32,
}

impl NodeInfo {
    /// Builds a handshake request. `to_storage` is the receiver's storage ID according to the membership.
    pub(crate) fn hello(&self, to: u64, to_storage: Option<String>, purpose: Purpose) -> Hello {
        Hello {
            version: PEER_VERSION,
            name: self.name.clone(),
            identity: self.identity,
            from: self.node,
            from_storage: self.storage.clone(),
            to,
            to_storage,
            purpose,
            audit_key: self.audit_key,
        }
    }

    /// Creates the identity of a node that has not joined a cluster.
    #[cfg(test)]
    pub(crate) fn numbered(node: u64) -> Self {
        let (name, storage) = ("a".to_owned(), format!("s{node}"));
        Self {
            name,
            node,
            storage,
            api: String::new(),
            identity: None,
            audit_key: KeyName::NONE,
            max_level: ringfence_core::level::supported(),
        }
    }
}

/// The membership status of a connecting node, as known locally.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MembershipStatus {
    /// A member, with the storage ID that it joined with.
    Member(String),
    /// A removed member.
    Removed,
    /// An unknown node. It may have been added by entries that this node has not received.
    Stranger,
}

/// The decision on an incoming handshake.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Accept the connection.
    Enter(Welcome),
    /// Accept the connection and join the sender's cluster. This node has no cluster yet, and the sender
    /// knows its storage ID.
    Join(ClusterIdentity, Welcome),
    /// Reject the connection.
    Refuse(HelloRefusal),
}

/// Checks a handshake against the local identity and the sender's membership status.
pub(crate) fn admit(local: &NodeInfo, hello: &Hello, standing: &MembershipStatus) -> Admission {
    match check(local, hello, standing) {
        Err(refusal) => Admission::Refuse(refusal),
        Ok(joined) => {
            let welcome = Welcome { identity: local.identity.or(joined), ..Welcome::of(local) };
            match joined {
                Some(incarnation) => Admission::Join(incarnation, welcome),
                None => Admission::Enter(welcome),
            }
        }
    }
}

/// Validates a handshake. Returns `Ok(Some(_))` if this node should join that cluster.
fn check(
    local: &NodeInfo,
    hello: &Hello,
    standing: &MembershipStatus,
) -> Result<Option<ClusterIdentity>, HelloRefusal> {
    if hello.version != PEER_VERSION {
        return Err(HelloRefusal::Version { ours: PEER_VERSION, theirs: hello.version });
    }
    if hello.name != local.name {
        return Err(HelloRefusal::Name { ours: local.name.clone(), theirs: hello.name.clone() });
    }
    if hello.to != local.node {
        return Err(HelloRefusal::Node { ours: local.node, asked: hello.to });
    }
    // Check this first: storage IDs and keys can differ between incarnations, and reporting those would
    // mislead.
    if local.identity.zip(hello.identity).is_some_and(|(ours, theirs)| ours != theirs) {
        return Err(HelloRefusal::OtherIncarnation);
    }
    if hello.audit_key != local.audit_key {
        let (our_key, their_key) = (local.audit_key, hello.audit_key);
        return Err(HelloRefusal::AuditKey { ours: local.node, our_key, theirs: hello.from, their_key });
    }
    if hello.purpose == Purpose::Probe {
        return Ok(None);
    }
    if hello.to_storage.as_ref() != Some(&local.storage) {
        return Err(HelloRefusal::WipedThere { node: local.node });
    }
    if matches!(standing, MembershipStatus::Member(storage) if *storage != hello.from_storage) {
        return Err(HelloRefusal::WipedHere { node: hello.from });
    }
    match (local.identity, hello.identity) {
        (_, None) => Err(HelloRefusal::NotJoined),
        // The sender knows this node's random storage ID, so its membership includes this node.
        (None, Some(incarnation)) => Ok(Some(incarnation)),
        (Some(_), Some(_)) if *standing == MembershipStatus::Removed => {
            Err(HelloRefusal::Removed { node: hello.from })
        }
        (Some(_), Some(_)) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: ClusterIdentity =
        ClusterIdentity { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };

    fn local() -> NodeInfo {
        NodeInfo { identity: Some(IDENTITY), ..NodeInfo::numbered(2) }
    }

    fn hello() -> Hello {
        NodeInfo { identity: Some(IDENTITY), ..NodeInfo::numbered(1) }.hello(
            2,
            Some("s2".into()),
            Purpose::Raft,
        )
    }

    fn refusal(local: &NodeInfo, hello: &Hello) -> Option<HelloRefusal> {
        match admit(local, hello, &MembershipStatus::Member("s1".into())) {
            Admission::Refuse(refusal) => Some(refusal),
            Admission::Enter(_) | Admission::Join(..) => None,
        }
    }

    #[test]
    fn member_of_the_same_incarnation_is_accepted() {
        for standing in [MembershipStatus::Member("s1".into()), MembershipStatus::Stranger] {
            assert!(matches!(admit(&local(), &hello(), &standing), Admission::Enter(_)));
        }
    }

    #[test]
    fn removed_node_is_rejected_as_removed() {
        let removed = Admission::Refuse(HelloRefusal::Removed { node: 1 });
        assert_eq!(admit(&local(), &hello(), &MembershipStatus::Removed), removed);
        let earlier = ClusterIdentity { incarnation: Incarnation::from_bits(1), ..IDENTITY };
        let other =
            admit(&local(), &Hello { identity: Some(earlier), ..hello() }, &MembershipStatus::Removed);
        assert_eq!(other, Admission::Refuse(HelloRefusal::OtherIncarnation));
    }

    #[test]
    fn other_cluster_or_incarnation_is_rejected() {
        let other = ClusterIdentity { cluster: ClusterId::from_bits(9), ..IDENTITY };
        let earlier = ClusterIdentity { incarnation: Incarnation::from_bits(1), ..IDENTITY };
        for identity in [other, earlier] {
            assert_eq!(
                refusal(&local(), &Hello { identity: Some(identity), ..hello() }),
                Some(HelloRefusal::OtherIncarnation)
            );
            let wiped = Hello { identity: Some(identity), to_storage: Some("s9".into()), ..hello() };
            assert_eq!(refusal(&local(), &wiped), Some(HelloRefusal::OtherIncarnation));
        }
        assert_eq!(refusal(&local(), &Hello { identity: None, ..hello() }), Some(HelloRefusal::NotJoined));
        assert!(refusal(&local(), &Hello { name: "b".into(), ..hello() }).is_some());
        assert!(refusal(&local(), &Hello { to: 3, ..hello() }).is_some());
    }

    #[test]
    fn only_the_own_version_is_accepted() {
        let is_accepted = |version| refusal(&local(), &Hello { version, ..hello() }).is_none();
        assert_eq!([PEER_VERSION - 1, PEER_VERSION, PEER_VERSION + 1].map(is_accepted), [false, true, false]);
    }

    #[test]
    fn different_audit_key_is_rejected_before_and_after_bootstrap() {
        let key = |byte| ringfence_audit::AuditKey::new([byte; 32]).name();
        let local = NodeInfo { audit_key: key(1), ..local() };
        for purpose in [Purpose::Probe, Purpose::Raft, Purpose::Forward] {
            let with = |audit_key| refusal(&local, &Hello { audit_key, purpose, ..hello() });
            assert_eq!(with(key(1)), None);
            for other in [key(2), KeyName::NONE] {
                assert!(matches!(with(other), Some(HelloRefusal::AuditKey { ours: 2, theirs: 1, .. })));
            }
        }
    }

    #[test]
    fn wiped_data_directory_is_rejected_on_either_side() {
        let knocks = Hello { from_storage: "fresh".into(), ..hello() };
        assert_eq!(refusal(&local(), &knocks), Some(HelloRefusal::WipedHere { node: 1 }));
        let fresh = NodeInfo { storage: "fresh".into(), identity: None, ..local() };
        assert_eq!(refusal(&fresh, &hello()), Some(HelloRefusal::WipedThere { node: 2 }));
    }

    #[test]
    fn empty_node_joins_only_a_cluster_that_knows_its_storage_id() {
        let empty = NodeInfo { identity: None, ..local() };
        assert!(matches!(admit(&empty, &hello(), &MembershipStatus::Stranger), Admission::Join(IDENTITY, _)));
        let probe = Hello { identity: None, to_storage: None, purpose: Purpose::Probe, ..hello() };
        assert!(matches!(
            admit(&empty, &probe, &MembershipStatus::Stranger),
            Admission::Enter(Welcome { identity: None, .. })
        ));
    }
}
