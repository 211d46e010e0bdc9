//! The session of each run with a server.
//!
//! A server keeps a state for its client, such as a selected project. The cluster stores which session has a run's state,
//! so that any replica either continues that one or reports its loss.
use super::{Mcp, McpError, server::Server};
use crate::{
    cluster::{Cluster, rejection},
    response::unavailable,
    syntax::mcp::lifecycle::Era,
    upstream::UpstreamError,
};
use ringfence_client::Client;
use ringfence_protocol::{Problem, Reason, RunId, gateway::GatewaySession};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep};

const MAX_SHARING_RUNS: usize = 100_000;

/// A run that uses a server.
#[derive(Clone, Copy)]
pub(crate) struct User<'a> {
    pub(crate) cluster: &'a Cluster<'a>,
    pub(crate) run: RunId,
    /// The era of its host.
    pub(crate) era: Era,
}

#[derive(Default)]
struct Record {
    /// The description of the session of the latest call.
    bound: Option<String>,
    /// The time of the last report of a loss. A call that began before it was meant for the lost state.
    reported: Option<Instant>,
}

struct Slot {
    credential: String,
    server: Mutex<Option<Arc<Server>>>,
    record: tokio::sync::Mutex<Record>,
    /// The end of the run's latest call.
    used_at: Mutex<Instant>,
}

impl Slot {
    fn new(credential: &str) -> Arc<Self> {
        Arc::new(Self {
            credential: credential.to_owned(),
            server: Mutex::default(),
            record: tokio::sync::Mutex::default(),
            used_at: Mutex::new(Instant::now()),
        })
    }

    /// A request holds the slot until it has the server, and that until it ends. So while the table of slots is locked,
    /// an idle slot stays idle.
    fn is_idle(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1
            && locked(&self.server).as_ref().is_none_or(|server| Arc::strong_count(server) == 1)
    }

    fn is_running(&self) -> bool {
        locked(&self.server).as_ref().is_some_and(|server| server.is_running())
    }
}

/// The sessions of one upstream. They outlive a reload.
#[derive(Default)]
pub(super) struct Runs {
    slots: Mutex<BTreeMap<RunId, Arc<Slot>>>,
    /// The shared session that each other run has used last.
    shared: Mutex<BTreeMap<RunId, String>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a server has refused a further session for good, because it has no legacy era or serves only one client.
fn refuses_sessions(error: &UpstreamError) -> bool {
    matches!(error, UpstreamError::Mcp(McpError::Rejected(..) | McpError::Unsupported(_)))
        || matches!(error, UpstreamError::Mcp(McpError::Status(status, _)) if matches!(status.as_u16(), 400 | 404))
}

impl Mcp {
    /// Replaces the description `old`, and returns the current one.
    async fn swap(
        &self,
        user: User<'_>,
        old: Option<String>,
        new: Option<String>,
    ) -> Result<Option<String>, Problem> {
        let request = GatewaySession { upstream: Reason::shortened(&self.name), old, new };
        Ok(user.cluster.call(&request).await.map_err(|error| rejection(&error))?.session)
    }

    async fn slot(&self, user: User<'_>, limit: usize) -> Result<Arc<Slot>, Problem> {
        let find = || {
            let mut slots = locked(&self.runs.slots);
            let new = || Slot::new(user.cluster.credential);
            (slots.len() < limit || slots.contains_key(&user.run))
                .then(|| Arc::clone(slots.entry(user.run).or_insert_with(new)))
        };
        if let Some(slot) = find() {
            return Ok(slot);
        }
        self.sweep(user.cluster.client, Duration::ZERO).await;
        if let Some(slot) = find() {
            return Ok(slot);
        }

        let (name, setting) = (&self.name, "`mcp.max_sessions`");
        if !self.is_program() {
            return Err(unavailable(format!(
                "the server `{name}` has the sessions of {limit} other runs ({setting}); wait until one of them has ended"
            )));
        }
        self.replace_idle_program(user).await.ok_or_else(|| {
            unavailable(format!(
                "all {limit} programs of the server `{name}` ({setting}) have a call in progress; wait until one of \
                 those has ended"
            ))
        })
    }

