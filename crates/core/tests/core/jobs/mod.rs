//! Jobs, with a worker and a node that the tests stand in for.
use crate::world::{World, entry, key};
use ringfence_core::{
    Actor, ArchiveLookup, ArchiveRecord, ArchivedJob, ClientRequest, ExpiredEntries, JobRequest, LookupKey,
    NewJob, Refusal, Reply, Request, RequestKey, RequestKind, Takeover, Terms, level, limits,
};
use ringfence_protocol::{
    LeaseId, Mode, RunId,
    api::{AttentionCause, HistoryEntry, HistoryOutcome, HistoryUpdate, JobDetails},
    refusal::{HistoryRefusal, JobRefusal},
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
    terms: Terms,
}

type Outcome<T> = Result<T, JobRefusal>;

macro_rules! assert_refused {
    ($result:expr, $variant:ident) => {
        let result = $result;
        assert!(matches!(result, Err(JobRefusal::History(HistoryRefusal::$variant { .. }))), "{result:?}");
    };
}

mod archive;
mod attempts;
mod continuation;
mod history;
mod identity;
mod progress;
mod recovery;
mod scopes;
mod stopping;
mod stuck;
mod workers;

fn begin(step: &str, argument: u8, undoes: Option<&str>) -> Value {
    json!({"begin": {"step": step, "arguments": format!("sha256:{argument:064}"), "undoes": undoes}})
}

impl Job {
    fn taken() -> Self {
        Self::at_level(level::JOB_IDENTITY)
    }

    fn at_level(level: u32) -> Self {
        let mut world = World::young();
        world.apply(Request::RaiseLevel(level));
        let (planner, none) = (world.token("default", "orchestrator", "planner"), RunId::from_bits(0));
        let mut job = Self {
            world,
            planner,
            id: none,
            worker: none,
            sequence: 0,
            disk: Vec::new(),
            terms: Terms::ttl(1000),
        };
        job.assign(false).unwrap();
        job.retry();
        job
    }

    fn tick(&mut self, ms: u64) {
        for record in self.world.tick(ms).archived {
            let ArchiveRecord::Job(part) = record else { panic!("{record:?}") };
            self.disk.push(*part);
        }
        self.expire();
        self.world.state.check_invariants().unwrap();
    }

    fn lookup(&self, keys: Vec<LookupKey>) -> ArchiveLookup {
        let newest =
            |key: &LookupKey| self.disk.iter().rfind(|part| part.entry.lookup_keys().any(|own| own == *key));
        let found = keys.iter().filter_map(newest).map(|part| (*part.entry).clone()).collect();
        ArchiveLookup { keys, through: self.disk.len() as u64, found, permanent: None }
    }

    /// Expires the records that are only on disk, as the leader does.
    fn expire(&mut self) {
        let state = &self.world.state;
        let entries = state
            .uncached_numbers()
            .map(|number| (*self.disk[usize::try_from(number).unwrap() - 1].entry).clone());
        let due = Vec::from_iter(entries.take_while(|entry| entry.ended_ms < state.archive_cutoff_ms()));
        if let Some(expired) = ExpiredEntries::of(&due) {
            self.world.apply(Request::ExpireArchived(expired)).reply.unwrap();
        }
    }

    fn view(&self) -> JobDetails {
        self.world.state.read_job(&self.world.state.subject(&self.planner).unwrap(), self.id).unwrap()
    }

    fn cause(&self) -> Option<AttentionCause> {
        self.view().attention.map(|attention| attention.cause)
    }

    fn resolve(&mut self, step: &str, outcome: &str) -> Outcome<()> {
        let resolution =
            from_value(json!({"step": step, "outcome": outcome, "evidence": "checked"})).unwrap();
        self.ask(self.planner, JobRequest::Resolve(self.id, resolution)).map(drop)
    }

    fn pause(&mut self) -> Outcome<()> {
        self.ask(Actor::Run(self.worker), JobRequest::Pause(self.id)).map(drop)
    }

    fn ask(&mut self, actor: Actor, request: JobRequest) -> Outcome<Reply> {
        let key = matches!(request, JobRequest::Resolve(..)).then(|| key(&self.world.id().to_string(), 0));
        self.ask_loaded(actor, key, RequestKind::Job(Box::new(request))).map_err(|refusal| {
            let Refusal::Job(_, refusal) = refusal else { panic!("{refusal:?}") };
            refusal
        })
    }

    /// Loads the job from the archive if the request needs it, as a node does.
    fn ask_loaded(
        &mut self,
        actor: Actor,
        key: Option<RequestKey>,
        request: RequestKind,
    ) -> Result<Reply, Refusal> {
        let mut command = ClientRequest {
            actor,
            key: key.clone(),
            operation: request.clone(),
            request_id: None,
            lookup: None,
        };
        let keys = self.world.state.lookups_for(&command);
        command.lookup = (!keys.is_empty()).then(|| Box::new(self.lookup(keys)));
        match self.world.apply(Request::Client(command)).reply {
            Err(Refusal::Job(_, JobRefusal::Archived(job, numbers))) => {
                // Each part arrives twice, as from two nodes.
                for number in numbers.flat_map(|number| [number; 2]) {
                    let bytes = self.disk[usize::try_from(number).unwrap() - 1].bytes.clone();
                    let load = Box::new(JobRequest::Load { job: LookupKey(job), number, bytes });
                    match self.ask_loaded(actor, None, RequestKind::Job(load)) {
                        // A record that is past its retention counts only until its job has returned.
                        Err(Refusal::NotFound(_)) if self.world.state.missing_job_key(self.id).is_none() => {}
                        loaded => drop(loaded.unwrap()),
                    }
                }
                self.ask_loaded(actor, key, request)
            }
            reply => Ok(reply?.reply),
        }
    }

    fn request(&mut self) -> NewJob {
        NewJob {
            id: RunId::from_bits(self.world.id()),
            reservation: LeaseId::from_bits(self.world.id()),
            job: "ship".parse().unwrap(),
            write_set: vec![entry("orders/7", Mode::Exclusive)],
            pool: Default::default(),
            workers: Vec::new(),
            allow: None,
            expires_in_ms: 5000,
            wait_ms: 0,
            lifetime_ms: 20_000,
            max_attempts: None,
        }
    }

    fn assign(&mut self, redo: bool) -> Outcome<()> {
        let request = JobRequest::CreateStrict { new: self.request(), redo };
        let Reply::Run(run) = self.ask(self.planner, request)? else { panic!("no run") };
        self.id = run.id;
        Ok(())
    }

    fn take(&mut self, queue_attempt: Option<u64>) -> Outcome<()> {
        let [lease, reservation] = [(); 2].map(|()| LeaseId::from_bits(self.world.id()));
        let run = RunId::from_bits(self.world.id());
        let takeover = Takeover { job_id: self.id, run, lease, reservation, terms: self.terms };
        self.ask(self.planner, JobRequest::TakeStrict(takeover, queue_attempt)).map(|_| self.worker = run)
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
            self.ask(Actor::Run(self.worker), JobRequest::Update(self.id, update))?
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
        self.ask(Actor::Run(self.worker), JobRequest::Finish(self.id)).map(drop)
    }
}
