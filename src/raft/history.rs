//! What each entry of the log caused, as far back as memory allows: what the streams are read from.
//!
//! It owns a ring of events by log index, bounded in number and bytes, and the index from which on it is complete. It
//! guarantees that a reader who asks for everything behind an index gets every event from there on, or is told that it
//! is too far back: it never skips. Readers have no buffers here: each comes with the index that it has reached, and
//! takes a few entries at a time.
use super::watch;
use ringfence_core::Event;
use ringfence_protocol::{ResourceId, Scope, Timestamp, body::WriteSetEntry};
use std::{
    collections::VecDeque,
    mem::size_of,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// What one entry of the log caused.
#[derive(Debug, Clone)]
pub(crate) struct Happened {
    /// The entry's index.
    pub(crate) index: u64,
    /// The wall time that the leader stamped it with.
    pub(crate) at: Timestamp,
    /// What it caused, in order; never nothing.
    pub(crate) events: Arc<[Event]>,
}

/// How much is kept.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    /// The most events.
    events: usize,
    /// The most bytes, as far as they are estimated.
    bytes: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { events: 200_000, bytes: 64 << 20 }
    }
}

/// Some of what was caused behind an index.
#[derive(Debug, Clone)]
pub(crate) struct Chunk {
    /// In the order of the log.
    pub(crate) entries: Vec<Happened>,
    /// Nothing was caused up to this index that is not in `entries` or was not behind the index that was asked for.
    pub(crate) through: u64,
}

/// What was caused behind the index that was asked for isn't all known any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Compacted {
    /// The least index that can be asked for.
    pub(crate) oldest: u64,
}

/// The history of one node.
#[derive(Debug)]
pub(crate) struct History {
    ring: Mutex<Ring>,
    bounds: Bounds,
    /// The last index that caused something, or at which the history began anew.
    newest: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Ring {
    entries: VecDeque<Happened>,
    /// All that was caused behind this index is in `entries`.
    complete_after: u64,
    /// The last index that was recorded, whether it caused something or not.
    head: u64,
    events: usize,
    bytes: usize,
}

impl Default for History {
    fn default() -> Self {
        Self::new(Bounds::default())
    }
}

impl History {
    fn new(bounds: Bounds) -> Self {
        Self { ring: Mutex::default(), bounds, newest: watch::Sender::default() }
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes what the next entry of the log caused; nothing is worth knowing too.
    pub(super) fn record(&self, index: u64, at: Timestamp, events: impl Into<Arc<[Event]>>) {
        let events = events.into();
        if events.is_empty() {
            self.ring().head = index;
            return;
        }
        let mut ring = self.ring();
        ring.head = index;
        ring.push(Happened { index, at, events });
        ring.trim(self.bounds);
        drop(ring);
        // To wake nobody takes its time too. Whoever subscribes from here on finds the new index.
        self.newest.send_if_modified(|newest| {
            *newest = index;
            !self.newest.is_closed()
        });
    }

    /// Begins anew behind an index: what led to it is not known.
    pub(super) fn reset(&self, index: u64) {
        *self.ring() = Ring { complete_after: index, head: index, ..Ring::default() };
        self.newest.send_replace(index);
    }

    /// What was caused behind `after`: whole entries, and no more once there are `enough` events.
    ///
    /// `after` must not be ahead of what this node has applied.
    ///
    /// # Errors
    /// [`Compacted`] where something of it isn't known any more.
    pub(crate) fn read(&self, after: u64, enough: usize) -> Result<Chunk, Compacted> {
        self.ring().read(after, enough)
    }

    /// The least index that can be asked for.
    pub(crate) fn oldest(&self) -> u64 {
        self.ring().complete_after
    }

    /// Returns once something was caused behind `after`, or the history began anew there.
    pub(crate) async fn changed(&self, after: u64) {
        // The sender lives as long as this: there is always something to wait for.
        self.newest.subscribe().wait_for(|newest| *newest > after).await.ok();
    }
}

impl Ring {
    fn push(&mut self, happened: Happened) {
        self.events += happened.events.len();
        self.bytes += weight(&happened);
        self.entries.push_back(happened);
    }

