//! Opening a node's data folder, in the order that `storage` asks for.
use super::{
    config::ConsensusConfig,
    disk::{DiskHealth, SlowSyncs},
    journal::{ARCHIVE, AUDIT, Journals},
    log_store::LogStore,
    peer::hello::{Life, Local},
    replica::StateMachine,
    types::{Entry, StoredMembership},
};
use crate::{
    audit::OpenError,
    ids,
    storage::{
        diverged::{Diverged, DivergedError},
        identity::{Identity, IdentityError},
        lock::{FolderLock, LockError},
        log::{Recovered, Wal, WalError, WalOptions},
        snapshot::{SnapshotError, SnapshotStore},
    },
};
use openraft::EntryPayload;
use std::{io, path::PathBuf, sync::Arc};

/// Why a node's consensus can't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data folder is in use.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// Who this node is can't be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The folder has a state that is not the cluster's.
    #[error(transparent)]
    Diverged(#[from] DivergedError),
    /// The folder is another node's.
    #[error(
        "the data folder {} belongs to node {found}, the configuration says node {configured}: correct one of them",
        folder.display()
    )]
    OtherNode {
        /// The folder.
        folder: PathBuf,
        /// Whose it is.
        found: u64,
        /// Who the configuration says this is.
        configured: u64,
    },
    /// The log can't be opened.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The snapshots can't be opened.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The audit journal can't be opened.
    #[error(transparent)]
    Journal(#[from] OpenError),
    /// The log was cut up to an entry that no snapshot has.
    #[error(
        "the log in {} begins behind entry {purged}, but the newest snapshot ends at {snapshot}: a snapshot is missing; \
         wipe this node's data folder and rejoin the cluster under a new node id",
        folder.display()
    )]
    SnapshotMissing {
        /// The folder.
        folder: PathBuf,
        /// Where the log begins.
        purged: u64,
        /// Where the snapshot ends.
        snapshot: u64,
    },
    /// Records of a journal are gone, and no other node has them.
    #[error(
        "records are missing in {folder}/{AUDIT} or {folder}/{ARCHIVE}, and this cluster has no other node to fetch them from: put \
         them back as they were, or begin a new life of the cluster with `ringfence cluster restore --from-data-dir {folder}`",
        folder = .0.display()
    )]
    JournalLost(PathBuf),
    /// What is stored can't be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Contradicting settings.
    #[error("`raft.heartbeat_ms` and `raft.election_ms` don't go together: {0}")]
    Config(String),
    /// Raft did not start.
    #[error("raft did not start: {0}")]
    Raft(String),
}

/// What is opened from the data folder, in the order that `storage` asks for.
pub(super) struct Opened {
    pub(super) lock: FolderLock,
    pub(super) local: Local,
    pub(super) log: LogStore,
    pub(super) machine: StateMachine,
    pub(super) disk: Arc<DiskHealth>,
    pub(super) journals: Journals,
}

impl Opened {
    pub(super) fn open(config: &ConsensusConfig) -> Result<Self, StartError> {
        let folder = &config.data_dir;
        std::fs::create_dir_all(folder)?;
        let lock = FolderLock::acquire(folder)?;
        Diverged::expect_none(folder)?;
        let mut identity = match Identity::load(folder)? {
            Some(identity) => identity,
            None => new_identity(config),
        };
        if identity.node_id != config.node {
            let (folder, found) = (folder.clone(), identity.node_id);
            return Err(StartError::OtherNode { folder, found, configured: config.node });
        }
        let slow_syncs = Arc::new(SlowSyncs::new(config.slow_sync()));
        let judged = Arc::clone(&slow_syncs);
        let options = WalOptions {
            on_sync: Some(Box::new(move |duration, records| {
                judged.note(duration);
                metrics::histogram!("ringfence_log_fsync_seconds").record(duration.as_secs_f64());
                metrics::counter!("ringfence_log_records_total").increment(records as u64);
            })),
            ..WalOptions::new(identity.log_id())
        };
        let log_folder = folder.join("log");
        let (wal, recovered) = if identity.log_started {
            Wal::open(&log_folder, options)?
        } else {
            identity.save(folder)?;
            let wal = Wal::create(&log_folder, options)?;
            identity.log_started = true;
            identity.save(folder)?;
            (wal, Recovered::default())
        };
        let snapshots = Arc::new(SnapshotStore::open(&folder.join("snapshots"))?);
        let machine = StateMachine::open(Arc::clone(&snapshots))?;
        let snapshot = machine.replica().read(|_, index| index);
        if let Some((purged, _)) = recovered.purged
            && purged > snapshot
        {
            return Err(StartError::SnapshotMissing { folder: folder.clone(), purged, snapshot });
        }
        let journals = Journals::open(folder, &config.audit, machine.journal_start())?;
        if !journals.are_whole() && !has_others(&machine.replica().membership(), &recovered)? {
            return Err(StartError::JournalLost(folder.clone()));
        }
        machine.record_in(journals.clone());
        let disk = DiskHealth::new(wal.stats(), snapshots, slow_syncs);
        let disk = Arc::new(disk.with_journals(journals.clone()));
        let log = LogStore::new(wal, &recovered)?;
        let local = local(config, &identity)?;
        Ok(Self { lock, local, log, machine, disk, journals })
    }
}

/// Whether the cluster has another node than this one, as far as this one knows: the last that the log says of it counts.
fn has_others(snapshot: &StoredMembership, recovered: &Recovered) -> io::Result<bool> {
    for (_, bytes) in recovered.entries.iter().rev() {
        let entry: Entry =
            postcard::from_bytes(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if let EntryPayload::Membership(membership) = &entry.payload {
            return Ok(membership.nodes().count() > 1);
        }
    }
    Ok(snapshot.nodes().count() > 1)
}

fn new_identity(config: &ConsensusConfig) -> Identity {
    let (node_id, storage_id) = (config.node, new_storage_id());
    Identity { cluster_id: None, incarnation: None, node_id, storage_id, log_started: false }
}

/// A random id for a data folder.
pub(super) fn new_storage_id() -> String {
    ringfence_protocol::LeaseId::from_bits(ids::ulid_bits()).to_string().replace("lse_", "sto_")
}

fn local(config: &ConsensusConfig, identity: &Identity) -> Result<Local, StartError> {
    let unreadable = |error: ringfence_protocol::id::IdError| {
        StartError::Io(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the identity's ids can't be read: {error}"),
        ))
    };
    let life = match (&identity.cluster_id, &identity.incarnation) {
        (Some(cluster), Some(incarnation)) => Some(Life {
            cluster: cluster.parse().map_err(unreadable)?,
            incarnation: incarnation.parse().map_err(unreadable)?,
        }),
        (Some(_) | None, Some(_) | None) => None,
    };
    Ok(Local {
        name: config.name.clone(),
        node: config.node,
        storage: identity.storage_id.clone(),
        api: config.api.clone(),
        life,
        audit_key: config.audit.key.name(),
    })
}
