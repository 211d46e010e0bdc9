//! The writes of a task that can have changed the resource at a URL above their own.
//!
//! A task's own changes do not conflict. So after `POST /orders/1/ship`, a PUT of its earlier copy of `/orders/1` would
//! undo the shipment. That PUT must count as another writer.
use super::ordered::Ordered;

const MAX_URLS: usize = 10_000;

/// Returns a URL and those above it, nearest first.
pub(super) fn at_and_above(url: &str) -> impl Iterator<Item = &str> {
    let host_start = url.find("//").map_or(0, |start| start + 2);
    let ends = url.rmatch_indices('/').map(|(end, _)| end).filter(move |end| *end >= host_start);
    [url.len()].into_iter().chain(ends).filter_map(|end| url.get(..end))
}

#[derive(Debug, Default)]
pub(super) struct Actions {
    outdated: Ordered<()>,
    /// The IDs of such PUTs that have succeeded. The task keeps each for that URL and those below it.
    writers: Ordered<String>,
}

impl Actions {
    pub(super) fn note_write(&mut self, url: &str) {
        at_and_above(url).skip(1).for_each(|above| self.outdated.push(above, (), MAX_URLS));
    }

    /// Returns whether the task's copy was outdated.
    pub(super) fn note_read(&mut self, url: &str) -> bool {
        let was_outdated = self.is_outdated(url);
        self.outdated.remove(url);
        was_outdated
    }

    pub(super) fn note_save(&mut self, url: &str, writer: Option<&str>) {
        self.outdated.remove(url);
        if let Some(writer) = writer {
            self.writers.push(url, writer.to_owned(), MAX_URLS);
        }
    }

    pub(super) fn is_outdated(&self, url: &str) -> bool {
        self.outdated.get(url).is_some()
    }

    pub(super) fn writer_at(&self, url: &str) -> Option<&String> {
        at_and_above(url).find_map(|url| self.writers.get(url))
    }
}