    /// Forgets the oldest beyond the bounds. The newest entry may be: then nobody can be told of it, and nobody is.
    fn trim(&mut self, bounds: Bounds) {
        while (self.events > bounds.events || self.bytes > bounds.bytes)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.events -= oldest.events.len();
            self.bytes -= weight(&oldest);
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
                let through = entries.last().map_or(after, |last: &Happened| last.index);
                return Ok(Chunk { entries, through });
            }
            events += happened.events.len();
            entries.push(happened.clone());
        }
        Ok(Chunk { entries, through: self.head.max(after) })
    }
}

/// About how many bytes are kept for it.
fn weight(happened: &Happened) -> usize {
    let events = happened.events.iter().map(|event| {
        let actions = |entry: &WriteSetEntry| {
            entry.actions.list().into_iter().flatten().map(|action| action.as_str().len()).sum::<usize>()
        };
        let entry =
            |entry: &WriteSetEntry| size_of::<WriteSetEntry>() + text_of(&entry.scope) + actions(entry);
        let resource = |resource: &ResourceId| size_of::<ResourceId>() + resource.as_str().len();
        let entries = event.write_set().iter().map(entry).sum::<usize>();
        size_of::<Event>() + entries + event.resources().iter().map(resource).sum::<usize>()
    });
    size_of::<Happened>() + events.sum::<usize>()
}

fn text_of(scope: &Scope) -> usize {
    scope.as_str().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringfence_protocol::{
        ApprovalId, RunId,
        body::{ApprovalState, RunState},
    };

    const SMALL: Bounds = Bounds { events: 12, bytes: usize::MAX };

    fn events(first: u64, count: u64) -> Vec<Event> {
        let event = |number: u64| Event::RunOver {
            tenant: "default".parse().unwrap(),
            run: RunId::from_bits(number.into()),
            state: RunState::Ended,
        };
        (first..first + count).map(event).collect()
    }

    /// The whole log, kept apart, and readers who go through the history as streams do.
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
        /// A snapshot replaces the state: the log goes on further ahead, and what led there is not known here.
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

        fn play(&mut self, step: &Step) {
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

        /// One reader reads once. It has what the log has, or is told that it is too late.
        fn read(&mut self, reader: usize, enough: usize) {
            if self.readers.is_empty() {
                return;
            }
            let at = reader % self.readers.len();
            match self.history.read(self.readers[at].reached, enough) {
                Ok(chunk) => {
                    let reader = &mut self.readers[at];
                    let events = |happened: &Happened| {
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

        /// Who keeps asking gets to the end, or is told that it can't.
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
        fn a_reader_gets_all_of_the_log_from_where_it_began_or_is_told_that_it_is_too_late(
            steps in prop::collection::vec(step(), 1..120)
        ) {
            let mut world = World::new();
            for step in &steps {
                world.play(step);
            }
            world.finish();
        }
    }

    #[test]
    fn what_is_forgotten_with_an_entry_can_still_be_asked_for_from_that_very_entry_on() {
        let history = History::new(Bounds { events: 2, ..SMALL });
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
    fn an_entry_that_alone_is_beyond_the_bounds_is_not_skipped_silently() {
        let history = History::new(Bounds { events: 2, ..SMALL });
        history.record(1, Timestamp::default(), events(0, 3));
        assert_eq!(history.read(0, 9).unwrap_err(), Compacted { oldest: 1 });
        assert_eq!(history.read(1, 9).unwrap().through, 1);
    }

    #[test]
    fn bytes_are_bounded_too() {
        let history = History::new(Bounds { events: usize::MAX, bytes: 10_000 });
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
            weight(&Happened { index: 1, at: Timestamp::default(), events: vec![changed].into() }) > 13_000
        );
    }

    #[tokio::test]
    async fn who_waits_is_woken_by_what_is_caused_and_by_a_new_beginning() {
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
