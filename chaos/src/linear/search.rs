//! Backtracking search for a linearization.
use super::{ByKey, Model, Operation};
use std::{
    collections::{BTreeSet, HashSet},
    time::{Duration, Instant},
};

/// Maximum number of memoized configurations. Limits memory to a few hundred megabytes.
const MAX_CONFIGURATIONS: usize = 4_000_000;
/// Number of steps between deadline checks.
const STEPS_PER_DEADLINE_CHECK: u64 = 1024;

/// Result of a linearizability check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// A linearization exists.
    Linearizable,
    /// No linearization exists.
    Violated(Violation),
    /// The search exceeded its time or memory limit.
    Undecided,
}

/// The point at which the longest partial linearization fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Violation {
    /// History index of the operation that could not be linearized.
    pub unexplained: usize,
    /// Length of the longest partial linearization.
    pub explained: usize,
}

/// Checks the history of one object within the time limit.
pub fn check<M: Model>(model: &M, history: &[Operation<M::Call, M::Response>], limit: Duration) -> Verdict {
    Search::new(model, history, Instant::now() + limit).run()
}

/// Checks the histories of several objects within a shared time limit. Returns the first violation and its
/// key, if any.
pub fn check_each<K: Clone, M: Model>(
    model: &M,
    histories: &ByKey<K, M::Call, M::Response>,
    limit: Duration,
) -> (Verdict, Option<K>) {
    let deadline = Instant::now() + limit;
    let mut undecided = None;
    for (key, history) in histories {
        match Search::new(model, history, deadline).run() {
            Verdict::Linearizable => {}
            violated @ Verdict::Violated(_) => return (violated, Some(key.clone())),
            Verdict::Undecided => undecided = undecided.or_else(|| Some(key.clone())),
        }
    }
    (if undecided.is_some() { Verdict::Undecided } else { Verdict::Linearizable }, undecided)
}

/// A call or response on the timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Call(usize),
    Response(usize),
}

/// An operation that could be linearized next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Candidate {
    /// A completed operation, identified by the event index of its call.
    Responded(usize),
    /// An operation without a response, identified by its index among such operations.
    Unknown(usize),
}

/// A backtracking point: the chosen candidate and the previous state.
struct Choice<S> {
    candidate: Candidate,
    before: S,
}

/// A memoization key. Search paths that reach the same configuration have the same result.
#[derive(PartialEq, Eq, Hash)]
struct Configuration<S> {
    /// Event index of the earliest response that is not yet linearized.
    barrier: usize,
    /// Linearized operations whose response is after the barrier or missing.
    ahead: Box<[usize]>,
    state: S,
}

struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a [Operation<M::Call, M::Response>],
    deadline: Instant,
    events: Vec<Event>,
    /// Indexes of the events that are not yet linearized.
    open: Links,
    /// Event indexes of each operation's call and response.
    places: Vec<(usize, usize)>,
    /// Operations without a response, sorted by call time. `taken` flags the linearized ones.
    unknown: Vec<usize>,
    taken: Vec<bool>,
    /// Linearized operations, sorted by the event index of their response.
    ordered: BTreeSet<(usize, usize)>,
    state: M::State,
    choices: Vec<Choice<M::State>>,
    seen: HashSet<Configuration<M::State>>,
    steps: u64,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, history: &'a [Operation<M::Call, M::Response>], deadline: Instant) -> Self {
        let events = sorted_events(history);
        let mut places = vec![(0, usize::MAX); history.len()];
        for (place, event) in events.iter().enumerate() {
            match event {
                Event::Call(operation) => places[*operation].0 = place,
                Event::Response(operation) => places[*operation].1 = place,
            }
        }
        let mut unknown: Vec<_> = (0..history.len()).filter(|each| places[*each].1 == usize::MAX).collect();
        unknown.sort_by_key(|operation| places[*operation].0);
        let mut open = Links::new(events.len());
        unknown.iter().for_each(|operation| open.remove(places[*operation].0));
        Self {
            taken: vec![false; unknown.len()],
            state: model.initial(),
            ordered: BTreeSet::new(),
            choices: Vec::new(),
            seen: HashSet::new(),
            steps: 0,
            model,
            history,
            deadline,
            events,
            open,
            places,
            unknown,
        }
    }

    fn run(mut self) -> Verdict {
        let mut deepest = None;
        let mut from = self.first();
        while let Some(barrier) = self.barrier() {
            if self.exceeds_limits() {
                return Verdict::Undecided;
            }
            if let Some(candidate) = self.choose(from, barrier) {
                self.steps += 1;
                from = if self.take(candidate) { self.first() } else { self.after(candidate) };
                continue;
            }
            let here = Violation { unexplained: self.operation_at(barrier), explained: self.choices.len() };
            let farthest = *deepest.get_or_insert(here);
            if here.explained > farthest.explained {
                deepest = Some(here);
            }
            let Some(choice) = self.choices.pop() else { return Verdict::Violated(farthest) };
            self.undo_linearize(choice.candidate);
            self.state = choice.before;
            from = self.after(choice.candidate);
        }
        Verdict::Linearizable
    }

    fn exceeds_limits(&self) -> bool {
        self.seen.len() > MAX_CONFIGURATIONS
            || (self.steps.is_multiple_of(STEPS_PER_DEADLINE_CHECK) && Instant::now() > self.deadline)
    }

    /// Returns the index of the earliest response that is not yet linearized. Operations called after it
    /// cannot be next.
    fn barrier(&self) -> Option<usize> {
        let mut place = self.open.first();
        while matches!(self.events.get(place)?, Event::Call(_)) {
            place = self.open.after(place);
        }
        Some(place)
    }

    fn operation_at(&self, place: usize) -> usize {
        let (Event::Call(operation) | Event::Response(operation)) = self.events[place];
        operation
    }

    fn operation(&self, candidate: Candidate) -> usize {
        match candidate {
            Candidate::Responded(place) => self.operation_at(place),
            Candidate::Unknown(number) => self.unknown[number],
        }
    }

    fn first(&self) -> Candidate {
        Candidate::Responded(self.open.first())
    }

    fn after(&self, candidate: Candidate) -> Candidate {
        match candidate {
            Candidate::Responded(place) => Candidate::Responded(self.open.after(place)),
            Candidate::Unknown(number) => Candidate::Unknown(number + 1),
        }
    }

    /// Returns the next candidate at or after `from`. Completed operations are tried first, because they must
    /// be linearized while unknown ones are optional.
    fn choose(&self, from: Candidate, barrier: usize) -> Option<Candidate> {
        let first_unknown = match from {
            Candidate::Responded(place) if place < barrier => return Some(from),
            Candidate::Responded(_) => 0,
            Candidate::Unknown(number) => number,
        };
        let called_before = |number: &usize| self.places[self.unknown[*number]].0 < barrier;
        (first_unknown..self.unknown.len())
            .take_while(called_before)
            .find(|number| !self.taken[*number])
            .map(Candidate::Unknown)
    }

    /// Linearizes a candidate. Returns `false` if the model rejects it or the resulting configuration is
    /// redundant.
    fn take(&mut self, candidate: Candidate) -> bool {
        let operation = &self.history[self.operation(candidate)];
        let response = operation.completion.as_ref().map(|completion| &completion.response);
        let Some(next) = self.model.step(&self.state, &operation.call, response) else { return false };
        // An operation with no response and no effect can be treated as never executed.
        if response.is_none() && next == self.state {
            return false;
        }
        self.linearize(candidate);
        if !self.seen.insert(self.configuration(&next)) {
            self.undo_linearize(candidate);
            return false;
        }
        let before = std::mem::replace(&mut self.state, next);
        self.choices.push(Choice { candidate, before });
        true
    }

    fn configuration(&self, state: &M::State) -> Configuration<M::State> {
        let barrier = self.barrier().unwrap_or(self.events.len());
        let ahead = self.ordered.range((barrier, 0)..).map(|(_, operation)| *operation).collect();
        Configuration { barrier, ahead, state: state.clone() }
    }

    fn linearize(&mut self, candidate: Candidate) {
        let operation = self.operation(candidate);
        let (call, response) = self.places[operation];
        self.ordered.insert((response, operation));
        match candidate {
            Candidate::Responded(_) => {
                self.open.remove(call);
                self.open.remove(response);
            }
            Candidate::Unknown(number) => self.taken[number] = true,
        }
    }

    /// Undoes the last [`Self::linearize`].
    fn undo_linearize(&mut self, candidate: Candidate) {
        let operation = self.operation(candidate);
        let (call, response) = self.places[operation];
        self.ordered.remove(&(response, operation));
        match candidate {
            Candidate::Responded(_) => {
                self.open.restore(response);
                self.open.restore(call);
            }
            Candidate::Unknown(number) => self.taken[number] = false,
        }
    }
}

/// Sorts all calls and responses by time. Calls come first on a tie, so that those operations count as
/// concurrent.
fn sorted_events<C, A>(history: &[Operation<C, A>]) -> Vec<Event> {
    let mut events = Vec::with_capacity(2 * history.len());
    for (number, operation) in history.iter().enumerate() {
        events.push((operation.called_at, 0, Event::Call(number)));
        if let Some(completion) = &operation.completion {
            // A response must not precede its call, even if the clock went backwards.
            events.push((completion.at.max(operation.called_at), 1, Event::Response(number)));
        }
    }
    events.sort_by_key(|(at, kind, _)| (*at, *kind));
    events.into_iter().map(|(_, _, event)| event).collect()
}

/// A doubly linked list of the indexes `0..len`. Removals can be undone in reverse order.
struct Links {
    /// Successor links. Both vectors end with a sentinel that makes the list circular.
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl Links {
    fn new(len: usize) -> Self {
        let around = len + 1;
        Self {
            next: (0..around).map(|place| (place + 1) % around).collect(),
            previous: (0..around).map(|place| (place + len) % around).collect(),
        }
    }

    /// Returns the first remaining index, or the length if the list is empty.
    fn first(&self) -> usize {
        self.next[self.next.len() - 1]
    }

    fn after(&self, place: usize) -> usize {
        self.next[place]
    }

    fn remove(&mut self, place: usize) {
        let (previous, next) = (self.previous[place], self.next[place]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    /// Reinserts the most recently removed index.
    fn restore(&mut self, place: usize) {
        let (previous, next) = (self.previous[place], self.next[place]);
        self.next[previous] = place;
        self.previous[next] = place;
    }
}
