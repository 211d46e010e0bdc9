//! The local replica of the state machine. openraft applies committed entries to it, and the rest of the node
//! reads it.
use super::{
    format,
    types::{Applied, Entry, LogId, StoredMembership, TypeConfig},
    watch,
};
use crate::{
    audit::{AuditOutcome, JobNames, QueuedCommand, StartPosition},
    clock,
    raft::{
        background::{blocking, in_background},
        disk::retry_while_disk_full,
        peer_status::comparison::ComparisonSlot,
        pipeline::feed::{EntryEffects, Feed},
        recovery::journal_transfer::{Journals, SyncReceivers},
    },
    stages::Stage,
    storage::snapshot::{SnapshotError, SnapshotStore},
    telemetry,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::{SnapshotMetaOf, SnapshotOf},
};
use ringfence_audit::Origin;
use ringfence_core::{
    Actor, ClientRequest, Command, Features, OperationRequest, Outcome, Refusal, Reply, Request, RequestKind,
    State, Success, level,
};
use std::{
    io::{self, Write as _},
    mem,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard},
};

/// The log position that this node has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Position {
    /// The index of the last applied entry.
    pub(crate) index: u64,
    /// The term of the leader whose entries are being applied.
    pub(crate) term: u64,
}

/// The state and its log position. Clones are cheap and unaffected by later changes.
#[derive(Debug, Clone, Default)]
pub(crate) struct AppliedState {
    state: State,
    last_applied: Option<LogId>,
    membership: StoredMembership,
}

impl AppliedState {
    pub(crate) const fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn position(&self) -> Position {
        position_of(self)
    }
}

/// This node's replicated state and applied position.
#[derive(Debug)]
pub(crate) struct Replica {
    content: RwLock<AppliedState>,
    feed: Feed,
    position: watch::Sender<Position>,
    compared: ComparisonSlot,
    /// Set only for openraft's storage test suite, which applies entries with gaps and installs what it builds.
    is_in_suite: bool,
}

impl Replica {
    fn new() -> Self {
        Self {
            content: RwLock::default(),
            feed: Feed::default(),
            position: watch::Sender::default(),
            compared: ComparisonSlot::default(),
            is_in_suite: false,
        }
    }

    fn content(&self) -> RwLockReadGuard<'_, AppliedState> {
        self.content.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `read` with the state and its applied index. `read` blocks applying and must return quickly.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&State, u64) -> T) -> T {
        let content = self.content();
        read(&content.state, content.last_applied.map_or(0, |log_id| log_id.index))
    }

    /// Returns the consumers of applied entries.
    pub(crate) const fn feed(&self) -> &Feed {
        &self.feed
    }

    /// Returns the slot for the state to compare with other replicas.
    pub(crate) const fn comparison_slot(&self) -> &ComparisonSlot {
        &self.compared
    }

    /// Subscribes to the applied position.
    pub(crate) fn watch(&self) -> watch::Receiver<Position> {
        self.position.subscribe()
    }

    /// Returns a point-in-time copy for long-running reads. Dropping the last clone of a large state is slow,
    /// so avoid that on a latency-sensitive thread.
    pub(crate) fn snapshot(&self) -> AppliedState {
        self.content().clone()
    }

    /// Replaces the state and returns the old one. See [`Self::snapshot`] for where to drop it.
    fn replace(&self, content: AppliedState) -> AppliedState {
        let position = position_of(&content);
        let old = mem::replace(&mut *self.content.write().unwrap_or_else(PoisonError::into_inner), content);
        self.feed.reset(position.index);
        self.position.send_replace(position);
        old
    }

    /// Returns the last applied membership.
    pub(crate) fn membership(&self) -> StoredMembership {
        self.content().membership.clone()
    }

    /// Wakes the tasks that wait for the applied position. Doing so once for many entries saves work.
    fn flush(&self) {
        self.feed.flush();
        self.position.send_if_modified(|_| true);
    }

    /// Applies an entry. [`Self::flush`] must follow before this task blocks.
    fn apply(&self, entry: Entry) -> io::Result<Applied> {
        let log_id = entry.log_id;
        let mut content = self.content.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(last) =
            content.last_applied.filter(|last| log_id.index != last.index + 1 && !self.is_in_suite)
        {
            return Err(io::Error::other(format!(
                "entry {} cannot be applied after entry {}",
                log_id.index, last.index
            )));
        }
        let term = *log_id.committed_leader_id();
        let term: u64 = term.term;
        content.state.begin_term(term);
        let gave = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Membership(membership) => {
                content.membership = StoredMembership::new(Some(log_id), membership);
                None
            }
            EntryPayload::Normal(payload) => Some(apply_command(&mut content.state, payload.0)?),
        };
        content.last_applied = Some(log_id);
        let log_ms = content.state.log_ms();
        if gave.as_ref().is_some_and(|gave| gave.compares) {
            self.compared.put(content.clone());
        }
        let (reply, caused) = gave.map_or_else(Default::default, |gave| (Some(gave.reply), gave.caused));
        self.feed.grant_reports.publish(&content.state, log_id.index, &caused.events);
        drop(content);
        telemetry::events(term, &caused.events);
        self.feed.publish(log_id.index, log_ms, caused);
        self.position.send_if_modified(|position| {
            *position = Position { index: log_id.index, term };
            false
        });
        Ok(Applied { index: log_id.index, reply })
    }
}

