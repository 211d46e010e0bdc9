//! Operations with steps: in their order, back in the opposite one, and on from where the last process was.
use crate::support::{World, world};
use ringfence_client::agent::{Agent, Notebook, Route, Sending, Sent};
use ringfence_protocol::{OperationState, body::OperationResult};
use serde_json::json;
use std::future::ready;
use tempfile::TempDir;

/// A move of three steps.
struct Move(World, TempDir);

impl Move {
    fn new() -> Self {
        Self(world(), tempfile::tempdir().unwrap())
    }

    /// Carries it out as a new process would. Gives back what it came to and the writes, each by the end of its key: `2`, `1.undo`.
    async fn carry_out(&self, route: Route, target: impl Fn(&str) -> Sent) -> (OperationState, String) {
        let agent = Agent::new(self.0.client.clone(), Notebook::open(self.1.path()).unwrap());
        let step = |place| {
            json!({"resource": format!("svc/{place}"), "action": "set", "command": 1, "expected_version": "7",
                "compensation": {"action": "reset", "command": 0}})
        };
        let wish = json!({"resource": "svc/all", "action": "move", "steps": ([1, 2, 3].map(step))});
        let note = agent.once("move".parse().unwrap(), serde_json::from_value(wish).unwrap()).await.unwrap();
        let mut writes = Vec::new();
        let send = |sending: Sending| {
            let (name, step) = (sending.key.as_str().split_once('.').unwrap().1, sending.step.unwrap());
            assert_eq!(step.resource.as_str(), format!("svc/{}", &name[..1]));
            let told = (step.action.as_str(), step.expected_version.is_some(), step.takes_back.is_some());
            assert_eq!(
                told,
                if name.ends_with("undo") { ("reset", false, true) } else { ("set", true, false) }
            );
            writes.push(name.to_owned());
            ready(target(name))
        };
        let note = agent.carry_out(&note.key, None, route, send).await.unwrap();
        (note.operation().unwrap().state, writes.join(" "))
    }
}

fn refusing(refused: &[&str]) -> impl Fn(&str) -> Sent {
    |name| if refused.contains(&name) { Sent::Refused } else { Sent::Done }(OperationResult::default())
}

#[tokio::test(start_paused = true)]
async fn steps_are_done_in_order_and_taken_back_in_the_opposite_one_as_far_as_the_target_lets_them() {
    for (refused, state, writes) in [
        (&[][..], OperationState::Succeeded, "1 2 3"),
        (&["1"], OperationState::Failed, "1"),
        (&["3"], OperationState::Failed, "1 2 3 2.undo 1.undo"),
        (&["3", "2.undo"], OperationState::Unknown, "1 2 3 2.undo"),
        (&["3", "1.undo"], OperationState::Unknown, "1 2 3 2.undo 1.undo"),
    ] {
        let moving = Move::new();
        assert_eq!(moving.carry_out(Route::DoesItTwice, refusing(refused)).await, (state, writes.to_owned()));
        assert_eq!(moving.carry_out(Route::TakesKeys, refusing(&[])).await, (state, String::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_process_goes_on_taking_back_though_the_refused_step_would_pass_by_now() {
    let moving = Move::new();
    let cut_off =
        |name: &str| if name == "1.undo" { Sent::Never("no route".into()) } else { refusing(&["3"])(name) };
    assert_eq!(moving.carry_out(Route::TakesKeys, cut_off).await.0, OperationState::Running);
    let next = moving.carry_out(Route::TakesKeys, refusing(&[])).await;
    assert_eq!(next, (OperationState::Failed, "1.undo".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn behind_a_step_without_an_answer_nothing_is_done_and_nothing_is_taken_back() {
    let moving = Move::new();
    let silent =
        |name: &str| if name == "2" { Sent::NoAnswer("timed out".into()) } else { refusing(&[])(name) };
    assert_eq!(
        moving.carry_out(Route::DoesItTwice, silent).await,
        (OperationState::Unknown, "1 2".to_owned())
    );
    // It may be asked after with its key. Whether the lease is still there for the third nobody knows.
    assert_eq!(
        moving.carry_out(Route::TakesKeys, refusing(&[])).await,
        (OperationState::Unknown, "2".to_owned())
    );
}
