//! Operations that have left the cache: decisions use the lookup in the command, and never guess without one.
use super::{HOUR, Stage, WEEK_MS, approval, deploy, operation, operation_refusal, with};
use crate::world::key;
use ringfence_core::{
    Actor, ArchiveEntry, ArchiveLookup, ClientRequest, ExpiredEntries, OperationRefusal, OperationReply,
    OperationRequest, Refusal, Reply, Request, RequestKind, Restore, State, Success, limits,
};
use ringfence_protocol::{
    OperationId, Timestamp,
    api::{ApprovalState, CompleteOperation, CreateOperation, Ending, Operation},
    id::Incarnation,
};
use serde_json::json;

/// A state machine and its archive.
struct Node {
    stage: Stage,
    disk: Vec<ArchiveEntry>,
}

fn request(actor: Actor, name: &str, request: OperationRequest) -> ClientRequest {
    ClientRequest {
        actor,
        key: Some(key(name, 0)),
        operation: RequestKind::Operation(Box::new(request)),
        request_id: None,
        lookup: None,
    }
}

fn payment() -> CreateOperation {
    with(deploy("a"), |spec| spec.business_key = "invoice-7".parse().ok())
}

fn complete(operation: OperationId) -> OperationRequest {
    OperationRequest::Complete {
        operation,
        ending: Box::new(CompleteOperation { state: Ending::Succeeded, result: None }),
    }
}

fn location(result: Result<Success, Refusal>) -> (OperationId, u64) {
    let Ok(Success { reply: Reply::Operation(reply), .. }) = result else { panic!("{result:?}") };
    let OperationReply::Archived(archived) = *reply else { panic!("{reply:?}") };
    (archived.operation, archived.number)
}

impl Node {
    /// Makes a payment with the key `pay`, and pushes it out of the cache.
    fn with_payment(is_gated: bool) -> (Self, Operation) {
        let mut stage = Stage::new();
        stage.put(0, &json!({"rules": [{"scope": "release/**", "approval": if is_gated { "per_operation" } else { "none" }}]})).unwrap();
        let run = Actor::Run(stage.run);
        let paid = stage.claim(run, "pay", payment()).unwrap();
        if is_gated {
            stage.approve(stage.approver, &paid).unwrap();
        }
        stage.start(run, paid.id).unwrap();
        stage.ask(run, Some("done"), complete(paid.id)).unwrap();
        let mut node = Self { stage, disk: Vec::new() };
        while node.state().uncached_numbers().is_empty() {
            node.finish_one();
        }
        (node, paid)
    }

    fn state(&self) -> &State {
        &self.stage.world.state
    }

    fn finish_one(&mut self) {
        let name = self.stage.world.id();
        let operation = operation(self.claim(&format!("claim-{name}"), deploy("b")).unwrap()).id;
        self.send(request(
            self.stage.planner,
            &format!("cancel-{name}"),
            OperationRequest::Cancel { operation },
        ))
        .unwrap();
    }

    fn apply(&mut self, request: Request) -> Result<Success, Refusal> {
        let outcome = self.stage.world.apply(request);
        self.disk.extend(
            outcome
                .archived
                .iter()
                .map(|archived| crate::archived_operation(archived).entry.as_deref().unwrap().clone()),
        );
        outcome.reply
    }

    fn lookup(&self, request: &ClientRequest) -> ArchiveLookup {
        let keys = self.state().lookups_for(request);
        // Like a real index, this one lacks the newest entries.
        let indexed = &self.disk[..self.disk.len().min(self.state().uncached_numbers().end as usize + 10)];
        let found = keys
            .iter()
            .filter_map(|key| indexed.iter().rfind(|entry| entry.lookup_keys().any(|own| own == *key)));
        ArchiveLookup {
            found: found.cloned().collect(),
            keys,
            through: indexed.len() as u64,
            permanent: None,
        }
    }

