//! Operations in a history.
use super::{
    pair::{Pair, UNKNOWN_ID},
    seen,
    steps::{By, How},
};
use crate::{
    model::{Claim, Made},
    operations::here,
    world::key,
};
use ringfence_core::{OperationRequest, RequestKind};
use ringfence_protocol::{
    ApprovalId, Fingerprint, LeaseId, OperationId, OperationState,
    api::{CompleteOperation, CreateOperation, DoubtOperation, Ending, Json, ResolveOperation},
};
use serde_json::json;

const RESOURCES: [&str; 4] = ["a/b", "a/b/c", "a/x", "z/z"];

pub(crate) fn fingerprint(number: usize) -> Fingerprint {
    format!("sha256:{number:064x}").parse().unwrap()
}

impl Pair {
    pub(super) fn claim(
        &mut self,
        by: By,
        run: usize,
        name: u8,
        (place, meaning): (usize, u8),
        lease: Option<usize>,
    ) {
        let run = self.run(run);
        let (who, actor) = self.by(by, run);
        let lease = lease.map(|lease| self.lease(lease));
        let id = self.world.id();
        let command = Some(Json::from(&json!({"meaning": meaning})));
        let mut request =
            CreateOperation::new(RESOURCES[place].parse().unwrap(), "deploy".parse().unwrap(), command);
        request.lease = lease.map(LeaseId::from_bits);
        let request = OperationRequest::Claim {
            id: OperationId::from_bits(id),
            approval: ApprovalId::from_bits(id),
            fingerprint: fingerprint(place * 2 + usize::from(meaning)),
            spec: Box::new(request),
        };
        let request_key = Some(key(&format!("op-{name}"), 0));
        let outcome = self.ask(actor, request_key, RequestKind::Operation(Box::new(request)));
        let claim = Claim { id, key: name, meaning: (RESOURCES[place], meaning), lease };
        let expected = self.model.claim(who, claim);
        self.compare_work(outcome, expected);
    }

    /// Selects an operation, newest first. The last index selects a nonexistent one.
    fn work(&self, number: usize) -> (u128, u128) {
        let known = self.model.works.len();
        if number == 5 || known == 0 {
            return (UNKNOWN_ID, UNKNOWN_ID);
        }
        let work = &self.model.works[known - 1 - number % known];
        let of_owner = self.model.runs.iter().rev().find(|run| run.owner == work.owner && run.over.is_none());
        (work.id, work.executor.map_or_else(|| of_owner.map_or(UNKNOWN_ID, |run| run.id), |(run, _)| run))
    }

    /// Starts an operation, usually under a lease that permits it.
    pub(super) fn start(&mut self, by: By, work: usize, lease: usize) {
        let (id, run) = self.work(work);
        let lease = self.lease(lease);
        let run = self.model.leases.iter().find(|other| other.id == lease).map_or(run, |lease| lease.run);
        let (who, actor) = self.by(by, run);
        let request = OperationRequest::Start {
            operation: OperationId::from_bits(id),
            lease: Some(LeaseId::from_bits(lease)),
        };
        let outcome = self.ask(actor, None, RequestKind::Operation(Box::new(request)));
        let expected = self.model.start(who, id, lease);
        self.compare_work(outcome, expected);
    }

    pub(super) fn finish(&mut self, by: By, work: usize, how: How) {
        let (id, run) = self.work(work);
        let (who, actor) = self.by(by, run);
        let operation = OperationId::from_bits(id);
        let complete = |state| {
            let ending = Box::new(CompleteOperation { state, result: None });
            OperationRequest::Complete { operation, ending }
        };
        let evidence = Json::from(&json!("seen at the target"));
        let found = self.world.state.read_operation(&self.anybody(id), operation);
        let found = found.is_ok_and(|found| here(Ok(found)).evidence.is_some());
        let (request, expected): (OperationRequest, Made) = match how {
            How::Succeeded => {
                (complete(Ending::Succeeded), self.model.say(who, id, OperationState::Succeeded))
            }
            How::Failed => (complete(Ending::Failed), self.model.say(who, id, OperationState::Failed)),
            How::Canceled => (OperationRequest::Cancel { operation }, self.model.call_off(who, id)),
            How::Unknown => (
                OperationRequest::Doubt { operation, doubt: DoubtOperation::default() },
                self.model.say(who, id, OperationState::Unknown),
            ),
            How::Resolved => {
                let resolution = ResolveOperation { state: Ending::Succeeded, result: None, evidence };
                let expected = self.model.resolve(who, id, found);
                (OperationRequest::Resolve { operation, resolution: Box::new(resolution) }, expected)
            }
        };
        let outcome = self.ask(actor, None, RequestKind::Operation(Box::new(request)));
        self.compare_work(outcome, expected);
    }

    fn compare_work(&mut self, outcome: ringfence_core::Outcome, expected: Made) {
        let seen = outcome.reply.map(|done| seen::operation(&done.reply)).map_err(|no| seen::refusal(&no));
        assert_eq!(seen, expected);
        self.hear(&outcome.events);
    }
}
