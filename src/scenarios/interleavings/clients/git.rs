//! git. Each agent starts with a clone from before its run, and the recorded requests get that clone's commits.
use super::{Exchange, Outcome, Workload};
use crate::scenarios::{
    interleavings::{
        fakes::{
            fresh,
            git::{BRANCHES, NO_COMMIT, Repository, arguments, decode, packet},
        },
        oracle::{Verdict, commits::Oracle},
        recording::Command,
        site::RUNS,
    },
    message::Message,
};
use rand::{RngExt, rngs::StdRng};

const FETCH_ONE: [&str; 2] = ["git fetch origin main (v2)", "git fetch origin main (v0)"];
const FORCE: &str = "git push --force";
const LEASE: &str = "git push --force-with-lease";
const ACROSS: &str = "git push origin main:topic";
const DELETE: &str = "git push origin --delete topic";

#[derive(Default)]
pub(crate) struct Clones {
    /// The tips of a clone are its remote-tracking branches.
    clones: [Repository; RUNS.len()],
    oracle: Oracle,
}

fn advertised(response: &Message) -> [String; 2] {
    let lines = decode(&response.body).0;
    BRANCHES
        .map(|name| lines.iter().find(|it| it.contains(name)).map_or(NO_COMMIT, |it| &it[..40]).to_owned())
}

fn push(clone: &mut Repository, command: &Command, recorded: &str, random: &mut StdRng) -> Option<Vec<u8>> {
    let remote = advertised(&command.last_response);
    let branch = usize::from(command.line == DELETE || command.is_swapped != (command.line == ACROSS));
    let (old, tracked) = (remote[branch].as_str(), clone.tips[branch].clone());
    let new = match command.line {
        DELETE => NO_COMMIT.to_owned(),
        ACROSS => clone.tips[1 - branch].clone(),
        line => {
            let amends = matches!(line, FORCE | LEASE) && random.random::<bool>();
            let tip = if tracked == NO_COMMIT { &clone.tips[0] } else { &tracked };
            let parent = clone.parent(tip).filter(|_| amends).unwrap_or(tip).to_owned();
            clone.commit(&parent, &fresh(random))
        }
    };
    let is_allowed = match command.line {
        FORCE | DELETE => true,
        LEASE => old == tracked,
        _ => old == NO_COMMIT || clone.history(&[&new], &[]).contains(old),
    };
    let update = format!("{old} {new} {}\0{}", BRANCHES[branch], recorded.split_once('\0').unwrap().1);
    let pack = if new == NO_COMMIT { Vec::new() } else { clone.pack(&[&new], &[&remote[0], &remote[1]]) };
    (is_allowed && old != new).then(|| [packet(update), packet("0000"), pack].concat())
}

fn fetch(clone: &mut Repository, command: &Command, mut lines: Vec<String>) -> Option<Vec<u8>> {
    let known = clone.tips.iter().filter(|tip| *tip != NO_COMMIT);
    let haves: Vec<_> = known.map(|tip| format!("have {tip}\n")).collect();
    for (branch, tip) in advertised(&command.last_response).into_iter().enumerate() {
        if !FETCH_ONE.contains(&command.line) || branch == usize::from(command.is_swapped) {
            clone.tips[branch] = tip;
        }
    }
    let is_clone = command.line.starts_with("git clone");
    let missing =
        clone.tips.iter().filter(|tip| *tip != NO_COMMIT && (is_clone || !clone.commits.contains_key(*tip)));
    let mut wants: Vec<_> = missing.map(|tip| format!("want {tip}\n")).collect();
    // In version 0 of the protocol, the capabilities follow the first ID.
    let end = "want ".len() + NO_COMMIT.len();
    wants
        .first_mut()?
        .replace_range(end.., &lines.iter().find(|line| line.starts_with("want ")).unwrap()[end..]);
    for (keyword, own) in [("want ", wants), ("have ", haves)] {
        if let Some(first) = lines.iter().position(|line| line.starts_with(keyword)) {
            lines.retain(|line| !line.starts_with(keyword));
            lines.splice(first..first, own);
        }
    }
    Some(lines.iter().flat_map(packet).collect())
}

impl Workload for Clones {
    type Fake = Repository;
    const READS: &'static [&'static str] = &[
        FETCH_ONE[0],
        FETCH_ONE[1],
        "git clone (v0)",
        "git clone (v2)",
        "git pull (v0)",
        "git pull (v2)",
        "git ls-remote (v0)",
        "git ls-remote (v2)",
    ];
    const WRITES: &'static [&'static str] = &["git push", FORCE, FORCE, LEASE, ACROSS, DELETE];

    fn fill(&mut self, run: usize, command: &Command, request: &mut Message, random: &mut StdRng) -> bool {
        let lines = decode(&request.body).0;
        let body = if request.start.ends_with("/git-receive-pack") {
            push(&mut self.clones[run], command, &lines[0], random)
        } else if arguments(&lines, "want ").is_empty() {
            let branch = if command.is_swapped { "topic" } else { "main" };
            Some(lines.iter().flat_map(|line| packet(line.replace("main", branch))).collect())
        } else {
            fetch(&mut self.clones[run], command, lines)
        };
        body.map(|body| request.body = body).is_some()
    }

    fn check(&mut self, exchange: &Exchange<'_, Repository>) -> Vec<Verdict> {
        let Exchange { run, request, before, after, outcome, .. } = exchange;
        let clone = &mut self.clones[*run];
        for id in before.history(&arguments(&decode(&request.body).0, "want "), &[]) {
            clone.commits.insert(id.clone(), before.commits[&id].clone());
        }
        for (tracked, (old, new)) in clone.tips.iter_mut().zip(before.tips.iter().zip(&after.tips)) {
            if *outcome == Outcome::Landed && old != new {
                tracked.clone_from(new);
            }
        }
        self.oracle.check(exchange, clone).into_iter().collect()
    }

    fn read_again(&mut self, run: usize, named: &str) -> Option<(&'static str, bool)> {
        Some((FETCH_ONE[run % 2], named.strip_prefix("git fetch ")?.ends_with("topic")))
    }
}
