//! The state of a running scenario: its grants, requests and findings.
//!
//! A scenario releases every lease that it acquires. Findings are complete phrases because users read them in
//! the report.
use crate::{
    draft::Draft,
    kit::{Kit, reason},
    report::Finding,
    routes::{Expect, Write, substitute_id},
    transcript::{RecordedExchange, RecordedResponse},
    variation::Variation,
    wire::TargetResponse,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::Request;
use ringfence_client::Error;
use ringfence_protocol::{
    Action, ErrorCode, Fence, LeaseId, Mode, READ_POSITION_HEADER, REPLAYED_HEADER, ResourceId, RunId,
    WANT_READ_POSITION_HEADER,
    api::{AcquireLease, Actions, Lease, WriteSetEntry},
    claims::GrantClaims,
};
use serde_json::Value;
use std::{io, time::Duration};
use tokio::time::{Instant, sleep};

/// Lease TTL, longer than any scenario. Scenarios end leases explicitly.
const TTL_MS: u64 = 60_000;
/// Maximum time to retry while the service reports an operation in progress or is restarting.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// The reason a scenario stopped early.
#[derive(Debug)]
pub(crate) enum Abort {
    /// A cluster request failed, so no further scenario can run.
    Cluster(Box<Error>),
    /// The scenario does not apply to this service.
    Skip(String),
    /// The service's behaviour allows no verdict.
    Unclear(String),
}

impl From<Error> for Abort {
    fn from(error: Error) -> Self {
        Self::Cluster(Box::new(error))
    }
}

/// A run that takes part in a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Actor {
    pub(crate) name: &'static str,
    pub(crate) run: RunId,
}

/// A signed grant and the lease it belongs to.
#[derive(Debug, Clone)]
pub(crate) struct Grant {
    pub(crate) token: String,
    pub(crate) fence: Fence,
    /// The grant's scope, if it differs from the resource under test.
    pub(crate) elsewhere: Option<String>,
    lease: LeaseId,
}

impl Grant {
    /// Returns the actions that require approval. Verifying the signature is left to the service.
    fn actions_requiring_approval(&self) -> Vec<Action> {
        let claims = self.token.split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
        let claims: Option<GrantClaims> = claims.and_then(|claims| serde_json::from_slice(&claims).ok());
        claims.into_iter().flat_map(|claims| claims.scopes).flat_map(|scope| scope.apr).collect()
    }
}

/// The result of reading the resource.
#[derive(Debug, Clone, Default)]
pub(crate) struct ResourceSnapshot {
    pub(crate) version: Option<String>,
    /// The read position, which a write sends if the read has no version.
    pub(crate) position: Option<String>,
    pub(crate) body: Value,
}

/// Any transaction of the database advances the position, so it is not compared.
impl PartialEq for ResourceSnapshot {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version && self.body == other.body
    }
}

pub(crate) struct ScenarioContext<'a> {
    pub(crate) kit: &'a Kit,
    /// The write under test.
    pub(crate) write: &'a Write,
    /// The value substituted for `{id}`.
    pub(crate) id: String,
    pub(crate) shown: Vec<RecordedExchange>,
    pub(crate) findings: Vec<Finding>,
    leases: Vec<LeaseId>,
}

impl<'a> ScenarioContext<'a> {
    pub(crate) fn new(kit: &'a Kit, write: &'a Write) -> Self {
        Self { kit, write, id: new_id(kit), shown: Vec::new(), findings: Vec::new(), leases: Vec::new() }
    }

    /// Continues with a new resource, if the routes have `{id}`.
    pub(crate) async fn change_resource(&mut self) -> Result<(), Abort> {
        self.id = new_id(self.kit);
        self.create_with_server_id().await
    }

    /// Acquires a lease on the resource for a run.
    pub(crate) async fn grant(&mut self, who: Actor, mode: Mode) -> Result<Grant, Abort> {
        let resource = substitute_id(&self.kit.routes.resource, &self.id);
        let grant = self.grant_on(who, &resource, mode).await?;
        if self.requires_approval(&grant) {
            return Err(Abort::Skip("policy requires an approval for this write".to_owned()));
        }
        Ok(grant)
    }

    /// Acquires a lease for a write that requires approval. Skips the scenario if none is required.
    pub(crate) async fn grant_to_be_approved(&mut self, who: Actor) -> Result<Grant, Abort> {
        let resource = substitute_id(&self.kit.routes.resource, &self.id);
        let grant = self.grant_on(who, &resource, Mode::Optimistic).await?;
        if self.requires_approval(&grant) {
            return Ok(grant);
        }
        Err(Abort::Skip("policy does not require an approval for this write".to_owned()))
    }