    fn send(&mut self, request: ClientRequest) -> Result<Success, Refusal> {
        let attempt = |node: &mut Self| {
            node.apply(Request::Client(ClientRequest {
                lookup: Some(Box::new(node.lookup(&request))),
                ..request.clone()
            }))
        };
        match attempt(self) {
            Err(refusal) if refusal == OperationRefusal::LookupOutdated.into() => {
                let lookup = Box::new(self.lookup(&request));
                self.apply(Request::Client(ClientRequest { lookup: Some(lookup), ..request }))
            }
            result => result,
        }
    }

    fn claim(&mut self, name: &str, spec: CreateOperation) -> Result<Success, Refusal> {
        let claim = self.stage.claiming(spec);
        self.send(request(self.stage.planner, name, claim))
    }

    /// Advances time, and applies entries until nothing is due.
    fn advance(&mut self, ms: u64) {
        self.stage.world.log_ms += ms;
        self.apply(Request::Tick).unwrap();
        while self.state().next_deadline_ms().is_some_and(|at| at <= self.state().log_ms()) {
            self.apply(Request::Tick).unwrap();
        }
        self.state().check_invariants().unwrap();
    }

    fn expire_payment(&mut self) {
        self.apply(Request::ExpireArchived(ExpiredEntries::of(&self.disk[..1]).unwrap())).unwrap();
    }

    fn retain(&mut self, days: u16) {
        let policies = serde_json::from_value(json!({"operation_retention_days": days})).unwrap();
        self.stage
            .ask(self.stage.admin, None, OperationRequest::PutPolicies { expected: 1, policies })
            .unwrap();
    }
}

#[test]
fn keys_keep_their_meaning_and_the_state_stops_growing() {
    let (mut node, paid) = Node::with_payment(false);
    let size = node.state().to_bytes().len();
    (0..1000).for_each(|_| node.finish_one());
    assert!(node.state().to_bytes().len() < size + size / 100);
    assert!(node.state().stats().request_records <= limits::MAX_RECENT_OPERATIONS + 1);
    node.stage.world.state = State::from_bytes(&node.state().to_bytes()).unwrap();

    assert_eq!(location(node.claim("pay", payment())), (paid.id, 1));
    assert_eq!(location(node.claim("another key", payment())), (paid.id, 1));
    assert!(matches!(
        operation_refusal(node.claim("pay", deploy("b"))),
        OperationRefusal::OtherMeaning { .. }
    ));
    let done = request(node.stage.planner, "done", complete(paid.id));
    assert_eq!(location(node.send(done.clone())), (paid.id, 1));
    assert_eq!(
        node.send(ClientRequest { key: Some(key("done", 1)), ..done }),
        Err(Refusal::FingerprintConflict)
    );
    assert_eq!(node.claim("done", deploy("b")), Err(Refusal::FingerprintConflict));
    node.claim("undo", with(deploy("b"), |spec| spec.undoes = Some(paid.id))).unwrap();
    node.advance(24 * HOUR);
    node.claim("done", deploy("b")).unwrap();
}

#[test]
fn a_missing_or_outdated_lookup_never_creates_a_duplicate() {
    let (mut node, _) = Node::with_payment(false);
    node.advance(0);
    let retry = request(node.stage.planner, "pay", node.stage.claiming(deploy("a")));
    let (keys, before) = (node.state().lookups_for(&retry), node.state().clone());
    let end = before.uncached_numbers().end;
    for lookup in [
        None,
        Some(ArchiveLookup { keys, through: end - 2, ..ArchiveLookup::default() }),
        Some(ArchiveLookup {
            keys: vec![OperationId::from_bits(0).into()],
            through: end,
            ..ArchiveLookup::default()
        }),
    ] {
        let command = lookup.map_or(Request::Client(retry.clone()), |lookup| {
            Request::Client(ClientRequest { lookup: Some(Box::new(lookup)), ..retry.clone() })
        });
        assert_eq!(operation_refusal(node.apply(command)), OperationRefusal::LookupOutdated);
    }
    node.send(retry).unwrap();
    assert!(*node.state() == before);
}

