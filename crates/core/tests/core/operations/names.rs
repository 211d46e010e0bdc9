//! Slots, commands' keys and jobs' names: each has one owner, and outlasts every retention.
use super::{HOUR, Stage, WEEK_MS, deploy, operation, operation_refusal, operation_spec, with};
use crate::world::{entry, key};
use ringfence_core::{
    Actor, ArchiveLookup, ArchiveRecord, ClientRequest, JobRequest, NewJob, OperationRefusal,
    OperationRequest, PermanentKey, PermanentLookup, Refusal, Reply, Request, RequestKind, State, Success,
    level, limits,
};
use ringfence_protocol::{
    LeaseId, Mode, OperationState, RunId,
    api::{ClaimOutcome, CreateOperation, Ending},
    refusal::JobRefusal,
};
use serde_json::json;

const SLOT: &str = "once-refund";

/// A state machine and its journal of permanent keys.
struct Node {
    stage: Stage,
    disk: Vec<PermanentKey>,
}

fn alert() -> CreateOperation {
    with(deploy("a"), |spec| spec.business_key = "alert-7".parse().ok())
}

fn owned_by_planner() -> OperationRefusal {
    OperationRefusal::OtherOwner("orchestrator:planner".parse().unwrap())
}

impl Node {
    fn at_level(level: u32) -> Self {
        let mut node = Self { stage: Stage::new(), disk: Vec::new() };
        node.apply(Request::RaiseLevel(level)).unwrap();
        node
    }

    fn new() -> Self {
        Self::at_level(level::HANDOFF)
    }

    fn state(&self) -> &State {
        &self.stage.world.state
    }

    fn apply(&mut self, request: Request) -> Result<Success, Refusal> {
        let outcome = self.stage.world.apply(request);
        for record in outcome.permanent_keys {
            let ArchiveRecord::PermanentKey(record) = record else { panic!("{record:?}") };
            self.disk.push((*record).clone());
        }
        outcome.reply
    }

    fn lookup(&self, request: &ClientRequest) -> PermanentLookup {
        let keys = self.state().permanent_lookups_for(request);
        // Like a real index, this one lacks the newest records.
        let through = self.state().uncached_permanent_keys();
        let indexed = &self.disk[..usize::try_from(through).unwrap()];
        let newest = |key| indexed.iter().rfind(|record| record.lookup_keys().any(|own| own == key));
        PermanentLookup {
            found: keys.iter().filter_map(|key| newest(*key)).cloned().collect(),
            keys,
            through,
        }
    }

    fn send_with(&mut self, request: ClientRequest, permanent: PermanentLookup) -> Result<Success, Refusal> {
        let lookup = ArchiveLookup { permanent: Some(permanent), ..ArchiveLookup::default() };
        self.apply(Request::Client(ClientRequest { lookup: Some(Box::new(lookup)), ..request }))
    }

    fn send(&mut self, request: ClientRequest) -> Result<Success, Refusal> {
        match self.lookup(&request) {
            lookup if lookup.keys.is_empty() => self.apply(Request::Client(request)),
            lookup => self.send_with(request, lookup),
        }
    }

    fn claim_request(&mut self, actor: Actor, name: &str, spec: CreateOperation) -> ClientRequest {
        request(actor, Some(name), RequestKind::Operation(Box::new(self.stage.claiming(spec))))
    }

    fn claim(&mut self, actor: Actor, name: &str, spec: CreateOperation) -> Result<Success, Refusal> {
        let request = self.claim_request(actor, name, spec);
        self.send(request)
    }

    fn execute(&mut self, name: &str, spec: CreateOperation) {
        let run = Actor::Run(self.stage.run);
        let id = operation(self.claim(run, name, spec).unwrap()).id;
        self.stage.start(run, id).unwrap();
        self.stage.complete(run, id, Ending::Succeeded).unwrap();
    }

