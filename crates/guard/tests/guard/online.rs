//! Online grant verification, and behaviour while the cluster is unreachable.
use crate::conformance::{Bench, Stage, attempt, on_every_store, run_case, wait};
use ringfence_guard::{
    Attempt, Outcome, WriteResponse,
    protocol::{ErrorCode, Mode, Problem, api::Verify},
    verify::keys::FetchError,
    verify::online::{Cluster, OutagePolicy, VerifyError},
};

on_every_store!(ended_lease_cannot_write_but_can_replay_responses);

const TOKEN: &str = "the grant as it came";

async fn is_held(question: Verify) -> Result<(), VerifyError> {
    assert_eq!((&*question.grant, question.resource.as_str()), (TOKEN, "a/b"));
    Ok(())
}

async fn is_over(_: Verify) -> Result<(), VerifyError> {
    Err(VerifyError::Refused(Box::new(Problem::new(ErrorCode::LeaseEnded, "revoked"))))
}

async fn is_down(_: Verify) -> Result<(), VerifyError> {
    Err(VerifyError::Down(FetchError::new("connection refused")))
}

fn ended_lease_cannot_write_but_can_replay_responses<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let (first, second) = (attempt(&grant, "a/b", 1), attempt(&grant, "a/b", 2));
    let guard = stage.guard.clone();
    let asked = |cluster: &dyn Cluster, when_down, attempt: &Attempt| {
        wait(guard.ask(cluster, when_down, TOKEN, attempt.clone()))
    };
    let mut write = |attempt: Attempt, value| {
        let done = run_case(&stage.guard, &mut stage.store, &attempt, value, Ok(WriteResponse::new(200)));
        (done.map(|done| done.outcome).map_err(|error| error.into_problem().error), stage.store.value())
    };
    let created = Ok(Outcome::Created);
    assert_eq!(write(asked(&is_held, OutagePolicy::Refuse, &first), 1), (created, 1));
    assert_eq!(write(asked(&is_over, OutagePolicy::GoOn, &first), 1), (Ok(Outcome::Replayed), 1));
    assert_eq!(write(asked(&is_over, OutagePolicy::GoOn, &second), 2), (Err(ErrorCode::LeaseEnded), 1));
    assert_eq!(write(asked(&is_down, OutagePolicy::Refuse, &second), 2), (Err(ErrorCode::NoLeader), 1));
    assert_eq!(write(asked(&is_down, OutagePolicy::GoOn, &second), 2), (created, 2), "the key was free");
}
