//! One stream: the loop that tells one reader what happened.
use super::{
    outlet::{Outlet, Refused},
    revision::Revision,
    view::{Lists, View, json},
};
use crate::{
    http::{answer::Failure, app::App, call::Call, metrics},
    raft::{Compacted, Happened, History},
};
use ringfence_core::{Actor, Refusal, Right, Subject};
use ringfence_protocol::{Tenant, id::Incarnation, sse};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    task::yield_now,
    time::{Instant, Interval, interval_at},
};

/// After this long a message comes, whatever happens: it tells that the stream lives, and moves the `id:` on.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// How many events are read at once: whoever takes them slowly keeps no more of them from being forgotten.
const AT_ONCE: usize = 16;
/// How many leases of the state are read at once, at most 256 scopes each.
const PAGE: usize = 200;

/// Where a stream begins.
#[derive(Debug, Clone, Copy)]
pub(super) enum Begin {
    /// With what comes behind an index that the reader has reached.
    Behind(u64),
    /// With what comes behind this index, which the reader is told first.
    Now(u64),
    /// With what is held, at this index or later.
    WithWhatIsHeld(u64),
}

impl Begin {
    /// An index that this node's state has reached.
    pub(super) const fn index(self) -> u64 {
        match self {
            Self::Behind(index) | Self::Now(index) | Self::WithWhatIsHeld(index) => index,
        }
    }
}

/// Why a stream has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    /// The reader has left.
    Left,
    /// The node is stopping.
    Stopping,
    /// The node cannot reach a quorum.
    NoQuorum,
    /// The reader did not take a message in time.
    Slow,
    /// What comes next for this reader isn't known any more.
    Compacted,
    /// Its credential is good no more.
    Credential,
}

impl Ended {
    /// The label of the metric, where it was the node that ended it for a reason of the reader's.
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

impl From<Refused> for Ended {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Left => Self::Left,
            Refused::Slow => Self::Slow,
        }
    }
}

impl From<Compacted> for Ended {
    fn from(_: Compacted) -> Self {
        Self::Compacted
    }
}

/// One reader and how far it has come.
pub(super) struct Reader {
    app: Arc<App>,
    history: Arc<History>,
    actor: Actor,
    right: Right,
    tenant: Tenant,
    incarnation: Incarnation,
    view: View,
    begin: Begin,
    /// All up to this index has been sent.
    reached: u64,
    outlet: Outlet,
}

impl Reader {
    pub(super) fn new(
        call: &Call,
        right: Right,
        view: View,
        begin: Begin,
        outlet: Outlet,
    ) -> Result<Self, Failure> {
        let actor = call.actor();
        let subject = judge(&call.app, &actor, right).map_err(Failure::refused)?;
        let no_tenant = || Refusal::Forbidden("the operator belongs to no tenant".to_owned());
        Ok(Self {
            app: Arc::clone(&call.app),
            history: call.app.consensus.history(),
            actor,
            right,
            tenant: subject.tenant.ok_or_else(|| Failure::refused(no_tenant()))?,
            incarnation: call.life().incarnation,
            view,
            begin,
            reached: begin.index(),
            outlet,
        })
    }

    pub(super) const fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// Tells what happens until the reader leaves, has to go, or the node stops.
    pub(super) async fn run(mut self) {
        let app = Arc::clone(&self.app);
        let ended = tokio::select! {
            // Nothing is told after this: where the other arm is dropped doesn't matter.
            () = app.draining.cancelled() => Ended::Stopping,
            () = app.quorum.lost() => Ended::NoQuorum,
            ended = self.follow() => match ended { Err(ended) => ended },
        };
        if let Some(reason) = ended.reason() {
            metrics::stream_cut(reason);
        }
        tracing::debug!(?ended, reached = self.reached, "a stream has ended");
        match ended {
            Ended::Slow => self.outlet.cut(),
            Ended::Left | Ended::Stopping | Ended::NoQuorum | Ended::Compacted | Ended::Credential => {
                self.outlet.close().await;
            }
        }
    }