    fn cancel(&mut self, name: &str, spec: CreateOperation) {
        let operation = operation(self.claim(self.stage.planner, name, spec).unwrap()).id;
        let cancel = RequestKind::Operation(Box::new(OperationRequest::Cancel { operation }));
        self.send(request(self.stage.planner, None, cancel)).unwrap();
    }

    fn assign(&mut self, actor: Actor, redo: bool) -> Result<Reply, Refusal> {
        let new = NewJob {
            id: RunId::from_bits(self.stage.world.id()),
            reservation: LeaseId::from_bits(self.stage.world.id()),
            job: "ship".parse().unwrap(),
            write_set: vec![entry("orders/7", Mode::Exclusive)],
            pool: Default::default(),
            workers: Vec::new(),
            allow: None,
            expires_in_ms: 5000,
            wait_ms: 0,
            lifetime_ms: 20_000,
            max_attempts: None,
        };
        let create = RequestKind::Job(Box::new(JobRequest::CreateStrict { new, redo }));
        self.send(request(actor, None, create)).map(|done| done.reply)
    }

    fn advance(&mut self, ms: u64) {
        self.stage.world.log_ms += ms;
        self.apply(Request::Tick).unwrap();
        while self.state().next_deadline_ms().is_some_and(|at| at <= self.state().log_ms()) {
            self.apply(Request::Tick).unwrap();
        }
    }

    /// Lets the retention and then the retirement of every key pass.
    fn outlast_retirement(&mut self) {
        for ms in [25 * HOUR, 25 * HOUR, WEEK_MS, 1, limits::RETIRED_KEY_RETENTION_MS + 1] {
            self.advance(ms);
        }
        self.state().check_invariants().unwrap();
        self.stage.world.state = State::from_bytes(&self.state().to_bytes()).unwrap();
    }

    /// Leaves the present permanent keys only on disk.
    fn fill_cache(&mut self) {
        for number in 0..limits::cached_operations() {
            self.cancel(&format!("once-{number}"), deploy("b"));
            if number % 900 == 0 {
                self.advance(WEEK_MS);
            }
        }
        self.outlast_retirement();
    }
}

fn request(actor: Actor, name: Option<&str>, operation: RequestKind) -> ClientRequest {
    ClientRequest { actor, key: name.map(|name| key(name, 0)), operation, request_id: None, lookup: None }
}

#[test]
fn names_outlast_their_retirement_on_disk_and_other_keys_do_not() {
    let mut node = Node::new();
    let (planner, other) = (node.stage.planner, node.stage.other);
    let command =
        || operation_spec(&json!({"resource": "release/us", "action": "run", "command": {"$exec": {}}}));
    node.execute(SLOT, alert());
    node.execute("nightly", command());
    node.execute("ordinary", deploy("a"));
    node.assign(planner, false).unwrap();
    node.outlast_retirement();
    assert_eq!(node.disk.len(), 3);

    node.fill_cache();
    assert_eq!(node.state().uncached_permanent_keys(), 3);
    let retired =
        |is_same_command| OperationRefusal::NameRetired { state: OperationState::Succeeded, is_same_command };
    assert_eq!(operation_refusal(node.claim(planner, SLOT, alert())), retired(true));
    assert_eq!(operation_refusal(node.claim(planner, SLOT, deploy("b"))), retired(false));
    assert_eq!(operation_refusal(node.claim(planner, "nightly", command())), retired(true));
    assert_eq!(
        operation_refusal(node.claim(other, "once-same-alert", alert())),
        OperationRefusal::KeyRetired
    );
    assert_eq!(operation_refusal(node.claim(other, SLOT, deploy("a"))), owned_by_planner());
    assert!(matches!(node.assign(planner, false), Err(Refusal::Job(_, JobRefusal::Retired))));
    assert_eq!(operation_refusal(node.assign(other, false)), owned_by_planner());

    // A search that is missing or incomplete must not make a name look new.
    let retry = node.claim_request(planner, SLOT, alert());
    let complete = PermanentLookup { found: Vec::new(), ..node.lookup(&retry) };
    for lookup in [PermanentLookup::default(), PermanentLookup { through: 2, ..complete }] {
        assert_eq!(
            operation_refusal(node.send_with(retry.clone(), lookup)),
            OperationRefusal::LookupOutdated
        );
    }

    node.claim(planner, "ordinary", deploy("a")).unwrap();
    node.claim(planner, "once-new", deploy("a")).unwrap();
    node.assign(planner, true).unwrap();
}

