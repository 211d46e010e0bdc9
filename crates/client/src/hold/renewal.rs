//! One renewal request for a batch of leases, and the handling of its response.
//!
//! A lease missing from the response keeps its deadline, and its renewal counts as failed. An error ends the
//! whole batch only if it concerns the credential or the run.
use super::view::{LeaseExtension, LeaseView};
use crate::{
    call::Call,
    client::Client,
    clock::BootInstant,
    error::Error,
    lost::Lost,
    response::{ApiResponse, Reply, decode},
    sends::{Sends, Step},
};
use bytes::Bytes;
use ringfence_protocol::{
    ErrorCode, LeaseId, Problem, Reason,
    api::{Lease, RenewLease, RenewLeases, Renewal, RenewedLeases},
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
    members: Vec<(LeaseView, Option<u64>)>,
}

/// An acknowledged renewal, with its send time and the lease's remaining time.
#[derive(Debug, Clone, Copy)]
pub(super) struct RenewalAck {
    pub(super) sent: BootInstant,
    pub(super) expires_in: Duration,
}

/// Renewal outcome for one lease.
#[derive(Debug)]
enum RenewalOutcome {
    Renewed { expires_in: Duration, grant: Option<String>, frozen: Option<Reason> },
    Over(Lost),
}

type Acknowledgements = BTreeMap<LeaseId, RenewalAck>;

impl Batch {
    /// Creates a batch with each lease's current progress.
    pub(super) fn new(views: Vec<LeaseView>) -> Self {
        let with_progress = |view: LeaseView| {
            let progress = view.progress();
            (view, progress)
        };
        Self { members: views.into_iter().map(with_progress).collect() }
    }

