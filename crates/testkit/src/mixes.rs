//! Mixes of requests at the limits of the state machine. A test counts the steps of each entry, and a benchmark times it.
use crate::world::{World, entry};
use ringfence_core::{
    Actor, ClientRequest, Command, FreezeRequest, LeaseAttributes, Now, Outcome, Pool, Presence,
    PresenceReport, Reply, ReporterId, Request, RequestKind, State, Terms, level, limits,
};
use ringfence_protocol::{LeaseId, Mode, RunId, Timestamp, api::WriteSetEntry};

const HOUR_MS: u64 = 3_600_000;
/// The most entries in a write set or a pool.
const WIDTH: usize = 256;
/// The waiters that one tenant can have, less a few for the rest of a mix.
const TENANT_WAITERS: usize = limits::MAX_WAITERS / 4 * 3 - 100;

/// Runs one entry or read, which the first argument describes, and records its cost.
pub type Measure<'a> = &'a mut dyn FnMut(&'static str, &mut dyn FnMut());

/// A named sequence of requests.
pub struct Mix {
    pub name: &'static str,
    pub run: fn(&mut Cluster<'_>),
}

/// The worst mixes that are known.
pub const WORST: [Mix; 8] = [
    Mix { name: "a dead client's 256 waits, beside a pool", run: dead_client_beside_a_pool },
    Mix { name: "1,000 waiters for 256 members", run: waiters_for_one_pool },
    Mix { name: "1,000 readers of 256 scopes", run: readers_behind_a_writer },
    Mix { name: "a run with 10,000 leases of 256 scopes", run: largest_run },
    Mix { name: "75,000 waiters below one subtree", run: waiters_below_a_subtree },
    Mix { name: "a chain of 75,000 waiting runs", run: chain_of_runs },
    Mix { name: "a deadlock of 256 runs", run: deadlock_after_a_grant },
    Mix { name: "1,000 waiters for half of 256 members", run: waiters_for_half_a_pool },
];

/// A state machine at one level, all of whose entries are measured.
pub struct Cluster<'a> {
    pub world: World,
    planner: Actor,
    measure: Measure<'a>,
    /// Divides the counts of the largest mixes, for a test that must be short.
    divisor: usize,
    reports: u64,
    unreported: Vec<LeaseId>,
}

impl<'a> Cluster<'a> {
    pub fn new(divisor: usize, measure: Measure<'a>) -> Self {
        Self::at_level(level::supported(), divisor, measure)
    }

    pub fn at_level(level: u32, divisor: usize, measure: Measure<'a>) -> Self {
        let mut world = World::new();
        world.apply(Request::RaiseLevel(level));
        let planner = world.token("default", "orchestrator", "planner");
        Self { world, planner, measure, divisor, reports: 0, unreported: Vec::new() }
    }

    fn apply(&mut self, what: &'static str, request: Request) -> Outcome {
        let wall = Timestamp::from_unix_ms(self.world.wall_ms);
        let mut command = Some(Command { log_ms: self.world.log_ms, wall, request });
        let mut outcome = None;
        (self.measure)(what, &mut || outcome = command.take().map(|command| self.world.state.apply(command)));
        outcome.unwrap()
    }

    fn ask(&mut self, what: &'static str, actor: Actor, operation: RequestKind) -> Outcome {
        let request = ClientRequest { actor, key: None, operation, request_id: None, lookup: None };
        self.apply(what, Request::Client(request))
    }

    fn run(&mut self) -> RunId {
        self.world.create_run(self.planner, 24 * HOUR_MS)
    }

    fn try_acquire(
        &mut self,
        run: RunId,
        write_set: &[WriteSetEntry],
        pool: Pool,
        terms: Terms,
    ) -> Option<LeaseId> {
        let id = LeaseId::from_bits(self.world.id());
        let attributes = LeaseAttributes { pool, ..LeaseAttributes::default() };
        let write_set = write_set.to_vec();
        let request = RequestKind::Acquire { id, run: None, write_set, terms, attributes, break_glass: None };
        if matches!(self.ask("acquire", Actor::Run(run), request).reply.ok()?.reply, Reply::Waiting(_)) {
            self.unreported.push(id);
        }
        Some(id)
    }

    fn acquire(&mut self, run: RunId, write_set: &[WriteSetEntry], pool: &[WriteSetEntry]) -> LeaseId {
        self.acquire_with(run, write_set, pool.to_vec().into())
    }

    fn acquire_with(&mut self, run: RunId, write_set: &[WriteSetEntry], pool: Pool) -> LeaseId {
        let terms = Terms { wait_ms: HOUR_MS, ..Terms::ttl(HOUR_MS) };
        self.try_acquire(run, write_set, pool, terms).expect("the mix is within the limits")
    }

    fn release(&mut self, lease: LeaseId) {
        self.ask("release", self.planner, RequestKind::Release { lease });
    }

    fn end_run(&mut self, run: RunId) {
        let request = RequestKind::EndRun { run, revoke: false, reason: "done".parse().unwrap() };
        self.ask("end of a run", self.planner, request);
    }

    fn report(&mut self, leases: &[LeaseId], presence: Option<Presence>) {
        self.reports += 1;
        let changes = leases.iter().map(|lease| (*lease, presence)).collect();
        let (sequence, is_complete) = (self.reports, self.reports == 1);
        let report = PresenceReport { reporter: ReporterId(1), sequence, is_complete, changes };
        if self.apply("presence report", Request::Presence(report)).reply.is_err() {
            // The node had expired.
            self.reports = 0;
        }
    }

    /// Lets time pass while the waiters' clients stay connected, and then works as a leader until nothing is due.
    fn pass(&mut self, ms: u64) {
        let new = std::mem::take(&mut self.unreported);
        self.report(&new, Some(Presence { is_connected: true, is_batched: true }));
        self.world.log_ms += ms;
        self.report(&[], None);
        loop {
            if self.world.state.next_deadline_ms().is_some_and(|at| at <= self.world.log_ms) {
                self.apply("tick", Request::Tick);
            } else if self.world.state.needs_deadlock_search() {
                for report in self.world.state.search_for_deadlocks() {
                    self.apply("report of deadlocks", Request::Deadlocks(report));
                }
            } else {
                return;
            }
        }
    }

    /// Lets everything expire and be evicted.
    fn pass_hours(&mut self) {
        for _ in 0..4 {
            self.pass(HOUR_MS);
        }
        assert_eq!((self.world.state.stats().live_leases, self.world.state.stats().waiters), (0, 0));
    }

    fn read(&mut self, what: &'static str, read: impl Fn(&State, &ringfence_core::Subject, Now)) {
        let state = &self.world.state;
        let reader = state.subject(&self.planner).unwrap();
        let now = Now { log_ms: self.world.log_ms, wall: Timestamp::from_unix_ms(self.world.wall_ms) };
        (self.measure)(what, &mut || read(state, &reader, now));
    }

    /// Reads the queue from one waiter on, until the items have about as many scopes as a page has room for.
    fn read_queue(&mut self, after: LeaseId) {
        self.read("copy of the state for a read", |state, _, _| drop(state.clone()));
        self.read("page of the queue", |state, reader, now| {
            let mut scopes = 0;
            for item in state.read_queue(reader, None, Some(after), now).unwrap().take(1000) {
                scopes += item.lease.write_set.len() + item.lease.pool.len();
                if scopes > 65_000 {
                    break;
                }
            }
        });
    }

    fn expect_held(&self, count: usize) {
        assert_eq!(self.world.state.stats().live_leases, count as u64);
    }
}

fn scopes(directory: &str, count: usize, mode: Mode) -> Vec<WriteSetEntry> {
    (0..count).map(|file| entry(&format!("{directory}/{file}"), mode)).collect()
}

fn one(scope: &str) -> [WriteSetEntry; 1] {
    [entry(scope, Mode::Exclusive)]
}

fn dead_client_beside_a_pool(cluster: &mut Cluster<'_>) {
    let [holder, other] = [(); 2].map(|()| cluster.run());
    cluster.acquire(holder, &one("files/src/**"), &[]);
    cluster.acquire(holder, &one("gpu/0"), &[]);

    let mut of_last_run = Vec::new();
    for _ in 0..10 {
        let (run, files) = (cluster.run(), scopes("files/src", WIDTH, Mode::Exclusive));
        of_last_run = files.chunks(1).map(|file| cluster.acquire(run, file, &[])).collect();
    }
    cluster.acquire(other, &[], &one("gpu/0"));
    cluster.pass(0);

    cluster.report(&of_last_run, None);
    cluster.pass(5000);
    assert_eq!(cluster.world.state.stats().waiters, 9 * WIDTH + 1);
}

fn waiters_for_one_pool(cluster: &mut Cluster<'_>) {
    let (holder, pool) = (cluster.run(), scopes("gpu/rack", WIDTH, Mode::Exclusive));
    let held = cluster.acquire(holder, &pool, &[]);
    let queue = |_| {
        let run = cluster.run();
        cluster.acquire(run, &[], &pool)
    };
    let waiters: Vec<_> = (0..1000).map(queue).collect();
    cluster.read_queue(waiters[700]);

    cluster.release(waiters[999]);
    cluster.release(held);
    cluster.pass(0);
    cluster.expect_held(WIDTH);
    cluster.pass_hours();
}

/// Each waiter reserves the members that those before it cannot use, and a freeze then makes them all choose again.
fn waiters_for_half_a_pool(cluster: &mut Cluster<'_>) {
    let (holder, members) = (cluster.run(), scopes("gpu/rack", WIDTH, Mode::Exclusive));
    let count = 1000 / cluster.divisor;
    let held = [&members[..100], &members[100..]].map(|part| cluster.acquire(holder, part, &[]));
    let queue = |number: usize| {
        let run = cluster.run();
        cluster.acquire_with(run, &[], Pool::of(&[], &members[100 - number.min(100)..], Some(128)))
    };
    let waiters: Vec<_> = (0..count).map(queue).collect();
    cluster.release(held[0]);
    cluster.pass(0);
    cluster.read_queue(waiters[count / 2]);

    let admin = cluster.world.token("default", "admin", "root");
    for frozen in [true, false] {
        let scopes = members.iter().step_by(64).map(|member| member.scope.clone()).collect();
        let request = FreezeRequest { frozen, reason: "broken".parse().unwrap(), scopes };
        cluster.ask("change of a freeze", admin, RequestKind::Freeze(Box::new(request))).reply.unwrap();
        cluster.pass(0);
    }

    cluster.release(held[1]);
    cluster.pass(0);
    cluster.expect_held(1);
    cluster.pass_hours();
}

fn readers_behind_a_writer(cluster: &mut Cluster<'_>) {
    let (writer, files) = (cluster.run(), scopes("files/src", WIDTH, Mode::Shared));
    let held = cluster.acquire(writer, &one("files/src/**"), &[]);
    let queue = |_| {
        let run = cluster.run();
        cluster.acquire(run, &files, &[])
    };
    let readers: Vec<_> = (0..1000).map(queue).collect();
    cluster.read_queue(readers[700]);

    cluster.release(held);
    cluster.pass(0);
    cluster.expect_held(readers.len());
    cluster.pass_hours();
}

fn largest_run(cluster: &mut Cluster<'_>) {
    let run = cluster.run();
    for lease in 0..limits::MAX_LEASES_PER_RUN / cluster.divisor {
        cluster.acquire(run, &scopes(&format!("files/{lease}"), WIDTH, Mode::Exclusive), &[]);
    }
    cluster.end_run(run);
    cluster.pass(0);
    cluster.expect_held(0);
}

fn waiters_below_a_subtree(cluster: &mut Cluster<'_>) {
    let (holder, count) = (cluster.run(), TENANT_WAITERS / cluster.divisor);
    let held = cluster.acquire(holder, &one("files/src/**"), &[]);
    for file in 0..count {
        let run = cluster.run();
        cluster.acquire(run, &one(&format!("files/src/{file}")), &[]);
    }
    cluster.read_queue(held);

    // One more run waits for all of them, and another for that run.
    let [last, behind] = [(); 2].map(|()| cluster.run());
    cluster.acquire(last, &one("locks/last"), &[]);
    cluster.acquire(behind, &one("locks/last"), &[]);
    cluster.acquire(last, &one("files/src/**"), &[]);

    cluster.release(held);
    cluster.pass(0);
    cluster.expect_held(count + 1);
    cluster.pass_hours();
}

/// Each run waits for the one before it, and is itself awaited by then, so each request is searched.
fn chain_of_runs(cluster: &mut Cluster<'_>) {
    let count = TENANT_WAITERS / cluster.divisor;
    let runs: Vec<_> = (0..count).map(|_| cluster.run()).collect();
    for (link, run) in runs.iter().enumerate() {
        cluster.acquire(*run, &one(&format!("chain/{link}")), &[]);
    }
    for link in (1..count - 1).rev() {
        cluster.acquire(runs[link], &one(&format!("chain/{}", link - 1)), &[]);
    }

    let outsider = cluster.run();
    cluster.acquire(outsider, &one(&format!("chain/{}", count - 1)), &[]);
    cluster.acquire(runs[count - 1], &one(&format!("chain/{}", count - 2)), &[]);
    cluster.pass_hours();
}

/// A run waits for many others, and then gets the member for which all of those wait.
fn deadlock_after_a_grant(cluster: &mut Cluster<'_>) {
    let [holder, run] = [(); 2].map(|()| cluster.run());
    let held = cluster.acquire(holder, &one("gpu/0"), &[]);
    cluster.acquire(run, &[], &one("gpu/0"));
    for other in 1..limits::MAX_WAITERS_PER_RUN {
        let (other, files) = (cluster.run(), scopes(&format!("files/{other}"), WIDTH, Mode::Exclusive));
        cluster.acquire(other, &files, &[]);
        cluster.acquire(other, &[], &one("gpu/0"));
        cluster.acquire(run, &files, &[]);
    }

    cluster.release(held);
    cluster.pass(0);
    assert_eq!(cluster.world.state.stats().waiters, limits::MAX_WAITERS_PER_RUN - 1, "the others gave way");
    cluster.pass_hours();
}

/// Sends bursts of random requests, which are often as large and as many as the limits allow.
pub fn random(cluster: &mut Cluster<'_>, seed: u64, bursts: usize) {
    let mut random = fastrand::Rng::with_seed(seed);
    let (mut runs, mut leases) = (vec![cluster.run()], Vec::new());
    for _ in 0..bursts {
        let count = [1, 16, limits::MAX_WAITERS_PER_RUN][random.usize(..3)];
        match random.usize(..10) {
            0 => cluster.pass([100, 2000, 15_000][random.usize(..3)]),
            1 => cluster.end_run(runs[random.usize(..runs.len())]),
            2 => (0..count.min(leases.len()))
                .for_each(|_| cluster.release(leases[random.usize(..leases.len())])),
            3 => cluster.report(&leases[leases.len().saturating_sub(count)..], None),
            _ => random_requests(cluster, &mut random, count, &mut runs, &mut leases),
        }
    }
    cluster.pass(0);
}

fn random_requests(
    cluster: &mut Cluster<'_>,
    random: &mut fastrand::Rng,
    count: usize,
    runs: &mut Vec<RunId>,
    leases: &mut Vec<LeaseId>,
) {
    let mode = [Mode::Exclusive, Mode::Exclusive, Mode::Shared, Mode::Optimistic][random.usize(..4)];
    let directory = format!("files/{}", random.usize(..3));
    let files = scopes(&directory, WIDTH - 1, mode);
    let pool =
        scopes(&format!("gpu/{}", random.usize(..2)), [1, 4, WIDTH][random.usize(..3)], Mode::Exclusive);
    let pool = Pool::of(&[], &pool, u32::try_from([1, pool.len().div_ceil(2)][random.usize(..2)]).ok());
    let terms = Terms {
        wait_ms: [3000, HOUR_MS][random.usize(..2)],
        lock_delay_ms: [0, 4000][random.usize(..2)],
        ..Terms::ttl([1000, HOUR_MS][random.usize(..2)])
    };

    let (shape, owners) = (random.usize(..6), random.usize(..3));
    for request in 0..count {
        // The requests belong to one new run, to a new run each, or to earlier runs.
        if owners == 1 || (owners == 0 && request == 0) {
            runs.push(cluster.run());
        }
        let run = runs[if owners == 2 { random.usize(..runs.len()) } else { runs.len() - 1 }];

        let file = &files[request % files.len()..][..1];
        leases.extend(match shape {
            0 => cluster.try_acquire(run, file, Pool::default(), terms),
            1 => cluster.try_acquire(run, &files, Pool::default(), terms),
            2 => cluster.try_acquire(run, &[entry(&format!("{directory}/**"), mode)], Pool::default(), terms),
            3 => cluster.try_acquire(run, &[], pool.clone(), terms),
            4 => cluster.try_acquire(run, file, pool.clone(), terms),
            _ => cluster.try_acquire(run, &files, pool.clone(), terms),
        });
    }
}
