//! The background task that renews a keeper's leases.
//!
//! A lease must be renewed by the end of its interval and can join a batch from the midpoint, so leases
//! acquired at different times converge into one batch. Requests run concurrently, so a stalled request does
//! not delay other leases. [`LeaseView`] alone determines how long a lease is valid.
use super::{
    renewal::{Batch, RenewalAck},
    timing::Timing,
    view::{LeaseView, TICK},
};
use crate::{backoff::jittered, client::Client, clock::BootInstant};
use ringfence_protocol::{LeaseId, api::MAX_RENEWALS};
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    task::{Id, JoinError, JoinSet},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

/// Retry delay after an inconclusive response, such as `429`.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Minimum retry delay, used when a lease is about to expire.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A command for the renewer.
#[derive(Debug)]
pub(super) enum Change {
    /// Start renewing a newly granted lease.
    Keep { view: LeaseView, timing: Timing },
    /// Stop renewing a lease. `stopped` is dropped once no renewal for only this lease is in flight.
    Leave { lease: LeaseId, stopped: oneshot::Sender<()> },
}

#[derive(Debug)]
struct Member {
    view: LeaseView,
    timing: Timing,
    /// Earliest time at which the lease can join a batch.
    early: BootInstant,
    /// Time at which renewal is due.
    due: BootInstant,
    in_progress: bool,
}

impl Member {
    /// Schedules the renewal that follows an acknowledged one.
    fn plan(&mut self, RenewalAck { sent, expires_in }: RenewalAck, jitter: f64) {
        let next = self.timing.next_after(expires_in).mul_f64(jitter);
        self.early = sent.plus(next / 2);
        self.due = sent.plus(next);
    }

    /// Schedules a retry within `pause`. Leases that failed together are retried together.
    fn plan_after_failure(&mut self, now: BootInstant, pause: Duration) {
        let pause = pause.min(self.view.remaining() / 4).max(MIN_RETRY_DELAY);
        self.early = now.plus(pause / 2);
        self.due = now.plus(pause);
    }
}

/// Returns a factor that shortens the interval by up to 10%, so that clients do not renew in lockstep.
fn jitter() -> f64 {
    rand::random_range(0.9..=1.0)
}

/// An in-flight renewal request.
#[derive(Debug)]
struct InFlightRenewal {
    task: Id,
    leases: Vec<LeaseId>,
    stop: CancellationToken,
    /// Senders that are dropped when the request ends.
    stopped: Vec<oneshot::Sender<()>>,
}

#[derive(Debug)]
pub(super) struct Renewer {
    client: Client,
    members: BTreeMap<LeaseId, Member>,
    flights: Vec<InFlightRenewal>,
    running: JoinSet<BTreeMap<LeaseId, RenewalAck>>,
}

impl Renewer {
    pub(super) fn new(client: Client) -> Self {
        Self { client, members: BTreeMap::new(), flights: Vec::new(), running: JoinSet::new() }
    }

    /// Renews leases until the command channel closes.
    pub(super) async fn run(mut self, mut changes: mpsc::Receiver<Change>) {
        loop {
            let (pause, has_members) = (self.until_due(), !self.members.is_empty());
            tokio::select! {
                // All branches are cancel safe. Removals take priority over new renewals.
                biased;
                change = changes.recv() => match change {
                    Some(Change::Keep { view, timing }) => self.keep(view, timing),
                    Some(Change::Leave { lease, stopped }) => self.leave(lease, stopped),
                    None => return,
                },
                Some(ended) = self.running.join_next_with_id() => self.ended(ended),
                // A lease that still waits in the queue costs no timer.
                () = sleep(pause), if has_members => self.renew_due(),
            }
        }
    }

    fn now(&self) -> BootInstant {
        self.client.link.clock.now()
    }

    fn keep(&mut self, view: LeaseView, timing: Timing) {
        let now = self.now();
        let mut member = Member { timing, early: now, due: now, in_progress: false, view };
        member.plan(RenewalAck { sent: now, expires_in: member.view.remaining() + timing.margin }, jitter());
        self.members.insert(member.view.id(), member);
    }

    fn leave(&mut self, lease: LeaseId, stopped: oneshot::Sender<()>) {
        self.members.remove(&lease);
        let Some(flight) = self.flights.iter_mut().find(|flight| flight.leases.contains(&lease)) else {
            return;
        };
        flight.leases.retain(|other| *other != lease);
        // Renewing a released lease has no effect, so the request continues for the remaining leases.
        if flight.leases.is_empty() {
            flight.stop.cancel();
            flight.stopped.push(stopped);
        }
    }

    /// Returns the time until the next renewal, capped because timers stop during suspend.
    fn until_due(&self) -> Duration {
        let idle = self.members.values().filter(|member| !member.in_progress);
        let due = idle.map(|member| member.due).min();
        due.map_or(TICK, |due| due.since(self.now()).min(TICK))
    }

    fn renew_due(&mut self) {
        let now = self.now();
        for member in self.members.values_mut().filter(|member| !member.in_progress) {
            if member.view.take_renewal_request() {
                (member.early, member.due) = (now, now);
            }
        }
        if !self.members.values().any(|member| !member.in_progress && member.due <= now) {
            return;
        }
        let mut due = Vec::new();
        for member in self.members.values_mut().filter(|member| !member.in_progress && member.early <= now) {
            // Check before sending: the lease may have expired during a suspend or process pause.
            if member.view.authority().is_err() {
                // The lease's own task will remove it.
                member.due = now.plus(TICK);
                continue;
            }
            member.in_progress = true;
            due.push(member.view.clone());
        }
        for views in due.chunks(MAX_RENEWALS) {
            self.start(views);
        }
    }

    fn start(&mut self, views: &[LeaseView]) {
        let stop = CancellationToken::new();
        let batch = Batch::new(views.to_vec());
        let task = self.running.spawn(batch.send(self.client.clone(), stop.clone())).id();
        let leases = views.iter().map(LeaseView::id).collect();
        self.flights.push(InFlightRenewal { task, leases, stop, stopped: Vec::new() });
    }

    fn ended(&mut self, ended: Result<(Id, BTreeMap<LeaseId, RenewalAck>), JoinError>) {
        let (task, acknowledged) = match ended {
            Ok(ended) => ended,
            Err(error) => {
                tracing::error!(%error, "lease renewal task failed");
                (error.id(), BTreeMap::new())
            }
        };
        let Some(at) = self.flights.iter().position(|flight| flight.task == task) else {
            return;
        };
        // Share the jitter across the batch. With one value per lease, the smallest would always win.
        let (now, jitter, pause) = (self.now(), jitter(), jittered(RETRY_DELAY));
        for lease in self.flights.swap_remove(at).leases {
            let Some(member) = self.members.get_mut(&lease) else {
                continue;
            };
            member.in_progress = false;
            match acknowledged.get(&lease) {
                Some(acknowledged) => member.plan(*acknowledged, jitter),
                None => member.plan_after_failure(now, pause),
            }
        }
    }
}