#[test]
fn another_principal_cannot_use_a_name_unless_a_business_key_shares_it() {
    let mut node = Node::new();
    let (planner, other) = (node.stage.planner, node.stage.other);
    node.claim(planner, SLOT, deploy("a")).unwrap();
    node.assign(planner, false).unwrap();
    assert_eq!(operation_refusal(node.claim(other, SLOT, deploy("a"))), owned_by_planner());
    assert_eq!(operation_refusal(node.claim(other, SLOT, alert())), owned_by_planner());
    assert_eq!(operation_refusal(node.assign(other, false)), owned_by_planner());

    // The business key is free after a cancellation, and then leads to the second operation.
    node.cancel("once-alert", alert());
    assert_eq!(
        operation(node.claim(other, "once-alert", alert()).unwrap()).outcome,
        Some(ClaimOutcome::Created)
    );
    let third = node.stage.world.token("default", "orchestrator", "third");
    assert_eq!(
        operation(node.claim(third, "once-alert", alert()).unwrap()).outcome,
        Some(ClaimOutcome::Reused)
    );

    // Ordinary keys and other tenants have no common names.
    node.claim(planner, "ordinary", deploy("a")).unwrap();
    node.claim(other, "ordinary", deploy("a")).unwrap();
    let stranger = node.stage.world.token("acme", "orchestrator", "other");
    node.claim(stranger, SLOT, deploy("a")).unwrap();
}

#[test]
fn names_from_the_previous_level_keep_their_principals_and_become_permanent() {
    let mut node = Node::at_level(level::QUEUE);
    let (planner, other) = (node.stage.planner, node.stage.other);
    node.execute("once-retired", deploy("a"));
    node.advance(WEEK_MS);
    for actor in [planner, other] {
        node.claim(actor, SLOT, deploy("a")).unwrap();
    }
    node.apply(Request::RaiseLevel(level::HANDOFF)).unwrap();

    for actor in [planner, other] {
        assert!(node.claim(actor, SLOT, deploy("a")).unwrap().replayed);
    }
    let third = node.stage.world.token("default", "orchestrator", "third");
    assert!(matches!(
        operation_refusal(node.claim(third, SLOT, deploy("a"))),
        OperationRefusal::OtherOwner(_)
    ));

    node.cancel("later", deploy("a"));
    node.outlast_retirement();
    assert_eq!(
        operation_refusal(node.claim(planner, "once-retired", deploy("a"))),
        OperationRefusal::KeyRetired
    );
    assert_eq!(node.disk.len(), 1, "an ordinary key from after the upgrade is not kept");
}

#[test]
fn a_restart_moves_fences_past_any_that_an_older_copy_has_issued() {
    let mut node = Node::new();
    let copy = node.state().clone();
    node.apply(Request::AdvanceFences).unwrap();
    let issued = node.state().stats().last_fence;

    // Two restarts within one millisecond still move on.
    node.apply(Request::AdvanceFences).unwrap();
    assert!(node.state().stats().last_fence > issued);

    (node.stage.world.state, node.stage.world.wall_ms) = (copy, node.stage.world.wall_ms + 1);
    node.apply(Request::AdvanceFences).unwrap();
    assert!(node.state().stats().last_fence > issued + 1000);
    assert_eq!(node.state().stats().fence_skips, 0);
}