/// A command's result and effects, and whether it triggers a state comparison.
pub(super) struct CommandResult {
    reply: Result<Success, Refusal>,
    pub(super) caused: EntryEffects,
    compares: bool,
}

pub(super) fn apply_command(state: &mut State, bytes: Arc<[u8]>) -> io::Result<CommandResult> {
    // Skipping an entry that other nodes can decode would make the state diverge, so the node stops instead.
    let mut command = Command::from_bytes(&bytes).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("failed to decode a log entry: {error}"))
    })?;
    let compares = command.request == Request::Compare;
    let at = command.wall;
    let who = match &command.request {
        Request::Client(client) => state.identify(&client.actor),
        Request::Denied(denial) => state.identify(&denial.actor),
        Request::Tick
        | Request::Genesis(_)
        | Request::Attend(_)
        | Request::Absent(_)
        | Request::Presence(_)
        | Request::Deadlocks(_)
        | Request::RetireNode(_)
        | Request::Compare
        | Request::RaiseLevel(_)
        | Request::JournalHead(_)
        | Request::AdmitNode(_)
        | Request::SkipFences
        | Request::AdvanceFences
        | Request::ExpireArchived(_)
        | Request::RefreshArchivedJob(_)
        | Request::AdvanceWebhook(..)
        | Request::Renewals(_)
        | Request::Retain(_) => None,
    };
    let renewals = if let Request::Renewals(renewals) = &command.request { &renewals[..] } else { &[] };
    let callers: Vec<_> = renewals.iter().map(|renewal| state.identify(&renewal.actor)).collect();
    let begins = matches!(command.request, Request::Genesis(_));
    let (level, classes) = (state.level(), state.classes());
    let requested_run = JobNames::run_of(&command.request);
    let decided =
        decided_approval(&command.request).and_then(|(actor, id)| state.operation_under_decision(actor, id));
    let queued = QueuedCommand::new(&mut command, bytes);
    let Outcome { mut reply, events, archived, permanent_keys } = state.apply(command);
    expect_known_level(state)?;
    let compares = compares && reply.is_ok();
    let came = if let Ok(Success { reply: Reply::Each(results), .. }) = &reply {
        AuditOutcome::Each(callers.into_iter().zip(results.iter().map(AuditOutcome::of)).collect())
    } else {
        AuditOutcome::of(&reply).with_operation(decided)
    };
    // A reply that is forwarded to a peer carries its detail as a sentence.
    if let Err(refusal) = &mut reply
        && refusal.is_denial()
        && Features::at(level).forwards_denials()
    {
        *refusal = Refusal::Denied(ringfence_messages::text::of_refusal(refusal));
    }
    if let Some(detail) = reply.as_mut().err().and_then(Refusal::detail_mut) {
        *detail = ringfence_messages::text::of_detail(detail).into();
    }
    let job_names = JobNames::of(state, requested_run, who.as_ref(), &came, &events);
    let began = origin_of(state).filter(|_| begins && reply.is_ok());
    let forgotten = state.evicted_operations();
    let caused = EntryEffects {
        at,
        events: events.into(),
        command: Some(queued),
        level,
        who,
        came,
        classes,
        job_names,
        archived,
        permanent_keys,
        forgotten,
        began,
    };
    Ok(CommandResult { reply, caused, compares })
}

