//! The host's side of a tool call: progress, a result before the host's timeout, and the confirmation of delivery.
use super::{Caller, calls::Registration, checks, event_stream, frame, json, status_of};
use crate::{
    cluster::PendingDelivery,
    mask::Secrets,
    syntax::mcp::{
        self, INTERNAL_ERROR, Message, Object, PROGRESS, Reply,
        lifecycle::Era,
        notifications::{LEVEL_KEY, LOG, Level},
    },
    tools::{Host, Outcome, Stage, still_running},
    upstream::mcp::{Listener, Notification},
};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use http::{StatusCode, request::Parts};
use serde_json::Value;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::{Instant, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard};

const HEARTBEAT: Duration = Duration::from_secs(1);
/// The time for a write that waits to leave its queue, so that the result can say that it was not sent.
const WITHDRAWAL: Duration = Duration::from_secs(1);
/// Progress must increase. A heartbeat adds so little that it stays below the values of the server.
const PROGRESS_STEP: f64 = 0.001;
const MAX_QUEUED_NOTIFICATIONS: usize = 256;
/// The code that other JSON-RPC protocols use for a canceled request. The host ignores the response.
const REQUEST_CANCELED: i64 = -32800;

enum Event {
    Notification(String),
    Final(StatusCode, String, Option<Arc<PendingDelivery>>),
}

/// A call whose host is waiting. Dropping it ends the call's waits, and leaves its response undelivered.
pub(super) struct Running {
    id: String,
    era: Era,
    task: JoinHandle<Outcome>,
    stage: watch::Receiver<Stage>,
    /// The host's progress token as JSON, if it wants progress.
    token: Option<String>,
    /// The lowest level of the log messages that the host wants, if it wants any.
    level: Option<Level>,
    /// Whether the headers of the request are those of the modern era.
    is_modern: bool,
    notifications: mpsc::Receiver<Notification>,
    last_progress: Option<f64>,
    /// `None` once the server reports progress itself.
    next_heartbeat: Option<Instant>,
    deadline: Instant,
    impatient: CancellationToken,
    registration: Registration,
    secrets: Arc<Secrets>,
    _on_drop: DropGuard,
}

/// Leaves the progress token and the log level in a call's `_meta` only if the host can receive such notifications.
fn wanted_meta(mut meta: Object, head: &Parts, default_level: Option<Level>) -> Object {
    let accepts_any =
        head.headers.get("accept").is_none_or(|it| it.to_str().is_ok_and(|it| it.contains("*/*")));
    if meta.get("progressToken") == Some("null") || !(accepts_any || checks::names_stream(head)) {
        meta = meta.without("progressToken");
    }
    match Level::of(&meta.value(LEVEL_KEY)).or(default_level).filter(|_| checks::names_stream(head)) {
        Some(level) => meta.with(LEVEL_KEY, level.to_json()),
        None => meta.without(LEVEL_KEY),
    }
}

impl Running {
    pub(super) fn start(
        caller: Caller,
        session: Option<&str>,
        request: &Message,
        era: Era,
        head: &Parts,
    ) -> Self {
        let (id, params) =
            (request.id().unwrap_or_default().to_owned(), request.params.clone().unwrap_or_default());
        let is_modern = checks::stated_era(head) == Ok(Era::Modern);
        let default_level = (era == Era::Legacy).then(|| caller.shared.calls.level(&caller, session));
        let meta = wanted_meta(params.object("_meta"), head, default_level);
        let (token, level) =
            (meta.get("progressToken").map(str::to_owned), Level::of(&meta.value(LEVEL_KEY)));
        let (shared, registration) =
            (Arc::clone(&caller.shared), caller.shared.calls.register(&caller, session, &id));
        let (sender, notifications) = mpsc::channel(MAX_QUEUED_NOTIFICATIONS);
        let impatient = shared.draining.child_token();
        let host = Host {
            impatient: impatient.clone(),
            stage: watch::Sender::new(Stage::Writing),
            listener: Listener { run: caller.run, sender },
            era,
            meta,
            mirrors: is_modern.then(|| head.headers.clone()),
        };
        let settings = caller.active.config.upstreams[&caller.upstream].mcp.as_ref();
        let deadline = Instant::now() + settings.map(crate::config::Mcp::reply_limit).unwrap_or_default();
        let (stage, secrets) = (host.stage.subscribe(), Arc::clone(&caller.active.secrets[&caller.upstream]));
        let task = shared.tasks.spawn(ringfence_trace::in_current_span(Box::pin(async move {
            let cluster = caller.cluster();
            let outcome = caller.toolbox(&cluster).call(&params, &host).await;
            let notice = outcome.0.as_notice();
            let status = notice.as_ref().map_or(200, |(code, _)| code.status());
            crate::server::telemetry::count_request(
                &caller.upstream,
                *host.stage.borrow() == Stage::Reading,
                status,
                notice.as_ref().map(|(code, _)| *code),
            );
            if let Some((code, detail)) = notice {
                let tool = params.value("name");
                caller.shared.rejections.add(
                    caller.run,
                    &caller.upstream,
                    tool.as_str().unwrap_or_default(),
                    code,
                    &detail,
                );
            }
            outcome
        })));
        Self {
            next_heartbeat: token.as_ref().map(|_| Instant::now() + HEARTBEAT),
            _on_drop: impatient.clone().drop_guard(),
            last_progress: None,
            id,
            era,
            task,
            stage,
            token,
            level,
            is_modern,
            notifications,
            deadline,
            impatient,
            registration,
            secrets,
        }
    }

