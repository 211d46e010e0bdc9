//! The in-memory history of recent events, which backs the event streams.
//!
//! Events are stored by log index in a ring buffer limited by count and size. A reader gets either every
//! event after its index or a compaction error, never a gap. There are no per-reader buffers: each reader
//! tracks its own index and reads a few entries at a time.
use crate::raft::adapter::watch;
use ringfence_core::Event;
use ringfence_protocol::{ResourceId, Scope, Timestamp, api::WriteSetEntry};
use std::{
    collections::VecDeque,
    mem::size_of,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The events of one log entry.
#[derive(Debug, Clone)]
pub(crate) struct HistoryEntry {
    /// The entry's index.
    pub(crate) index: u64,
    /// The leader's wall-clock timestamp.
    pub(crate) at: Timestamp,
    /// The events, in order. Never empty.
    pub(crate) events: Arc<[Event]>,
}

/// Size limits of the history.
#[derive(Debug, Clone, Copy)]
struct HistoryLimits {
    /// Maximum number of events.
    events: usize,
    /// Maximum estimated size, in bytes.
    bytes: usize,
}

impl Default for HistoryLimits {
    fn default() -> Self {
        Self { events: 200_000, bytes: 64 << 20 }
    }
}

/// A batch of history entries after a requested index.
#[derive(Debug, Clone)]
pub(crate) struct Chunk {
    /// The entries, in log order.
    pub(crate) entries: Vec<HistoryEntry>,
    /// The last index covered: `entries` holds every event after the requested index up to this one.
    pub(crate) through: u64,
}

/// The error returned when events after the requested index are no longer retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Compacted {
    /// The lowest index from which a reader can resume.
    pub(crate) oldest: u64,
}

/// The event history of one node.
#[derive(Debug)]
pub(crate) struct History {
    ring: Mutex<Ring>,
    bounds: HistoryLimits,
    /// The last index that produced events or reset the history.
    newest: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Ring {
    entries: VecDeque<HistoryEntry>,
    /// The index after which `entries` holds all events.
    complete_after: u64,
    /// The last recorded index, including entries without events.
    head: u64,
    events: usize,
    bytes: usize,
}

impl Default for History {
    fn default() -> Self {
        Self::new(HistoryLimits::default())
    }
}

impl History {
    fn new(bounds: HistoryLimits) -> Self {
        Self { ring: Mutex::default(), bounds, newest: watch::Sender::default() }
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the events of the next log entry. An entry without events only advances the index.
    pub(crate) fn record(&self, index: u64, at: Timestamp, events: impl Into<Arc<[Event]>>) {
        let events = events.into();
        if events.is_empty() {
            self.ring().head = index;
            return;
        }
        let mut ring = self.ring();
        ring.head = index;
        ring.push(HistoryEntry { index, at, events });
        ring.trim(self.bounds);
        drop(ring);
        // Skip the cost of notifying if there are no receivers. Later subscribers still see the new index.
        self.newest.send_if_modified(|newest| {
            *newest = index;
            !self.newest.is_closed()
        });
    }

    /// Clears the history and restarts it after `index`.
    pub(crate) fn reset(&self, index: u64) {
        *self.ring() = Ring { complete_after: index, head: index, ..Ring::default() };
        self.newest.send_replace(index);
    }

    /// Reads whole entries after index `after`, stopping once they hold at least `enough` events.
    ///
    /// `after` must not exceed this node's applied index.
    ///
    /// # Errors
    /// Returns [`Compacted`] if some of the events are no longer retained.
    pub(crate) fn read(&self, after: u64, enough: usize) -> Result<Chunk, Compacted> {
        self.ring().read(after, enough)
    }

    /// Returns the lowest index from which a reader can resume.
    pub(crate) fn oldest(&self) -> u64 {
        self.ring().complete_after
    }

    /// Waits for an event or a reset at an index greater than `after`.
    pub(crate) async fn changed(&self, after: u64) {
        // Cannot fail, because `self` owns the sender.
        self.newest.subscribe().wait_for(|newest| *newest > after).await.ok();
    }
}

impl Ring {
    fn push(&mut self, happened: HistoryEntry) {
        self.events += happened.events.len();
        self.bytes += estimated_size(&happened);
        self.entries.push_back(happened);
    }

    /// Evicts the oldest entries until the limits are met. An oversized newest entry is evicted too, and
    /// readers get a compaction error.
    fn trim(&mut self, bounds: HistoryLimits) {
        while (self.events > bounds.events || self.bytes > bounds.bytes)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.events -= oldest.events.len();
            self.bytes -= estimated_size(&oldest);
            self.complete_after = oldest.index;
        }
    }

