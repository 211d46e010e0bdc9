//! Hand-written histories that test the checkers by violating one guarantee at a time.
use super::{Findings, HistoryIndex, Violation};
use crate::history::{
    Entry, Event, FaultPhase, Header, Holding, Intent, IntentRequest, Invocation, LeaseRequest, LedgerRow,
    Outcome, ProcessState,
};
use ringfence_protocol::{
    Fence, LeaseId, OperationId, OperationState, RunId,
    api::{WatchEvent, WriteSetEntry},
    problem::EndReason,
};
use serde_json::json;

/// A history builder. Each event advances time by one millisecond.
#[derive(Clone)]
pub(super) struct HistoryBuilder {
    entries: Vec<Entry>,
    now_us: u64,
    incarnation: u32,
    index: u64,
    op: u64,
    rows: u64,
}

impl Default for HistoryBuilder {
    fn default() -> Self {
        let mut story = Self { entries: Vec::new(), now_us: 0, incarnation: 1, index: 0, op: 0, rows: 0 };
        let text = String::new;
        let header =
            Header { seed: 1, command: text(), faults: Vec::new(), nodes: 3, bed: text(), planted: None };
        story.record(Event::Began(header));
        for node in 1..=3 {
            story.process(node, ProcessState::Up);
        }
        story
    }
}

fn lease(number: u32) -> LeaseId {
    LeaseId::from_bits(number.into())
}

fn fence(number: u64) -> Fence {
    Fence::new(number).unwrap()
}

/// Parses a write set such as `a/b exclusive, a/c shared`.
fn write_set(text: &str) -> Vec<WriteSetEntry> {
    let entry = |entry: &str| {
        let (scope, mode) = entry.split_once(' ').unwrap();
        serde_json::from_value(json!({"scope": scope, "mode": mode})).unwrap()
    };
    text.split(", ").map(entry).collect()
}

fn lease_request(key: &str, write_set: Vec<WriteSetEntry>) -> LeaseRequest {
    LeaseRequest {
        key: key.to_owned(),
        run: RunId::from_bits(1),
        write_set,
        pool: Vec::new(),
        pool_count: None,
        skipped: Vec::new(),
        ttl_ms: 1000,
        wait_ms: 0,
    }
}

/// Builds an operation with a fixed business key. Once started, its executor is run 1 with lease 1.
fn intent(key: &str, number: u32, state: OperationState) -> Intent {
    let is_begun = !matches!(state, OperationState::AwaitingApproval | OperationState::Queued);
    Intent {
        id: OperationId::from_bits(number.into()),
        key: key.to_owned(),
        matter: Some("bill/1".to_owned()),
        state,
        executor: is_begun.then(|| (RunId::from_bits(1), lease(1))),
        reference: None,
    }
}