    /// Responds with JSON, or with an event stream if progress comes before the result.
    pub(super) async fn respond(mut self, abandoned: &CancellationToken) -> Response {
        let impatient = self.impatient.clone();
        let first = {
            let mut next = pin!(self.next());
            // The gateway may only be stopping, in which case the host still wants the result.
            if let Some(event) = abandoned.run_until_cancelled(&mut next).await {
                event
            } else {
                impatient.cancel();
                next.await
            }
        };

        let first = match first {
            Event::Notification(line) => frame(&line),
            Event::Final(status, line, delivery) => {
                let mut response = json(status, line);
                delivery.into_iter().for_each(|delivery| drop(response.extensions_mut().insert(delivery)));
                return response;
            }
        };
        // hyper drops the stream when the host disconnects, and takes no item while its buffer is full. The end of
        // the last event carries the confirmation, so that a large result is written first.
        let rest = stream::unfold(Some(self), move |running| async move {
            let mut running = running?;
            Some(match running.next().await {
                Event::Notification(line) => (vec![(frame(&line), None)], Some(running)),
                Event::Final(_, line, delivery) => {
                    let mut event = frame(&line);
                    let end = event.split_off(event.len() - "\n\n".len());
                    (vec![(event, None), (end, delivery)], None)
                }
            })
        });
        let rest = rest.flat_map(stream::iter).map(|(text, delivery)| {
            delivery.into_iter().for_each(PendingDelivery::confirm);
            text
        });
        event_stream(stream::iter([first]).chain(rest))
    }

    async fn next(&mut self) -> Event {
        loop {
            // A read cannot be continued by a later call, so it gets all of its own time limit.
            let is_write = *self.stage.borrow_and_update() != Stage::Reading;
            let is_patient = !self.impatient.is_cancelled();
            let (reply, delivery) = tokio::select! {
                biased;
                () = self.registration.canceled.cancelled() => (Reply::error(REQUEST_CANCELED, "the call was canceled"), None),
                () = sleep_until(self.deadline - WITHDRAWAL), if is_write && is_patient => {
                    self.impatient.cancel();
                    continue;
                }
                () = sleep_until(self.deadline), if is_write && !self.task.is_finished() => (still_running(), None),
                Some(notification) = self.notifications.recv() => match self.pass_on(notification) {
                    Some(event) => return event,
                    None => continue,
                },
                outcome = &mut self.task => outcome.unwrap_or_else(|_| {
                    let text = "the gateway failed, and the call may have taken effect; call the tool again with the same \
                                arguments, which returns the outcome of this call";
                    (Reply::error(INTERNAL_ERROR, text), None)
                }),
                Ok(()) = self.stage.changed() => continue,
                () = sleep_until(self.next_heartbeat.unwrap_or(self.deadline)), if self.next_heartbeat.is_some() => {
                    self.next_heartbeat = Some(Instant::now() + HEARTBEAT);
                    let message = match *self.stage.borrow() {
                        Stage::Reading => "waiting for the server",
                        Stage::Writing => "waiting for the lease or the server",
                        Stage::AwaitingApproval => "waiting for approval",
                    };
                    return self.progress(Object::default().with("message", Value::from(message)));
                }
            };
            delivery
                .iter()
                .zip(self.registration.request)
                .for_each(|(delivery, request)| delivery.responds_to(request));
            return Event::Final(
                status_of(&reply, self.is_modern),
                self.era.adapt(reply).to(&self.id),
                delivery,
            );
        }
    }

    fn pass_on(&mut self, notification: Notification) -> Option<Event> {
        let mask = self.secrets.mask();
        let masked = |params: Object| Object::parse(mask.json(&params.to_string())?);
        match notification {
            Notification::Progress(params) => {
                self.token.as_ref()?;
                self.next_heartbeat = None;
                Some(self.progress(masked(params)?))
            }
            Notification::Log(params) => {
                (Level::of(&params.value("level"))? >= self.level?).then_some(())?;
                Some(Event::Notification(mcp::request(None, LOG, &masked(params)?)))
            }
        }
    }

    fn progress(&mut self, mut params: Object) -> Event {
        let own =
            params.value("progress").as_f64().filter(|own| self.last_progress.is_none_or(|last| *own > last));
        let value = own.unwrap_or_else(|| self.last_progress.map_or(0.0, |last| last + PROGRESS_STEP));
        self.last_progress = Some(value);
        if own.is_none() {
            params = params.with("progress", Value::from(value));
        }
        if !params.value("total").is_number() {
            params = params.without("total");
        }
        if !params.value("message").is_string() {
            params = params.without("message");
        }
        Event::Notification(mcp::request(
            None,
            PROGRESS,
            &params.with("progressToken", self.token.as_deref().unwrap_or("null")),
        ))
    }
}