    fn read(&self, after: u64, enough: usize) -> Result<Chunk, Compacted> {
        if after < self.complete_after {
            return Err(Compacted { oldest: self.complete_after });
        }
        let from = self.entries.partition_point(|happened| happened.index <= after);
        let mut entries = Vec::new();
        let mut events = 0;
        for happened in self.entries.range(from..) {
            if events >= enough {
                let through = entries.last().map_or(after, |last: &HistoryEntry| last.index);
                return Ok(Chunk { entries, through });
            }
            events += happened.events.len();
            entries.push(happened.clone());
        }
        Ok(Chunk { entries, through: self.head.max(after) })
    }
}

/// Estimates the memory used by an entry, in bytes.
fn estimated_size(happened: &HistoryEntry) -> usize {
    let events = happened.events.iter().map(|event| {
        let actions = |entry: &WriteSetEntry| {
            entry.actions.list().into_iter().flatten().map(|action| action.as_str().len()).sum::<usize>()
        };
        let entry =
            |entry: &WriteSetEntry| size_of::<WriteSetEntry>() + scope_len(&entry.scope) + actions(entry);
        let resource = |resource: &ResourceId| size_of::<ResourceId>() + resource.as_str().len();
        let entries = event.write_set().iter().map(entry).sum::<usize>();
        size_of::<Event>() + entries + event.resources().iter().map(resource).sum::<usize>()
    });
    size_of::<HistoryEntry>() + events.sum::<usize>()
}

fn scope_len(scope: &Scope) -> usize {
    scope.as_str().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringfence_protocol::{
        ApprovalId, RunId,
        api::{ApprovalState, RunState},
    };

    const SMALL: HistoryLimits = HistoryLimits { events: 12, bytes: usize::MAX };

    fn events(first: u64, count: u64) -> Vec<Event> {
        let event = |number: u64| Event::RunOver {
            tenant: "default".parse().unwrap(),
            run: RunId::from_bits(number.into()),
            state: RunState::Ended,
        };
        (first..first + count).map(event).collect()
    }

    /// A reference copy of the full log, and readers that consume the history as streams do.
    struct World {
        history: History,
        log: Vec<(u64, Event)>,
        head: u64,
        readers: Vec<Following>,
    }

    struct Following {
        began_after: u64,
        reached: u64,
        read: Vec<(u64, Event)>,
    }

    #[derive(Debug, Clone)]
    enum Step {
        Apply {
            events: u64,
        },
        /// Installs a snapshot, skipping entries whose events are unknown.
        Replace {
            ahead: u64,
        },
        Join {
            back: u64,
        },
        Read {
            reader: usize,
            enough: usize,
        },
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => prop_oneof![Just(0), 1..4_u64, Just(20)].prop_map(|events| Step::Apply { events }),
            1 => (0..3_u64).prop_map(|ahead| Step::Replace { ahead }),
            2 => (0..12_u64).prop_map(|back| Step::Join { back }),
            6 => (any::<usize>(), 0..6_usize).prop_map(|(reader, enough)| Step::Read { reader, enough }),
        ]
    }

    impl World {
        fn new() -> Self {
            Self { history: History::new(SMALL), log: Vec::new(), head: 0, readers: Vec::new() }
        }

        fn execute(&mut self, step: &Step) {
            match step {
                Step::Apply { events } => self.apply(*events),
                Step::Replace { ahead } => {
                    for _ in 0..*ahead {
                        self.extend(1);
                    }
                    self.history.reset(self.head);
                }
                Step::Join { back } => {
                    let at = self.head.saturating_sub(*back);
                    self.readers.push(Following { began_after: at, reached: at, read: Vec::new() });
                }
                Step::Read { reader, enough } => self.read(*reader, *enough),
            }
        }

        fn extend(&mut self, count: u64) -> Vec<Event> {
            self.head += 1;
            let caused = events(self.log.len() as u64, count);
            self.log.extend(caused.iter().map(|event| (self.head, event.clone())));
            caused
        }

        fn apply(&mut self, count: u64) {
            let caused = self.extend(count);
            self.history.record(self.head, Timestamp::default(), caused);
        }

        fn behind(&self, after: u64, through: u64) -> Vec<(u64, Event)> {
            self.log.iter().filter(|(index, _)| *index > after && *index <= through).cloned().collect()
        }

