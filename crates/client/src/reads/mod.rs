//! The read positions that a run remembers for its writes. This module does no I/O.
//!
//! `sdk/vectors/remembered-reads.json` has the rule's cases, which all SDKs share.
#![cfg_attr(not(feature = "reqwest"), allow(dead_code, reason = "only the HTTP client makes reads"))]
mod header;
mod ordered;
mod remembered;
#[cfg(test)]
pub(crate) mod tests;

use header::{DirectRead, PositionHeader, shorten_joined};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use ordered::Ordered;
use remembered::{CURRENT_STEP, PendingWrite, Reader, RememberedReads};
use ringfence_protocol::{ErrorCode, IF_VERSION_HEADER, READ_POSITION_HEADER, REPLAYED_HEADER};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

const OWN_CONDITIONS: [&str; 4] = [READ_POSITION_HEADER, "if-match", "if-none-match", IF_VERSION_HEADER];

/// The headers on which a step's result is based, by origin.
pub(crate) type Saved = BTreeMap<String, String>;

/// The target of a request. Workers of all SDKs store its origin, so they must spell it alike.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    origin: String,
    path: String,
}

impl Location {
    pub(crate) fn new(scheme: &str, host: &str, port: Option<u16>, path: &str) -> Self {
        let port = port.filter(|port| !matches!((scheme, *port), ("http", 80) | ("https", 443)));
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        Self { origin: format!("{scheme}://{}{port}", host.to_ascii_lowercase()), path: path.to_owned() }
    }
}

/// The members of a guard's error that concern reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Rejection {
    pub(crate) error: String,
    pub(crate) resources: Vec<String>,
}

impl Rejection {
    pub(crate) fn parse(body: &[u8]) -> Self {
        let mut rejection: Self = serde_json::from_slice(body).unwrap_or_default();
        let conflicts = [ErrorCode::StaleVersion.as_str(), ErrorCode::PreconditionRequired.as_str()];
        if !conflicts.contains(&rejection.error.as_str()) {
            rejection.resources.clear();
        }
        rejection
    }
}

fn positions_in(headers: &HeaderMap) -> String {
    let values = headers.get_all(READ_POSITION_HEADER).into_iter();
    values.map(|value| String::from_utf8_lossy(value.as_bytes())).collect::<Vec<_>>().join(",")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The reads of a run. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunReads(Arc<Mutex<RememberedReads>>);

impl RunReads {
    pub(crate) fn new_task(&self) -> TaskReads {
        TaskReads { run: self.clone(), task: Arc::default() }
    }
}

/// The reads of one task of a run. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct TaskReads {
    run: RunReads,
    task: Arc<Mutex<Task>>,
}

#[derive(Debug, Default)]
struct Task {
    reader: Reader,
    /// The step that the task is running.
    step: Option<Step>,
}

/// A step that runs again because of a 412, so that all of its direct reads are renewals.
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
    renewed: Ordered<DirectRead>,
}

impl TaskReads {
    pub(crate) const fn run(&self) -> &RunReads {
        &self.run
    }

    /// The only place that holds both locks, so their order is always the same.
    fn with<T>(&self, change: impl FnOnce(&mut RememberedReads, &mut Task) -> T) -> T {
        change(&mut lock(&self.run.0), &mut lock(&self.task))
    }

    pub(crate) fn note_read(&self, location: &Location, status: StatusCode, headers: &HeaderMap) {
        let header = PositionHeader::parse(&positions_in(headers));
        self.with(|run, Task { reader, step }| {
            run.note_read(location, status.as_u16(), &header);
            for (name, read) in header.direct.entries() {
                let unrenewed = step.as_ref().filter(|step| step.renewed.get(name).is_none());
                match unrenewed.and_then(|step| step.redone) {
                    Some(Redone::Draft) => reader.await_read(name),
                    Some(Redone::RejectedStep) => {
                        reader.await_retry(CURRENT_STEP, std::slice::from_ref(name));
                    }
                    None => {}
                }
                if reader.renew(name, read)
                    && let Some(step) = step.as_mut()
                {
                    step.renewed.set(name, read.clone());
                }
            }
        });
    }

    pub(crate) fn begin_write(&self, method: &Method, location: Location, headers: &HeaderMap) -> WriteReads {
        let positions = self.with(|run, task| {
            if OWN_CONDITIONS.iter().any(|name| headers.contains_key(*name)) {
                run.note_own_condition(&location.origin);
                return Positions::Own(positions_in(headers));
            }
            Positions::Remembered(run.begin(method.as_str(), &location, &mut task.reader))
        });
        WriteReads { task: self.clone(), location, positions }
    }

    pub(crate) fn begin_step(&self, redone: Option<Redone>) -> StepReads {
        lock(&self.task).step = Some(Step { redone, renewed: Ordered::default() });
        StepReads(self.clone())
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
    /// Returns the headers for the step's result, with its renewals and without them.
    pub(crate) fn save(&self) -> [Saved; 2] {
        self.0.with(|run, Task { reader, step }| {
            let none = Ordered::default();
            let renewed = reader.shared_of(step.as_ref().map_or(&none, |step| &step.renewed));
            [run.save(reader, &renewed), run.save(reader, &none)]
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
    Remembered(PendingWrite),
}

/// Gives one write its positions, and takes note of its responses.
#[derive(Debug, Clone)]
pub(crate) struct WriteReads {
    task: TaskReads,
    location: Location,
    positions: Positions,
}

impl WriteReads {
    /// Returns whether the run has positions for the write, which a guard can ask for.
    pub(crate) const fn may_be_resent(&self) -> bool {
        matches!(&self.positions, Positions::Remembered(write) if !write.basis.general.is_empty())
    }

    /// Returns whether the write is sent without those positions.
    pub(crate) const fn withholds(&self) -> bool {
        self.may_be_resent()
            && matches!(&self.positions, Positions::Remembered(write) if write.sent.general.is_empty())
    }

    fn header(&self) -> String {
        match &self.positions {
            Positions::Own(text) => shorten_joined(text),
            Positions::Remembered(write) => write.sent.to_string(),
        }
    }

    pub(crate) fn set_header(&self, headers: &mut HeaderMap) {
        if let Some(value) = HeaderValue::try_from(self.header()).ok().filter(|value| !value.is_empty()) {
            headers.insert(READ_POSITION_HEADER, value);
        }
    }

    /// Returns whether the write has got further positions, and must be resent. Only a rejection needs its `body`.
    pub(crate) fn receive(&mut self, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> bool {
        let received = PositionHeader::parse(&positions_in(headers));
        // Only a guarded write has a writer, so this was a read by POST.
        if received.has_positions() && received.writer.is_none() {
            self.task.note_read(&self.location, status, headers);
            return false;
        }

        if status.is_success() || (status.is_redirection() && headers.contains_key("ringfence-outcome")) {
            let sent = PositionHeader::parse(&self.header());
            let is_replay = headers.get(REPLAYED_HEADER).is_some_and(|value| value == "true");
            let origin = &self.location.origin;
            self.task
                .with(|run, task| run.note_written(origin, &mut task.reader, &sent, &received, is_replay));
            if let Positions::Remembered(write) = &self.positions {
                self.task.with(|_, task| task.reader.use_up(&write.target));
            }
            return false;
        }

        let Positions::Remembered(write) = &mut self.positions else { return false };
        let (origin, rejection) = (&self.location.origin, Rejection::parse(body));
        matches!(status.as_u16(), 409 | 412 | 428)
            && self.task.with(|run, task| run.note_rejection(origin, &mut task.reader, write, &rejection))
    }
}