    /// Retries until a response arrives, all leases are lost or `stop` fires, then updates each lease. No
    /// send is in flight on return.
    pub(super) async fn send(self, client: Client, stop: CancellationToken) -> Acknowledgements {
        let mut sends = match client.sends(self.call()) {
            Ok(sends) => sends,
            Err(error) => {
                self.failed(&error);
                return Acknowledgements::new();
            }
        };
        let response = tokio::select! {
            biased;
            () = stop.cancelled() => None,
            response = self.await_response(&mut sends) => Some(response),
        };
        sends.stop().await;
        match response.map(|response| response.and_then(|reply| self.read(reply))) {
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
        match &*self.members {
            [(view, progress)] => {
                let body = RenewLease::new(*progress);
                Call::idempotent_post(format!("/v1/leases/{}/renew", view.id()), &body)
            }
            members => {
                let renewal = |(view, progress): &(LeaseView, Option<u64>)| Renewal {
                    lease: view.id(),
                    progress: *progress,
                };
                let body = RenewLeases { leases: members.iter().map(renewal).collect(), grants: true };
                Call::idempotent_post("/v1/leases/renew", &body)
            }
        }
    }

    /// Retries against the earliest remaining deadline, so that no send uses more than a quarter of any
    /// lease's remaining time.
    async fn await_response(&self, sends: &mut Sends) -> Result<Reply, Error> {
        loop {
            let until = Instant::now() + self.min_remaining();
            match sends.step(until).await {
                Step::Trouble => self.members.iter().for_each(|(view, _)| view.unreachable()),
                Step::Done(Ok(reply)) => return Ok(reply),
                Step::Done(Err(error)) => {
                    let time_is_up = error.problem().is_none() && Instant::now() >= until;
                    if !time_is_up || self.min_remaining().is_zero() {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Returns the shortest remaining time among live leases, or zero if all are lost.
    fn min_remaining(&self) -> Duration {
        let left = self.members.iter().map(|(view, _)| view.remaining());
        left.filter(|left| !left.is_zero()).min().unwrap_or_default()
    }

    fn read(&self, reply: Reply) -> Result<Acknowledgements, Error> {
        let sent = reply.sent;
        let mut said = if self.members.len() == 1 { parse_single(reply)? } else { parse_batch(reply)? };
        let mut acknowledged = Acknowledgements::new();
        for (view, progress) in &self.members {
            match said.remove(&view.id()) {
                Some((fence, RenewalOutcome::Renewed { expires_in, grant, frozen }))
                    if fence == Some(view.fence().get()) =>
                {
                    let frozen = frozen.map(|reason| reason.to_string());
                    view.renewed(LeaseExtension { expires_in, grant, frozen, progress: *progress }, sent);
                    acknowledged.insert(view.id(), RenewalAck { sent, expires_in });
                }
                Some((_, RenewalOutcome::Over(lost))) => view.end(lost),
                Some((_, RenewalOutcome::Renewed { .. })) | None => {
                    tracing::warn!(lease = %view.id(), "the renewal response has no valid result for the lease");
                    view.unreachable();
                }
            }
        }
        Ok(acknowledged)
    }

    /// Handles a failure of the whole request.
    fn failed(&self, error: &Error) {
        let lost = error.problem().and_then(|problem| self.lost_by(problem));
        for (view, _) in &self.members {
            match &lost {
                Some(lost) => view.end(lost.clone()),
                // A lease that reaches its limit leaves no time for a send, which says nothing about the cluster.
                None if matches!(error, Error::Unreachable { tries: 0, .. }) => {
                    tracing::debug!(lease = %view.id(), "no time is left to renew the lease");
                    view.unreachable();
                }
                None => {
                    tracing::warn!(lease = %view.id(), %error, "lease renewal failed; retrying until the deadline");
                    view.unreachable();
                }
            }
        }
    }

    /// Returns the loss reason if a request-level error ends the batch's leases.
    ///
    /// Outages and inconclusive errors do not. `not_found` and `lease_ended` count only for a single-lease
    /// request.
    fn lost_by(&self, problem: &Problem) -> Option<Lost> {
        let of_one = self.members.len() == 1;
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

/// Fence and renewal outcome, by lease.
type RenewalOutcomes = BTreeMap<LeaseId, (Option<u64>, RenewalOutcome)>;

fn parse_single(reply: Reply) -> Result<RenewalOutcomes, Error> {
    let lease: Lease = decode(reply.response)?.body;
    let fence = lease.fence.map(ringfence_protocol::Fence::get);
    let renewed = renewed_outcome(lease.expires_in_ms, lease.grant, lease.frozen);
    Ok(RenewalOutcomes::from([(lease.id, (fence, renewed))]))
}

fn parse_batch(reply: Reply) -> Result<RenewalOutcomes, Error> {
    let results: RenewedLeases = decode_newer(reply.response)?;
    let said = results.results.into_iter().filter_map(|result| {
        let said = match (result.error, result.expires_in_ms) {
            (None, Some(expires_in_ms)) => renewed_outcome(expires_in_ms, result.grant, result.frozen),
            (None, None) => return None,
            (Some(error), _) => {
                let mut problem = Problem::new(error, "the lease was not renewed");
                problem.reason = result.reason;
                RenewalOutcome::Over(lost_by(&problem)?)
            }
        };
        Some((result.lease, (result.fence.map(ringfence_protocol::Fence::get), said)))
    });
    Ok(said.collect())
}

/// Decodes a response, ignoring unknown end reasons and error codes from a newer node so that they hide
/// neither an ended lease nor other results.
fn decode_newer<T: DeserializeOwned>(response: ApiResponse<Bytes>) -> Result<T, Error> {
    let body = response.body.clone();
    let unreadable = match decode(response) {
        Ok(response) => return Ok(response.body),
        Err(error) => error,
    };
    let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let results = body.get_mut("results").and_then(Value::as_array_mut);
    results.into_iter().flatten().filter_map(Value::as_object_mut).for_each(clear_unknown_codes);
    serde_json::from_value(body).map_err(|_| unreadable)
}

fn clear_unknown_codes(said: &mut Map<String, Value>) {
    if said.get("reason").is_some_and(|reason| Option::<EndReason>::deserialize(reason).is_err()) {
        said.insert("reason".to_owned(), Value::Null);
    }
    if said.get("error").is_some_and(|error| Option::<ErrorCode>::deserialize(error).is_err()) {
        said.insert("error".to_owned(), Value::Null);
    }
}

const fn renewed_outcome(
    expires_in_ms: u64,
    grant: Option<String>,
    frozen: Option<Reason>,
) -> RenewalOutcome {
    RenewalOutcome::Renewed { expires_in: Duration::from_millis(expires_in_ms), grant, frozen }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::BootInstant;

    fn reply(body: &Value) -> Reply {
        let body = Bytes::from(serde_json::to_vec(body).unwrap());
        let response = http::Response::builder().status(200).body(body).unwrap();
        let crate::response::ParsedResponse::Success(response) = crate::response::read(response) else {
            panic!("a success is one");
        };
        Reply { response, sent: BootInstant::default() }
    }

    const GONE: &str = "lse_00000000000000000000000001";
    const ODD: &str = "lse_00000000000000000000000002";
    const LIVING: &str = "lse_00000000000000000000000003";

    fn is_over(said: &RenewalOutcomes, lease: &str) -> Option<Lost> {
        match said.get(&lease.parse().unwrap()) {
            Some((_, RenewalOutcome::Over(lost))) => Some(lost.clone()),
            Some((_, RenewalOutcome::Renewed { .. })) | None => None,
        }
    }

    #[test]
    fn unknown_codes_in_one_result_do_not_hide_other_results() {
        let living = serde_json::json!({"lease": LIVING, "fence": 7, "expires_in_ms": 900, "grant": null, "error": null,
            "reason": null});
        let refused = |lease: &str, error: &str, reason: &str| {
            serde_json::json!({"lease": lease, "fence": null, "expires_in_ms": null, "grant": null, "error": error,
                "reason": reason})
        };
        let results =
            [refused(GONE, "lease_ended", "of_tomorrow"), refused(ODD, "of_tomorrow", "revoked"), living];
        let said = parse_batch(reply(&serde_json::json!({ "results": results }))).unwrap();
        assert_eq!(is_over(&said, GONE), Some(Lost::Ended(None)));
        assert_eq!(said.len(), 2, "what can't be understood settles nothing");
        assert!(matches!(said[&LIVING.parse().unwrap()], (Some(7), RenewalOutcome::Renewed { .. })));
    }

    #[test]
    fn unexpected_response_body_is_unreadable() {
        assert!(matches!(parse_batch(reply(&serde_json::json!(["x"]))), Err(Error::Unreadable { .. })));
    }
}
