//! The read positions that a run remembers for its writes. This module does no I/O.
//!
//! `sdk/vectors/remembered-reads.json` has the rule's cases, which all SDKs share.
#![cfg_attr(not(feature = "reqwest"), allow(dead_code, reason = "only the HTTP client makes reads"))]
mod actions;
pub(crate) mod budget;
mod header;
mod invocation;
mod location;
mod ordered;
mod rejection;
mod remembered;
#[cfg(test)]
pub(crate) mod tests;

use crate::{Error, ErrorKind, kind::Diagnosis};
pub(crate) use actions::{ChangeEvent, is_write_event};
use budget::{too_many_reads, try_fit_headers};
use bytes::Bytes;
pub(crate) use header::Saved;
use header::{CHECKED, DirectRead, PositionHeader, shorten_joined};
use http::{
    HeaderMap, HeaderValue, Method, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use invocation::InvocationReads;
pub(crate) use invocation::{Drafts, Final};
pub(crate) use location::Location;
use ordered::Ordered;
pub(crate) use rejection::Rejection;
use remembered::{CURRENT_STEP, PendingWrite, Reader, Recurrence, RememberedReads};
use ringfence_protocol::{
    CHANGED_HEADER, IF_VERSION_HEADER, READ_POSITION_HEADER, REPLAYED_HEADER, RESOURCE_HEADER,
};
use sha2::{Digest, Sha256};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const OWN_CONDITIONS: [&str; 4] = [READ_POSITION_HEADER, "if-match", "if-none-match", IF_VERSION_HEADER];
const NO_DIRECT_READ: &str = "no direct read of this resource has followed the previous 412, and a list, a query or a \
    search does not resolve a conflict here; read and write inside `retry_on_conflict`, in which every read does";
const UNCOUNTED_READ: &str = "the run has read this resource again, but that counts only for the method, URL and `Http` \
    handle of the previous 412; read and write inside `retry_on_conflict`, in which every read counts";

/// Returns the digest of a write's query and body, without the random boundary of a form.
pub(crate) fn content_digest(query: Option<&str>, headers: &HeaderMap, mut body: &[u8]) -> String {
    let mut hash = Sha256::new_with_prefix(format!("{}\n", query.unwrap_or_default()));
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let boundary = content_type.split(';').find_map(|it| it.trim().strip_prefix("boundary="));

    if let Some(boundary) = boundary.map(|it| it.trim_matches('"').as_bytes()).filter(|it| !it.is_empty()) {
        while let Some(start) = body.windows(boundary.len()).position(|window| window == boundary) {
            hash.update(&body[..start]);
            body = &body[start + boundary.len()..];
        }
    }
    hex::encode(hash.chain_update(body).finalize())
}

fn positions_in(headers: &HeaderMap) -> String {
    let values = headers.get_all(READ_POSITION_HEADER).into_iter();
    values.map(|value| String::from_utf8_lossy(value.as_bytes())).collect::<Vec<_>>().join(",")
}

/// Returns whether a response is that of a read by POST. Only a guarded write has a writer.
pub(crate) fn is_read_response(headers: &HeaderMap) -> bool {
    let received = PositionHeader::parse(&positions_in(headers));
    received.has_positions() && received.writer.is_none()
}

/// Removes the items that concern only one request, and not its approval.
pub(crate) fn for_approval(positions: &str) -> String {
    let items = positions.split(',').map(str::trim);
    items.filter(|item| *item != CHECKED && !item.contains(";body=")).collect::<Vec<_>>().join(",")
}

fn has_own_condition(headers: &HeaderMap) -> bool {
    OWN_CONDITIONS.iter().any(|name| headers.contains_key(*name))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The reads of a run. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunReads(Arc<Mutex<RememberedReads>>);

impl RunReads {
    pub(crate) fn new_task(&self) -> TaskReads {
        TaskReads { run: self.clone(), task: Arc::default(), invocation: None }
    }
}

/// The reads of one task of a run. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct TaskReads {
    run: RunReads,
    task: Arc<Mutex<Task>>,
    /// The invocation of `retry_on_conflict` that the task has started, and whose requests use this handle.
    invocation: Option<Arc<InvocationState>>,
}

#[derive(Debug)]
struct InvocationState {
    reads: Mutex<InvocationReads>,
    call_header: String,
}

/// The moment at which a request was sent, among the reads of its invocation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SentAfter(usize);

#[derive(Debug, Default)]
struct Task {
    reader: Reader,
    /// The step that the task is running.
    step: Option<Step>,
}

/// A step that runs again because of a 412, so that all of its direct reads are rereads.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Redone {
    /// Its new result replaces the old one, so they count for every later step.
    Draft,
    /// They count only for its own writes.
    RejectedStep,
}

