//! Jobs that hold a collection, and the private scopes that fence their attempts.
use super::*;

impl Job {
    fn assign_collection(&mut self, name: &str, mode: Mode) -> Result<(), Refusal> {
        let new = NewJob {
            job: name.parse().unwrap(),
            write_set: vec![entry("product/**", mode)],
            allow: Some(vec!["product/**".parse().unwrap()]),
            ..self.request()
        };
        self.id = new.id;
        let request = Box::new(JobRequest::CreateStrict { new, redo: false });
        self.ask_loaded(self.planner, None, RequestKind::Job(request)).map(drop)
    }

    /// Starts an attempt, and returns the exclusive scope of its grant.
    fn private_scope(&mut self) -> String {
        let [lease, reservation] = [(); 2].map(|()| LeaseId::from_bits(self.world.id()));
        self.worker = RunId::from_bits(self.world.id());
        let takeover = Takeover { job_id: self.id, run: self.worker, lease, reservation, terms: self.terms };
        self.ask(self.planner, JobRequest::TakeStrict(takeover, None)).unwrap();

        let renewal =
            self.world.ask(Actor::Run(self.worker), None, RequestKind::Renew { lease, progress: None });
        let Reply::Lease(granted) = renewal.reply.unwrap().reply else { panic!("no lease") };
        let exclusive = granted.lease.write_set.iter().find(|entry| entry.mode == Mode::Exclusive);
        exclusive.unwrap().scope.to_string()
    }
}

#[test]
fn a_collection_can_be_held_only_optimistically_and_from_level_13() {
    let mut job = Job::taken();
    assert!(job.assign_collection("first", Mode::Exclusive).is_err());
    for name in ["first", "second"] {
        job.assign_collection(name, Mode::Optimistic).unwrap();
        job.take(None).unwrap();
        assert_eq!(job.view().write_set, [entry("product/**", Mode::Optimistic)]);
    }
    assert!(Job::at_level(level::JOBS).assign_collection("first", Mode::Optimistic).is_err());
}

#[test]
fn attempts_share_a_private_scope_that_a_later_job_reuses() {
    let mut job = Job::taken();
    job.assign_collection("first", Mode::Optimistic).unwrap();
    let first = job.private_scope();
    job.tick(1000);
    assert_eq!(job.private_scope(), first);

    job.assign_collection("second", Mode::Optimistic).unwrap();
    let second = job.private_scope();
    assert_ne!(second, first);

    job.finish().unwrap();
    job.tick(DAY_MS);
    job.assign_collection("third", Mode::Optimistic).unwrap();
    assert!([first, second].contains(&job.private_scope()));
}

#[test]
fn a_job_keeps_its_member_of_a_pool_in_the_archive() {
    let mut job = Job::at_level(level::QUEUE);
    let assign = |job: &mut Job, members: [&str; 2]| {
        let pool = members.map(|member| entry(member, Mode::Exclusive)).to_vec().into();
        let new = NewJob { job: "deploy".parse().unwrap(), write_set: Vec::new(), pool, ..job.request() };
        job.id = new.id;
        let request = Box::new(JobRequest::CreateStrict { new, redo: false });
        job.ask_loaded(job.planner, None, RequestKind::Job(request))
    };
    assign(&mut job, ["staging/a", "staging/b"]).unwrap();
    job.take(None).unwrap();
    job.pause().unwrap();
    job.tick(DAY_MS);
    assert!(job.disk.iter().any(|part| part.view.as_ref().is_some_and(|view| view.id == job.id)));

    assign(&mut job, ["staging/b", "staging/c"]).unwrap_err();
    assign(&mut job, ["staging/b", "staging/a"]).unwrap();
    assert_eq!(job.view().write_set, [entry("staging/a", Mode::Exclusive)]);
}
