//! Opens a node's data directory in the order that `storage` requires.
use super::journal_transfer::{ARCHIVE, AUDIT, Journals, PERMANENT_KEYS};
use crate::{
    audit::{JournalCheckpoint, OpenError},
    ids,
    raft::{
        adapter::{
            format,
            log_store::LogStore,
            state_machine::StateMachine,
            types::{Entry, Member, StoredMembership},
        },
        config::ConsensusConfig,
        disk::{DiskHealth, SlowSyncDetector},
        transport::handshake::{ClusterIdentity, NodeInfo},
    },
    storage::{
        RECOVERY_ADVICE,
        diverged::{DivergedError, DivergenceMarker},
        identity::{Identity, IdentityError},
        lock::{DirectoryLock, LockError},
        log::{RecoveredLog, TruncationMarker, Wal, WalError, WalOptions, Watermark},
        snapshot::{SnapshotError, SnapshotStore},
    },
};
use openraft::{EntryPayload, Membership};
use std::{io, path::PathBuf, sync::Arc};

/// An error from starting consensus.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory is in use.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The node identity file cannot be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The stored state has diverged from the cluster.
    #[error(transparent)]
    Diverged(#[from] DivergedError),
    /// The data directory belongs to another node.
    #[error(
        "the data directory {} belongs to node {found}, but the configured node ID is \
         {configured}; correct the directory or the ID",
        directory.display()
    )]
    OtherNode {
        /// The data directory.
        directory: PathBuf,
        /// The stored node ID.
        found: u64,
        /// The configured node ID.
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
    /// The log was purged beyond the latest snapshot.
    #[error(
        "the log in {} starts after entry {purged}, but the newest snapshot ends at {snapshot}: a \
         snapshot is missing in {}; {RECOVERY_ADVICE}",
        directory.display(),
        directory.join("snapshots").display()
    )]
    SnapshotMissing {
        /// The data directory.
        directory: PathBuf,
        /// The last purged index.
        purged: u64,
        /// The last index in the snapshot.
        snapshot: u64,
    },
    /// The audit journal proves that the log was longer.
    #[error("acknowledged entries are missing in {}: the log ends at {last}, but {applied} was applied; {RECOVERY_ADVICE} (or of this one, which loses those entries)", directory.display())]
    EntriesLost {
        /// The data directory.
        directory: PathBuf,
        /// The last index in the log.
        last: u64,
        /// The last index in the audit journal.
        applied: u64,
    },
    /// Journal records are missing, and there is no peer to fetch them from.
    #[error(
        "records are missing in {directory}/{AUDIT}, {directory}/{ARCHIVE} or {directory}/{PERMANENT_KEYS}, and this cluster has no other node to fetch them from; \
         keep this data directory, as it may be the only copy, and put the files back or run `ringfence cluster restore --from-data-dir {directory}`",
        directory = .0.display()
    )]
    JournalLost(PathBuf),
    /// Stored data cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The Raft timing settings conflict.
    #[error("`raft.heartbeat_ms` and `raft.election_ms` are incompatible: {0}")]
    Config(String),
    /// Raft did not start.
    #[error("failed to start raft: {0}")]
    Raft(String),
}

/// The storage components opened from the data directory.
pub(crate) struct NodeStorage {
    pub(crate) lock: DirectoryLock,
    pub(crate) local: NodeInfo,
    pub(crate) log: LogStore,
    pub(crate) machine: StateMachine,
    pub(crate) disk: Arc<DiskHealth>,
    pub(crate) journals: Journals,
    pub(crate) truncated: Option<TruncationMarker>,
    /// Whether the node is the only voter, so that no peer would notice an older copy of its directory.
    pub(crate) is_sole_voter: bool,
}