fn decided_approval(request: &Request) -> Option<(&Actor, ringfence_protocol::ApprovalId)> {
    if let Request::Denied(denial) = request {
        return Some((&denial.actor, denial.approval?));
    }
    let ClientRequest { actor, operation: RequestKind::Operation(request), .. } = request.client()? else {
        return None;
    };
    let (OperationRequest::Approve { approval, .. } | OperationRequest::Deny { approval, .. }) = **request
    else {
        return None;
    };
    Some((actor, approval))
}

/// Checks that this build supports the state's feature level. If not, the node stops to avoid diverging.
pub(crate) fn expect_known_level(state: &State) -> io::Result<()> {
    let (found, known, build) = (state.level(), level::supported(), env!("CARGO_PKG_VERSION"));
    if found <= known {
        return Ok(());
    }
    let text = format!(
        "the cluster is at feature level {found}, but this version ({build}) supports only level \
         {known}; upgrade this node"
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

fn position_of(content: &AppliedState) -> Position {
    Position { index: content.last_applied.map_or(0, |log_id| log_id.index), term: content.state.term() }
}

type Meta = SnapshotMetaOf<TypeConfig>;

fn invalid(what: &str, error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what}: {error}"))
}

/// openraft's view of the replica.
pub(crate) struct StateMachine {
    replica: Arc<Replica>,
    snapshots: Arc<SnapshotStore>,
}

impl StateMachine {
    /// Opens the replica at its latest snapshot. openraft applies the rest of the log.
    ///
    /// # Errors
    /// Fails if the snapshot is corrupt or was written by an incompatible version.
    pub(crate) fn open(snapshots: Arc<SnapshotStore>) -> io::Result<Self> {
        let replica = Arc::new(Replica::new());
        if let Some((meta, data)) = read_latest(&snapshots)? {
            replica.replace(decode(&meta, &data)?);
        }
        Ok(Self { replica, snapshots })
    }

    /// Creates an empty state machine for openraft's storage test suite.
    #[cfg(test)]
    pub(super) fn for_suite(snapshots: Arc<SnapshotStore>) -> Self {
        Self { replica: Arc::new(Replica { is_in_suite: true, ..Replica::new() }), snapshots }
    }

    /// Returns the origin and index that the journals must cover, or `None` before genesis.
    pub(crate) fn journal_start(&self) -> Option<StartPosition> {
        let content = self.replica.content();
        Some(StartPosition { origin: origin_of(&content.state)?, applied: position_of(&content).index })
    }

    /// Records all subsequently applied entries in `journals`.
    pub(crate) fn set_journals(&self, journals: Journals) {
        // The journals are opened only once.
        self.replica.feed.journals.set(journals).ok();
    }

    fn journals(&self) -> Option<&Journals> {
        self.replica.feed.journals.get()
    }

    /// The replica, for readers.
    pub(crate) fn replica(&self) -> Arc<Replica> {
        Arc::clone(&self.replica)
    }
}

/// Reads the header and state of the latest snapshot, verifying every block.
fn read_latest(snapshots: &SnapshotStore) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
    let files = snapshots.list().map_err(io::Error::other)?;
    let Some(newest) = files.first() else {
        return Ok(None);
    };
    let mut reader = newest.open().map_err(io::Error::other)?;
    let mut data = Vec::new();
    while let Some(block) = reader.next_block().map_err(io::Error::other)? {
        data.extend_from_slice(block);
    }
    Ok(Some((reader.meta().to_vec(), data)))
}

/// Returns the cluster and incarnation that identify a state's journals, or `None` before genesis.
pub(crate) fn origin_of(state: &State) -> Option<Origin> {
    state.identity().map(|genesis| Origin { cluster: genesis.cluster, incarnation: genesis.incarnation })
}

fn decode(meta: &[u8], data: &[u8]) -> io::Result<AppliedState> {
    let meta: Meta = format::decode("the snapshot header", meta)?;
    let state =
        State::from_bytes(data).map_err(|error| invalid("failed to decode the snapshot state", error))?;
    Ok(AppliedState { state, last_applied: meta.last_log_id, membership: meta.last_membership })
}

/// Encodes a snapshot header.
pub(crate) fn encode_header(last_log_id: Option<LogId>, membership: StoredMembership) -> io::Result<Vec<u8>> {
    format::encode(&Meta { last_log_id, last_membership: membership })
}

