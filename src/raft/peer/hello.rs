//! The handshake: which cluster, which life of it, which node, and which data folder.
//!
//! A node of another cluster, or of an earlier life of this one, is refused; so is a node whose folder was wiped, as
//! it may have forgotten votes and entries that it had acknowledged. So is one with another audit key: it would write another
//! journal, and once it led it would sign heads that fit nobody else's.
use ringfence_audit::KeyName;
use ringfence_core::level;
use ringfence_protocol::id::{ClusterId, Incarnation};
use serde::{Deserialize, Serialize};

/// The newest peer protocol version. Version 10 adds the rollback notice.
pub(crate) const PEER_VERSION: u16 = 10;
/// The oldest supported version: that of release 0.1.0.
pub(crate) const MIN_PEER_VERSION: u16 = 9;

/// Returns the version to offer at a feature level. A peer that supports less names its newest version in its
/// rejection, and the dialer retries with that.
pub(crate) const fn version_at(feature_level: u32) -> u16 {
    if feature_level >= level::RECOVERY { PEER_VERSION } else { MIN_PEER_VERSION }
}

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Asking who is there, before there is a cluster.
    Probe,
    /// What Raft says: one question, one answer.
    Raft,
    /// What clients asked a follower for: many questions at once.
    Forward,
}

/// Which cluster, and which life of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Life {
    pub(crate) cluster: ClusterId,
    pub(crate) incarnation: Incarnation,
}

/// The first thing that is said on a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    /// `cluster.name` of the configuration: keeps test and production apart before there is an id.
    pub(crate) name: String,
    /// `None` with [`Purpose::Probe`] only.
    pub(crate) life: Option<Life>,
    pub(crate) from: u64,
    pub(crate) from_storage: String,
    pub(crate) to: u64,
    /// Whom the membership expects there; `None` with [`Purpose::Probe`] only.
    pub(crate) to_storage: Option<String>,
    pub(crate) purpose: Purpose,
    /// What its journals are sealed with.
    pub(crate) audit_key: KeyName,
}

/// The answer to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Greeting {
    /// Come in.
    Welcome(Welcome),
    /// Stay out.
    Refused(HelloRefusal),
}

/// Who is there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) storage: String,
    pub(crate) api: String,
    pub(crate) life: Option<Life>,
    /// The version of its build.
    pub(crate) build: String,
    /// The highest feature level that it knows.
    pub(crate) level: u32,
}

impl Welcome {
    /// What a node says of itself.
    pub(crate) fn of(local: &Local) -> Self {
        Self {
            storage: local.storage.clone(),
            api: local.api.clone(),
            life: local.life,
            build: env!("CARGO_PKG_VERSION").to_owned(),
            level: local.max_level,
        }
    }
}

/// Why a connection is refused, in words for whoever reads the log of the node that asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum HelloRefusal {
    #[error("the peer speaks version {ours} of the peer protocol, this node {theirs}: upgrade one of them")]
    Version { ours: u16, theirs: u16 },
    #[error("`cluster.name` is `{ours}` there and `{theirs}` here: one of the two configurations is wrong")]
    Name { ours: String, theirs: String },
    #[error("node {ours} listens there, not node {asked}: check `cluster.initial` and `peer.listen`")]
    Node { ours: u64, asked: u64 },
    #[error(
        "node {node} has another data folder than the one that joined: it was wiped or replaced. Remove it from \
             the cluster and add it under a new id"
    )]
    WipedThere { node: u64 },
    #[error(
        "node {node} knocks with another data folder than the one that joined: it was wiped or replaced. Remove \
             it from the cluster and add it under a new id"
    )]
    WipedHere { node: u64 },
    #[error(
        "the peer belongs to another cluster, or to another life of this one (a restore): it must not be mixed in"
    )]
    OtherLife,
    #[error("the peer has not joined a cluster yet")]
    NotJoined,
    #[error(
        "this node says that it is {claimed}, but its certificate (`tls.peer_cert_file`) is that of {presented}"
    )]
    Certificate { claimed: String, presented: String },
    #[error("node {node} was removed from the cluster")]
    Removed { node: u64 },
    #[error(
        "node {ours} seals its journals with {our_key}, node {theirs} with {their_key}: `audit.key_file` must have the same \
             content on all nodes. Copy it from one that has been a member longer, and start the other one again"
    )]
    AuditKey { ours: u64, our_key: KeyName, theirs: u64, their_key: KeyName },
}

