//! A credential that expires, and the program that renews it.
//!
//! A request in the second half of the lifetime starts the program in the background, and goes on with the old
//! credential. Only a request that finds no valid one waits. All of those share one run of the program.
use super::{Credential, Scheme, UpstreamError, program::run_credential_program};
use crate::mask::Secrets;
use futures_util::future::BoxFuture;
use serde_json::Value;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use time::{
    OffsetDateTime,
    format_description::well_known::{Iso8601, Rfc2822, Rfc3339},
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);
/// Below the time limit for connecting, so that the client learns the cause.
const MAX_WAIT: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time for which a credential without an expiry is used.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(900);
/// A request must still be valid when it arrives, also by the upstream's clock.
const MAX_MARGIN: Duration = Duration::from_secs(30);

/// The output of the program.
pub(super) struct Issued {
    pub(super) credential: Credential,
    pub(super) secrets: Vec<String>,
    pub(super) expires_at: SystemTime,
}

#[expect(clippy::disallowed_methods, reason = "a credential also expires while the machine is suspended")]
fn now() -> SystemTime {
    SystemTime::now()
}

/// AWS's tools accept more forms than RFC 3339, such as those that `date` and Python print.
fn parse_time(text: &str) -> Option<OffsetDateTime> {
    let normalized = || {
        let (date, rest) = text.split_once(['T', 't', ' '])?;
        let (time, zone) = rest.split_at(rest.find(|it: char| !(it.is_ascii_digit() || ":.".contains(it)))?);
        let offset = match zone.split_whitespace().next()? {
            "Z" | "z" | "UTC" | "GMT" => "+0000".to_owned(),
            offset => format!("{:0<5}", offset.replace(':', "")),
        };
        let (hours, minutes) = offset.split_at_checked(3)?;
        OffsetDateTime::parse(&format!("{date}T{time}{hours}:{minutes}"), &Rfc3339).ok()
    };
    normalized().or_else(|| {
        OffsetDateTime::parse(text, &Iso8601::DEFAULT).or_else(|_| OffsetDateTime::parse(text, &Rfc2822)).ok()
    })
}

pub(super) fn expiry(value: &Value) -> Result<SystemTime, &'static str> {
    match value.as_str().and_then(|text| parse_time(text.trim())) {
        None if !value.is_null() => Err("printed an expiry that is not an RFC 3339 time"),
        // Go prints the year 1 for a time that is not set.
        Some(time) if time.year() > 1 => Ok(time.into()),
        Some(_) | None => Ok(now() + DEFAULT_LIFETIME),
    }
}

struct Current {
    issued: Issued,
    issued_at: Instant,
    renew_at: SystemTime,
    usable_until: SystemTime,
}

struct Failure {
    at: Instant,
    cause: String,
    /// The program's own message, until it has been logged. It may quote a secret, so no agent sees it.
    message: Option<String>,
}

#[derive(Default)]
struct State {
    current: Option<Current>,
    running_since: Option<Instant>,
    failure: Option<Failure>,
}

impl State {
    fn usable(&self) -> Option<&Issued> {
        self.current.as_ref().filter(|current| now() < current.usable_until).map(|current| &current.issued)
    }

    fn is_due(&self) -> bool {
        self.running_since.is_none()
            && self.current.as_ref().is_none_or(|current| now() >= current.renew_at)
            && self.failure.as_ref().is_none_or(|failure| failure.at.elapsed() >= RETRY_PAUSE)
    }
}

type Parse = dyn Fn(&Value) -> Result<Issued, &'static str> + Send + Sync;

struct Program {
    command: Vec<String>,
    variables: Vec<(String, String)>,
    parse: Box<Parse>,
}

impl Program {
    async fn run(&self, message: &mut Vec<u8>) -> Result<Current, String> {
        let issued = (self.parse)(&run_credential_program(&self.command, &self.variables, message).await?)?;
        let lifetime = issued
            .expires_at
            .duration_since(now())
            .map_err(|_| "printed a credential that has already expired")?;
        Ok(Current {
            issued_at: Instant::now(),
            renew_at: issued.expires_at - lifetime / 2,
            usable_until: issued.expires_at - MAX_MARGIN.min(lifetime / 4),
            issued,
        })
    }