/// Builds a snapshot of the state as of the builder's creation, without blocking writes, reads or heartbeats.
pub(crate) struct SnapshotBuilder {
    snapshots: Arc<SnapshotStore>,
    content: Option<AppliedState>,
    /// Completes when the journals are durable up to the snapshot's index.
    journals: Option<SyncReceivers>,
    returns_data: bool,
}

/// Waits until the journals are durable, which is required before compacting the log.
async fn durable(journals: Option<SyncReceivers>) -> io::Result<()> {
    for journal in journals.into_iter().flatten() {
        journal
            .await
            .map_err(|_| io::Error::other("failed to sync a journal because it is closed or not writable"))?;
    }
    Ok(())
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Bytes>, io::Error> {
        let content =
            self.content.take().ok_or_else(|| io::Error::other("the snapshot builder was already used"))?;
        durable(self.journals.take()).await?;

        // openraft keeps only the metadata, and calls `get_current_snapshot` for the data that it sends.
        let snapshot = if self.returns_data { content.state.to_bytes().into() } else { Bytes::new() };
        let meta = Meta { last_log_id: content.last_applied, last_membership: content.membership.clone() };

        let header = SnapshotHeader::of(&content)?;
        let state = Arc::new(content.state);
        let shared = Arc::clone(&state);
        let write =
            move |snapshots: &SnapshotStore| header.store(snapshots, |write| shared.encode_in_chunks(write));
        retry_while_disk_full(&self.snapshots, write).await?;
        // Freeing the parts of the state that have since changed is slow.
        in_background("snapshot", move || drop(state)).await?;
        Ok(SnapshotOf::<TypeConfig, Bytes> { meta, snapshot })
    }
}

/// The parts of a snapshot file other than the state.
struct SnapshotHeader {
    position: Position,
    meta: Vec<u8>,
}

impl SnapshotHeader {
    fn of(content: &AppliedState) -> io::Result<Self> {
        Ok(Self {
            position: content.position(),
            meta: encode_header(content.last_applied, content.membership.clone())?,
        })
    }

