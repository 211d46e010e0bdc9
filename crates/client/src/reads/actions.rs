//! Finds the read results that a task's own writes have outdated.
//!
//! A task's own changes do not conflict. So after `POST /orders` has lowered the stock of a product, a PUT of an earlier
//! earlier read of that product would restore it. A guard lists such resources in `Ringfence-Changed`, and the PUT
//! sends them back, so that its own resource conflicts if it is one of them.
//!
//! Without a whole list, only the URLs are left: `POST /orders/1/ship` can have changed `/orders/1`. A PUT there counts
//! as another writer.
use super::{header::is_resource, ordered::Ordered};

const MAX_NAMES: usize = 10_000;
/// Ends a list of changed resources that lacks some.
const CUT: &str = "*";
const READ: &str = "read";
const WRITE: &str = "write";

/// A request in the form that steps store: `["read", NAME…]` or `["write", URL, SUBJECT, CHANGED…]`.
pub(crate) type ChangeEvent = Vec<String>;

pub(crate) fn is_write_event(event: &[String]) -> bool {
    event.first().is_some_and(|kind| kind == WRITE)
}

pub(super) fn parse_changed(text: &str) -> Option<Vec<String>> {
    let names: Vec<String> = serde_json::from_str(text).ok()?;
    names.iter().all(|name| name == CUT || is_resource(name)).then_some(names)
}

/// Returns a URL and those above it, nearest first.
pub(super) fn at_and_above(url: &str) -> impl Iterator<Item = &str> {
    let host_start = url.find("//").map_or(0, |start| start + 2);
    let ends = url.rmatch_indices('/').map(|(end, _)| end).filter(move |end| *end >= host_start);
    [url.len()].into_iter().chain(ends).filter_map(|end| url.get(..end))
}

#[derive(Debug, Default)]
pub(super) struct Actions {
    /// The URLs above writes without a list. Each has the write's URL while a list can still clear it.
    outdated: Ordered<Option<String>>,
    /// The IDs of the PUTs there that have succeeded. Each lasts for that URL and those below it.
    writers: Ordered<String>,
    /// The moments at which a resource has changed, by the URL of its own route, or "" for any other.
    changed: Ordered<Ordered<u64>>,
    /// The moment of the last read of each URL and resource.
    read_at: Ordered<u64>,
    time: u64,
}

impl Actions {
    /// Call this before the write is sent, because its response can be lost.
    pub(super) fn note_write(&mut self, url: &str) {
        for above in at_and_above(url).skip(1) {
            let is_only_cause = self.outdated.get(above).is_none_or(|cause| cause.as_deref() == Some(url));
            self.outdated.push(above, is_only_cause.then(|| url.to_owned()), MAX_NAMES);
        }
    }

    /// Takes note of a success, and returns its events. `is_save` means a PUT that has just been checked.
    pub(super) fn note_changes(
        &mut self,
        url: &str,
        subject: &str,
        changed: Option<Vec<String>>,
        is_save: bool,
    ) -> Vec<ChangeEvent> {
        let Some(changed) = changed else {
            self.note_list(url, subject, &[CUT.to_owned()]);
            return Vec::new();
        };

        let write = [WRITE, url, subject].into_iter().map(str::to_owned).chain(changed);
        let mut events: Vec<ChangeEvent> = vec![write.collect()];
        // The body of a PUT is the task's new version of that URL.
        if is_save {
            events.push(vec![READ.to_owned(), url.to_owned()]);
        }
        self.replay(&events);
        events
    }

    fn note_list(&mut self, url: &str, subject: &str, changed: &[String]) {
        let is_cut = changed.iter().any(|name| name == CUT);
        for above in at_and_above(url).skip(1) {
            if self.outdated.get(above).and_then(Option::as_deref) != Some(url) {
                continue;
            }
            if is_cut {
                self.outdated.set(above, None);
            } else {
                self.outdated.remove(above);
            }
        }

        self.time += 1;
        for name in changed.iter().filter(|name| *name != CUT) {
            let mut moments = self.changed.get(name).cloned().unwrap_or_default();
            moments.push(if name == subject { url } else { "" }, self.time, MAX_NAMES);
            self.changed.push(name, moments, MAX_NAMES);
        }
    }

    /// Returns whether a write below the URL had outdated the task's read result.
    pub(super) fn note_read(&mut self, url: &str) -> bool {
        let was_outdated = self.is_outdated(url);
        self.outdated.remove(url);
        was_outdated
    }

    /// Takes note of a read, and returns its events. A direct read refreshes its resources for every URL.
    pub(super) fn note_shown<T>(&mut self, url: &str, direct: &Ordered<T>) -> Vec<ChangeEvent> {
        let mut names: Vec<String> = direct.entries().iter().map(|(name, _)| name.clone()).collect();
        if names.is_empty() {
            names.push(url.to_owned());
        } else {
            names.retain(|name| self.changed.get(name).is_some());
        }
        if names.is_empty() || self.changed.entries().is_empty() {
            return Vec::new();
        }

        names.insert(0, READ.to_owned());
        let events = vec![names];
        self.replay(&events);
        events
    }

    pub(super) fn replay(&mut self, events: &[ChangeEvent]) {
        for event in events {
            match event.as_slice() {
                [kind, url, subject, changed @ ..] if kind == WRITE => self.note_list(url, subject, changed),
                [kind, names @ ..] if kind == READ => {
                    for name in names {
                        self.read_at.push(name, self.time, MAX_NAMES);
                    }
                }
                _ => {}
            }
        }
    }

    pub(super) fn note_save(&mut self, url: &str, writer: Option<&str>) {
        self.outdated.remove(url);
        if let Some(writer) = writer {
            self.writers.push(url, writer.to_owned(), MAX_NAMES);
        }
    }

    pub(super) fn is_outdated(&self, url: &str) -> bool {
        self.outdated.get(url).is_some()
    }

    /// Returns what a PUT must not save without a new read, oldest first. `own` is the URL's resource.
    pub(super) fn outdated_resources(&self, url: &str, own: Option<&String>) -> Vec<String> {
        let below = format!("{url}/");
        // Saves at one URL follow each other, and a URL without a direct read may set only a part.
        let outdates = |source: &str| {
            source.is_empty() || source.starts_with(&below) || (own.is_some() && source != url)
        };
        let read_at = |name: &str| self.read_at.get(name).copied().unwrap_or_default();

        let (mut outdated, copied_at) = (Vec::new(), read_at(url));
        for (name, moments) in self.changed.entries() {
            if own.is_some_and(|own| own != name) {
                continue;
            }
            let changes = moments.entries().iter().filter(|(source, _)| outdates(source));
            if changes.map(|(_, at)| *at).max().is_some_and(|at| at > copied_at && at > read_at(name)) {
                outdated.push(name.clone());
            }
        }
        outdated
    }

    pub(super) fn writer_at(&self, url: &str) -> Option<&String> {
        at_and_above(url).find_map(|url| self.writers.get(url))
    }
}