#[derive(Debug)]
struct Step {
    redone: Option<Redone>,
    rereads: Ordered<DirectRead>,
    /// The URLs that it has read after a write below them.
    read_urls: Vec<String>,
    /// The resources that its writes have changed, and its reads of changed ones.
    changes: Vec<ChangeEvent>,
}

impl TaskReads {
    pub(crate) const fn run(&self) -> &RunReads {
        &self.run
    }

    /// The only place that holds both locks, so their order is always the same.
    fn with<T>(&self, change: impl FnOnce(&mut RememberedReads, &mut Task) -> T) -> T {
        change(&mut lock(&self.run.0), &mut lock(&self.task))
    }

    /// Returns the handle of a new invocation. `drafts` is `None` if its step has declared that it uses none.
    pub(crate) fn for_invocation(&self, drafts: Option<Drafts>) -> Self {
        let declaration = if drafts.is_some() { "" } else { "; drafts=unused" };
        let reads = InvocationReads::new(drafts.unwrap_or_default());
        let call_header = format!("{}{declaration}", reads.writer);
        Self {
            invocation: Some(Arc::new(InvocationState { reads: Mutex::new(reads), call_header })),
            ..self.clone()
        }
    }

    pub(crate) fn is_same_task(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.task, &other.task)
    }

    /// Returns the value of `Ringfence-Call`, in an invocation.
    pub(crate) fn call_header(&self) -> Option<&str> {
        self.invocation.as_ref().map(|it| it.call_header.as_str())
    }

    pub(crate) fn begin_read(&self) -> SentAfter {
        SentAfter(self.invocation.as_ref().map_or(0, |it| lock(&it.reads).count()))
    }

    pub(crate) fn note_read(
        &self,
        location: &Location,
        headers: &HeaderMap,
        SentAfter(sent_after): SentAfter,
    ) {
        let header = PositionHeader::parse(&positions_in(headers));
        // The calling task has not seen this read, so it refreshes none of that task's reads.
        if let Some(invocation) = &self.invocation {
            lock(&self.run.0).note_read(location, &header);
            return lock(&invocation.reads).note_read(header, sent_after);
        }

        self.with(|run, Task { reader, step }| {
            run.note_read(location, &header);
            if header.has_positions()
                && reader.actions.note_read(&location.url())
                && let Some(step) = step.as_mut()
            {
                step.read_urls.push(location.url());
            }
            if header.has_positions() {
                let events = reader.actions.note_shown(&location.url(), &header.direct);
                if let Some(step) = step.as_mut() {
                    step.changes.extend(events);
                }
            }

            for (name, read) in header.direct.entries() {
                let unrefreshed = step.as_ref().filter(|step| step.rereads.get(name).is_none());
                match unrefreshed.and_then(|step| step.redone) {
                    Some(Redone::Draft) => reader.await_read(name),
                    Some(Redone::RejectedStep) => {
                        reader.await_retry(CURRENT_STEP, std::slice::from_ref(name));
                    }
                    None => {}
                }
                if reader.refresh(name, read)
                    && let Some(step) = step.as_mut()
                {
                    step.rereads.set(name, read.clone());
                }
            }
        });
    }

    /// Returns whether a write gets positions, for which its body must be in memory.
    pub(crate) fn gives_positions(&self, location: &Location, headers: &HeaderMap) -> bool {
        !has_own_condition(headers) && lock(&self.run.0).knows(&location.origin)
    }

    /// `digest` returns the [`content_digest`] of the write.
    pub(crate) fn begin_write(
        &self,
        method: &Method,
        location: Location,
        headers: &HeaderMap,
        digest: impl FnOnce() -> String,
    ) -> WriteReads {
        let digest = if matches!(*method, Method::PUT | Method::PATCH) { digest() } else { String::new() };
        let sent_after = self.begin_read();
        let positions = self.with(|run, Task { reader, .. }| {
            if has_own_condition(headers) {
                reader.actions.note_write(&location.url());
                return Positions::Own(positions_in(headers));
            }
            if let Some(invocation) = &self.invocation {
                reader.actions.note_write(&location.url());
                let (sent, is_final) = run.header_of(&lock(&invocation.reads), &location.origin);
                return Positions::OfInvocation(Box::new(sent), is_final);
            }
            Positions::Remembered(Box::new(run.begin(method.as_str(), &location, &digest, reader)))
        });
        WriteReads { task: self.clone(), location, is_put: method == Method::PUT, positions, sent_after }
    }

    pub(crate) fn begin_step(&self, redone: Option<Redone>) -> StepReads {
        lock(&self.task).step =
            Some(Step { redone, rereads: Ordered::default(), read_urls: Vec::new(), changes: Vec::new() });
        StepReads(self.clone())
    }

    /// A replayed write outdates the read results that it has changed, as when it was sent. `target` is its method and
    /// URL.
    pub(crate) fn replay_requests(
        &self,
        target: Option<&str>,
        read_urls: &[String],
        changes: &[ChangeEvent],
    ) {
        let actions = &mut lock(&self.task).reader.actions;
        if let Some((method, address)) = target.and_then(|target| target.split_once(' '))
            && let Some(location) = address.parse().ok().as_ref().and_then(Location::of_uri)
        {
            actions.note_write(&location.url());
            if method == "PUT" {
                actions.note_save(&location.url(), None);
            }
        }
        for url in read_urls {
            actions.note_read(url);
        }
        actions.replay(changes);
    }

    /// Continues from a replayed result.
    pub(crate) fn restore(&self, saved: Option<&Saved>) {
        self.with(|run, task| run.restore(&mut task.reader, saved));
    }
}