    /// Runs in a task of its own, so that a client which leaves does not end it.
    async fn renew(self: Arc<Self>, state: watch::Sender<State>) {
        let mut message = Vec::new();
        let result = timeout(PROGRAM_TIMEOUT, self.run(&mut message)).await;
        let result = result.unwrap_or_else(|_| Err(format!("did not finish within {PROGRAM_TIMEOUT:?}")));

        state.send_modify(|state| {
            state.running_since = None;
            match result {
                Ok(current) => (state.current, state.failure) = (Some(current), None),
                Err(cause) => {
                    state.failure = Some(Failure {
                        at: Instant::now(),
                        cause,
                        message: Some(String::from_utf8_lossy(&message).into_owned()),
                    });
                }
            }
        });
    }
}

pub(super) struct Plugin {
    program: Arc<Program>,
    state: watch::Sender<State>,
}

impl Plugin {
    pub(super) fn new(
        command: Vec<String>,
        variables: Vec<(String, String)>,
        parse: impl Fn(&Value) -> Result<Issued, &'static str> + Send + Sync + 'static,
    ) -> Self {
        Self {
            program: Arc::new(Program { command, variables, parse: Box::new(parse) }),
            state: watch::Sender::default(),
        }
    }

    /// Masks the latest credential, and logs the latest failure.
    fn publish(&self, secrets: &Secrets) {
        self.state.send_if_modified(|state| {
            if let Some(Current { issued, .. }) = &state.current {
                let lifetime = issued.expires_at.duration_since(now()).unwrap_or_default();
                issued.secrets.iter().for_each(|secret| secrets.add_for(secret, lifetime + MAX_MARGIN));
            }
            if let Some(failure) = &mut state.failure
                && let Some(message) = failure.message.take()
            {
                let output = format!("{:.500}", secrets.mask().text(message.trim()));
                tracing::warn!(output, "the credential's program {}", failure.cause);
            }
            false
        });
    }
}

impl Scheme for Plugin {
    fn credential<'a>(&'a self, secrets: &'a Secrets) -> BoxFuture<'a, Result<Credential, UpstreamError>> {
        Box::pin(async move {
            self.publish(secrets);
            let begin =
                |state: &mut State| state.is_due() && state.running_since.replace(Instant::now()).is_none();
            if self.state.send_if_modified(begin) {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "a renewal outlives its request, and ends at its own timeout"
                )]
                tokio::spawn(Arc::clone(&self.program).renew(self.state.clone()));
            }

            if self.needs_request() {
                drop(
                    timeout(MAX_WAIT, self.state.subscribe().wait_for(|state| state.running_since.is_none()))
                        .await,
                );
            }
            let credential = self.state.borrow().usable().map(|issued| issued.credential.clone());
            self.publish(secrets);

            credential.ok_or_else(|| {
                let state = self.state.borrow();
                let failure = state.failure.as_ref().filter(|_| state.running_since.is_none());
                UpstreamError::Plugin(
                    failure.map_or_else(|| "has not finished yet".to_owned(), |it| it.cause.clone()),
                )
            })
        })
    }

    fn needs_request(&self) -> bool {
        self.state.borrow().usable().is_none()
    }

    fn is_failing(&self) -> bool {
        let state = self.state.borrow();
        state.failure.is_some() || state.running_since.is_some_and(|start| start.elapsed() >= MAX_WAIT)
    }

    fn invalidate(&self) -> BoxFuture<'_, ()> {
        // A late rejection of the previous credential must not discard a new one.
        let discard =
            |state: &mut State| drop(state.current.take_if(|it| it.issued_at.elapsed() >= RETRY_PAUSE));
        Box::pin(async move { self.state.send_modify(discard) })
    }
}
