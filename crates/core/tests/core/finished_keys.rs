//! The keys of leases that were evicted before their retention ended.
use crate::world::{World, acquire_operation, entry, key, lease_of};
use ringfence_core::{Actor, Refusal, Reply, Request, RequestKind, State, level, limits};
use ringfence_protocol::{LeaseId, Mode, RunId, api::Cancellation, problem::EndReason};

/// Leases with this many entries reach the limit on retained entries soonest.
const ENTRIES: u64 = 250;
const KEYS: u64 = 3000;
const STEP_MS: u64 = 20;

struct History {
    world: World,
    run: RunId,
    leases: Vec<LeaseId>,
}

impl History {
    /// Finishes `KEYS` keyed leases within a minute, and then enough others to evict them.
    fn at_level(level: u32) -> Self {
        let mut world = World::new();
        world.apply(Request::RaiseLevel(level)).reply.unwrap();
        let planner = world.token("default", "orchestrator", "planner");
        let mut history = Self { run: world.create_run(planner, 3_600_000), world, leases: Vec::new() };
        for number in 0..KEYS {
            history.world.log_ms = number * STEP_MS;
            let lease = history.acquire(number, 1).unwrap();
            history.world.release(Actor::Run(history.run), lease).unwrap();
            history.leases.push(lease);
        }
        for number in 0..=limits::MAX_ENDED_ENTRIES / ENTRIES {
            // The last leases evict the keyed ones over a minute, so that these fill several generations.
            if KEYS + number * ENTRIES >= limits::MAX_ENDED_ENTRIES {
                history.world.log_ms += 5000;
            }
            let wide: Vec<_> =
                (0..ENTRIES).map(|at| entry(&format!("{number}/{at}"), Mode::Exclusive)).collect();
            let lease = history.world.acquire(history.run, &wide, 60_000).unwrap().id;
            history.world.release(Actor::Run(history.run), lease).unwrap();
        }
        history.world.tick(0);
        history
    }

    fn acquire(&mut self, number: u64, fingerprint: u8) -> Result<LeaseId, Refusal> {
        let write_set = [entry(&format!("keyed/{number}"), Mode::Exclusive)];
        let request = acquire_operation(LeaseId::from_bits(self.world.id()), None, &write_set, 1000);
        let outcome =
            self.world.ask(Actor::Run(self.run), Some(key(&number.to_string(), fingerprint)), request);
        outcome.reply.map(|done| lease_of(done.reply).id)
    }

    fn assert_retained(&mut self, number: u64) {
        let lease = self.leases[number as usize];
        assert_eq!(self.acquire(number, 1), Err(Refusal::LeaseEnded { lease, reason: EndReason::Released }));
        assert_eq!(self.acquire(number, 2), Err(Refusal::FingerprintConflict));
        let cancel = RequestKind::Cancel { run: None, key: number.to_string() };
        let reply = self.world.ask(Actor::Run(self.run), None, cancel).reply.unwrap().reply;
        assert_eq!(reply, Reply::Cancelled(Cancellation::Over, Some(lease)));
    }
}

#[test]
fn an_evicted_lease_keeps_its_key_for_exactly_its_retention_in_either_form() {
    for (level, format) in [(level::CONSOLE, 15), (level::FIDELITY, 17)] {
        let mut history = History::at_level(level);
        history.world.state.check_invariants().unwrap();
        let bytes = history.world.state.to_bytes();
        assert_eq!(bytes[0], format);
        let mut chunks = Vec::new();
        history.world.state.encode_in_chunks(&mut |chunk| chunks.push(chunk.to_vec()));
        assert!(chunks.len() > 1 && chunks.concat() == bytes);
        let restored = State::from_bytes(&bytes).unwrap();
        assert!(restored == history.world.state);
        history.world.state = restored;
        assert_eq!(history.world.state.stats().request_records as u64, KEYS);
        (0..KEYS).for_each(|number| history.assert_retained(number));

        let middle = KEYS / 2;
        history.world.log_ms = limits::LEASE_RETENTION_MS + middle * STEP_MS;
        history.assert_retained(middle + 1);
        let reused = history.acquire(middle, 2).unwrap();
        assert_eq!(history.acquire(middle, 2), Ok(reused));

        // One entry evicts a limited number of records.
        (0..5).for_each(|_| drop(history.world.tick(limits::LEASE_RETENTION_MS)));
        history.world.state.check_invariants().unwrap();
        assert_eq!(history.world.state.stats().request_records, 0);
        assert_ne!(history.world.state.to_bytes()[0], 17);
    }
}