/// Drop guard for the reads of a running step.
#[derive(Debug)]
pub(crate) struct StepReads(TaskReads);

impl StepReads {
    /// Returns the URLs that the step has read after the last write below them.
    pub(crate) fn read_urls(&self) -> Vec<String> {
        let Task { reader, step } = &*lock(&self.0.task);
        let urls = step.iter().flat_map(|step| &step.read_urls);
        urls.filter(|url| !reader.actions.is_outdated(url)).cloned().collect()
    }

    pub(crate) fn changes(&self) -> Vec<ChangeEvent> {
        lock(&self.0.task).step.as_ref().map(|step| step.changes.clone()).unwrap_or_default()
    }

    /// Returns the headers for the step's result, with its rereads and without them.
    pub(crate) fn save(&self) -> [Saved; 2] {
        self.0.with(|run, Task { reader, step }| {
            let none = Ordered::default();
            let rereads = reader.shared_of(step.as_ref().map_or(&none, |step| &step.rereads));
            [run.save(reader, &rereads), run.save(reader, &none)]
        })
    }
}

impl Drop for StepReads {
    fn drop(&mut self) {
        let mut task = lock(&self.0.task);
        task.step = None;
        task.reader.use_up(CURRENT_STEP);
    }
}

#[derive(Debug, Clone)]
enum Positions {
    /// The write has a condition of its own, and these positions, if any.
    Own(String),
    Remembered(Box<PendingWrite>),
    OfInvocation(Box<PositionHeader>, Option<Final>),
}

/// Gives one write its positions, and takes note of its responses.
#[derive(Debug, Clone)]
pub(crate) struct WriteReads {
    task: TaskReads,
    location: Location,
    is_put: bool,
    positions: Positions,
    sent_after: SentAfter,
}

impl WriteReads {
    /// Fails if the header cannot have every read that the guard must check.
    pub(crate) fn set_header(&self, headers: &mut HeaderMap) -> Result<(), Error> {
        let text = match &self.positions {
            Positions::Own(text) => shorten_joined(text),
            Positions::Remembered(write) => write.sent.to_string(),
            Positions::OfInvocation(sent, _) if sent.drops_checked_read() => return Err(too_many_reads()),
            Positions::OfInvocation(sent, _) => sent.to_string(),
        };
        if let Some(value) = HeaderValue::try_from(text).ok().filter(|value| !value.is_empty()) {
            headers.insert(READ_POSITION_HEADER, value);
        }
        try_fit_headers(headers)
    }

    pub(crate) const fn is_in_invocation(&self) -> bool {
        self.task.invocation.is_some()
    }