/// Who this node is, as far as the handshake goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Local {
    pub(crate) name: String,
    pub(crate) node: u64,
    pub(crate) storage: String,
    pub(crate) api: String,
    pub(crate) life: Option<Life>,
    pub(crate) audit_key: KeyName,
    /// The highest feature level that this node agrees to.
    pub(crate) max_level: u32,
}

impl Local {
    /// What it says to a node. `to_storage` is the data folder that the membership knows that one by.
    pub(crate) fn hello(&self, to: u64, to_storage: Option<String>, purpose: Purpose) -> Hello {
        Hello {
            version: MIN_PEER_VERSION,
            name: self.name.clone(),
            life: self.life,
            from: self.node,
            from_storage: self.storage.clone(),
            to,
            to_storage,
            purpose,
            audit_key: self.audit_key,
        }
    }

    /// A node of no cluster yet.
    #[cfg(test)]
    pub(crate) fn numbered(node: u64) -> Self {
        let (name, storage) = ("a".to_owned(), format!("s{node}"));
        Self {
            name,
            node,
            storage,
            api: String::new(),
            life: None,
            audit_key: KeyName::NONE,
            max_level: level::supported(),
        }
    }
}

/// What is known here of the node that knocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Standing {
    /// A member, with the data folder that it joined with.
    Member(String),
    /// It was removed.
    Removed,
    /// Nothing: it may be known to those who are further in the log.
    Stranger,
}

/// What becomes of a connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Come in.
    Enter(Welcome),
    /// Come in: this node has no cluster yet and joins the one that knows its folder by name.
    Join(Life, Welcome),
    /// Stay out.
    Refuse(HelloRefusal),
}

/// Judges a handshake of a node of this standing.
pub(crate) fn admit(local: &Local, hello: &Hello, standing: &Standing) -> Admission {
    match check(local, hello, standing) {
        Err(refusal) => Admission::Refuse(refusal),
        Ok(joined) => {
            let welcome = Welcome { life: local.life.or(joined), ..Welcome::of(local) };
            match joined {
                Some(life) => Admission::Join(life, welcome),
                None => Admission::Enter(welcome),
            }
        }
    }
}

