//! The loop that delivers events to one subscriber.
use super::{
    filter::{EventFilter, JsonBatcher, json},
    revision::Revision,
    sender::{EventSender, SendError},
};
use crate::{
    http::{app::App, extract::call::Call, handlers::metrics, response::ApiError},
    raft::{Compacted, History, HistoryEntry},
};
use ringfence_core::{Actor, Permission, Refusal, Subject};
use ringfence_protocol::{Tenant, id::Incarnation, sse};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::yield_now,
    time::{Instant, Interval, interval_at},
};

/// Interval between keepalive messages, which also advance `id:`.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Number of events read per batch, which limits how many a slow client can keep in memory.
const EVENT_BATCH_SIZE: usize = 16;
/// Number of leases read per snapshot page. Each has at most 256 scopes.
const SNAPSHOT_PAGE_SIZE: usize = 200;

/// The starting point of a stream.
#[derive(Debug, Clone, Copy)]
pub(super) enum StartPosition {
    /// Resume after an index that the client has already seen.
    Behind(u64),
    /// Send this index, then the events after it.
    Now(u64),
    /// Send a snapshot of the leases at this index or later.
    WithWhatIsHeld(u64),
}

impl StartPosition {
    /// Returns the starting index, which this node has already applied.
    pub(super) const fn index(self) -> u64 {
        match self {
            Self::Behind(index) | Self::Now(index) | Self::WithWhatIsHeld(index) => index,
        }
    }
}

/// The reason a stream ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloseReason {
    /// The client disconnected.
    Left,
    /// The node is shutting down.
    Stopping,
    /// The node cannot reach a quorum.
    NoQuorum,
    /// The client did not read a message in time.
    Slow,
    /// The client's next events are no longer retained.
    Compacted,
    /// The client's credential is no longer valid.
    Credential,
}

impl CloseReason {
    /// Returns the metric label, or `None` for a client disconnect or shutdown.
    const fn reason(self) -> Option<&'static str> {
        match self {
            Self::Left | Self::Stopping => None,
            Self::NoQuorum => Some("no_quorum"),
            Self::Slow => Some("slow"),
            Self::Compacted => Some("compacted"),
            Self::Credential => Some("credential"),
        }
    }
}

impl From<SendError> for CloseReason {
    fn from(refused: SendError) -> Self {
        match refused {
            SendError::Left => Self::Left,
            SendError::Slow => Self::Slow,
        }
    }
}

impl From<Compacted> for CloseReason {
    fn from(_: Compacted) -> Self {
        Self::Compacted
    }
}

/// A subscriber and its position in the event history.
pub(super) struct Subscriber {
    app: Arc<App>,
    history: Arc<History>,
    actor: Actor,
    right: Permission,
    tenant: Tenant,
    incarnation: Incarnation,
    view: EventFilter,
    begin: StartPosition,
    /// Index up to which all events have been sent.
    reached: u64,
    outlet: EventSender,
}

impl Subscriber {
    pub(super) fn new(
        call: &Call,
        right: Permission,
        view: EventFilter,
        begin: StartPosition,
        outlet: EventSender,
    ) -> Result<Self, ApiError> {
        let actor = call.actor();
        let subject = authorize(&call.app, &actor, right).map_err(ApiError::refused)?;
        let no_tenant = || {
            Refusal::Forbidden("the operator token has no tenant; use a role token or run credential".into())
        };
        Ok(Self {
            app: Arc::clone(&call.app),
            history: call.app.consensus.history(),
            actor,
            right,
            tenant: subject.tenant.ok_or_else(|| ApiError::refused(no_tenant()))?,
            incarnation: call.cluster_incarnation().incarnation,
            view,
            begin,
            reached: begin.index(),
            outlet,
        })
    }

    pub(super) const fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// Sends events until the client disconnects, the stream fails or the node shuts down.
    pub(super) async fn run(mut self) {
        let app = Arc::clone(&self.app);
        let ended = tokio::select! {
            // Cancel safe: nothing is sent after this select.
            () = app.draining.cancelled() => CloseReason::Stopping,
            () = app.quorum.lost() => CloseReason::NoQuorum,
            ended = self.follow() => match ended { Err(ended) => ended },
        };
        if let Some(reason) = ended.reason() {
            metrics::stream_closed(reason);
        }
        tracing::debug!(?ended, reached = self.reached, "stream ended");
        match ended {
            CloseReason::Slow => self.outlet.abort(),
            CloseReason::Left
            | CloseReason::Stopping
            | CloseReason::NoQuorum
            | CloseReason::Compacted
            | CloseReason::Credential => {
                self.outlet.close().await;
            }
        }
    }