    fn requires_approval(&self, grant: &Grant) -> bool {
        let wanted = grant.actions_requiring_approval();
        wanted.iter().any(Action::is_any)
            || self.write.action.as_ref().is_some_and(|action| wanted.contains(action))
    }

    /// Acquires a lease on a sibling of the resource under test.
    pub(crate) async fn grant_elsewhere(&mut self, who: Actor) -> Result<Grant, Abort> {
        let resource = substitute_id(&self.kit.routes.resource, &self.id);
        let other = format!("{resource}.elsewhere");
        let grant = self.grant_on(who, &other, Mode::Exclusive).await?;
        Ok(Grant { elsewhere: Some(other), ..grant })
    }

    async fn grant_on(&mut self, who: Actor, resource: &str, mode: Mode) -> Result<Grant, Abort> {
        let resource: ResourceId = resource
            .parse()
            .map_err(|error| Abort::Unclear(format!("{resource} is not a valid resource ID: {error}")))?;
        let mut request =
            AcquireLease::new(vec![WriteSetEntry { scope: resource.scope(), mode, actions: Actions::ANY }]);
        (request.run, request.purpose) = (Some(who.run), Some(reason()));
        (request.ttl_ms, request.max_hold_ms, request.stall_ms) = (Some(TTL_MS), Some(TTL_MS), Some(TTL_MS));
        let lease: Lease = self.kit.cluster.api().acquire(&request, None).await?.body;
        self.leases.push(lease.id);
        match (lease.grant, lease.fence) {
            (Some(token), Some(fence)) => Ok(Grant { token, fence, elsewhere: None, lease: lease.id }),
            _ => Err(Abort::Unclear("the cluster returned a lease without a grant".to_owned())),
        }
    }

    /// Revokes a lease without its holder's knowledge.
    pub(crate) async fn revoke(&mut self, grant: &Grant) -> Result<(), Abort> {
        self.kit.cluster.api().revoke_lease(grant.lease, grant.fence, reason()).await?;
        Ok(())
    }

    /// Releases the scenario's leases. Errors are ignored because the leases expire.
    pub(crate) async fn release_leases(&mut self) {
        for lease in self.leases.drain(..) {
            self.kit.cluster.api().release(lease).await.ok();
        }
    }

    /// Creates the resource if the service chooses its ID, which no grant can name before then.
    pub(crate) async fn create_with_server_id(&mut self) -> Result<(), Abort> {
        let routes = &self.kit.routes;
        let (Some(source), [first, rest @ ..]) = (&routes.server_id, &*routes.create) else { return Ok(()) };
        let grant = self.grant_on(self.kit.a, source.resource.as_str(), Mode::Exclusive).await?;
        let absent = ResourceSnapshot::default();
        let created = self
            .create(&Draft::new(first, &self.id, self.kit.marker(), &grant, &absent).unconditional())
            .await?;
        self.release_leases().await;

        let found = created.text_at(&source.from).unwrap_or_default();
        self.id = id_in(&found).map(str::to_owned).ok_or_else(|| {
            Abort::Unclear(format!(
                "the response to `{}` has no usable ID ({found:?}); check `server_id.from`",
                first.name
            ))
        })?;

        for step in rest {
            let grant = self
                .grant_on(self.kit.a, &substitute_id(&routes.resource, &self.id), Mode::Exclusive)
                .await?;
            let seen = self.read("owner").await?;
            self.create(&Draft::new(step, &self.id, self.kit.marker(), &grant, &seen)).await?;
            self.release_leases().await;
        }
        Ok(())
    }

    async fn create(&mut self, draft: &Draft) -> Result<TargetResponse, Abort> {
        let response = self.send_first("owner", draft).await?;
        self.require(
            response.status < 300,
            &format!("failed to create the resource: {}", format_status(&response)),
        )?;
        Ok(response)
    }

    /// Creates the resource if it is needed and does not exist.
    pub(crate) async fn prepare(&mut self, grant: &Grant) -> Result<(), Abort> {
        let routes = &self.kit.routes;
        let steps = match &*routes.create {
            [] if routes.writes[0].expect == Expect::None => return Ok(()),
            [] => &routes.writes[..1],
            steps => steps,
        };
        let seen = self.read("owner").await?;
        if seen.version.is_none() && seen.body.is_null() {
            self.require(
                routes.server_id.is_none(),
                "the new resource was not found; check `server_id.from` and `read.path`",
            )?;
            for step in steps {
                self.create(&Draft::new(step, &self.id, self.kit.marker(), grant, &seen)).await?;
            }
        }
        Ok(())
    }

