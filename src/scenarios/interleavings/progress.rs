//! Progress as an oracle: once the faults and the other writers stop, every client finishes within two more tries.
//!
//! Three clients edit tickets beside a person, while responses are lost, the node restarts and the gateway is frozen. Then
//! each finishes its edit alone. A write that replaces an unseen change, or takes effect twice, is a fault too.
use super::{
    fakes::{
        Fake, pick,
        tickets::{ROUTES, Tickets},
    },
    selected_seeds,
    site::Site,
};
use crate::{
    raft::simulation::simulate,
    scenarios::{arguments::text, message::Message},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use ringfence_core::level;
use serde_json::{Value, json};
use std::{collections::BTreeMap, ops::Range, time::Duration};

const CLIENTS: usize = 3;
const TURNS_WITH_FAULTS: usize = 80;
const MAX_QUIET_TRIES: usize = 2;
/// A restarted node needs a moment before it serves.
const MAX_QUIET_REQUESTS: usize = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Team {
    /// Each client has a run, and sends `If-Match` once a rejection advises that.
    Loops,
    /// The same, but the clients ignore that advice.
    StubbornLoops,
    Calls,
    CallsOfOneRun,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Edit {
    #[default]
    Increment,
    /// The body is the same in every try.
    CloseByPatch,
    /// The body is the same unless the count has changed.
    CloseByPut,
    Create,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Stall,
    LostEdit,
    /// The body of a rejected write has replaced the change for which it was rejected.
    BlindRetry,
    SecondEffect,
}

#[derive(Debug, Default)]
struct Counts {
    writes: usize,
    rejections: usize,
    /// The seeds of each fault.
    faults: BTreeMap<Fault, Vec<u64>>,
}

/// One try of an edit: its reads, and then its write.
#[derive(Default)]
struct Try {
    /// Both the key of the write and the ID of the call.
    id: u128,
    reads: Vec<String>,
    held_read: Value,
    tag: String,
    has_taken_effect: bool,
}

#[derive(Default)]
struct Client {
    edit: Edit,
    ticket: usize,
    current: Option<Try>,
    is_editing: bool,
    /// The read result from which each rejected body was first built.
    rejected: BTreeMap<String, Value>,
    sends_condition: bool,
    tries: usize,
}

impl Client {
    fn begin_try(&mut self, random: &mut StdRng) {
        if !self.is_editing {
            let edit = pick(&[Edit::Increment, Edit::CloseByPatch, Edit::CloseByPut, Edit::Create], random);
            let ticket = if self.edit == Edit::Create { self.ticket } else { 0 };
            *self = Self { edit, ticket, is_editing: true, ..Self::default() };
        }

        // The last is sent first.
        let mut reads =
            Vec::from_iter((self.edit != Edit::Create).then(|| format!("GET /tickets/{}", self.ticket)));
        reads.extend(
            pick(&[None, None, Some("GET /tickets"), Some("POST /search")], random).map(str::to_owned),
        );
        self.current = Some(Try { id: random.random(), reads, ..Try::default() });
        self.tries += 1;
    }

    /// Returns the request line and the body of the write.
    fn write(&self, held_read: &Value) -> (String, Value) {
        let at = |method| format!("{method} /tickets/{}", self.ticket);
        match self.edit {
            Edit::Increment => (
                at("PUT"),
                json!({"count": held_read["count"].as_u64().unwrap() + 1, "status": held_read["status"]}),
            ),
            Edit::CloseByPatch => (at("PATCH"), json!({"status": "closed"})),
            Edit::CloseByPut => (at("PUT"), json!({"count": held_read["count"], "status": "closed"})),
            Edit::Create => ("POST /tickets".to_owned(), json!({"count": 0, "status": "open"})),
        }
    }

    /// Checks a write that has taken effect. `before` is the ticket that it has replaced.
    fn check_effect(&self, current: &Try, before: &Value, body: &Value, team: Team) -> Option<Fault> {
        let replaces_change_since = |held_read: &Value| {
            let mut members = body.as_object().unwrap().iter();
            members.any(|(name, value)| before[name] != held_read[name] && before[name] != *value)
        };
        let has_decided_again = self.sends_condition || matches!(team, Team::Calls | Team::CallsOfOneRun);

        if current.has_taken_effect {
            Some(Fault::SecondEffect)
        } else if self.edit != Edit::Create && replaces_change_since(&current.held_read) {
            Some(Fault::LostEdit)
        } else {
            let first_read = self.rejected.get(&body.to_string()).filter(|_| !has_decided_again);
            first_read.is_some_and(replaces_change_since).then_some(Fault::BlindRetry)
        }
    }
}

struct World<'a> {
    site: Site<Tickets>,
    team: Team,
    seed: u64,
    random: StdRng,
    counts: &'a mut Counts,
}

impl World<'_> {
    fn report(&mut self, fault: Fault) {
        self.counts.faults.entry(fault).or_default().push(self.seed);
    }

    /// Returns `None` if the response asks the client to send the same request again later.
    async fn send(&self, index: usize, id: u128, mut request: Message) -> Option<Message> {
        if matches!(self.team, Team::Calls | Team::CallsOfOneRun) {
            request.default_header("Ringfence-Call", &format!("{id:032x}"));
        }
        let response =
            self.site.send(if self.team == Team::CallsOfOneRun { 0 } else { index }, request).await;
        if response.start == "503" || (response.start == "403" && text(&response.body).contains("frozen")) {
            tokio::time::sleep(Duration::from_millis(100)).await;
            return None;
        }
        Some(response)
    }

    /// Sends the next request of a client. After a lost response, that is the same request again.
    async fn step(&mut self, index: usize, client: &mut Client, loses_response: bool) {
        if client.current.is_none() {
            client.begin_try(&mut self.random);
        }
        let mut current = client.current.take().unwrap();
        let Some(start) = current.reads.last().cloned() else {
            return self.write(index, client, current, loses_response).await;
        };

        let response = self.send(index, current.id, Message { start, ..Message::default() }).await;
        if let Some(response) = response {
            assert_eq!(response.start, "200", "{}", text(&response.body));
            current.reads.pop();
            current.held_read = serde_json::from_slice(&response.body).unwrap();
            current.tag = response.header("etag").unwrap_or_default();
        }
        client.current = Some(current);
    }

    async fn write(&mut self, index: usize, client: &mut Client, mut current: Try, loses_response: bool) {
        let (start, body) = client.write(&current.held_read);
        let mut request = Message { start, body: body.to_string().into(), ..Message::default() };
        request.default_header("Content-Type", "application/json");
        request.default_header("Idempotency-Key", &format!("{:032x}", current.id));
        if client.sends_condition {
            request.default_header("If-Match", &current.tag);
        }

        let before = self.site.upstream().fake.clone();
        let response = self.send(index, current.id, request).await;
        if self.site.upstream().fake.writes() > before.writes() {
            if let Some(fault) = client.check_effect(&current, &before.all[client.ticket], &body, self.team) {
                self.report(fault);
            }
            current.has_taken_effect = true;
        }
        let Some(response) = response.filter(|_| !loses_response) else {
            client.current = Some(current);
            return;
        };

        let detail = text(&response.body);
        if response.start == "412" && !current.has_taken_effect {
            assert_eq!(response.header("ringfence-conflict"), None, "{detail}");
            self.counts.rejections += 1;
            client.rejected.entry(body.to_string()).or_insert(current.held_read);
            client.sends_condition |= self.team == Team::Loops && detail.contains("If-Match");
            return;
        }

        assert!(response.start.starts_with('2') && current.has_taken_effect, "seed {}: {detail}", self.seed);
        self.counts.writes += 1;
        client.is_editing = false;
        if client.edit == Edit::Create {
            client.ticket = detail.parse().unwrap();
        }
    }

    async fn freeze(&mut self, is_frozen: bool) {
        let body = json!({"frozen": is_frozen, "reason": "test"});
        self.site.command(&format!("admin POST /v1/gateway/freeze '{body}'")).await;
    }

    async fn run(&mut self) {
        let mut clients: [Client; CLIENTS] = Default::default();
        let mut frozen_until = None;
        for turn in 0..TURNS_WITH_FAULTS {
            match self.random.random_range(0..80) {
                0 => self.site.command("restart").await,
                1 | 2 if frozen_until.is_none() => {
                    self.freeze(true).await;
                    frozen_until = Some(turn + 3);
                }
                3..15 => self.site.upstream().fake.write_outside(&mut self.random),
                _ => {}
            }
            let (index, loses_response) =
                (self.random.random_range(0..CLIENTS), self.random.random_ratio(1, 6));
            self.step(index, &mut clients[index], loses_response).await;
            if frozen_until.take_if(|until| *until == turn || turn + 1 == TURNS_WITH_FAULTS).is_some() {
                self.freeze(false).await;
            }
        }

        for (index, client) in clients.iter_mut().enumerate() {
            client.tries = 0;
            for _ in 0..MAX_QUIET_REQUESTS {
                if client.is_editing && (client.current.is_some() || client.tries < MAX_QUIET_TRIES) {
                    self.step(index, client, false).await;
                }
            }
            if client.is_editing {
                self.report(Fault::Stall);
            }
        }
    }
}