    /// Persists a snapshot whose data `encode` supplies in chunks, so that it need not be in memory as a whole.
    fn store(
        &self,
        snapshots: &SnapshotStore,
        encode: impl FnOnce(&mut dyn FnMut(&[u8])),
    ) -> Result<(), SnapshotError> {
        let (started, Position { index, term }) = (clock::monotonic(), self.position);
        let mut bytes = 0;
        snapshots.write_with(index, &term.to_string(), &self.meta, |writer| {
            let mut result = Ok(());
            encode(&mut |chunk| {
                // Only the first error shows whether the disk is full.
                if result.is_ok() {
                    result = writer.write_all(chunk);
                    bytes += chunk.len();
                }
            });
            result
        })?;

        tracing::info!(bytes, millis = clock::since(started).as_millis(), index, "wrote a snapshot");
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let content = self.replica.content();
        Ok((content.last_applied, content.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            if let Some(journals) = self.journals().filter(|journals| !journals.have_capacity()) {
                self.replica.flush();
                journals.wait_for_capacity().await?;
            }
            let applied = Stage::Apply.timed(|| self.replica.apply(entry))?;
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        self.replica.flush();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            snapshots: Arc::clone(&self.snapshots),
            content: Some(self.replica.snapshot()),
            journals: self.journals().map(Journals::request_sync),
            returns_data: self.replica.is_in_suite,
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: Bytes,
    ) -> Result<(), io::Error> {
        let (last_applied, membership) = (meta.last_log_id, meta.last_membership.clone());
        if self.replica.content().last_applied > last_applied {
            return Err(io::Error::other("a snapshot cannot replace a newer state"));
        }
        // Decoding, writing and dropping a large state are slow, so each runs on a separate thread.
        let read = move || {
            let state = State::from_bytes(&snapshot)
                .map_err(|error| invalid("failed to decode the snapshot state", error))?;
            let content = AppliedState { state, last_applied, membership };
            SnapshotHeader::of(&content).map(|header| (header, snapshot, content))
        };
        let (header, data, content) = in_background("snapshot", read).await??;
        self.snapshots.set_installing(true);
        if let (Some(journals), Some(origin)) = (self.journals(), origin_of(&content.state)) {
            let (index, permanent_keys) = (position_of(&content).index, content.state.permanent_keys());
            durable(Some(journals.replaced(origin, index, permanent_keys))).await?;
        }
        // Persist first: the log that the snapshot replaces is purged after this returns.
        retry_while_disk_full(&self.snapshots, move |snapshots| {
            header.store(snapshots, |write| write(&data))
        })
        .await?;
        self.snapshots.set_installing(false);
        let replica = Arc::clone(&self.replica);
        blocking(move || drop(replica.replace(content))).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, Bytes>>, io::Error> {
        let snapshots = Arc::clone(&self.snapshots);
        let latest = blocking(move || read_latest(&snapshots)).await??;
        let Some((meta, data)) = latest else {
            return Ok(None);
        };
        let meta = format::decode("the snapshot header", &meta)?;
        Ok(Some(SnapshotOf::<TypeConfig, Bytes> { meta, snapshot: Bytes::from(data) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::{entry::RaftEntry as _, testing::log_id};

    /// Applies Raft-internal entries. Each advances the applied index, which is enough to distinguish states.
    async fn apply(machine: &mut StateMachine, indexes: std::ops::RangeInclusive<u64>) {
        let entry = |index| Ok((Entry::new_blank(log_id::<TypeConfig>(index, 1, index)), None));
        machine.apply(futures_util::stream::iter(indexes.map(entry))).await.unwrap();
    }

    async fn snapshot_of(machine: &mut StateMachine) -> SnapshotOf<TypeConfig, Bytes> {
        machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        machine.get_current_snapshot().await.unwrap().unwrap()
    }

    fn machine(directory: &tempfile::TempDir) -> StateMachine {
        StateMachine::open(Arc::new(SnapshotStore::open(directory.path()).unwrap())).unwrap()
    }

    #[tokio::test]
    async fn snapshot_is_point_in_time_and_does_not_block_writes() {
        let directory = tempfile::tempdir().unwrap();
        let mut machine = machine(&directory);
        apply(&mut machine, 1..=3).await;
        let then = machine.replica.snapshot();
        let mut builder = machine.get_snapshot_builder().await;
        apply(&mut machine, 4..=9).await;
        let made = builder.build_snapshot().await.unwrap();

        assert_eq!(machine.replica().read(|state, index| (state.term(), index)), (9, 9));
        assert_eq!(made.meta.last_log_id, then.last_applied);
        assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().snapshot, then.state.to_bytes());
        let reopened = self::machine(&directory);
        assert_eq!(reopened.replica().read(|state, index| (state.term(), index)), (3, 3));
    }

    #[tokio::test]
    async fn older_snapshot_does_not_rewind_the_state() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (mut leader, mut follower) = (machine(&from), machine(&to));
        apply(&mut leader, 1..=3).await;
        let made = snapshot_of(&mut leader).await;
        apply(&mut follower, 1..=6).await;
        follower.install_snapshot(&made.meta, made.snapshot).await.unwrap_err();
        assert_eq!(follower.replica().read(|_, index| index), 6);
    }

    #[tokio::test]
    async fn an_entry_after_a_gap_is_not_applied() {
        let directory = tempfile::tempdir().unwrap();
        let mut machine = machine(&directory);
        apply(&mut machine, 1..=3).await;
        assert!(machine.replica.apply(Entry::new_blank(log_id::<TypeConfig>(3, 1, 5))).is_err());
    }

    #[tokio::test]
    async fn installed_snapshot_is_visible_immediately_and_after_restart() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut leader = machine(&from);
        apply(&mut leader, 1..=5).await;
        let made = snapshot_of(&mut leader).await;
        let mut follower = machine(&to);
        apply(&mut follower, 1..=2).await;
        let mut position = follower.replica().watch();
        position.mark_unchanged();
        follower.install_snapshot(&made.meta, made.snapshot.clone()).await.unwrap();

        assert!(position.has_changed().unwrap());
        for follower in [follower, machine(&to)] {
            let content = follower.replica().snapshot();
            assert_eq!(
                (content.last_applied, content.state.to_bytes()),
                (made.meta.last_log_id, made.snapshot.to_vec())
            );
        }
        let corrupt = made.snapshot.slice(1..);
        assert!(machine(&to).install_snapshot(&made.meta, corrupt).await.is_err());
    }
}
