//! Multi-step operations: execution order, compensation in reverse, and resumption after a restart.
use crate::support::{World, world};
use ringfence_client::agent::{Agent, IntentStore, Route, WriteAttempt, WriteOutcome};
use ringfence_protocol::{OperationState, body::OperationResult};
use serde_json::json;
use std::future::ready;
use tempfile::TempDir;

/// A three-step move operation.
struct Move(World, TempDir);

impl Move {
    fn new() -> Self {
        Self(world(), tempfile::tempdir().unwrap())
    }

    /// Executes the operation as a new process would. Returns its state and the key suffix of each write,
    /// such as `2` or `1.undo`.
    async fn execute(&self, route: Route, target: impl Fn(&str) -> WriteOutcome) -> (OperationState, String) {
        let agent = Agent::new(self.0.client.clone(), IntentStore::open(self.1.path()).unwrap());
        let step = |place| {
            json!({"resource": format!("svc/{place}"), "action": "set", "command": 1, "expected_version": "7",
                "compensation": {"action": "reset", "command": 0}})
        };
        let request = json!({"resource": "svc/all", "action": "move", "steps": ([1, 2, 3].map(step))});
        let record =
            agent.once("move".parse().unwrap(), serde_json::from_value(request).unwrap()).await.unwrap();
        let mut writes = Vec::new();
        let send = |sending: WriteAttempt| {
            let (name, step) = (sending.key.as_str().split_once('.').unwrap().1, sending.step.unwrap());
            assert_eq!(step.resource.as_str(), format!("svc/{}", &name[..1]));
            let reported = (step.action.as_str(), step.expected_version.is_some(), step.takes_back.is_some());
            assert_eq!(
                reported,
                if name.ends_with("undo") { ("reset", false, true) } else { ("set", true, false) }
            );
            writes.push(name.to_owned());
            ready(target(name))
        };
        let record = agent.execute(&record.key, None, route, send).await.unwrap();
        (record.operation().unwrap().state, writes.join(" "))
    }
}

fn refusing(refused: &[&str]) -> impl Fn(&str) -> WriteOutcome {
    |name| if refused.contains(&name) { WriteOutcome::Refused } else { WriteOutcome::Done }(OperationResult::default())
}

#[tokio::test(start_paused = true)]
async fn steps_run_in_order_and_compensate_in_reverse_until_rejected() {
    for (refused, state, writes) in [
        (&[][..], OperationState::Succeeded, "1 2 3"),
        (&["1"], OperationState::Failed, "1"),
        (&["3"], OperationState::Failed, "1 2 3 2.undo 1.undo"),
        (&["3", "2.undo"], OperationState::Unknown, "1 2 3 2.undo"),
        (&["3", "1.undo"], OperationState::Unknown, "1 2 3 2.undo 1.undo"),
    ] {
        let moving = Move::new();
        assert_eq!(moving.execute(Route::DoesItTwice, refusing(refused)).await, (state, writes.to_owned()));
        assert_eq!(moving.execute(Route::TakesKeys, refusing(&[])).await, (state, String::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn restart_resumes_compensation_even_if_the_failed_step_would_now_pass() {
    let moving = Move::new();
    let cut_off = |name: &str| {
        if name == "1.undo" { WriteOutcome::Never("no route".into()) } else { refusing(&["3"])(name) }
    };
    assert_eq!(moving.execute(Route::TakesKeys, cut_off).await.0, OperationState::Running);
    let next = moving.execute(Route::TakesKeys, refusing(&[])).await;
    assert_eq!(next, (OperationState::Failed, "1.undo".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn step_with_unknown_outcome_halts_execution_and_compensation() {
    let moving = Move::new();
    let silent = |name: &str| {
        if name == "2" { WriteOutcome::NoAnswer("timed out".into()) } else { refusing(&[])(name) }
    };
    assert_eq!(moving.execute(Route::DoesItTwice, silent).await, (OperationState::Unknown, "1 2".to_owned()));
    // Step 2 can be retried with its key. Step 3 is not sent because the lease may have ended.
    assert_eq!(
        moving.execute(Route::TakesKeys, refusing(&[])).await,
        (OperationState::Unknown, "2".to_owned())
    );
}