        /// Performs one read, which must match the log or report compaction.
        fn read(&mut self, reader: usize, enough: usize) {
            if self.readers.is_empty() {
                return;
            }
            let at = reader % self.readers.len();
            match self.history.read(self.readers[at].reached, enough) {
                Ok(chunk) => {
                    let reader = &mut self.readers[at];
                    let events = |happened: &HistoryEntry| {
                        let index = happened.index;
                        happened.events.iter().map(move |event| (index, event.clone())).collect::<Vec<_>>()
                    };
                    reader.read.extend(chunk.entries.iter().flat_map(events));
                    reader.reached = chunk.through;
                    let (reader, head) = (&self.readers[at], self.head);
                    assert_eq!(reader.read, self.behind(reader.began_after, reader.reached));
                    assert!(enough == 0 || !chunk.entries.is_empty() || reader.reached == head);
                }
                Err(Compacted { oldest }) => {
                    assert!(oldest > self.readers[at].reached);
                    assert!(self.history.read(oldest, 1).is_ok(), "the oldest can be asked for");
                    self.readers.swap_remove(at);
                }
            }
        }

        /// Drives each reader to the end of the log or to a compaction error.
        fn finish(&mut self) {
            while let Some(reader) = self.readers.last() {
                if reader.reached == self.head {
                    assert_eq!(reader.read, self.behind(reader.began_after, self.head));
                    self.readers.pop();
                } else {
                    self.read(self.readers.len() - 1, 3);
                }
            }
        }
    }

    proptest! {
        #[test]
        fn reader_gets_every_event_or_a_compaction_error(
            steps in prop::collection::vec(step(), 1..120)
        ) {
            let mut world = World::new();
            for step in &steps {
                world.execute(step);
            }
            world.finish();
        }
    }

    #[test]
    fn reader_can_resume_from_the_last_evicted_index() {
        let history = History::new(HistoryLimits { events: 2, ..SMALL });
        for index in 1..=4 {
            history.record(index, Timestamp::default(), events(index, 1));
        }
        assert_eq!(history.read(1, 9).unwrap_err(), Compacted { oldest: 2 });
        let indexes = |after| {
            let chunk = history.read(after, 9).unwrap();
            chunk.entries.iter().map(|happened| happened.index).collect::<Vec<_>>()
        };
        assert_eq!((indexes(2), indexes(3), indexes(4)), (vec![3, 4], vec![4], vec![]));
    }

    #[test]
    fn oversized_entry_is_not_silently_skipped() {
        let history = History::new(HistoryLimits { events: 2, ..SMALL });
        history.record(1, Timestamp::default(), events(0, 3));
        assert_eq!(history.read(0, 9).unwrap_err(), Compacted { oldest: 1 });
        assert_eq!(history.read(1, 9).unwrap().through, 1);
    }

    #[test]
    fn bytes_are_bounded_too() {
        let history = History::new(HistoryLimits { events: usize::MAX, bytes: 10_000 });
        for index in 1..=1000 {
            history.record(index, Timestamp::default(), events(index, 1));
        }
        assert!(history.oldest() > 900);
        assert!(history.ring().bytes <= 10_000);
        assert!(!history.read(history.oldest(), 9).unwrap().entries.is_empty());
        let resource: ResourceId = ["a-rather-long-segment-of-a-resource"; 12].join("/").parse().unwrap();
        let changed = Event::Approval {
            tenant: "default".parse().unwrap(),
            approval: ApprovalId::from_bits(1),
            operation: None,
            run: None,
            resources: vec![resource; 33].into(),
            state: ApprovalState::Pending,
        };
        assert!(
            estimated_size(&HistoryEntry {
                index: 1,
                at: Timestamp::default(),
                events: vec![changed].into()
            }) > 13_000
        );
    }

    #[tokio::test]
    async fn new_events_and_resets_wake_readers() {
        let history = Arc::new(History::new(SMALL));
        history.record(1, Timestamp::default(), events(0, 1));
        history.changed(0).await;
        for news in [true, false] {
            let waiting = history.changed(5);
            tokio::pin!(waiting);
            assert!(futures_util::poll!(waiting.as_mut()).is_pending());
            history.record(5, Timestamp::default(), events(0, 0));
            assert!(futures_util::poll!(waiting.as_mut()).is_pending(), "nothing was caused");
            if news {
                history.record(6, Timestamp::default(), events(0, 1));
            } else {
                history.reset(6);
            }
            waiting.await;
            history.reset(0);
        }
    }
}
