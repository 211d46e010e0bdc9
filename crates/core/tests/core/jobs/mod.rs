//! Strict jobs, with a worker and a node that the tests stand in for.
use crate::world::{World, entry, key};
use ringfence_core::{
    Actor, ArchiveRecord, ArchivedJob, AssignmentRequest, LookupKey, NewAssignment, Refusal, Reply, Request,
    RequestKind, Takeover, Terms, level, limits,
};
use ringfence_protocol::{
    LeaseId, Mode, RunId,
    api::{AssignedJob, AttentionCause, HistoryEntry, HistoryOutcome, HistoryUpdate},
    refusal::{AssignmentRefusal, HistoryRefusal},
};
use serde_json::{Value, from_value, json};

const DAY_MS: u64 = 86_400_000;

struct Job {
    world: World,
    planner: Actor,
    id: RunId,
    worker: RunId,
    sequence: u64,
    disk: Vec<ArchivedJob>,
}

type Outcome<T> = Result<T, AssignmentRefusal>;

macro_rules! assert_refused {
    ($result:expr, $variant:ident) => {
        let result = $result;
        assert!(
            matches!(result, Err(AssignmentRefusal::History(HistoryRefusal::$variant { .. }))),
            "{result:?}"
        );
    };
}

mod archive;
mod history;
mod recovery;

fn begin(step: &str, argument: u8, undoes: Option<&str>) -> Value {
    json!({"begin": {"step": step, "arguments": format!("sha256:{argument:064}"), "undoes": undoes}})
}

impl Job {
    fn taken() -> Self {
        Self::at_level(level::JOBS)
    }

    fn at_level(level: u32) -> Self {
        let mut world = World::young();
        world.apply(Request::RaiseLevel(level));
        let (planner, none) = (world.token("default", "orchestrator", "planner"), RunId::from_bits(0));
        let mut job = Self { world, planner, id: none, worker: none, sequence: 0, disk: Vec::new() };
        job.assign(false).unwrap();
        job.retry();
        job
    }

    fn tick(&mut self, ms: u64) {
        for record in self.world.tick(ms).archived {
            let ArchiveRecord::Job(part) = record else { panic!("{record:?}") };
            self.disk.push(*part);
        }
        self.world.state.check_invariants().unwrap();
    }

    fn view(&self) -> AssignedJob {
        self.world.state.read_job(&self.world.state.subject(&self.planner).unwrap(), self.id).unwrap()
    }

    fn cause(&self) -> Option<AttentionCause> {
        self.view().attention.map(|attention| attention.cause)
    }

    fn resolve(&mut self, step: &str, outcome: &str) -> Outcome<()> {
        let resolution =
            from_value(json!({"step": step, "outcome": outcome, "evidence": "checked"})).unwrap();
        self.ask(self.planner, AssignmentRequest::Resolve(self.id, resolution)).map(drop)
    }

    fn pause(&mut self) -> Outcome<()> {
        self.ask(Actor::Run(self.worker), AssignmentRequest::Pause(self.id)).map(drop)
    }

    fn ask(&mut self, actor: Actor, request: AssignmentRequest) -> Outcome<Reply> {
        let key =
            matches!(request, AssignmentRequest::Resolve(..)).then(|| key(&self.world.id().to_string(), 0));
        match self.world.ask(actor, key, RequestKind::Assignment(Box::new(request.clone()))).reply {
            Err(Refusal::Assignment(_, AssignmentRefusal::Archived(job, numbers))) => {
                // Each part arrives twice, as from two nodes.
                for number in numbers.flat_map(|number| [number; 2]) {
                    let bytes = self.disk[usize::try_from(number).unwrap() - 1].bytes.clone();
                    self.ask(actor, AssignmentRequest::Load { job: LookupKey(job), number, bytes })?;
                }
                self.ask(actor, request)
            }
            Err(Refusal::Assignment(_, refusal)) => Err(refusal),
            reply => Ok(reply.unwrap().reply),
        }
    }

    fn request(&mut self) -> NewAssignment {
        NewAssignment {
            id: RunId::from_bits(self.world.id()),
            reservation: LeaseId::from_bits(self.world.id()),
            job: "ship".parse().unwrap(),
            write_set: vec![entry("orders/7", Mode::Exclusive)],
            workers: Vec::new(),
            allow: None,
            expires_in_ms: 5000,
            wait_ms: 0,
            lifetime_ms: 20_000,
        }
    }

    fn assign(&mut self, redo: bool) -> Outcome<()> {
        let request = AssignmentRequest::CreateStrict { new: self.request(), redo };
        let Reply::Run(run) = self.ask(self.planner, request)? else { panic!("no run") };
        self.id = run.id;
        Ok(())
    }

    fn take(&mut self, queue_attempt: Option<u64>) -> Outcome<()> {
        let [lease, reservation] = [(); 2].map(|()| LeaseId::from_bits(self.world.id()));
        let run = RunId::from_bits(self.world.id());
        let takeover = Takeover { assignment: self.id, run, lease, reservation, terms: Terms::ttl(1000) };
        self.ask(self.planner, AssignmentRequest::TakeStrict(takeover, queue_attempt))
            .map(|_| self.worker = run)
    }

    /// The next worker finds the history in a snapshot.
    fn retry(&mut self) {
        self.world.tick(1000);
        self.world.state = ringfence_core::State::from_bytes(&self.world.state.to_bytes()).unwrap();
        self.take(Some(2)).unwrap();
    }

    fn record(&mut self, event: &Value) -> Outcome<HistoryUpdate> {
        self.sequence += 1;
        let update = from_value(json!({"sequence": self.sequence, "event": event})).unwrap();
        let Reply::History(update) =
            self.ask(Actor::Run(self.worker), AssignmentRequest::Update(self.id, update))?
        else {
            panic!("no update")
        };
        Ok(*update)
    }

    /// Records an event twice, as after a lost response.
    fn event(&mut self, event: &Value) -> Outcome<HistoryUpdate> {
        let first = self.record(event);
        self.sequence -= 1;
        assert_eq!(self.record(event), first);
        first
    }

    fn send(&mut self, step: &str, host: &str) -> Outcome<HistoryEntry> {
        Ok(self
            .event(&json!({"send": {"step": step, "target": format!("POST http://{host}/")}}))?
            .entry
            .unwrap())
    }

    fn report(&mut self, entry: &HistoryEntry, kind: &str) {
        self.event(&json!({"report": [{"number": entry.number, "sends": entry.sends, "kind": kind}]}))
            .unwrap();
    }

    /// Runs a step whose write gets this evidence. Its function returns a result unless the write is rejected.
    fn step(&mut self, step: &str, undoes: Option<&str>, kind: Option<&str>) -> HistoryEntry {
        assert_eq!(self.event(&begin(step, 0, undoes)).unwrap().result, None);
        let entry = self.send(step, "shop").unwrap();
        kind.into_iter().for_each(|kind| self.report(&entry, kind));
        let result = kind.is_none_or(|kind| kind == "done").then_some("41");
        self.event(&json!({"end": {"step": step, "result": result}})).unwrap().entry.unwrap()
    }

    fn finish(&mut self) -> Outcome<()> {
        self.ask(Actor::Run(self.worker), AssignmentRequest::Finish(self.id)).map(drop)
    }
}