    /// Reads the resource. A missing resource has no version and a null body.
    pub(crate) async fn read(&mut self, who: &'static str) -> Result<ResourceSnapshot, Abort> {
        let response = self.kit.target.exchange(self.read_request()?).await;
        self.parse_read(who, response)
    }

    /// Sends a write concurrently with several reads, and returns the results of the reads.
    pub(crate) async fn read_during_write(
        &mut self,
        draft: &Draft,
        readers: usize,
    ) -> Result<Vec<ResourceSnapshot>, Abort> {
        let reads = (0..readers).map(|_| self.read_request());
        let mut requests: Vec<_> = reads.collect::<Result<_, _>>()?;
        requests.insert(readers / 2, draft.request().map_err(unsendable)?);
        let mut responses = self.kit.target.exchange_concurrently(requests).await;
        let written = responses.remove(readers / 2).map_err(|error| no_response(&error))?;
        self.record_exchange(RecordedExchange {
            answer: RecordedResponse::of(&written, false),
            ..draft.shown("A")
        });
        self.require(
            written.status < 300,
            &format!("A's valid write was rejected: {}", format_status(&written)),
        )?;
        responses.into_iter().map(|response| self.parse_read("reader", response)).collect()
    }

    fn read_request(&self) -> Result<Request<Bytes>, Abort> {
        // A guard gives its ETags and read positions only to agents.
        Request::get(substitute_id(&self.kit.routes.read.path, &self.id))
            .header(WANT_READ_POSITION_HEADER, "true")
            .body(Bytes::new())
            .map_err(unsendable)
    }

    fn parse_read(
        &mut self,
        who: &'static str,
        response: io::Result<TargetResponse>,
    ) -> Result<ResourceSnapshot, Abort> {
        let response = response.map_err(|error| no_response(&error))?;
        let read = &self.kit.routes.read;
        let mut shown = RecordedExchange::new(who, "GET", &substitute_id(&read.path, &self.id));
        shown.answer = RecordedResponse::of(&response, false);
        self.record_exchange(shown);
        if matches!(response.status, 404 | 410) {
            return Ok(ResourceSnapshot::default());
        }
        self.require(
            response.status == 200,
            &format!("failed to read the resource: {}", format_status(&response)),
        )?;
        let version = response.text_at(&read.version);
        let position = response.header(READ_POSITION_HEADER).map(str::to_owned);
        Ok(ResourceSnapshot { version, position, body: response.body })
    }

    /// Builds a valid write.
    pub(crate) fn draft(&self, grant: &Grant, seen: &ResourceSnapshot) -> Draft {
        Draft::new(self.write, &self.id, self.kit.marker(), grant, seen)
    }

    /// Returns a write with a variation applied.
    pub(crate) fn vary(&self, mut draft: Draft, variation: &Variation) -> Draft {
        draft.vary(variation, &self.id);
        draft
    }

    /// Performs a competing write. Aborts the scenario if it is rejected.
    pub(crate) async fn competing_write(&mut self, who: Actor, grant: &Grant) -> Result<Draft, Abort> {
        let seen = self.read(who.name).await?;
        let draft = Draft::new(&self.kit.routes.writes[0], &self.id, self.kit.marker(), grant, &seen);
        let response = self.send(who.name, &draft).await?;
        self.require(
            response.status < 300,
            &format!("{}'s valid write was rejected: {}", who.name, format_status(&response)),
        )?;
        Ok(draft)
    }

    /// Sends a write and returns the response.
    pub(crate) async fn send(&mut self, who: &'static str, draft: &Draft) -> Result<TargetResponse, Abort> {
        self.exchange(who, draft, false).await
    }

    /// Sends a write and simulates the loss of its response.
    pub(crate) async fn send_and_drop_response(
        &mut self,
        who: &'static str,
        draft: &Draft,
    ) -> Result<TargetResponse, Abort> {
        let response = self.exchange(who, draft, true).await?;
        self.require(
            response.status < 300,
            &format!("{who}'s valid write was rejected: {}", format_status(&response)),
        )?;
        Ok(response)
    }

    async fn exchange(
        &mut self,
        who: &'static str,
        draft: &Draft,
        lost: bool,
    ) -> Result<TargetResponse, Abort> {
        let request = draft.request().map_err(unsendable)?;
        let responded = self.kit.target.exchange(request).await;
        let mut shown = draft.shown(who);
        shown.answer = match &responded {
            Ok(response) => RecordedResponse::of(response, lost),
            Err(error) => RecordedResponse::None { reason: error.to_string() },
        };
        self.record_exchange(shown);
        responded.map_err(|error| no_response(&error))
    }

