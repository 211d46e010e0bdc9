//! The background task of one held lease: it acquires, has it kept alive and gives it back.
//!
//! It owns the life of its lease, from before the first request is sent: whatever becomes of the caller, somebody
//! knows whether there is a lease to be given back. It must not decide how long a lease is good: that is
//! [`LeaseView`]'s; nor send renewals: that is the [renewer](super::renewer)'s.
use super::{
    Hold, Timing,
    held::Ending,
    renewer::Change,
    view::{LeaseView, Lost},
    withdrawal::{insist, withdraw},
};
use crate::{
    answer::{Reply, decode},
    attempts::Attempts,
    call::{Call, fresh_key},
    client::Client,
    clock::BootInstant,
    error::Error,
};
use ringfence_protocol::{LeaseId, RunId, body::Lease, idempotency::IdempotencyKey};
use std::time::Duration;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

/// How long a cancellation is tried, however long the lease lives, unless other calls are tried for longer.
const MOST_WITHDRAWING: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Task {
    client: Client,
    timing: Timing,
    run: Option<RunId>,
    stall: Option<Duration>,
    key: IdempotencyKey,
    /// How long the acquire may take.
    within: Duration,
    acquire: Attempts,
    /// Cancelled when nobody owns the lease any more.
    owner: CancellationToken,
    renewer: mpsc::Sender<Change>,
}

impl Task {
    pub(super) fn new(
        client: Client,
        hold: &Hold,
        owner: CancellationToken,
        renewer: mpsc::Sender<Change>,
    ) -> Result<Self, Error> {
        let (key, wait) = (fresh_key(), Duration::from_millis(hold.lease.wait_ms.unwrap_or(0)));
        let call = Call::post("/v1/leases", &hold.lease).key(key.clone()).waiting(wait);
        Ok(Self {
            within: call.time(client.deadline),
            acquire: client.attempts(call)?,
            timing: hold.timing,
            run: hold.lease.run,
            stall: hold.lease.stall_ms.map(Duration::from_millis),
            client,
            key,
            owner,
            renewer,
        })
    }

    /// Does it all. `None`: there was never a lease to be held.
    pub(super) async fn run(
        mut self,
        granted: oneshot::Sender<Result<LeaseView, Error>>,
    ) -> Option<Result<Ending, Error>> {
        let until = Instant::now() + self.within;
        let acquired = tokio::select! {
            biased;
            () = self.owner.cancelled() => None,
            // Cancel safe: the tries stay in `acquire`.
            outcome = self.acquire.outcome(until) => Some(outcome.and_then(Acquired::read)),
        };
        let Some(acquired) = acquired else {
            self.withdraw().await;
            return None;
        };
        let lease = acquired.as_ref().ok().map(|acquired| acquired.lease.id);
        match acquired.and_then(|acquired| self.admit(&acquired)) {
            Ok(view) => {
                // Where nobody listens any more, the owner is gone too, which is seen below.
                drop(granted.send(Ok(view.clone())));
                Some(self.keep(&view).await)
            }
            Err(error) => {
                let in_doubt = error.may_have_happened();
                drop(granted.send(Err(error)));
                match lease {
                    Some(lease) => give_back_quietly(&self.client, lease).await,
                    None if in_doubt => self.withdraw().await,
                    None => {}
                }
                None
            }
        }
    }

    /// Makes a granted lease usable, if it can still be used.
    fn admit(&self, acquired: &Acquired) -> Result<LeaseView, Error> {
        let Acquired { lease, sent } = acquired;
        let clock = self.client.link.clock.clone();
        let view = LeaseView::granted(lease, self.stall, *sent, self.timing.margin, clock);
        let view = view
            .ok_or_else(|| Error::Unreadable { status: 201, detail: "a lease without a grant".to_owned() })?;
        if view.check().is_ok() { Ok(view) } else { Err(Error::TooLate { lease: lease.id }) }
    }

    /// Nobody waits for the lease any more, but it may have been granted, or may still be, or wait in the queue. It is
    /// cancelled by its key, tried for as long as such a lease lives, within reason.
    async fn withdraw(self) {
        if self.acquire.has_begun() {
            // What is under way may still arrive, and be refused then; nothing more is sent.
            self.acquire.stop().await;
            let within = self.timing.ttl.min(MOST_WITHDRAWING).max(self.client.deadline);
            withdraw(&self.client, self.run, self.key, within).await;
        }
    }

    /// Has a lease kept alive until it is lost or nobody owns it, and waits for the latter.
    async fn keep(self, view: &LeaseView) -> Result<Ending, Error> {
        // An acquire that was answered has tries under way no longer.
        self.acquire.stop().await;
        let _unkept = EndsUnkept(view);
        let kept = Change::Keep { view: view.clone(), timing: self.timing };
        if self.renewer.send(kept).await.is_err() {
            view.end(Lost::Unkept);
        }
        tokio::select! {
            biased;
            () = self.owner.cancelled() => {}
            () = view.until_over() => {}
            never = self.client.revocations.watch(&self.client, view) => match never {},
        }
        leave(&self.renewer, view.id()).await;
        self.owner.cancelled().await;
        match view.lost() {
            Some(Lost::Released) | None => give_back(&self.client, view.id()).await,
            Some(lost) => {
                // It may live on at the cluster for a while; the others need not wait for its end.
                if matches!(lost, Lost::DeadlinePassed | Lost::NoProgress | Lost::LimitReached) {
                    give_back_quietly(&self.client, view.id()).await;
                }
                Ok(Ending::WasLost(lost))
            }
        }
    }
}

/// Has a lease renewed no more. Afterwards no renewal for it alone is under way.
async fn leave(renewer: &mpsc::Sender<Change>, lease: LeaseId) {
    let (stopped, has_stopped) = oneshot::channel();
    if renewer.send(Change::Leave { lease, stopped }).await.is_ok() {
        // Dropped, not sent: either way it has stopped.
        drop(has_stopped.await);
    }
}

/// Sees to it that a lease whose task is gone, by a panic or with its runtime, is not taken for held.
struct EndsUnkept<'a>(&'a LeaseView);

impl Drop for EndsUnkept<'_> {
    fn drop(&mut self) {
        self.0.end(Lost::Unkept);
    }
}

async fn give_back(client: &Client, lease: LeaseId) -> Result<Ending, Error> {
    let answer = insist(MOST_WITHDRAWING, || client.release(lease)).await?;
    Ok(Ending::GivenBack(Box::new(answer)))
}

/// For a lease that nobody asks about: it expires by itself if this fails.
async fn give_back_quietly(client: &Client, lease: LeaseId) {
    if let Err(error) = insist(MOST_WITHDRAWING, || client.release(lease)).await {
        tracing::warn!(%lease, %error, "a lease that isn't needed could not be given back; it will expire");
    }
}

/// A granted lease and when it was asked for.
struct Acquired {
    lease: Lease,
    sent: BootInstant,
}

impl Acquired {
    fn read(reply: Reply) -> Result<Self, Error> {
        let sent = reply.sent;
        let lease = decode(reply.answer)?.body;
        Ok(Self { lease, sent })
    }
}
