//! Helpers for the tests of long waits, pools and extensions.
use super::*;
use ringfence_core::{
    JobRequest, LeaseAttributes, NewJob, Pool, Presence, PresenceReport, ReporterId, Takeover, level,
};

pub(super) const DAY: u64 = 24 * HOUR;
pub(super) const STAGING: &[&str] = &["staging/a", "staging/b", "staging/c"];
pub(super) const CONNECTED: Option<Presence> = Some(Presence { is_connected: true, is_batched: true });

pub(super) fn current_stage(runs: usize) -> Stage {
    stage_at(level::supported(), runs)
}

pub(super) fn stage_at(level: u32, runs: usize) -> Stage {
    let mut stage = stage(runs);
    stage.world.apply(Request::RaiseLevel(level));
    stage
}

pub(super) fn chosen(lease: &Lease) -> &str {
    lease.chosen.as_ref().unwrap().as_str()
}

/// The process of a node, which numbers its reports.
pub(super) struct Node {
    id: u64,
    pub(super) sequence: u64,
}

impl Node {
    pub(super) const fn new(id: u64) -> Self {
        Self { id, sequence: 0 }
    }

    pub(super) fn next_report(&mut self, changes: &[(LeaseId, Option<Presence>)]) -> PresenceReport {
        self.sequence += 1;
        let (reporter, sequence) = (ReporterId(self.id), self.sequence);
        PresenceReport { reporter, sequence, is_complete: sequence == 1, changes: changes.to_vec() }
    }

    pub(super) fn report(
        &mut self,
        stage: &mut Stage,
        changes: &[(LeaseId, Option<Presence>)],
    ) -> Vec<Event> {
        let outcome = stage.world.apply(Request::Presence(self.next_report(changes)));
        outcome.reply.unwrap();
        outcome.events
    }

    /// Lets time pass while this node reports no change.
    pub(super) fn idle(&mut self, stage: &mut Stage, ms: u64) -> Vec<Event> {
        let (until, mut events) = (stage.world.log_ms + ms, Vec::new());
        while stage.world.log_ms < until {
            stage.world.log_ms = until.min(stage.world.log_ms + 500);
            events.extend(self.report(stage, &[]));
        }
        events
    }
}

impl Stage {
    pub(super) fn pool_request(
        &mut self,
        fixed: &[WriteSetEntry],
        pool: &[WriteSetEntry],
        wait_ms: u64,
    ) -> RequestKind {
        self.request_with(fixed, pool.to_vec().into(), wait_ms)
    }

    pub(super) fn request_with(&mut self, fixed: &[WriteSetEntry], pool: Pool, wait_ms: u64) -> RequestKind {
        RequestKind::Acquire {
            id: LeaseId::from_bits(self.world.id()),
            run: None,
            write_set: fixed.to_vec(),
            terms: terms(HOUR, wait_ms),
            attributes: LeaseAttributes { pool, ..LeaseAttributes::default() },
            break_glass: None,
        }
    }

    pub(super) fn any_of(
        &mut self,
        run: usize,
        fixed: &[&str],
        pool: &[&str],
        wait_ms: u64,
    ) -> Result<Success, Refusal> {
        let request = self.pool_request(&exclusive(fixed), &exclusive(pool), wait_ms);
        let reply = self.world.ask(Actor::Run(self.runs[run]), None, request).reply;
        self.world.state.check_invariants().unwrap();
        reply
    }

    /// Returns an assignment with the API's default durations.
    pub(super) fn new_job(&mut self, name: &str, fixed: &[&str], pool: &[&str], wait_ms: u64) -> NewJob {
        NewJob {
            id: RunId::from_bits(self.world.id()),
            reservation: LeaseId::from_bits(self.world.id()),
            job: name.parse().unwrap(),
            write_set: exclusive(fixed),
            pool: exclusive(pool).into(),
            workers: vec!["worker".into()],
            allow: None,
            expires_in_ms: 600_000,
            wait_ms,
            lifetime_ms: DAY,
            max_attempts: None,
        }
    }

    pub(super) fn job_request(&mut self, actor: Actor, request: JobRequest) -> Result<Success, Refusal> {
        self.world.ask(actor, None, RequestKind::Job(Box::new(request))).reply
    }

    pub(super) fn assign_strict(&mut self, new: &NewJob) -> Result<Success, Refusal> {
        self.job_request(self.planner, JobRequest::CreateStrict { new: new.clone(), redo: false })
    }

    pub(super) fn take_strict(&mut self, job_id: RunId, ttl_ms: u64) -> Lease {
        let [lease, reservation] = [(); 2].map(|()| LeaseId::from_bits(self.world.id()));
        let run = RunId::from_bits(self.world.id());
        let takeover = Takeover { job_id, run, lease, reservation, terms: Terms::ttl(ttl_ms) };
        held(self.job_request(self.planner, JobRequest::TakeStrict(takeover, None)).unwrap())
    }

    pub(super) fn put_rule(&mut self, version: u64, rule: &serde_json::Value) {
        let policies = Box::new(serde_json::from_value(serde_json::json!({"rules": [rule]})).unwrap());
        let request = ringfence_core::OperationRequest::PutPolicies { expected: version, policies };
        self.world.ask(self.admin, None, RequestKind::Operation(Box::new(request))).reply.unwrap();
    }

    pub(super) fn run_expires_in_ms(&self, run: RunId) -> u64 {
        let reader = self.world.state.subject(&self.planner).unwrap();
        self.world.state.read_run(&reader, run, self.now()).unwrap().expires_in_ms
    }
}