    async fn follow(&mut self) -> Result<!, CloseReason> {
        match self.begin {
            StartPosition::Behind(_) => {}
            StartPosition::Now(_) => self.send_keep_alive().await?,
            StartPosition::WithWhatIsHeld(_) => self.send_snapshot().await?,
        }
        let mut beats = keep_alive_interval();
        loop {
            let caught_up = self.send_batch().await?;
            let (history, reached) = (&self.history, self.reached);
            let more = async { if caught_up { history.changed(reached).await } else { yield_now().await } };
            tokio::select! {
                biased;
                // All are cancel safe: they only wait.
                () = self.outlet.disconnected() => return Err(CloseReason::Left),
                _ = beats.tick() => self.send_keep_alive().await?,
                () = more => {}
            }
        }
    }

    /// Sends the next batch of events. Returns whether the subscriber has caught up.
    async fn send_batch(&mut self) -> Result<bool, CloseReason> {
        let chunk = self.history.read(self.reached, EVENT_BATCH_SIZE)?;
        if !chunk.entries.is_empty() {
            // Check before each batch, so that a client never receives events that follow its credential's
            // revocation.
            self.authorize()?;
        }
        for happened in &chunk.entries {
            self.send_entry(happened).await?;
        }
        self.reached = chunk.through;
        Ok(chunk.entries.is_empty())
    }

    async fn send_entry(&mut self, happened: &HistoryEntry) -> Result<(), CloseReason> {
        let mut lists = JsonBatcher::default();
        for event in happened.events.iter().filter(|event| *event.tenant() == self.tenant) {
            let rendered = self.view.render(event, happened.at, (&self.app, &self.actor)).await;
            self.push_item(&mut lists, rendered).await?;
        }
        if let Some(last) = lists.finish() {
            self.send(Some(happened.index), &last).await?;
        }
        self.reached = happened.index;
        Ok(())
    }

    /// Rechecks the credential and sends an empty message.
    async fn send_keep_alive(&mut self) -> Result<(), CloseReason> {
        self.authorize()?;
        self.send(Some(self.reached), "[]").await
    }

    /// Sends the lease snapshot page by page, then resumes from the index of the *first* page so that no
    /// concurrent change is missed. Some events may be sent twice, which is harmless because high-water marks
    /// only increase.
    async fn send_snapshot(&mut self) -> Result<(), CloseReason> {
        let mut after = None;
        let mut first = None;
        let mut lists = JsonBatcher::default();
        loop {
            let (page, index) = self.app.consensus.read(|state, index| {
                let subject = state.subject(&self.actor);
                (subject.and_then(|subject| state.read_fences(&subject, after, SNAPSHOT_PAGE_SIZE)), index)
            });
            let page = page.map_err(|_| CloseReason::Credential)?;
            let begun_at = *first.get_or_insert(index);
            for fence in &page.fences {
                self.push_item(&mut lists, Some(json(fence))).await?;
            }
            let Some(next) = page.next else {
                if matches!(self.view, EventFilter::Fences { withdrawals: true, .. }) {
                    self.send_withdrawals(&mut lists).await?;
                }
                // Even an empty one is sent, because a restore can have removed the policies or a freeze.
                if matches!(self.view, EventFilter::Fences { policy: true, .. }) {
                    let change = self.app.consensus.read(|state, _| state.policy_change(&self.tenant));
                    self.push_item(&mut lists, Some(json(&change))).await?;
                }
                self.send(Some(begun_at), lists.finish().as_deref().unwrap_or("[]")).await?;
                self.reached = begun_at;
                return Ok(());
            };
            after = Some(next);
            yield_now().await;
        }
    }

    async fn send_withdrawals(&self, lists: &mut JsonBatcher) -> Result<(), CloseReason> {
        let mut after = None;
        loop {
            let page = self
                .app
                .consensus
                .read(|state, _| state.withdrawals(&self.tenant, after, SNAPSHOT_PAGE_SIZE));
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.withdrawn);
            for withdrawal in &page {
                self.push_item(lists, Some(json(withdrawal))).await?;
            }
        }
    }

    /// Adds an item to the current message, first sending that message if it is full.
    async fn push_item(&self, lists: &mut JsonBatcher, item: Option<String>) -> Result<(), CloseReason> {
        match item.and_then(|item| lists.push(&item)) {
            Some(full) => self.send(None, &full).await,
            None => Ok(()),
        }
    }

    /// Sends a message. Only the last message of a revision has an ID, so a client that has seen an ID has
    /// seen all events up to it.
    async fn send(&self, index: Option<u64>, data: &str) -> Result<(), CloseReason> {
        let id = index.map(|index| Revision { incarnation: self.incarnation, index }.to_string());
        Ok(self.outlet.send(sse::write(id.as_deref(), data)).await?)
    }

    fn authorize(&self) -> Result<(), CloseReason> {
        authorize(&self.app, &self.actor, self.right).map(drop).map_err(|_| CloseReason::Credential)
    }
}

pub(super) fn authorize(app: &App, actor: &Actor, permission: Permission) -> Result<Subject, Refusal> {
    let subject = app.consensus.read(|state, _| state.subject(actor))?;
    subject.require_permission(permission)?;
    Ok(subject)
}

pub(super) fn keep_alive_interval() -> Interval {
    interval_at(Instant::now() + KEEP_ALIVE, KEEP_ALIVE)
}
