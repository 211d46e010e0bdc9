//! The current session with a server and its list of tools. A shared session that has ended or hangs is replaced.
use super::{
    child::{Child, Program},
    error::McpError,
    inbox::Inbox,
    remote::{Endpoint, Remote},
    session::{Session, Tools, Transport},
};
use crate::{mask::Secrets, syntax::mcp::lifecycle::Era, upstream::UpstreamError};
use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// The least time between a failed start and the next.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

pub(super) enum Source {
    Program(Program),
    Endpoint(Arc<Endpoint>),
}

enum State {
    Stopped,
    Failed { at: Instant, cause: String },
    Running { session: Arc<Session>, tools: Tools, listed: Instant },
}

/// Everything that a session is started with.
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) source: Source,
    pub(super) secrets: Arc<Secrets>,
    pub(super) max_bytes: usize,
    pub(super) start_timeout: Duration,
}

pub(crate) struct Server {
    settings: Arc<Settings>,
    state: Mutex<State>,
    revision: Arc<AtomicU64>,
    /// Whether it has the one session of a run, which is never replaced.
    is_own: bool,
    /// The session in `state`, whose lock a start holds for long.
    latest: watch::Sender<Weak<Session>>,
    /// The last failure to start the program for any run, which makes all runs pause.
    failed_spawn: watch::Sender<Option<(Instant, String)>>,
}

impl Server {
    pub(super) fn new(settings: Arc<Settings>) -> Self {
        Self {
            settings,
            state: Mutex::new(State::Stopped),
            revision: Arc::default(),
            is_own: false,
            latest: watch::Sender::default(),
            failed_spawn: watch::Sender::default(),
        }
    }

    /// Returns the server of a run whose session is gone.
    pub(super) fn ended(&self) -> Self {
        Self { is_own: true, ..Self::new(Arc::clone(&self.settings)) }
    }

    /// Starts a session for one run, or continues the one with this description.
    pub(super) async fn for_run(&self, description: Option<&str>) -> Result<Self, UpstreamError> {
        let is_spawn = self.is_program() && description.is_none();
        let failure = self.failed_spawn.borrow().clone().filter(|(at, _)| at.elapsed() < RESTART_PAUSE);
        if is_spawn && let Some((_, cause)) = failure {
            return Err(McpError::Recent(cause).into());
        }

        let server = self.ended();
        let started = server.start(description).await;
        if is_spawn && let Err(error) = &started {
            self.failed_spawn.send_replace(Some((Instant::now(), error.describe())));
        }
        let (session, tools) = started?;

        Ok(Self { state: Mutex::new(State::Running { session, tools, listed: Instant::now() }), ..server })
    }

    /// Returns the description of the session, unless that has ended.
    pub(super) fn description(&self) -> Option<String> {
        self.latest.borrow().upgrade().filter(|session| !session.has_ended())?.description()
    }