    /// Stops the program that has been idle for the longest time, and returns a new slot in place of its own.
    ///
    /// A named run outlives its chat by hours. If it does return, the cluster still has the description of its session,
    /// so its next call reports the loss.
    async fn replace_idle_program(&self, user: User<'_>) -> Option<Arc<Slot>> {
        let (slot, run, server) = {
            let mut slots = locked(&self.runs.slots);
            // A parallel call of this run may have been first.
            if let Some(slot) = slots.get(&user.run) {
                return Some(Arc::clone(slot));
            }

            // A run whose program is gone has nothing to lose.
            let idle = slots.iter().filter(|(_, slot)| slot.is_idle());
            let run = *idle.min_by_key(|(_, slot)| (slot.is_running(), *locked(&slot.used_at)))?.0;
            let replaced = slots.remove(&run)?;
            let server = locked(&replaced.server).take();

            let slot = Slot::new(user.cluster.credential);
            slots.insert(user.run, Arc::clone(&slot));
            (slot, run, server)
        };

        if let Some(server) = server {
            tracing::info!(upstream = self.name, %run, "stopping the longest-idle program: `mcp.max_sessions` is reached");
            server.close().await;
        }
        Some(slot)
    }

    /// Notes that a call of a run has ended.
    pub(crate) fn note_use(&self, run: RunId) {
        if let Some(slot) = locked(&self.runs.slots).get(&run) {
            *locked(&slot.used_at) = Instant::now();
        }
    }

    /// Returns the limit of sessions, if this run needs one of its own.
    async fn own_limit(&self, user: User<'_>) -> Result<Option<usize>, Problem> {
        let limit = self.session_limit.filter(|_| !self.has_no_sessions.load(Ordering::Relaxed));
        if limit.is_none() || self.shared.is_program() {
            return Ok(limit);
        }
        let (shared, _) =
            self.shared.session(Duration::MAX).await.map_err(|error| self.unreachable(&error))?;
        Ok(limit.filter(|_| {
            shared.description().is_some() || (shared.era, user.era) == (Era::Modern, Era::Legacy)
        }))
    }

    /// Returns the session with a description, from this replica or from another.
    async fn resume(&self, slot: &Slot, description: &str) -> Result<Arc<Server>, UpstreamError> {
        let is_current = |server: &Arc<Server>| {
            server.is_sibling(&self.shared) && server.description().as_deref() == Some(description)
        };
        if let Some(server) = locked(&slot.server).clone().filter(is_current) {
            return Ok(server);
        }
        *locked(&slot.server) = None;
        let server = Arc::new(self.shared.for_run(Some(description)).await?);
        Ok(Arc::clone(locked(&slot.server).insert(server)))
    }

    /// Returns the session for a call that began at `began`, and starts it if the run has none.
    ///
    /// If the run's state is gone, this is a session that has ended, until [`Self::clear_loss`].
    pub(crate) async fn bind(&self, user: User<'_>, began: Instant) -> Result<Arc<Server>, Problem> {
        let lost = || Arc::new(self.shared.ended());
        let Some(limit) = self.own_limit(user).await? else {
            let had_own =
                locked(&self.runs.slots).get(&user.run).is_some_and(|slot| locked(&slot.server).is_some());
            return Ok(if had_own && user.era == Era::Legacy { lost() } else { Arc::clone(&self.shared) });
        };
        let slot = self.slot(user, limit).await?;
        let mut record = slot.record.lock().await;
        if record.reported > Some(began) {
            return Ok(lost());
        }
        let mut stored = self.swap(user, None, None).await?;
        if stored.is_none() {
            let Some(server) = self.start_own().await? else { return Ok(Arc::clone(&self.shared)) };
            let swapped = self.swap(user, None, server.description()).await;
            if swapped.as_ref().is_ok_and(|stored| *stored != server.description())
                || swapped.as_ref().is_err_and(|it| !it.retryable)
            {
                server.close().await;
            }
            *locked(&slot.server) = Some(Arc::new(server));
            stored = swapped?;
        }
        record.bound.clone_from(&stored);
        match self.resume(&slot, stored.as_deref().unwrap_or_default()).await {
            Err(UpstreamError::Mcp(McpError::Lost)) => Ok(lost()),
            result => result.map_err(|error| self.unreachable(&error)),
        }
    }

    /// Records that the result of a call which began at `began` reports the loss. The run's next call gets a new session.
    pub(crate) async fn clear_loss(&self, user: User<'_>, began: Instant) {
        let Some(slot) = locked(&self.runs.slots).get(&user.run).cloned() else { return };
        let mut record = slot.record.lock().await;
        let lost = record.bound.clone();
        if record.reported <= Some(began) && self.swap(user, lost, None).await.is_ok() {
            (record.reported, *locked(&slot.server)) = (Some(Instant::now()), None);
        }
    }

