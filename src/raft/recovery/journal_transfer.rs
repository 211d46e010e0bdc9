//! Journal catch-up between nodes, and replication of the audit journal's signed tree heads.
//!
//! A node is missing records after it installs a snapshot or loses a journal directory. It participates in
//! Raft while fetching them from peers, but is not ready until it has them all.
use crate::{
    audit::{
        Archive, FindError, Journal, JournalChunk, JournalConfig, OpenError, PermanentKeys, StartPosition,
        View,
    },
    raft::{
        Unavailable,
        adapter::types::Member,
        background::blocking,
        consensus::Consensus,
        peer_status,
        shared::Shared,
        transport::{
            connection::{CONNECT_TIMEOUT, Connection, PeerError},
            handshake::Purpose,
            message::{Envelope, ForwardRequest, ForwardResponse},
        },
    },
};
use ringfence_audit::Origin;
use ringfence_core::Request;
use serde::{Deserialize, Serialize};
use std::{io, path::Path, sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// Timeout for a peer to read and send one segment.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Retry delay if no peer has the missing records.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Number of failed tries between warnings.
const TRIES_PER_WARNING: u64 = 120;

/// The subdirectory of the data directory that holds the audit journal.
pub(crate) const AUDIT: &str = "audit";
/// The subdirectory that holds archived operations.
pub(crate) const ARCHIVE: &str = "archive";
/// The subdirectory that holds the index of their keys.
pub(crate) const ARCHIVE_INDEX: &str = "archive-index";
/// The subdirectory that holds permanent keys.
pub(crate) const PERMANENT_KEYS: &str = "permanent-keys";
/// The subdirectory that holds their index.
pub(crate) const PERMANENT_KEYS_INDEX: &str = "permanent-keys-index";

/// A selector for one of a node's journals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JournalKind {
    Audit,
    Archive,
    PermanentKeys,
}

/// One receiver per journal, completed when that journal is durable.
pub(crate) type SyncReceivers = [oneshot::Receiver<()>; 3];

/// The journals written while applying the log: the audit journal, the archive and the permanent keys.
#[derive(Debug, Clone)]
pub(crate) struct Journals {
    pub(crate) audit: Journal,
    pub(crate) archive: Archive,
    pub(crate) permanent_keys: PermanentKeys,
}

/// Returns the log index through which the journal of permanent keys must be complete for a state at `index`.
///
/// Without such a key nothing can be missing, even if no node has this journal yet.
const fn permanent_keys_through(count: u64, index: u64) -> u64 {
    if count == 0 { 0 } else { index }
}

impl Journals {
    /// Opens the journals for a state at `start` that has this number of permanent keys.
    pub(crate) fn open(
        directory: &Path,
        config: &JournalConfig,
        start: Option<StartPosition>,
        permanent_keys: u64,
    ) -> Result<Self, OpenError> {
        let audit = Journal::open(&directory.join(AUDIT), config.clone(), start)?;
        // The replicated state controls the retention of operations.
        let config = JournalConfig { keep: None, ..config.clone() };
        let archive = Archive::new(Journal::open(&directory.join(ARCHIVE), config.clone(), start)?);

        let start = start.map(|start| StartPosition {
            applied: permanent_keys_through(permanent_keys, start.applied),
            ..start
        });
        let permanent_keys =
            PermanentKeys::new(Journal::open(&directory.join(PERMANENT_KEYS), config, start)?);
        Ok(Self { audit, archive, permanent_keys })
    }

    pub(crate) const fn get(&self, which: JournalKind) -> &Journal {
        match which {
            JournalKind::Audit => &self.audit,
            JournalKind::Archive => self.archive.journal(),
            JournalKind::PermanentKeys => self.permanent_keys.journal(),
        }
    }

    fn all(&self) -> [&Journal; 3] {
        [JournalKind::Audit, JournalKind::Archive, JournalKind::PermanentKeys].map(|which| self.get(which))
    }

    /// Whether all journals are complete up to the applied index.
    pub(crate) fn are_complete(&self) -> bool {
        self.all().into_iter().all(Journal::is_complete)
    }

    /// Whether applying is blocked because a journal has no disk space.
    pub(crate) fn is_stalled(&self) -> bool {
        self.all().into_iter().any(Journal::is_stalled)
    }

    /// Whether any journal is waiting for disk space.
    pub(crate) fn need_space(&self) -> bool {
        self.all().into_iter().any(Journal::waits_for_space)
    }

    /// See [`Journal::waits_for_records`].
    pub(crate) fn need_records(&self) -> bool {
        self.all().into_iter().any(Journal::waits_for_records)
    }

    /// See [`Journal::wait_for_capacity`].
    pub(crate) async fn wait_for_capacity(&self) -> io::Result<()> {
        for journal in self.all() {
            journal.wait_for_capacity().await?;
        }
        Ok(())
    }

    /// Returns whether [`Self::wait_for_capacity`] is certain to succeed at once.
    pub(crate) fn have_capacity(&self) -> bool {
        self.all().into_iter().all(Journal::has_capacity)
    }

    /// See [`Journal::sync_for_snapshot`].
    pub(crate) fn request_sync(&self) -> SyncReceivers {
        self.all().map(Journal::sync_for_snapshot)
    }

    /// See [`Journal::prepare_snapshot_install`].
    pub(crate) fn replaced(&self, origin: Origin, through: u64, permanent_keys: u64) -> SyncReceivers {
        let of_keys = permanent_keys_through(permanent_keys, through);
        [
            self.audit.prepare_snapshot_install(origin, through),
            self.archive.journal().prepare_snapshot_install(origin, through),
            self.permanent_keys.journal().prepare_snapshot_install(origin, of_keys),
        ]
    }