    /// Whether both were made for the same configuration.
    pub(super) fn is_sibling(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.settings, &other.settings)
    }

    pub(super) fn is_running(&self) -> bool {
        self.latest.borrow().upgrade().is_some_and(|session| !session.has_ended())
    }

    pub(super) fn is_program(&self) -> bool {
        matches!(self.settings.source, Source::Program(_))
    }

    /// Returns a number that changes with the tools.
    pub(super) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    /// Whether a child of this server could serve the other's configuration.
    pub(super) fn can_replace(&self, other: &Self) -> bool {
        let (own, other) = (&self.settings, &other.settings);
        matches!((&own.source, &other.source), (Source::Program(own), Source::Program(new)) if own == new)
            && (own.max_bytes, own.start_timeout) == (other.max_bytes, other.start_timeout)
    }

    /// Returns a session and its tools, which were listed within `max_age` unless the server is busy.
    pub(super) async fn session(&self, max_age: Duration) -> Result<(Arc<Session>, Tools), UpstreamError> {
        let mut state = self.state.lock().await;
        match &mut *state {
            State::Failed { at, cause } if at.elapsed() < RESTART_PAUSE => {
                return Err(McpError::Recent(cause.clone()).into());
            }
            State::Running { session, tools, listed } => {
                if self.refresh(session, tools, listed, max_age).await {
                    return Ok((Arc::clone(session), Arc::clone(tools)));
                }
                session.close().await;
            }
            State::Stopped | State::Failed { .. } => {}
        }
        if self.is_own {
            *state = State::Stopped;
            return Err(McpError::Lost.into());
        }
        let started = self.start(None).await;
        // A host that listed the tools in the meantime may have got none.
        if started.is_ok() && !matches!(*state, State::Stopped) {
            self.revision.fetch_add(1, Ordering::Relaxed);
        }
        *state = match started.as_ref().cloned() {
            Ok((session, tools)) => State::Running { session, tools, listed: Instant::now() },
            Err(error) => State::Failed { at: Instant::now(), cause: error.describe() },
        };
        started
    }

    /// Lists the tools again if that is due. Returns whether the session can still be used.
    async fn refresh(
        &self,
        session: &Arc<Session>,
        tools: &mut Tools,
        listed: &mut Instant,
        max_age: Duration,
    ) -> bool {
        // Each call in progress holds the session. Many servers handle one request at a time.
        let is_busy = || Arc::strong_count(session) > 1;
        let may_hang = session.may_hang.load(Ordering::Relaxed);
        let was_announced = session.inbox().take_new_tools();
        let is_due = was_announced || may_hang || (listed.elapsed() >= max_age && !is_busy());
        if session.has_ended() || !is_due {
            return !session.has_ended();
        }
        match session.list_tools(&self.settings.secrets, Instant::now() + LIST_TIMEOUT).await {
            Ok(current) => {
                let differs = !tools.iter().map(|it| &it.digest).eq(current.iter().map(|it| &it.digest));
                self.revision.fetch_add(u64::from(differs && !was_announced), Ordering::Relaxed);
                (*tools, *listed) = (current, Instant::now());
            }
            // One error must not cost a run its session.
            Err(_)
                if !session.has_ended()
                    && if self.is_own {
                        !(may_hang && self.is_program())
                    } else {
                        is_busy() && !may_hang
                    } =>
            {
                session.may_hang.store(false, Ordering::Relaxed);
            }
            Err(error) => {
                let cause = self.settings.secrets.mask().text(&error.describe());
                tracing::warn!(
                    upstream = self.settings.name,
                    cause,
                    "the MCP server did not list its tools; starting over"
                );
                return false;
            }
        }
        true
    }

    async fn start(&self, description: Option<&str>) -> Result<(Arc<Session>, Tools), UpstreamError> {
        let Settings { name, source, secrets, max_bytes, start_timeout } = &*self.settings;
        let (inbox, deadline) = (Inbox::new(Arc::clone(&self.revision)), Instant::now() + *start_timeout);
        let (transport, (first, second)) = match source {
            Source::Program(_) if description.is_some() => return Err(McpError::Lost.into()),
            // Some legacy programs exit or stay silent on an unknown request.
            Source::Program(program) => (
                Transport::Child(Child::spawn(name, program, Arc::clone(secrets), inbox, *max_bytes)?),
                (Era::Legacy, Some(Era::Modern)),
            ),
            Source::Endpoint(endpoint) => {
                let remote =
                    Arc::new(Remote::new(Arc::clone(endpoint), Arc::clone(secrets), inbox, *max_bytes));
                // Only the legacy era has sessions.
                (
                    Transport::Remote(remote),
                    if self.is_own { (Era::Legacy, None) } else { (Era::Modern, Some(Era::Legacy)) },
                )
            }
        };
        let started = async {
            let session = match description {
                Some(description) => Session::adopt(transport, description).await?,
                None => Session::open(transport, first, second, deadline).await?,
            };
            match session.list_tools(secrets, deadline).await {
                Err(_) if description.is_some() && session.has_ended() => Err(McpError::Lost.into()),
                tools => Ok((Arc::new(session), tools?)),
            }
        };
        match Box::pin(started).await {
            Err(UpstreamError::Timeout) => Err(McpError::SlowStart(start_timeout.as_millis()).into()),
            result => result.inspect(|(session, _)| drop(self.latest.send_replace(Arc::downgrade(session)))),
        }
    }

    pub(super) async fn close(&self) {
        // A start in progress holds the lock. Its child ends with the process.
        let state = self.state.try_lock().map(|mut state| std::mem::replace(&mut *state, State::Stopped));
        if let Ok(State::Running { session, .. }) = state {
            session.close().await;
        }
    }
}