impl HistoryBuilder {
    pub(super) fn run_checker(&self, check: fn(&HistoryIndex<'_>) -> Findings) -> Vec<Violation> {
        check(&HistoryIndex::of(&self.entries)).violations
    }

    pub(super) fn after(&mut self, ms: u64) -> &mut Self {
        self.now_us += ms * 1000;
        self
    }

    fn record(&mut self, event: Event) -> &mut Self {
        self.entries.push(Entry { at_us: self.now_us, event });
        self.after(1)
    }

    fn revision(&self, index: u64) -> String {
        format!("inc_{}-{index}", self.incarnation)
    }

    fn watch_event(&mut self, event: serde_json::Value) -> &mut Self {
        self.index += 1;
        let mut event = event;
        event["at"] = json!("2026-01-01T00:00:00.000Z");
        event["run"] = json!(RunId::from_bits(1));
        let event: WatchEvent = serde_json::from_value(event).unwrap();
        self.record(Event::Told { revision: self.revision(self.index), events: vec![event] })
    }

    pub(super) fn granted(&mut self, number: u32, fence: u64, set: &str) -> &mut Self {
        let (lease, set) = (lease(number), write_set(set));
        self.watch_event(json!({"type": "granted", "lease": lease, "fence": fence, "write_set": set}))
    }

    pub(super) fn queued(&mut self, number: u32, set: &str) -> &mut Self {
        self.watch_event(json!({"type": "queued", "lease": lease(number), "write_set": write_set(set)}))
    }

    pub(super) fn ended(&mut self, number: u32, reason: &str, end_fence: Option<u64>) -> &mut Self {
        self.watch_event(json!({"type": "ended", "lease": lease(number), "fence": 1, "write_set": [],
            "reason": reason, "end_fence": end_fence, "note": null}))
    }

    /// Starts a new incarnation, as a restore does.
    pub(super) fn next_incarnation(&mut self) -> &mut Self {
        self.incarnation += 1;
        self.index = 0;
        self
    }

    fn operation(&mut self, node: Option<u64>, workload: &str, asked: Invocation) -> u64 {
        self.op += 1;
        self.record(Event::Invoked { op: self.op, workload: workload.to_owned(), node, asked });
        self.op
    }

    fn responded(&mut self, index: u64, outcome: Outcome) -> &mut Self {
        let revision = Some(self.revision(index));
        self.record(Event::Completed { op: self.op, revision, outcome })
    }

    fn acquire(&mut self, workload: &str, key: &str) {
        self.acquire_set(workload, key, Vec::new());
    }

    fn acquire_set(&mut self, workload: &str, key: &str, write_set: Vec<WriteSetEntry>) {
        self.operation(None, workload, Invocation::Acquire(lease_request(key, write_set)));
    }

    pub(super) fn acquired_two_of(&mut self, number: u32, pool: &str, skipped: &str) -> &mut Self {
        let (pool, skipped) = (write_set(pool), vec![skipped.parse().unwrap()]);
        let spec = LeaseRequest { pool, pool_count: Some(2), skipped, ..lease_request("k", Vec::new()) };
        self.operation(None, "story", Invocation::Acquire(spec));
        self.holds(number, 1, 1000)
    }

    fn holds(&mut self, number: u32, fence_: u64, expires_in_ms: u64) -> &mut Self {
        let (lease, fence) = (lease(number), fence(fence_));
        let outcome = Outcome::Held { lease, fence, expires_in_ms, waited_ms: 0, replayed: false };
        self.responded(self.index, outcome)
    }

    pub(super) fn acquired(&mut self, key: &str, number: u32, fence: u64) -> &mut Self {
        self.acquire("story", key);
        self.holds(number, fence, 1000)
    }

    pub(super) fn acquired_for(&mut self, key: &str, number: u32, fence: u64, set: &str) -> &mut Self {
        self.acquire_set("story", key, write_set(set));
        self.holds(number, fence, 1000)
    }

    pub(super) fn released(&mut self, number: u32) -> &mut Self {
        self.operation(None, "story", Invocation::Release { lease: lease(number) });
        self.responded(self.index, Outcome::Ended { reason: Some(EndReason::Released) })
    }

    /// Adds a successful renewal, which reports the lease's remaining lifetime.
    pub(super) fn held(&mut self, number: u32, fence: u64, expires_in_ms: u64) -> &mut Self {
        self.operation(None, "story", Invocation::Renew { lease: lease(number) });
        self.holds(number, fence, expires_in_ms)
    }

    pub(super) fn final_lease(&mut self, number: u32, fence_: u64) -> &mut Self {
        self.record(Event::Shown { lease: lease(number), fence: Some(fence(fence_)) })
    }

    pub(super) fn refused(&mut self, key: &str, code: &str) -> &mut Self {
        self.acquire("story", key);
        let code = serde_json::from_value(json!(code)).unwrap();
        self.responded(self.index, Outcome::Refused { code, reason: None })
    }

    pub(super) fn lost(&mut self, key: &str) -> &mut Self {
        self.acquire("story", key);
        self.responded(self.index, Outcome::Unknown { why: "no response".to_owned() })
    }

    pub(super) fn owners(&mut self, resource: &str, leases: &[u32]) -> &mut Self {
        self.owners_at(self.index, resource, leases)
    }

    pub(super) fn owners_at(&mut self, index: u64, resource: &str, leases: &[u32]) -> &mut Self {
        self.operation(Some(1), "story", Invocation::Owner { resource: resource.parse().unwrap() });
        let holders = leases
            .iter()
            .map(|number| Holding { lease: lease(*number), fence: self.fence_of(*number) })
            .collect();
        self.responded(index, Outcome::Owners { holders })
    }

    fn fence_of(&self, number: u32) -> Option<Fence> {
        HistoryIndex::of(&self.entries).grants.get(&lease(number)).map(|grant| grant.fence)
    }

    /// Adds a read from one node that takes `took_ms` milliseconds.
    pub(super) fn read_from_node(&mut self, node: u64, took_ms: u64) -> &mut Self {
        self.operation(Some(node), "story", Invocation::Owner { resource: "a/b".parse().unwrap() });
        self.after(took_ms - 1);
        self.responded(self.index, Outcome::Owners { holders: Vec::new() })
    }

    pub(super) fn probed(&mut self) -> &mut Self {
        self.acquire("probe", "probe");
        self.holds(99, 99, 1000)
    }

    /// Adds an acknowledged write at the target, with or without its ledger row.
    pub(super) fn wrote(&mut self, number: u32, resource: &str, expected: u64, in_ledger: bool) -> u64 {
        let (lease, resource_) = (lease(number), resource.parse().unwrap());
        let op = self.operation(
            None,
            "story",
            Invocation::Write { resource: resource_, lease, fence: fence(1), expected },
        );
        self.responded(self.index, Outcome::Version { version: expected + 1, by: op });
        if in_ledger {
            self.in_ledger(op, number, resource, expected + 1);
        }
        op
    }

    pub(super) fn in_ledger(&mut self, op: u64, number: u32, resource: &str, version: u64) -> &mut Self {
        self.rows += 1;
        let lease = lease(number);
        let fence = HistoryIndex::of(&self.entries).grants[&lease].fence;
        let resource = resource.parse().unwrap();
        self.record(Event::Wrote(LedgerRow { row: self.rows, op, resource, version, lease, fence }))
    }

    pub(super) fn digests(&mut self, index: u64, said: &[&str]) -> &mut Self {
        for (node, digest) in (1..).zip(said) {
            self.record(Event::Digest { node, index, digest: (*digest).to_owned() });
        }
        self
    }

    pub(super) fn journal(&mut self, node: u64, digest: &str) -> &mut Self {
        self.record(Event::Journal { node, digest: digest.to_owned() })
    }

    pub(super) fn process(&mut self, node: u64, state: ProcessState) -> &mut Self {
        self.record(Event::Node { node, state })
    }

    pub(super) fn fault(&mut self, number: u32, phase: FaultPhase) -> &mut Self {
        self.record(Event::Fault { number, name: "story".to_owned(), phase, detail: String::new() })
    }

    pub(super) fn lagged(&mut self, ms: u64) -> &mut Self {
        self.record(Event::Lagged { by_us: ms * 1000 })
    }

    fn returned_intent(&mut self, intent: Intent) -> &mut Self {
        self.index += 1;
        self.record(Event::Told { revision: self.revision(self.index), events: Vec::new() });
        self.responded(self.index, Outcome::Stands { intent, replayed: false })
    }

    /// Adds a create request with `key` that returns operation `number`.
    pub(super) fn claimed(&mut self, key: &str, number: u32, state: OperationState) -> &mut Self {
        let claim =
            IntentRequest { key: key.to_owned(), run: RunId::from_bits(1), matter: "bill/1".to_owned() };
        self.operation(None, "story", Invocation::Claim(claim));
        self.returned_intent(intent(key, number, state))
    }

    pub(super) fn started(&mut self, number: u32, by: u32) -> &mut Self {
        let intent = intent("k1", number, OperationState::Running);
        let executor = Some((RunId::from_bits(by.into()), lease(by)));
        self.operation(None, "story", Invocation::Start { intent: intent.id, lease: lease(by) });
        self.returned_intent(Intent { executor, ..intent })
    }

    pub(super) fn finished(&mut self, number: u32, state: OperationState) -> &mut Self {
        let intent = intent("k1", number, state);
        self.operation(None, "story", Invocation::Finish { intent: intent.id, state });
        self.returned_intent(intent)
    }

    pub(super) fn final_intent(&mut self, key: &str, number: u32, state: OperationState) -> &mut Self {
        self.record(Event::Kept(intent(key, number, state)))
    }
}
