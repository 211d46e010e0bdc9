//! A fleet of agents that take issues from one board while some of them crash.
use crate::{
    node::eventually,
    world::{World, path_of},
};
use futures_util::future::join_all;
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

const AGENTS: usize = 8;
const LOST: usize = 3;
const ISSUES: usize = 20;
/// A lease that no stall of the test ends.
const LONG_TTL_MS: u64 = 600_000;

/// State of the issues, as recorded by the agents.
#[derive(Default)]
struct Board {
    worked_on: RefCell<BTreeSet<usize>>,
    done: RefCell<BTreeMap<usize, Value>>,
}

impl Board {
    fn open(&self) -> Vec<usize> {
        (0..ISSUES).filter(|issue| !self.done.borrow().contains_key(issue)).collect()
    }
}

/// Builds a request that atomically acquires an issue, its branch and its worktree.
fn claim(issue: usize, ttl_ms: u64) -> Value {
    let scopes = ["issue", "branch", "worktree"].map(|kind| format!("{kind}/{issue}"));
    json!({"ttl_ms": ttl_ms, "write_set": scopes.map(|scope| json!({"scope": scope, "mode": "exclusive"}))})
}

/// Processes issues until none remain.
async fn agent(world: &World, board: &Board) {
    let run = world.run().await;
    eventually("every issue is done", async || {
        for issue in board.open() {
            let claimed = world.post("/v1/leases", &claim(issue, LONG_TTL_MS)).by(&run.token).send().await;
            if claimed.status == 409 {
                claimed.refused(ErrorCode::WriteSetConflict);
                continue;
            }
            let lease = claimed.done(201);
            if board.open().contains(&issue) {
                assert!(board.worked_on.borrow_mut().insert(issue), "two are at issue {issue}");
                world.get(&path_of(&lease)).by(&run.token).send().await.done(200);
                board.worked_on.borrow_mut().remove(&issue);
                board.done.borrow_mut().insert(issue, lease["previous"].clone());
            }
            world.delete(&path_of(&lease)).by(&run.token).send().await.done(200);
        }
        board.open().is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
async fn each_issue_has_one_agent_and_abandoned_issues_are_taken_over_in_doubt() {
    let (world, board) = (World::start().await, Board::default());
    // Each of these agents crashes while it holds an issue.
    for issue in 0..LOST {
        let run = world.run().await;
        world.post("/v1/leases", &claim(issue, 1000)).by(&run.token).send().await.done(201);
    }
    join_all((LOST..AGENTS).map(|_| agent(&world, &board))).await;
    let done = board.done.borrow();
    assert_eq!(done.len(), ISSUES);
    let in_doubt = done.values().filter(|previous| previous[0]["ended"] == "expired");
    assert_eq!(in_doubt.count(), LOST, "whoever takes over is told that somebody did not finish: {done:?}");
}

#[tokio::test]
async fn merge_attempt_reports_the_holder_of_the_branch() {
    let world = World::start().await;
    let (author, merger) = (world.run().await, world.run().await);
    let lease = world.post("/v1/leases", &claim(7, LONG_TTL_MS)).by(&author.token).send().await.done(201);
    let problem = world.acquire("branch/7").by(&merger.token).send().await;
    let problem = problem.refused(ErrorCode::WriteSetConflict);
    assert_eq!(
        (&problem["conflicts"][0]["run"], &problem["conflicts"][0]["lease"]),
        (&json!(author.id), &lease["id"])
    );
}
