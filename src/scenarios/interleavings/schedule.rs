//! Runs one seed: chooses who sends the next request, and collects the verdicts.
use super::{
    clients::{Exchange, Outcome, Workload},
    fakes::{Fake, pick},
    oracle::{Fault, Verdict},
    recording::{Command, Recording},
    site::{RUNS, Site},
};
use crate::{
    raft::simulation::simulate,
    scenarios::{arguments::text, message::Message},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{collections::VecDeque, mem};

const REQUESTS_PER_SEED: usize = 60;

#[derive(Default)]
pub(super) struct Report {
    pub(super) requests: usize,
    pub(super) verdicts: Vec<Verdict>,
    pub(super) trace: Vec<String>,
}

impl Report {
    pub(super) fn fault(&self) -> Option<Fault> {
        self.verdicts.iter().find_map(|it| if let Verdict::Fault(fault) = it { Some(*fault) } else { None })
    }
}

#[derive(Default)]
struct Agent {
    commands: VecDeque<Command>,
    is_retrying: bool,
}

struct Schedule<W: Workload> {
    site: Site<W::Fake>,
    recording: Recording,
    workload: W,
    random: StdRng,
    report: Report,
}

impl<W: Workload> Schedule<W> {
    fn write_outside(&mut self) {
        let fake = &mut self.site.upstream().fake;
        fake.write_outside(&mut self.random);
        self.workload.changed_outside(fake, false);
        self.report.trace.push(format!("outside => {}", fake.describe()));
    }

    async fn send<'a>(
        &mut self,
        run: usize,
        command: &'a Command,
        request: Message,
    ) -> Exchange<'a, W::Fake> {
        self.site.upstream().fake.pass_time(&mut self.random);
        let mut before = self.site.upstream().fake.clone();
        self.site.upstream().race =
            self.random.random_ratio(1, 10).then(|| StdRng::from_rng(&mut self.random));
        let response = self.site.send(run, request.clone()).await;
        let mut upstream = self.site.upstream();
        if let Some(raced) = upstream.raced.take() {
            self.workload.changed_outside(&raced, true);
            self.report.trace.push(format!("outside, after the next check => {}", raced.describe()));
            before = raced;
        }
        let (after, direct) = before.preview(&request);
        let has_landed = upstream.fake.writes() > before.writes();
        let is_write = after.writes() > before.writes();
        let outcome = match response.header("ringfence-error").as_deref() {
            None if has_landed && response.start.starts_with('2') => Outcome::Landed,
            _ if has_landed => Outcome::Unexpected,
            Some("stale_version") if is_write || request.start.starts_with("DELETE ") => Outcome::Rejected,
            Some("stale_version") => Outcome::Refused,
            None if response.header("idempotency-replayed").as_deref() == Some("true") => Outcome::Replayed,
            None if !is_write && response.start == direct.start => Outcome::Forwarded,
            _ => Outcome::Unexpected,
        };
        Exchange { run, command, request, response, before, after, outcome }
    }

    fn record(&mut self, exchange: &Exchange<'_, W::Fake>, verdicts: Vec<Verdict>) {
        let Exchange { run, command, request, response, after, outcome, .. } = exchange;
        let target = request.start.split('?').next().unwrap();
        let mut line = format!("{} `{}`: {target} <- {}", RUNS[*run], command.line, response.start);
        if *outcome != Outcome::Forwarded {
            let arrow = if *outcome == Outcome::Landed { "=>" } else { "instead of" };
            line = format!("{line} {outcome:?} {verdicts:?} {arrow} {}", after.describe());
        }
        self.report.trace.push(line);
        self.report.requests += 1;
        self.report.verdicts.extend(verdicts);
        if self.report.fault().is_some() && *outcome != Outcome::Landed {
            self.report.trace.push(text(&response.body));
        }
    }

    /// Sends the next request of an agent. After a rejection, it runs the named command and redoes its work.
    async fn step(&mut self, run: usize, agent: &mut Agent, lines: &[&'static str]) {
        let mut command = agent.commands.pop_front().unwrap_or_else(|| {
            agent.is_retrying = false;
            self.recording.start(pick(lines, &mut self.random), self.random.random_ratio(1, 3))
        });
        let (mut request, recorded_status) = command.requests.pop_front().unwrap();
        if !self.workload.fill(run, &command, &mut request, &mut self.random) {
            return;
        }
        let exchange = self.send(run, &command, request).await;
        let mut verdicts = self.workload.check(&exchange);
        if exchange.outcome == Outcome::Unexpected {
            verdicts.push(Verdict::Fault(Fault::UnexpectedResponse));
        } else if exchange.outcome == Outcome::Landed && mem::take(&mut agent.is_retrying) {
            verdicts.push(Verdict::RejectionCleared);
        }
        self.record(&exchange, verdicts);
        let Exchange { response, outcome, .. } = exchange;
        if matches!(outcome, Outcome::Rejected | Outcome::Refused) {
            let rejection = text(&response.body);
            let read = rejection.split('`').find_map(|named| self.workload.read_again(run, named));
            let read = read.unwrap_or_else(|| panic!("the rejection names no known command: {rejection}"));
            let next = [read, (command.line, command.is_swapped)];
            agent.commands = next.map(|(line, is_swapped)| self.recording.start(line, is_swapped)).into();
            agent.is_retrying = true;
        } else if !command.requests.is_empty()
            && (response.start.starts_with('2') || response.start == recorded_status)
        {
            command.last_response = response;
            agent.commands.push_front(command);
        }
    }
}

/// Stops at the first fault, so that the trace ends with it.
pub(super) fn run<W: Workload>(seed: u64, unseen_changes: &str) -> Report {
    simulate(seed, async |directory, tasks| {
        let mut random = StdRng::seed_from_u64(seed);
        // With few commands per seed, some seeds repeat one often and others never read.
        let lines: Vec<_> = [W::READS, W::READS, W::WRITES, W::WRITES, W::WRITES, W::WRITES, W::WRITES]
            .iter()
            .map(|lines| pick(lines, &mut random))
            .collect();
        let mut agents: Vec<_> = (0..random.random_range(2..=RUNS.len())).map(|_| Agent::default()).collect();
        let settings = format!("preset = '{}'\nunseen_changes = '{unseen_changes}'", W::Fake::PRESET);
        let site =
            Site::<W::Fake>::start(directory, tasks, &settings, ringfence_core::level::supported()).await;
        let report = Report { trace: vec![site.upstream().fake.describe()], ..Report::default() };
        let recording = Recording::read(W::Fake::PRESET);
        let mut schedule = Schedule { site, recording, workload: W::default(), random, report };
        let mut run = 0;
        while schedule.report.requests < REQUESTS_PER_SEED && schedule.report.fault().is_none() {
            if schedule.random.random_ratio(1, 10) {
                schedule.write_outside();
            }
            if schedule.random.random() {
                run = schedule.random.random_range(0..agents.len());
            }
            schedule.step(run, &mut agents[run], &lines).await;
        }
        schedule.report
    })
}