    async fn follow(&mut self) -> Result<Infallible, Ended> {
        match self.begin {
            Begin::Behind(_) => {}
            Begin::Now(_) => self.beat().await?,
            Begin::WithWhatIsHeld(_) => self.tell_what_is_held().await?,
        }
        let mut beats = beats();
        loop {
            let caught_up = self.tell_some().await?;
            let (history, reached) = (&self.history, self.reached);
            let more = async { if caught_up { history.changed(reached).await } else { yield_now().await } };
            tokio::select! {
                biased;
                // All are cancel safe: they only wait.
                () = self.outlet.left() => return Err(Ended::Left),
                _ = beats.tick() => self.beat().await?,
                () = more => {}
            }
        }
    }

    /// Tells some of what comes next. Says whether that was all.
    async fn tell_some(&mut self) -> Result<bool, Ended> {
        let chunk = self.history.read(self.reached, AT_ONCE)?;
        if !chunk.entries.is_empty() {
            // Before each: nothing is told to somebody whose credential was taken back before it happened.
            self.judge()?;
        }
        for happened in &chunk.entries {
            self.tell(happened).await?;
        }
        self.reached = chunk.through;
        Ok(chunk.entries.is_empty())
    }

    async fn tell(&mut self, happened: &Happened) -> Result<(), Ended> {
        let mut lists = Lists::default();
        for event in happened.events.iter().filter(|event| *event.tenant() == self.tenant) {
            let told = self.view.of(event, happened.at, (&self.app, &self.actor)).await;
            self.tell_item(&mut lists, told).await?;
        }
        if let Some(last) = lists.last() {
            self.send(Some(happened.index), &last).await?;
        }
        self.reached = happened.index;
        Ok(())
    }

    /// An empty message, and a look at the credential.
    async fn beat(&mut self) -> Result<(), Ended> {
        self.judge()?;
        self.send(Some(self.reached), "[]").await
    }

    /// Tells what is held, page by page, and goes on from the index of the *first* page: what happened while later
    /// pages were read is told afterwards, so that nothing is missed and some is told twice. Marks only rise: that is
    /// harmless.
    async fn tell_what_is_held(&mut self) -> Result<(), Ended> {
        let mut after = None;
        let mut first = None;
        let mut lists = Lists::default();
        loop {
            let (page, index) = self.app.consensus.read(|state, index| {
                let subject = state.subject(&self.actor);
                (subject.and_then(|subject| state.read_fences(&subject, after, PAGE)), index)
            });
            let page = page.map_err(|_| Ended::Credential)?;
            let begun_at = *first.get_or_insert(index);
            for fence in &page.fences {
                self.tell_item(&mut lists, Some(json(fence))).await?;
            }
            let Some(next) = page.next else {
                if matches!(self.view, View::Fences { withdrawals: true }) {
                    self.send_withdrawals(&mut lists).await?;
                }
                self.send(Some(begun_at), lists.last().as_deref().unwrap_or("[]")).await?;
                self.reached = begun_at;
                return Ok(());
            };
            after = Some(next);
            yield_now().await;
        }
    }

    async fn send_withdrawals(&self, lists: &mut Lists) -> Result<(), Ended> {
        let mut after = None;
        loop {
            let page = self.app.consensus.read(|state, _| state.withdrawals(&self.tenant, after, PAGE));
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.withdrawn);
            for withdrawal in &page {
                self.tell_item(lists, Some(json(withdrawal))).await?;
            }
        }
    }

    /// Adds an item to the message that it belongs to, and sends the one before if that is full.
    async fn tell_item(&self, lists: &mut Lists, item: Option<String>) -> Result<(), Ended> {
        match item.and_then(|item| lists.push(&item)) {
            Some(full) => self.send(None, &full).await,
            None => Ok(()),
        }
    }

    /// Sends a message. Only the last of a revision has the id: who has read an id has read all up to it.
    async fn send(&self, index: Option<u64>, data: &str) -> Result<(), Ended> {
        let id = index.map(|index| Revision { incarnation: self.incarnation, index }.to_string());
        Ok(self.outlet.send(sse::write(id.as_deref(), data)).await?)
    }

    fn judge(&self) -> Result<(), Ended> {
        judge(&self.app, &self.actor, self.right).map(drop).map_err(|_| Ended::Credential)
    }
}

pub(super) fn judge(app: &App, actor: &Actor, right: Right) -> Result<Subject, Refusal> {
    let subject = app.consensus.read(|state, _| state.subject(actor))?;
    subject.need(right)?;
    Ok(subject)
}

pub(super) fn beats() -> Interval {
    interval_at(Instant::now() + KEEP_ALIVE, KEEP_ALIVE)
}