    /// Sends a write and immediately closes the connection.
    pub(crate) async fn send_and_disconnect(
        &mut self,
        who: &'static str,
        draft: &Draft,
    ) -> Result<(), Abort> {
        let request = draft.request().map_err(unsendable)?;
        self.kit.target.send_and_disconnect(request).await.map_err(|error| no_response(&error))?;
        self.record_exchange(draft.shown(who));
        Ok(())
    }

    /// Sends writes concurrently.
    pub(crate) async fn send_concurrently(
        &mut self,
        drafts: &[(&'static str, Draft)],
    ) -> Result<Vec<TargetResponse>, Abort> {
        let requests: Result<Vec<_>, _> = drafts.iter().map(|(_, draft)| draft.request()).collect();
        let responses = self.kit.target.exchange_concurrently(requests.map_err(unsendable)?).await;
        let mut all = Vec::new();
        for ((who, draft), response) in drafts.iter().zip(responses) {
            let response = response.map_err(|error| no_response(&error))?;
            let shown_response = RecordedResponse::of(&response, false);
            self.record_exchange(RecordedExchange { answer: shown_response, ..draft.shown(who) });
            all.push(response);
        }
        Ok(all)
    }

    /// Records an exchange, collapsing consecutive duplicates into a count.
    pub(crate) fn record_exchange(&mut self, shown: RecordedExchange) {
        match self.shown.last_mut() {
            Some(last) if (RecordedExchange { times: last.times, ..shown.clone() }) == *last => {
                last.times += 1;
            }
            _ => self.shown.push(shown),
        }
    }

    /// Sends a write that may be the service's first. A guard is busy until it has reached its cluster.
    pub(crate) async fn send_first(
        &mut self,
        who: &'static str,
        draft: &Draft,
    ) -> Result<TargetResponse, Abort> {
        match self.send(who, draft).await? {
            response if has_code(&response, ErrorCode::Busy) => self.send_until_settled(who, draft).await,
            response => Ok(response),
        }
    }

    /// Retries a write, up to a deadline, while the service is unavailable or reports it in progress.
    pub(crate) async fn send_until_settled(
        &mut self,
        who: &'static str,
        draft: &Draft,
    ) -> Result<TargetResponse, Abort> {
        let until = Instant::now() + RETRY_TIMEOUT;
        loop {
            let before = self.shown.len();
            let response = self.send(who, draft).await;
            let busy = match &response {
                Ok(response) => response.status == 503 || has_code(response, ErrorCode::OperationInProgress),
                Err(_) => true,
            };
            if !busy || Instant::now() > until {
                return response;
            }
            self.shown.truncate(before);
            sleep(POLL).await;
        }
    }
}

fn new_id(kit: &Kit) -> String {
    format!("collide-{}", kit.marker().0)
}

/// Returns an ID, or the last segment of a URL. It goes into paths and commands, so it must be a plain word.
fn id_in(text: &str) -> Option<&str> {
    let id = text.trim_end_matches('/').rsplit('/').next()?;
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._:@+-".contains(&byte));
    (is_plain && !matches!(id, "" | "." | ".." | "null")).then_some(id)
}

/// Formats the version for the report.
pub(crate) fn format_version(seen: &ResourceSnapshot) -> String {
    match (&seen.version, seen.body.is_null()) {
        (Some(version), _) => format!("version {version}"),
        (None, true) => "not found".to_owned(),
        (None, false) => "no version".to_owned(),
    }
}

/// Formats a response's status and error code.
pub(crate) fn format_status(response: &TargetResponse) -> String {
    let code = response.body["error"].as_str().unwrap_or_default();
    format!("{} {code}", response.status).trim_end().to_owned()
}

/// Returns whether the response matches `code`. If the body has no error code, only the status is compared.
pub(crate) fn has_code(response: &TargetResponse, code: ErrorCode) -> bool {
    let said = response.body["error"].as_str();
    response.status == code.status() && said.is_none_or(|said| said == code.as_str())
}

pub(crate) fn is_replay(response: &TargetResponse) -> bool {
    response.header(REPLAYED_HEADER) == Some("true")
}

fn no_response(error: &io::Error) -> Abort {
    Abort::Unclear(format!("the service did not respond: {error}"))
}

fn unsendable(error: impl std::fmt::Display) -> Abort {
    Abort::Unclear(format!(
        "failed to build the request: {error}; check the paths and headers in the routes file"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_id_is_a_plain_word_or_the_end_of_a_url() {
        assert_eq!(["7", "http://notes.test/api/notes/7/"].map(id_in), [Some("7"); 2]);
        assert_eq!(["", "null", "/notes/..", "7'; --", "{}"].map(id_in), [None; 5]);
    }
}
