//! One renewal of one or many leases: the request, and what its answer says of each.
//!
//! What an answer doesn't mention it says nothing about: such a lease keeps its deadline, and the renewal counts as failed for
//! it. Only the answer to a heartbeat names all leases of its run: one that it lacks is over. Each lease is judged by itself; an
//! error loses all of them only where it is about the credential or the run.
use super::view::{LeaseView, Lost, Prolonged};
use crate::{
    answer::{Answer, Reply, decode},
    attempts::{Attempts, Step},
    call::Call,
    client::Client,
    clock::BootInstant,
    error::Error,
};
use bytes::Bytes;
use ringfence_protocol::{
    ErrorCode, LeaseId, Problem, RunId,
    body::{Heartbeat, Heartbeats, Lease, RenewLease, RenewLeases, Renewal, RenewedLeases},
    problem::{Category, EndReason},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The leases of one request. Not empty.
#[derive(Debug)]
pub(super) struct Batch {
    /// The run whose leases are all renewed; `None`: just these.
    whole_run: Option<RunId>,
    grants: bool,
    members: Vec<(LeaseView, Option<u64>)>,
}

/// A renewal that was acknowledged: when it was sent, and how long the lease lived then.
#[derive(Debug, Clone, Copy)]
pub(super) struct Acknowledged {
    pub(super) sent: BootInstant,
    pub(super) expires_in: Duration,
}

/// What an answer says of one lease.
#[derive(Debug)]
enum Said {
    Lives { expires_in: Duration, grant: Option<String> },
    Over(Lost),
}

type Acknowledgements = BTreeMap<LeaseId, Acknowledged>;

impl Batch {
    /// The progress reported so far is what will be sent.
    pub(super) fn new(whole_run: Option<RunId>, grants: bool, views: Vec<LeaseView>) -> Self {
        let with_progress = |view: LeaseView| {
            let progress = view.progress();
            (view, progress)
        };
        Self { whole_run, grants, members: views.into_iter().map(with_progress).collect() }
    }

    /// Sends it until it is answered, all of its leases are lost or it is stopped; and tells each lease what came of it.
    /// When this returns, nothing of it is under way.
    pub(super) async fn send(self, client: Client, stop: CancellationToken) -> Acknowledgements {
        let mut attempts = match client.attempts(self.call()) {
            Ok(attempts) => attempts,
            Err(error) => {
                self.failed(&error);
                return Acknowledgements::new();
            }
        };
        let answer = tokio::select! {
            biased;
            () = stop.cancelled() => None,
            answer = self.answer(&mut attempts) => Some(answer),
        };
        attempts.stop().await;
        match answer.map(|answer| answer.and_then(|reply| self.read(reply))) {
            Some(Ok(acknowledged)) => acknowledged,
            Some(Err(error)) => {
                self.failed(&error);
                client.link.ring.avoid(client.link.ring.preferred());
                Acknowledgements::new()
            }
            None => Acknowledgements::new(),
        }
    }

    fn call(&self) -> Call {
        match (self.whole_run, &*self.members) {
            (Some(run), members) => {
                let reported = |(view, progress): &(LeaseView, Option<u64>)| Some((view.id(), (*progress)?));
                let progress = members.iter().filter_map(reported).collect();
                let body = Heartbeat { progress, grants: self.grants };
                Call::renewal(format!("/v1/runs/{run}/heartbeat"), &body)
            }
            (None, [(view, progress)]) => {
                let body = RenewLease { progress: *progress };
                Call::renewal(format!("/v1/leases/{}/renew", view.id()), &body)
            }
            (None, members) => {
                let renewal = |(view, progress): &(LeaseView, Option<u64>)| Renewal {
                    lease: view.id(),
                    progress: *progress,
                };
                let body = RenewLeases { leases: members.iter().map(renewal).collect(), grants: self.grants };
                Call::renewal("/v1/leases/renew", &body)
            }
        }
    }

    /// As many tries as the shortest deadline allows, and then as many as the next does: no lease waits for a try that
    /// takes longer than a quarter of what it has left.
    async fn answer(&self, attempts: &mut Attempts) -> Result<Reply, Error> {
        loop {
            let until = Instant::now() + self.shortest_left();
            match attempts.step(until).await {
                Step::Trouble => self.members.iter().for_each(|(view, _)| view.unreachable()),
                Step::Done(Ok(reply)) => return Ok(reply),
                Step::Done(Err(error)) => {
                    let time_is_up = error.problem().is_none() && Instant::now() >= until;
                    if !time_is_up || self.shortest_left().is_zero() {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// How long the first of those that aren't lost lives; zero where all are.
    fn shortest_left(&self) -> Duration {
        let left = self.members.iter().map(|(view, _)| view.remaining());
        left.filter(|left| !left.is_zero()).min().unwrap_or_default()
    }

    fn read(&self, reply: Reply) -> Result<Acknowledgements, Error> {
        let sent = reply.sent;
        let mut said = match (self.whole_run, self.members.len()) {
            (Some(_), _) => of_run(reply)?,
            (None, 1) => of_one(reply)?,
            (None, _) => of_each(reply)?,
        };
        let mut acknowledged = Acknowledgements::new();
        for (view, progress) in &self.members {
            match said.remove(&view.id()) {
                Some((fence, Said::Lives { expires_in, grant })) if fence == Some(view.fence().get()) => {
                    view.renewed(Prolonged { expires_in, grant, progress: *progress }, sent);
                    acknowledged.insert(view.id(), Acknowledged { sent, expires_in });
                }
                Some((_, Said::Over(lost))) => view.end(lost),
                // It names all that the run holds, and what was lost: this one was given back elsewhere.
                None if self.whole_run.is_some() => view.end(Lost::Ended(None)),
                Some((_, Said::Lives { .. })) | None => {
                    tracing::warn!(lease = %view.id(), "an answer to its renewal says nothing about it");
                    view.unreachable();
                }
            }
        }
        Ok(acknowledged)
    }

    /// There is no answer that is about each lease.
    fn failed(&self, error: &Error) {
        let lost = error.problem().and_then(|problem| self.lost_by(problem));
        for (view, _) in &self.members {
            match &lost {
                Some(lost) => view.end(lost.clone()),
                None => {
                    tracing::warn!(lease = %view.id(), %error, "a renewal failed; trying again until the deadline");
                    view.unreachable();
                }
            }
        }
    }

    /// Whether a refusal of the whole request says that its leases are over. An outage doesn't, nor does an answer that
    /// settles nothing. That something isn't there is about the lease only where there is but one.
    fn lost_by(&self, problem: &Problem) -> Option<Lost> {
        let of_one = self.whole_run.is_none() && self.members.len() == 1;
        let about_a_lease = matches!(problem.error, ErrorCode::LeaseEnded | ErrorCode::NotFound);
        if about_a_lease && !of_one { None } else { lost_by(problem) }
    }
}

pub(super) fn lost_by(problem: &Problem) -> Option<Lost> {
    if problem.error == ErrorCode::LeaseEnded {
        Some(Lost::Ended(problem.reason))
    } else if problem.error == ErrorCode::RunEnded {
        Some(Lost::Ended(Some(EndReason::RunEnded)))
    } else if problem.error == ErrorCode::NotFound {
        Some(Lost::NotFound)
    } else if matches!(problem.category, Category::Unauthorized | Category::Forbidden) {
        Some(Lost::Denied(Arc::new(problem.clone())))
    } else {
        None
    }
}

/// What is said of each lease, and under which fence.
type Sayings = BTreeMap<LeaseId, (Option<u64>, Said)>;

fn of_one(reply: Reply) -> Result<Sayings, Error> {
    let lease: Lease = decode(reply.answer)?.body;
    let fence = lease.fence.map(ringfence_protocol::Fence::get);
    let lives = lives(lease.expires_in_ms, lease.grant);
    Ok(Sayings::from([(lease.id, (fence, lives))]))
}

fn of_each(reply: Reply) -> Result<Sayings, Error> {
    let results: RenewedLeases = decode_newer(reply.answer)?;
    let said = results.results.into_iter().filter_map(|result| {
        let said = match (result.error, result.expires_in_ms) {
            (None, Some(expires_in_ms)) => lives(expires_in_ms, result.grant),
            (None, None) => return None,
            (Some(error), _) => {
                let mut problem = Problem::new(error, "it was not renewed");
                problem.reason = result.reason;
                Said::Over(lost_by(&problem)?)
            }
        };
        Some((result.lease, (result.fence.map(ringfence_protocol::Fence::get), said)))
    });
    Ok(said.collect())
}

fn of_run(reply: Reply) -> Result<Sayings, Error> {
    let beats: Heartbeats = decode_newer(reply.answer)?;
    let living = beats.renewed.into_iter().chain(beats.stalling).map(|renewed| {
        let fence = Some(renewed.fence.get());
        (renewed.lease, (fence, lives(renewed.expires_in_ms, renewed.grant)))
    });
    let ended = beats.ended.into_iter().map(|ended| {
        let lost = ended.reason.map_or(Lost::NotFound, |reason| Lost::Ended(Some(reason)));
        (ended.lease, (None, Said::Over(lost)))
    });
    Ok(living.chain(ended).collect())
}

/// A newer node may end a lease, or refuse to renew it, for reasons that have no word here. What it says of the others,
/// and that a lease is over, must not get lost.
fn decode_newer<T: DeserializeOwned>(answer: Answer<Bytes>) -> Result<T, Error> {
    let body = answer.body.clone();
    let unreadable = match decode(answer) {
        Ok(answer) => return Ok(answer.body),
        Err(error) => error,
    };
    let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
    for list in ["results", "ended"] {
        let said = body.get_mut(list).and_then(Value::as_array_mut);
        said.into_iter().flatten().filter_map(Value::as_object_mut).for_each(forget_new_words);
    }
    serde_json::from_value(body).map_err(|_| unreadable)
}

fn forget_new_words(said: &mut Map<String, Value>) {
    if said.get("reason").is_some_and(|reason| Option::<EndReason>::deserialize(reason).is_err()) {
        said.insert("reason".to_owned(), Value::Null);
    }
    if said.get("error").is_some_and(|error| Option::<ErrorCode>::deserialize(error).is_err()) {
        said.insert("error".to_owned(), Value::Null);
    }
}

const fn lives(expires_in_ms: u64, grant: Option<String>) -> Said {
    Said::Lives { expires_in: Duration::from_millis(expires_in_ms), grant }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::BootInstant;

    fn reply(body: &Value) -> Reply {
        let body = Bytes::from(serde_json::to_vec(body).unwrap());
        let answer = http::Response::builder().status(200).body(body).unwrap();
        let crate::answer::Reading::Success(answer) = crate::answer::read(answer) else {
            panic!("a success is one");
        };
        Reply { answer, sent: BootInstant::default() }
    }

    const GONE: &str = "lse_00000000000000000000000001";
    const ODD: &str = "lse_00000000000000000000000002";
    const LIVING: &str = "lse_00000000000000000000000003";

    fn is_over(said: &Sayings, lease: &str) -> Option<Lost> {
        match said.get(&lease.parse().unwrap()) {
            Some((_, Said::Over(lost))) => Some(lost.clone()),
            Some((_, Said::Lives { .. })) | None => None,
        }
    }

    #[test]
    fn words_of_tomorrow_in_one_result_do_not_hide_the_others() {
        let living = serde_json::json!({"lease": LIVING, "fence": 7, "expires_in_ms": 900, "grant": null, "error": null,
            "reason": null});
        let refused = |lease: &str, error: &str, reason: &str| {
            serde_json::json!({"lease": lease, "fence": null, "expires_in_ms": null, "grant": null, "error": error,
                "reason": reason})
        };
        let results =
            [refused(GONE, "lease_ended", "of_tomorrow"), refused(ODD, "of_tomorrow", "revoked"), living];
        let said = of_each(reply(&serde_json::json!({ "results": results }))).unwrap();
        assert_eq!(is_over(&said, GONE), Some(Lost::Ended(None)));
        assert_eq!(said.len(), 2, "what can't be understood settles nothing");
        assert!(matches!(said[&LIVING.parse().unwrap()], (Some(7), Said::Lives { .. })));
    }

    #[test]
    fn a_heartbeat_tells_those_that_live_from_those_that_are_over_and_those_unknown() {
        let body = serde_json::json!({
            "renewed": [{"lease": LIVING, "fence": 7, "expires_in_ms": 900, "grant": "g"}],
            "stalling": [],
            "ended": [{"lease": GONE, "reason": "stalled"}, {"lease": ODD, "reason": null}],
        });
        let said = of_run(reply(&body)).unwrap();
        assert_eq!(is_over(&said, GONE), Some(Lost::Ended(Some(EndReason::Stalled))));
        assert_eq!(is_over(&said, ODD), Some(Lost::NotFound));
        assert_eq!(said.len(), 3);
    }

    #[test]
    fn an_answer_of_something_else_is_unreadable() {
        assert!(matches!(of_each(reply(&serde_json::json!(["x"]))), Err(Error::Unreadable { .. })));
    }
}