#[test]
fn a_longer_tenant_retention_delays_expiry_and_keys_are_then_retired() {
    let (mut node, paid) = Node::with_payment(false);
    node.retain(14);
    node.advance(2 * WEEK_MS - 1);
    node.expire_payment();
    assert_eq!(location(node.claim("pay", payment())), (paid.id, 1));
    node.advance(1);
    node.expire_payment();
    assert_eq!(node.state().evicted_operations(), 1);
    for name in ["pay", "another key"] {
        assert_eq!(operation_refusal(node.claim(name, payment())), OperationRefusal::KeyRetired);
    }
}

#[test]
fn a_shorter_tenant_retention_hides_operations_that_are_still_on_disk() {
    let (mut node, _) = Node::with_payment(false);
    let stranger = node.stage.world.token("elsewhere", "orchestrator", "a");
    let claim = request(stranger, "theirs", node.stage.claiming(deploy("a")));
    let theirs = operation(node.send(claim.clone()).unwrap()).id;
    node.send(request(stranger, "cancel", OperationRequest::Cancel { operation: theirs })).unwrap();
    node.retain(1);
    node.advance(24 * HOUR);
    node.expire_payment();
    assert_eq!(node.state().evicted_operations(), 0);
    assert_eq!(operation_refusal(node.claim("pay", payment())), OperationRefusal::KeyRetired);
    assert_eq!(location(node.send(claim)).0, theirs);
}

#[test]
fn a_restore_renumbers_the_retained_operations() {
    let (mut node, _) = Node::with_payment(false);
    node.advance(WEEK_MS - 1);
    let kept = operation(node.claim("kept", deploy("c")).unwrap()).id;
    node.send(request(node.stage.planner, "cancel", OperationRequest::Cancel { operation: kept })).unwrap();
    node.advance(1);
    node.apply(Request::ExpireArchived(ExpiredEntries::of(&node.disk).unwrap())).unwrap();
    node.disk.clear();
    let wall = Timestamp::from_unix_ms(node.stage.world.wall_ms + 1000);
    let restore = Restore {
        incarnation: Incarnation::from_bits(2),
        wall,
        taken: wall,
        fence_above: 0,
        keep_tokens: true,
    };
    (0..1100).for_each(|_| node.finish_one());
    assert!(location(node.claim("kept", deploy("c"))).1 > 1);
    node.stage.world.state = node.state().clone().restored(&restore).unwrap();
    while node.state().uncached_numbers().is_empty() {
        node.finish_one();
    }
    assert_eq!(location(node.claim("kept", deploy("c"))), (kept, 1));
}

#[test]
fn an_approval_leaves_memory_with_its_operation_and_stays_final() {
    let (mut node, paid) = Node::with_payment(true);
    let again = OperationRequest::Approve {
        approval: paid.approval.unwrap(),
        fingerprint: paid.fingerprint,
        valid_for_ms: 1000,
    };
    assert_eq!(
        approval(node.send(request(node.stage.approver, "again", again)).unwrap()).state,
        ApprovalState::Consumed
    );
    let (_, used, _) =
        node.state().table_usage().into_iter().find(|(name, ..)| *name == "approvals").unwrap();
    assert_eq!(used as usize, limits::MAX_CACHED_APPROVALS + limits::MAX_RECENT_OPERATIONS);
}

#[test]
fn operations_archived_below_the_level_keep_their_summaries() {
    let mut world = crate::world::World::young();
    world.apply(Request::RaiseLevel(ringfence_core::level::JOURNAL)).reply.unwrap();
    let mut stage = Stage::in_world(world);
    let old = super::archive::deployed(&mut stage, "old").id;
    super::archive::push_out(&mut stage);
    assert_eq!(stage.world.state.to_bytes()[0], 15);
    stage.world.apply(Request::RaiseLevel(ringfence_core::level::ARCHIVE)).reply.unwrap();
    let mut node = Node { stage, disk: Vec::new() };
    while node.state().uncached_numbers().is_empty() {
        node.finish_one();
    }
    assert_eq!(node.state().uncached_numbers().start, 2);
    assert_eq!(location(node.claim("old", deploy("a"))), (old, 1));
    node.advance(WEEK_MS);
    assert_eq!(operation_refusal(node.claim("old", deploy("a"))), OperationRefusal::KeyRetired);
}