    /// Returns why another invocation cannot resolve a conflict of this write, if it cannot.
    pub(crate) const fn is_final(&self) -> Option<Final> {
        match &self.positions {
            Positions::OfInvocation(_, is_final) => *is_final,
            Positions::Own(_) if self.sent_after.0 > 0 => None,
            Positions::Own(_) | Positions::Remembered(_) => Some(Final::Unread),
        }
    }

    /// Takes note of the response to the first send of a step's write, which the step did not get at the time.
    pub(crate) fn adopt(&self, headers: &HeaderMap) {
        let mut received = PositionHeader::parse(&positions_in(headers));
        received.writer.take_if(|_| !self.is_by_task());
        self.task.with(|run, task| run.adopt(&self.location.origin, &mut task.reader, &received));
    }

    /// Returns whether the task can continue under the write's ID. An invocation is a writer of its own, unless it has
    /// had no position: the task then has no older read result, and its edit of a new row must pass.
    fn is_by_task(&self) -> bool {
        match &self.positions {
            Positions::Remembered(write) => write.is_by_task(),
            Positions::Own(_) => !self.is_in_invocation(),
            Positions::OfInvocation(sent, _) => !sent.has_positions(),
        }
    }

    /// Returns whether the write has got further positions, and must be resent. Only a rejection needs its `body`.
    pub(crate) fn receive(&mut self, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> bool {
        if is_read_response(headers) {
            self.task.note_read(&self.location, headers, self.sent_after);
            return false;
        }

        if status.is_success() || (status.is_redirection() && headers.contains_key("ringfence-outcome")) {
            let (received, origin) = (PositionHeader::parse(&positions_in(headers)), &self.location.origin);
            let is_replay = headers.get(REPLAYED_HEADER).is_some_and(|value| value == "true");
            self.task.with(|run, Task { reader, .. }| match &self.positions {
                Positions::Remembered(write) => run.note_success(reader, write, &received, is_replay),
                Positions::Own(text) => {
                    let sent = PositionHeader::parse(text);
                    run.note_written(origin, reader, &sent, &received, is_replay || !self.is_by_task());
                }
                Positions::OfInvocation(sent, _) => {
                    run.note_written(origin, reader, sent, &received, !self.is_by_task());
                }
            });
            // The PUT of an invocation gives its task no new read result.
            self.note_changes(headers, self.is_put && !is_replay && !self.is_in_invocation());
            return false;
        }

        let Positions::Remembered(write) = &mut self.positions else { return false };
        matches!(status.as_u16(), 412 | 428)
            && self
                .task
                .with(|run, task| run.note_rejection(&mut task.reader, write, &Rejection::parse(body)))
    }

    /// Takes note of the resources that the write has changed, from its response or a stored copy.
    pub(crate) fn note_changes(&self, headers: &HeaderMap, is_save: bool) {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (subject, changed) = (text(RESOURCE_HEADER), actions::parse_changed(text(CHANGED_HEADER)));

        let Task { reader, step } = &mut *lock(&self.task.task);
        let events = reader.actions.note_changes(&self.location.url(), subject, changed, is_save);
        if let Some(step) = step {
            step.changes.extend(events);
        }
    }

    /// Adds the remedy to a conflict whose cause only the client knows.
    pub(crate) fn explain(&self, response: &mut Response<Bytes>) {
        let Positions::Remembered(write) = &self.positions else { return };
        let is_stale = response.status() == StatusCode::PRECONDITION_FAILED;
        let remedy =
            match write.recurrence.filter(|_| is_stale && !Rejection::parse(response.body()).same_body) {
                Some(Recurrence::NoDirectRead) => NO_DIRECT_READ,
                Some(Recurrence::UncountedRead) => UNCOUNTED_READ,
                None => return,
            };
        let Ok(serde_json::Value::Object(mut problem)) = serde_json::from_slice(response.body()) else {
            return;
        };

        let detail = problem.get("detail").and_then(|it| it.as_str()).into_iter().chain([remedy]);
        let detail = detail.collect::<Vec<_>>().join("; ");
        problem.insert("detail".to_owned(), detail.into());
        *response.body_mut() = serde_json::Value::Object(problem).to_string().into();
        response.headers_mut().remove(CONTENT_LENGTH);
        response.extensions_mut().insert(Diagnosis { kind: ErrorKind::Stale, advice: None });
    }
}