impl NodeStorage {
    pub(crate) fn open(config: &ConsensusConfig) -> Result<Self, StartError> {
        let directory = &config.data_dir;
        std::fs::create_dir_all(directory).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("failed to create node.data_dir ({}): {error}", directory.display()),
            )
        })?;
        let lock = DirectoryLock::acquire(directory)?;
        DivergenceMarker::expect_none(directory)?;
        let mut identity = match Identity::load(directory)? {
            Some(identity) => identity,
            None => new_identity(config),
        };
        if identity.node_id != config.node {
            let (directory, found) = (directory.clone(), identity.node_id);
            return Err(StartError::OtherNode { directory, found, configured: config.node });
        }
        if !identity.log_started {
            identity.save(directory)?;
        }
        let slow_syncs = Arc::new(SlowSyncDetector::new(config.slow_sync_threshold()));
        let judged = Arc::clone(&slow_syncs);
        let options = WalOptions {
            on_sync: Some(Box::new(move |duration, records| {
                judged.record_sync(duration);
                metrics::histogram!("ringfence_log_fsync_seconds").record(duration.as_secs_f64());
                metrics::counter!("ringfence_log_records_total").increment(records as u64);
            })),
            watermark: Some(Watermark::open(directory, identity.log_id())?),
            ..WalOptions::new(identity.log_id())
        };
        let log_directory = directory.join("log");
        let (wal, recovered) = if identity.log_started {
            Wal::open(&log_directory, options)?
        } else {
            let wal = Wal::create(&log_directory, options)?;
            identity.log_started = true;
            identity.save(directory)?;
            (wal, RecoveredLog::default())
        };
        let snapshots = Arc::new(SnapshotStore::open(&directory.join("snapshots"))?);
        let machine = StateMachine::open(Arc::clone(&snapshots))?;
        let snapshot = machine.replica().read(|_, index| index);
        if let Some((purged, _)) = recovered.purged
            && purged > snapshot
        {
            return Err(StartError::SnapshotMissing { directory: directory.clone(), purged, snapshot });
        }
        let membership = latest_membership(&machine.replica().membership(), &recovered)?;
        let mut truncated = TruncationMarker::find(directory)?;
        let is_sole_voter = membership.voter_ids().eq([config.node]);
        if is_sole_voter {
            let last = recovered.entries.last().map_or(0, |(index, _)| *index).max(snapshot);
            check_only_copy(config, last)?;
        } else if let Some(truncated) = truncated.take() {
            truncated.clear()?;
        }
        let permanent_keys = machine.replica().read(|state, _| state.permanent_keys());
        let journals = Journals::open(directory, &config.audit, machine.journal_start(), permanent_keys)?;
        if !journals.are_complete() && membership.nodes().count() < 2 {
            return Err(StartError::JournalLost(directory.clone()));
        }
        machine.set_journals(journals.clone());
        let disk = DiskHealth::new(wal.stats(), snapshots, slow_syncs);
        let disk = Arc::new(disk.with_journals(journals.clone()));
        let log = LogStore::new(wal, &recovered)?;
        let local = local(config, &identity)?;
        Ok(Self { lock, local, log, machine, disk, journals, truncated, is_sole_voter })
    }
}

/// Checks the log of a sole voter, which no peer can repair. `last` is its last index.
fn check_only_copy(config: &ConsensusConfig, last: u64) -> Result<(), StartError> {
    let directory = config.data_dir.clone();
    // A sole voter applies an entry only once it is durable. An unreadable checkpoint is reported by the journal.
    if let Ok(Some(point)) = JournalCheckpoint::load(&directory.join(AUDIT))
        && point.log_index > last
    {
        return Err(StartError::EntriesLost { directory, last, applied: point.log_index });
    }
    Ok(())
}

fn latest_membership(
    snapshot: &StoredMembership,
    recovered: &RecoveredLog,
) -> io::Result<Membership<u64, Member>> {
    for (_, bytes) in recovered.entries.iter().rev() {
        if let EntryPayload::Membership(membership) = format::decode::<Entry>("a log entry", bytes)?.payload {
            return Ok(membership);
        }
    }
    Ok(snapshot.membership().clone())
}

fn new_identity(config: &ConsensusConfig) -> Identity {
    let (node_id, storage_id) = (config.node, new_storage_id());
    Identity { cluster_id: None, incarnation: None, node_id, storage_id, log_started: false }
}

/// Generates a random ID for a data directory.
pub(crate) fn new_storage_id() -> String {
    ringfence_protocol::LeaseId::from_bits(ids::ulid_bits()).to_string().replace("lse_", "sto_")
}

fn local(config: &ConsensusConfig, identity: &Identity) -> Result<NodeInfo, StartError> {
    let unreadable = |error: ringfence_protocol::id::IdError| {
        StartError::Io(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("invalid ID in the node identity file: {error}"),
        ))
    };
    let cluster_identity = match (&identity.cluster_id, &identity.incarnation) {
        (Some(cluster), Some(incarnation)) => Some(ClusterIdentity {
            cluster: cluster.parse().map_err(unreadable)?,
            incarnation: incarnation.parse().map_err(unreadable)?,
        }),
        (Some(_) | None, Some(_) | None) => None,
    };
    Ok(NodeInfo {
        name: config.name.clone(),
        node: config.node,
        storage: identity.storage_id.clone(),
        api: config.api.clone(),
        identity: cluster_identity,
        audit_key: config.audit.key.name(),
        max_level: config.max_level(),
    })
}
