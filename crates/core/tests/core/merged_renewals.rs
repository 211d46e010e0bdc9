//! Renewals that share a log entry.
use crate::world::World;
use ringfence_core::{Actor, ClientRequest, Reply, Request, RequestKind, command::Renewal, level};
use ringfence_protocol::LeaseId;

#[test]
fn merged_renewals_have_the_results_and_effects_of_separate_ones() {
    let mut merged = World::new();
    let (planner, stranger) =
        (merged.token("a", "orchestrator", "p"), merged.token("b", "orchestrator", "p"));
    let [own, other] = [(); 2].map(|()| merged.create_run(planner, 60_000));
    let [held, foreign, expired] = [(own, "a/1", 5000), (other, "a/2", 5000), (own, "a/3", 1000)]
        .map(|(run, scope, ttl_ms)| merged.exclusive(run, scope, ttl_ms).unwrap().id);
    let run = Actor::Run(own);
    let requests = [
        (run, held),
        (run, foreign),
        (stranger, held),
        (run, expired),
        (run, LeaseId::from_bits(0)),
        (planner, held),
    ]
    .map(|(actor, lease)| {
        let operation = RequestKind::Renew { lease, progress: None };
        ClientRequest { actor, key: None, operation, request_id: None, lookup: None }
    });
    let command = Request::Renewals(requests.iter().map(|request| Renewal::of(request).unwrap()).collect());
    merged.apply(command.clone()).reply.unwrap_err();
    merged.apply(Request::RaiseLevel(level::FIDELITY));

    merged.log_ms += 2000;
    let mut separate = merged.clone();
    let expected = requests.map(|request| separate.apply(Request::Client(request)).reply);
    assert_eq!(expected.each_ref().map(Result::is_ok), [true, false, false, false, false, true]);
    assert_eq!(merged.apply(command).reply.unwrap().reply, Reply::Each(expected.into()));
    assert!(merged.state == separate.state);
}