fn run_seeds(team: Team, level: u32, seeds: Range<u64>) -> Counts {
    let mut counts = Counts::default();
    for seed in seeds {
        simulate(seed, async |directory, tasks| {
            let site = Site::start(directory, tasks, ROUTES, level).await;
            World { site, team, seed, random: StdRng::seed_from_u64(seed), counts: &mut counts }.run().await;
        });
    }
    counts
}

fn check(team: Team) {
    let counts = run_seeds(team, level::supported(), selected_seeds());
    let hundredths = 100 * counts.rejections / counts.writes;
    println!(
        "{team:?}: {}.{:02} rejections per finished write; {counts:?}",
        hundredths / 100,
        hundredths % 100
    );
    assert!(counts.faults.is_empty(), "{counts:?}");

    // A single seed, which is selected to reproduce a failure, need not have a conflict.
    assert!(counts.rejections > 0 || selected_seeds().count() == 1);
}

fn finds(fault: Fault, team: Team, level: u32) -> bool {
    (0..20).any(|seed| run_seeds(team, level, seed..seed + 1).faults.contains_key(&fault))
}

#[test]
fn retry_loops_finish() {
    check(Team::Loops);
}

#[test]
fn calls_finish() {
    check(Team::Calls);
}

#[test]
fn parallel_calls_of_one_run_finish() {
    check(Team::CallsOfOneRun);
}

#[test]
fn the_oracle_finds_a_stall_and_the_blind_patch_of_level_17() {
    assert!(finds(Fault::Stall, Team::StubbornLoops, level::supported()));
    assert!(finds(Fault::BlindRetry, Team::Loops, level::HANDOFF));
}