/// `Ok(Some(_))`: this node joins that cluster.
fn check(local: &Local, hello: &Hello, standing: &Standing) -> Result<Option<Life>, HelloRefusal> {
    if !(MIN_PEER_VERSION..=PEER_VERSION).contains(&hello.version) {
        return Err(HelloRefusal::Version { ours: PEER_VERSION, theirs: hello.version });
    }
    if hello.name != local.name {
        return Err(HelloRefusal::Name { ours: local.name.clone(), theirs: hello.name.clone() });
    }
    if hello.to != local.node {
        return Err(HelloRefusal::Node { ours: local.node, asked: hello.to });
    }
    // First: folders and keys differ between two lives, and neither is at fault.
    if local.life.zip(hello.life).is_some_and(|(ours, theirs)| ours != theirs) {
        return Err(HelloRefusal::OtherLife);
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
    if matches!(standing, Standing::Member(storage) if *storage != hello.from_storage) {
        return Err(HelloRefusal::WipedHere { node: hello.from });
    }
    match (local.life, hello.life) {
        (_, None) => Err(HelloRefusal::NotJoined),
        // The folder's random id was named: only a cluster whose membership has it could know it.
        (None, Some(life)) => Ok(Some(life)),
        (Some(_), Some(_)) if *standing == Standing::Removed => {
            Err(HelloRefusal::Removed { node: hello.from })
        }
        (Some(_), Some(_)) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: Life = Life { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };

    fn local() -> Local {
        Local { life: Some(LIFE), ..Local::numbered(2) }
    }

    fn hello() -> Hello {
        Local { life: Some(LIFE), ..Local::numbered(1) }.hello(2, Some("s2".into()), Purpose::Raft)
    }

    fn refusal(local: &Local, hello: &Hello) -> Option<HelloRefusal> {
        match admit(local, hello, &Standing::Member("s1".into())) {
            Admission::Refuse(refusal) => Some(refusal),
            Admission::Enter(_) | Admission::Join(..) => None,
        }
    }

    #[test]
    fn a_member_of_this_life_enters() {
        for standing in [Standing::Member("s1".into()), Standing::Stranger] {
            assert!(matches!(admit(&local(), &hello(), &standing), Admission::Enter(_)));
        }
    }

    #[test]
    fn a_node_that_was_removed_is_told_so() {
        let removed = Admission::Refuse(HelloRefusal::Removed { node: 1 });
        assert_eq!(admit(&local(), &hello(), &Standing::Removed), removed);
        let earlier = Life { incarnation: Incarnation::from_bits(1), ..LIFE };
        let other = admit(&local(), &Hello { life: Some(earlier), ..hello() }, &Standing::Removed);
        assert_eq!(other, Admission::Refuse(HelloRefusal::OtherLife));
    }

    #[test]
    fn another_cluster_or_an_earlier_life_is_refused() {
        let other = Life { cluster: ClusterId::from_bits(9), ..LIFE };
        let earlier = Life { incarnation: Incarnation::from_bits(1), ..LIFE };
        for life in [other, earlier] {
            assert_eq!(
                refusal(&local(), &Hello { life: Some(life), ..hello() }),
                Some(HelloRefusal::OtherLife)
            );
            let folders = Hello { life: Some(life), to_storage: Some("s9".into()), ..hello() };
            assert_eq!(refusal(&local(), &folders), Some(HelloRefusal::OtherLife));
        }
        assert_eq!(refusal(&local(), &Hello { life: None, ..hello() }), Some(HelloRefusal::NotJoined));
        assert!(refusal(&local(), &Hello { name: "b".into(), ..hello() }).is_some());
        assert!(refusal(&local(), &Hello { to: 3, ..hello() }).is_some());
        assert!(refusal(&local(), &Hello { version: PEER_VERSION + 1, ..hello() }).is_some());
    }

    #[test]
    fn another_audit_key_is_refused_before_and_after_the_cluster_has_begun() {
        let key = |byte| ringfence_audit::AuditKey::new([byte; 32]).name();
        let local = Local { audit_key: key(1), ..local() };
        for purpose in [Purpose::Probe, Purpose::Raft, Purpose::Forward] {
            let with = |audit_key| refusal(&local, &Hello { audit_key, purpose, ..hello() });
            assert_eq!(with(key(1)), None);
            for other in [key(2), KeyName::NONE] {
                assert!(matches!(with(other), Some(HelloRefusal::AuditKey { ours: 2, theirs: 1, .. })));
            }
        }
    }

    #[test]
    fn a_wiped_folder_is_refused_on_either_side() {
        let knocks = Hello { from_storage: "fresh".into(), ..hello() };
        assert_eq!(refusal(&local(), &knocks), Some(HelloRefusal::WipedHere { node: 1 }));
        let fresh = Local { storage: "fresh".into(), life: None, ..local() };
        assert_eq!(refusal(&fresh, &hello()), Some(HelloRefusal::WipedThere { node: 2 }));
    }

    #[test]
    fn an_empty_node_joins_only_who_names_its_folder() {
        let empty = Local { life: None, ..local() };
        assert!(matches!(admit(&empty, &hello(), &Standing::Stranger), Admission::Join(LIFE, _)));
        let probe = Hello { life: None, to_storage: None, purpose: Purpose::Probe, ..hello() };
        assert!(matches!(
            admit(&empty, &probe, &Standing::Stranger),
            Admission::Enter(Welcome { life: None, .. })
        ));
    }
}
