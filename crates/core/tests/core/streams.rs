//! Fence streams: the initial paginated listing under concurrent changes, and the events that follow.
use crate::world::{World, acquire_operation, entry};
use proptest::prelude::*;
use ringfence_core::{Actor, Event, FencePage, Refusal, RequestKind};
use ringfence_protocol::{LeaseId, Mode, RunId, api::FenceEvent};
use std::collections::BTreeMap;

const SCOPES: [&str; 6] = ["a/1", "a/2", "b/1/**", "b/1/x", "c/1/**", "d/1"];

#[derive(Debug, Clone)]
enum Step {
    Acquire {
        scope: usize,
        short: bool,
    },
    Release {
        lease: usize,
    },
    Pass,
    /// The reader reads its next page.
    Page {
        limit: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..SCOPES.len(), any::<bool>()).prop_map(|(scope, short)| Step::Acquire { scope, short }),
        3 => any::<usize>().prop_map(|lease| Step::Release { lease }),
        1 => Just(Step::Pass),
        3 => (1..4_usize).prop_map(|limit| Step::Page { limit }),
    ]
}

/// The reader's view of each lease. An ended lease stays ended.
#[derive(Default)]
struct Known(BTreeMap<LeaseId, FenceEvent>);

impl Known {
    fn learn(&mut self, events: impl IntoIterator<Item = FenceEvent>) {
        for event in events {
            let is_over = self.0.get(&event.lease).is_some_and(|known| known.ended.is_some());
            if !is_over {
                self.0.insert(event.lease, event);
            }
        }
    }
}

struct Reading {
    world: World,
    target: Actor,
    run: RunId,
    leases: Vec<LeaseId>,
    known: Known,
    after: Option<LeaseId>,
    done: bool,
    /// Events emitted since the first page was read.
    since: Option<Vec<Event>>,
}

impl Reading {
    fn new() -> Self {
        let mut world = World::new();
        let orchestrator = world.token("default", "orchestrator", "planner");
        let target = world.token("default", "target", "releases");
        let run = world.create_run(orchestrator, 3_600_000);
        let (leases, known) = (Vec::new(), Known::default());
        Self { world, target, run, leases, known, after: None, done: false, since: None }
    }

    fn page(&self, after: Option<LeaseId>, limit: usize) -> FencePage {
        let subject = self.world.state.subject(&self.target).unwrap();
        self.world.state.read_fences(&subject, after, limit).unwrap()
    }

    fn execute(&mut self, step: &Step) {
        let caused = match step {
            Step::Acquire { scope, short } => {
                self.acquire(SCOPES[*scope], if *short { 1000 } else { 600_000 })
            }
            Step::Release { lease } => self.release(*lease),
            Step::Pass => self.world.tick(700).events,
            Step::Page { limit } => return self.read(*limit),
        };
        if let Some(since) = &mut self.since {
            since.extend(caused);
        }
    }

    fn acquire(&mut self, scope: &str, ttl_ms: u64) -> Vec<Event> {
        // Scramble the IDs so that a new lease can sort before the current page.
        let id = LeaseId::from_bits(self.world.id().wrapping_mul(0x9E37_79B9_7F4A_7C15) % 1009);
        let request = acquire_operation(id, None, &[entry(scope, Mode::Exclusive)], ttl_ms);
        let outcome = self.world.ask(Actor::Run(self.run), None, request);
        if outcome.reply.is_ok() {
            self.leases.push(id);
        }
        outcome.events
    }

    fn release(&mut self, lease: usize) -> Vec<Event> {
        if self.leases.is_empty() {
            return Vec::new();
        }
        let lease = self.leases[lease % self.leases.len()];
        self.world.ask(Actor::Run(self.run), None, RequestKind::Release { lease }).events
    }

    fn read(&mut self, limit: usize) {
        if !self.done {
            self.since.get_or_insert_default();
            let page = self.page(self.after, limit);
            assert!(page.fences.len() <= limit);
            self.known.learn(page.fences);
            self.done = page.next.is_none();
            self.after = page.next;
        }
    }

    /// Reads the remaining pages and the events since the first page, then checks that the reader matches the
    /// state.
    fn finish(mut self) {
        while !self.done {
            self.read(2);
        }
        let since = self.since.take().unwrap_or_default();
        self.known.learn(since.iter().filter_map(Event::for_targets));
        for fence in self.page(None, usize::MAX).fences {
            assert_eq!(self.known.0.get(&fence.lease), Some(&fence));
        }
    }
}

proptest! {
    #[test]
    fn pages_and_subsequent_events_reconstruct_the_state(steps in prop::collection::vec(step(), 1..60)) {
        let mut reading = Reading::new();
        for step in &steps {
            reading.execute(step);
        }
        reading.finish();
    }
}

#[test]
fn only_targets_of_the_tenant_can_read_fences() {
    let mut reading = Reading::new();
    reading.execute(&Step::Acquire { scope: 0, short: false });
    assert_eq!(reading.page(None, 9).fences.len(), 1);
    let world = &mut reading.world;
    for (tenant, role, reported) in
        [("other", "target", Some(0)), ("default", "orchestrator", None), ("default", "admin", None)]
    {
        let actor = world.token(tenant, role, "x");
        let subject = world.state.subject(&actor).unwrap();
        let page = world.state.read_fences(&subject, None, 9);
        match reported {
            Some(count) => assert_eq!(page.unwrap().fences.len(), count),
            None => assert!(matches!(page, Err(Refusal::Forbidden(_))), "{role}"),
        }
    }
}