    /// Flushes all journals to disk and stops their threads.
    pub(crate) async fn close(self) -> io::Result<()> {
        blocking(move || self.all().into_iter().for_each(Journal::close)).await
    }
}

/// Fetches records from peers whenever the journal is incomplete.
pub(crate) async fn fetch(shared: Arc<Shared>, journals: Journals, which: JournalKind) {
    let journal = journals.get(which);
    journal.begin_fetching();
    let mut progress = journal.progress();
    let mut failures = 0_u64;
    while progress.wait_for(|progress| progress.lacks_through.is_some()).await.is_ok() {
        // Prefer peers that can continue from the local end. If all have pruned past it, discard the old
        // local records too.
        for may_restart in [false, true] {
            for (node, member) in peer_status::others(&shared) {
                if let Err(error) = fetch_from(&shared, (journal, which), node, &member, may_restart).await {
                    tracing::debug!(node, ?which, %error, "failed to fetch journal records from a peer");
                }
            }
        }
        let lacks = *progress.borrow_and_update();
        if let Some(through) = lacks.lacks_through {
            failures += 1;
            if failures.is_multiple_of(TRIES_PER_WARNING) {
                tracing::warn!(
                    records = lacks.size,
                    through,
                    ?which,
                    "no reachable member has the records missing from this node's journal"
                );
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Fetches all missing records that one member can provide.
async fn fetch_from(
    shared: &Shared,
    (journal, which): (&Journal, JournalKind),
    node: u64,
    member: &Member,
    may_restart: bool,
) -> Result<(), PeerError> {
    let progress = journal.progress();
    let lacks = || {
        let progress = progress.borrow();
        progress.lacks_through.map(|through| (progress.size, through))
    };
    if lacks().is_none() {
        return Ok(());
    }
    let hello = shared.local_identity.hello(node, member, Purpose::Forward);
    let transport = &shared.local_identity.transport;
    let (mut connection, _) = Connection::open(transport, &member.peer, &hello, CONNECT_TIMEOUT).await?;
    while let Some((after, through)) = lacks() {
        let question = Envelope { id: 0, body: ForwardRequest::Journal { which, after, through } };
        let response: Envelope<ForwardResponse> = connection.send_request(&question, FETCH_TIMEOUT).await?;
        let ForwardResponse::Journal(Some(part)) = response.body else { return Ok(()) };
        if after > 0 && part.begins.is_some() && !may_restart {
            return Ok(());
        }
        if !journal.submit_chunk(after, through, part).await.unwrap_or(false) {
            return Ok(());
        }
    }
    Ok(())
}

/// Reads a part of the local journal for a peer.
pub(crate) async fn read_for_peer(journal: &Journal, after: u64, through: u64) -> Option<JournalChunk> {
    let view = journal.view().filter(|_| !journal.has_diverged())?;
    let read = blocking(move || view.read_chunk(after, through)).await.ok()?;
    read.inspect_err(|error| tracing::error!(%error, "failed to read journal records for a peer")).ok()
}

impl Consensus {
    /// Whether this node's journals are complete up to the applied index.
    pub(crate) fn has_complete_journals(&self) -> bool {
        self.journals().are_complete()
    }

    /// The audit journal of this node.
    pub(crate) fn journal(&self) -> &Journal {
        &self.journals().audit
    }

    /// Returns the archive of finished operations.
    pub(crate) fn archive(&self) -> &Archive {
        &self.journals().archive
    }

    pub(crate) fn permanent_keys(&self) -> &PermanentKeys {
        &self.journals().permanent_keys
    }

    /// Returns a view of the audit journal that covers at least `log_index`, which this node must have
    /// applied.
    ///
    /// # Errors
    /// Returns [`FindError::Rebuilding`] if records are still missing.
    pub(crate) async fn journal_at(&self, log_index: u64) -> Result<View, FindError> {
        let mut progress = self.journal().progress();
        let reached = progress.wait_for(|progress| progress.log_index >= log_index);
        match tokio::time::timeout(FETCH_TIMEOUT / 4, reached).await {
            Ok(Ok(_)) if self.journal().has_diverged() => Err(FindError::Differs),
            Ok(Ok(_)) => self.journal().view().ok_or(FindError::Rebuilding),
            Ok(Err(_)) | Err(_) => Err(FindError::Rebuilding),
        }
    }

    /// Whether the audit journal covers all applied entries, except for writes in progress.
    pub(crate) fn has_journal(&self) -> bool {
        self.journal().is_complete() && !self.journal().waits_for_space()
    }

    /// Whether this node may sign tree heads: it is the leader, its journal is complete and has not diverged,
    /// and the cluster serves clients.
    pub(crate) fn signs_heads(&self) -> bool {
        self.shared().ready_term().is_some()
            && self.journal().is_complete()
            && !self.journal().has_diverged()
            && self.shared().replica.read(|state, _| crate::upgrade::is_served(state.level()))
    }

    /// Proposes a signed tree head, if this node is the leader.
    ///
    /// # Errors
    /// Returns [`Unavailable`] if the proposal fails. A later tree head supersedes this one.
    pub(crate) async fn propose_head(&self, signed: String) -> Result<(), Unavailable> {
        self.proposals().propose(Request::JournalHead(signed)).await.map(|_| ())
    }
}