    /// Returns `None` if the server turns out to have no session for each client.
    async fn start_own(&self) -> Result<Option<Server>, Problem> {
        match self.shared.for_run(None).await {
            Ok(server) if server.description().is_some() || server.is_program() => return Ok(Some(server)),
            Ok(_) => {}
            // A server with sessions that refuses one more must not make its runs share a state.
            Err(error) if refuses_sessions(&error) && !self.shared.is_program() => {
                let shared =
                    self.shared.session(Duration::MAX).await.map_err(|error| self.unreachable(&error))?.0;
                let is_single = error.describe().to_ascii_lowercase().contains("already initialized");
                if shared.description().is_some() && !is_single {
                    return Err(self.unreachable(&error));
                }
                if is_single {
                    tracing::warn!(
                        upstream = self.name,
                        "the MCP server has only one session, so all runs share its state"
                    );
                }
            }
            Err(error) => return Err(self.unreachable(&error)),
        }
        self.has_no_sessions.store(true, Ordering::Relaxed);
        Ok(None)
    }

    /// Returns the session that lists a run's tools. This reports no loss, because a model does not see a listing's errors.
    pub(crate) async fn for_listing(&self, user: User<'_>) -> Arc<Server> {
        let own = async {
            let limit = self.own_limit(user).await.ok()??;
            let known = locked(&self.runs.slots).get(&user.run).cloned();
            // A call in progress may be about to store its session.
            if let Some(slot) = &known {
                drop(slot.record.lock().await);
            } else if self.is_program() {
                // This replica has no program of the run, and a listing must not stop that of another.
                return None;
            }
            let stored = self.swap(user, None, None).await;
            let (stored, slot) = (stored.ok()??, self.slot(user, limit).await.ok()?);
            let _turn = slot.record.lock().await;
            let server = self.resume(&slot, &stored).await.ok()?;
            server.session(Duration::ZERO).await.is_ok().then_some(server)
        };
        Box::pin(own).await.unwrap_or_else(|| Arc::clone(&self.shared))
    }

    /// Whether a session of one run has ended.
    pub(crate) fn has_lost(&self, server: &Arc<Server>) -> bool {
        !Arc::ptr_eq(server, &self.shared) && server.description().is_none()
    }

    /// Notes that a run has used a session. Returns whether it is the shared one, and has replaced the run's last.
    pub(crate) async fn has_restarted(&self, user: User<'_>, server: &Arc<Server>) -> bool {
        let Some(current) = Arc::ptr_eq(server, &self.shared).then(|| server.description()).flatten() else {
            return false;
        };
        let mut last = {
            let mut runs = locked(&self.runs.shared);
            if runs.len() >= MAX_SHARING_RUNS {
                runs.pop_first();
            }
            runs.insert(user.run, current.clone())
        };
        // The run's earlier calls may have gone to another process.
        if last.is_none() {
            let request = GatewaySession {
                upstream: Reason::shortened(&format!("shared {}", self.name)),
                old: None,
                new: Some(current.clone()),
            };
            last = user.cluster.call(&request).await.ok().and_then(|status| status.session);
        }
        last.is_some_and(|last| last != current)
    }

    /// Returns a value that changes with the tools of a run.
    pub(crate) fn revision(&self, run: RunId) -> (u64, u64) {
        let own = locked(&self.runs.slots)
            .get(&run)
            .and_then(|slot| Some(locked(&slot.server).as_ref()?.revision()));
        (self.shared.revision(), own.unwrap_or(0))
    }

    /// Ends the sessions of the runs that have ended, with a pause after each request to the cluster.
    pub(crate) async fn sweep(&self, client: &Client, pause: Duration) {
        // A slot that this loop held would count as in use.
        let runs: Vec<_> =
            locked(&self.runs.slots).iter().map(|(run, slot)| (*run, slot.credential.clone())).collect();
        for (run, credential) in runs {
            if (Cluster { client, credential: &credential }).has_run_ended().await {
                let slot = locked(&self.runs.slots).remove(&run);
                let server = slot.and_then(|slot| locked(&slot.server).take());
                if let Some(server) = server {
                    server.close().await;
                }
            }
            sleep(pause).await;
        }
    }

    /// Stops the children and ends the shared session. Other replicas can continue the HTTP sessions of runs.
    pub(crate) async fn close(&self) {
        let own: Vec<_> = locked(&self.runs.slots)
            .values()
            .filter_map(|slot| locked(&slot.server).take_if(|it| it.is_program()))
            .collect();
        futures_util::future::join_all(own.iter().chain([&self.shared]).map(|server| server.close())).await;
    }
}
