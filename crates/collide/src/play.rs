//! One scene under way: who acts, with which grants, what travelled, and what was found.
//!
//! It gives back every lease that it took. What it finds is said in whole phrases, since that is what people act on.
use crate::{
    draft::Draft,
    kit::{Kit, reason},
    report::Finding,
    routes::{Expect, VersionAt, Write, named},
    shown::{Shown, ShownAnswer},
    wire::Answer,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::Request;
use ringfence_client::Error;
use ringfence_protocol::{
    Action, ErrorCode, Fence, LeaseId, Mode, REPLAYED_HEADER, ResourceId, RunId,
    body::{AcquireLease, Actions, Lease, WriteSetEntry},
    claims::GrantClaims,
};
use serde_json::Value;
use std::{io, time::Duration};
use tokio::time::{Instant, sleep};

/// Longer than any scene takes; a scene that ends a lease does so itself.
const TTL_MS: u64 = 60_000;
/// How long a service may say that it is still at it, or be away after it was killed.
const PATIENCE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// Why a scene can't be played to its end.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The cluster gives no grants: nothing can be played.
    Cluster(Box<Error>),
    /// The service offers no way to play this.
    Skip(String),
    /// What the service did leaves nothing to judge.
    Unclear(String),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Cluster(Box::new(error))
    }
}

/// One run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Actor {
    pub(crate) name: &'static str,
    pub(crate) run: RunId,
}

/// What a run may write, as a target is told.
#[derive(Debug, Clone)]
pub(crate) struct Grant {
    pub(crate) token: String,
    pub(crate) fence: Fence,
    /// Its scope, where that is not the resource that is played with.
    pub(crate) elsewhere: Option<String>,
    lease: LeaseId,
}

impl Grant {
    /// The actions for which policy wants an approval. Read, not verified: that is for the service.
    fn wants_approval_for(&self) -> Vec<Action> {
        let claims = self.token.split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
        let claims: Option<GrantClaims> = claims.and_then(|claims| serde_json::from_slice(&claims).ok());
        claims.into_iter().flat_map(|claims| claims.scopes).flat_map(|scope| scope.apr).collect()
    }
}

/// The resource as it was read.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Seen {
    pub(crate) version: Option<String>,
    pub(crate) body: Value,
}

pub(crate) struct Play<'a> {
    pub(crate) kit: &'a Kit,
    /// The write that is judged.
    pub(crate) write: &'a Write,
    /// What stands for `{id}`.
    id: String,
    pub(crate) shown: Vec<Shown>,
    pub(crate) findings: Vec<Finding>,
    leases: Vec<LeaseId>,
}

impl<'a> Play<'a> {
    pub(crate) fn new(kit: &'a Kit, write: &'a Write) -> Self {
        let id = format!("collide-{}", kit.mark().0);
        Self { kit, write, id, shown: Vec::new(), findings: Vec::new(), leases: Vec::new() }
    }

    /// A lease on the resource for a run.
    pub(crate) async fn grant(&mut self, who: Actor, mode: Mode) -> Result<Grant, Stop> {
        let resource = named(&self.kit.routes.resource, &self.id);
        let grant = self.grant_on(who, &resource, mode).await?;
        if self.wants_approval(&grant) {
            return Err(Stop::Skip("policy wants an approval for each of these writes".to_owned()));
        }
        Ok(grant)
    }

    /// The same for a write that needs an approval.
    pub(crate) async fn grant_to_be_approved(&mut self, who: Actor) -> Result<Grant, Stop> {
        let resource = named(&self.kit.routes.resource, &self.id);
        let grant = self.grant_on(who, &resource, Mode::Optimistic).await?;
        if self.wants_approval(&grant) {
            return Ok(grant);
        }
        Err(Stop::Skip("no grant of this cluster asks for an approval of this write".to_owned()))
    }

    fn wants_approval(&self, grant: &Grant) -> bool {
        let wanted = grant.wants_approval_for();
        wanted.iter().any(Action::is_any)
            || self.write.action.as_ref().is_some_and(|action| wanted.contains(action))
    }

    /// A lease on a resource beside the one that is played with.
    pub(crate) async fn grant_elsewhere(&mut self, who: Actor) -> Result<Grant, Stop> {
        let resource = named(&self.kit.routes.resource, &self.id);
        let other = format!("{resource}.elsewhere");
        let grant = self.grant_on(who, &other, Mode::Exclusive).await?;
        Ok(Grant { elsewhere: Some(other), ..grant })
    }

    async fn grant_on(&mut self, who: Actor, resource: &str, mode: Mode) -> Result<Grant, Stop> {
        let resource: ResourceId = resource
            .parse()
            .map_err(|error| Stop::Unclear(format!("{resource} is no resource id: {error}")))?;
        let wish = AcquireLease {
            run: Some(who.run),
            write_set: vec![WriteSetEntry { scope: resource.scope(), mode, actions: Actions::ANY }],
            ttl_ms: Some(TTL_MS),
            wait_ms: None,
            max_hold_ms: Some(TTL_MS),
            stall_ms: Some(TTL_MS),
            lock_delay_ms: None,
            purpose: Some(reason()),
            break_glass: None,
        };
        let lease: Lease = self.kit.cluster.acquire(&wish, None).await?.body;
        self.leases.push(lease.id);
        match (lease.grant, lease.fence) {
            (Some(token), Some(fence)) => Ok(Grant { token, fence, elsewhere: None, lease: lease.id }),
            _ => Err(Stop::Unclear("the cluster gave a lease without a grant".to_owned())),
        }
    }

    /// Ends a lease behind its holder's back.
    pub(crate) async fn revoke(&mut self, grant: &Grant) -> Result<(), Stop> {
        self.kit.cluster.revoke_lease(grant.lease, grant.fence, reason()).await?;
        Ok(())
    }

    /// Gives back what the scene took. A lease that can't be given back expires.
    pub(crate) async fn give_back(&mut self) {
        for lease in self.leases.drain(..) {
            self.kit.cluster.release(lease).await.ok();
        }
    }

    /// Sees to it that there is something to write over.
    pub(crate) async fn prepare(&mut self, grant: &Grant) -> Result<(), Stop> {
        let routes = &self.kit.routes;
        let steps = match &*routes.create {
            [] if routes.writes[0].expect == Expect::None => return Ok(()),
            [] => &routes.writes[..1],
            steps => steps,
        };
        let seen = self.read("owner").await?;
        if seen.version.is_none() && seen.body.is_null() {
            for step in steps {
                let draft = Draft::new(step, &self.id, self.kit.mark(), grant, &seen);
                let made = self.send("owner", &draft).await?;
                self.must(made.status < 300, &format!("the resource could not be made: {}", said(&made)))?;
            }
        }
        Ok(())
    }

    /// Reads the resource; what isn't there has neither version nor body.
    pub(crate) async fn read(&mut self, who: &'static str) -> Result<Seen, Stop> {
        let answer = self.kit.target.exchange(self.reading()?).await;
        self.seen(who, answer)
    }

    /// Sends a write among reads, all at once, and gives what these saw.
    pub(crate) async fn read_around(&mut self, draft: &Draft, readers: usize) -> Result<Vec<Seen>, Stop> {
        let reads = (0..readers).map(|_| self.reading());
        let mut requests: Vec<_> = reads.collect::<Result<_, _>>()?;
        requests.insert(readers / 2, draft.request().map_err(unsendable)?);
        let mut answers = self.kit.target.exchange_at_once(requests).await;
        let written = answers.remove(readers / 2).map_err(|error| unanswered(&error))?;
        self.show(Shown { answer: ShownAnswer::of(&written, false), ..draft.shown("A") });
        self.must(written.status < 300, &format!("A's proper write was refused: {}", said(&written)))?;
        answers.into_iter().map(|answer| self.seen("reader", answer)).collect()
    }

    fn reading(&self) -> Result<Request<Bytes>, Stop> {
        Request::get(named(&self.kit.routes.read.path, &self.id)).body(Bytes::new()).map_err(unsendable)
    }

    fn seen(&mut self, who: &'static str, answer: io::Result<Answer>) -> Result<Seen, Stop> {
        let answer = answer.map_err(|error| unanswered(&error))?;
        let read = &self.kit.routes.read;
        let mut shown = Shown::new(who, "GET", &named(&read.path, &self.id));
        shown.answer = ShownAnswer::of(&answer, false);
        self.show(shown);
        if matches!(answer.status, 404 | 410) {
            return Ok(Seen { version: None, body: Value::Null });
        }
        self.must(answer.status == 200, &format!("it can't be read: {}", said(&answer)))?;
        let version = match &read.version {
            VersionAt::Header(name) => answer.header(name).map(str::to_owned),
            VersionAt::Body(pointer) => answer.body.pointer(pointer).map(|version| match version {
                Value::String(text) => text.clone(),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
                    version.to_string()
                }
            }),
        };
        Ok(Seen { version, body: answer.body })
    }

    /// A write with which everything is right.
    pub(crate) fn draft(&self, grant: &Grant, seen: &Seen) -> Draft {
        Draft::new(self.write, &self.id, self.kit.mark(), grant, seen)
    }

    /// Somebody else's write in between, which has to be taken for the scene to mean anything.
    pub(crate) async fn written_by(&mut self, who: Actor, grant: &Grant) -> Result<Draft, Stop> {
        let seen = self.read(who.name).await?;
        let draft = Draft::new(&self.kit.routes.writes[0], &self.id, self.kit.mark(), grant, &seen);
        let answer = self.send(who.name, &draft).await?;
        self.must(
            answer.status < 300,
            &format!("{}'s proper write was refused: {}", who.name, said(&answer)),
        )?;
        Ok(draft)
    }

    /// Sends a write and gives the answer.
    pub(crate) async fn send(&mut self, who: &'static str, draft: &Draft) -> Result<Answer, Stop> {
        self.exchange(who, draft, false).await
    }

    /// Sends a write whose answer is kept from the one who sent it.
    pub(crate) async fn lose(&mut self, who: &'static str, draft: &Draft) -> Result<(), Stop> {
        let answer = self.exchange(who, draft, true).await?;
        self.must(answer.status < 300, &format!("{who}'s proper write was refused: {}", said(&answer)))
    }

    async fn exchange(&mut self, who: &'static str, draft: &Draft, lost: bool) -> Result<Answer, Stop> {
        let request = draft.request().map_err(unsendable)?;
        let answered = self.kit.target.exchange(request).await;
        let mut shown = draft.shown(who);
        shown.answer = match &answered {
            Ok(answer) => ShownAnswer::of(answer, lost),
            Err(error) => ShownAnswer::None { reason: error.to_string() },
        };
        self.show(shown);
        answered.map_err(|error| unanswered(&error))
    }

    /// Sends a write and cuts the connection at once.
    pub(crate) async fn cut_off(&mut self, who: &'static str, draft: &Draft) -> Result<(), Stop> {
        let request = draft.request().map_err(unsendable)?;
        self.kit.target.cut_off(request).await.map_err(|error| unanswered(&error))?;
        self.show(draft.shown(who));
        Ok(())
    }

    /// Sends writes all at once.
    pub(crate) async fn send_at_once(
        &mut self,
        drafts: &[(&'static str, Draft)],
    ) -> Result<Vec<Answer>, Stop> {
        let requests: Result<Vec<_>, _> = drafts.iter().map(|(_, draft)| draft.request()).collect();
        let answers = self.kit.target.exchange_at_once(requests.map_err(unsendable)?).await;
        let mut all = Vec::new();
        for ((who, draft), answer) in drafts.iter().zip(answers) {
            let answer = answer.map_err(|error| unanswered(&error))?;
            let answer_shown = ShownAnswer::of(&answer, false);
            self.show(Shown { answer: answer_shown, ..draft.shown(who) });
            all.push(answer);
        }
        Ok(all)
    }

    /// Notes what travelled; the same once more is counted.
    pub(crate) fn show(&mut self, shown: Shown) {
        match self.shown.last_mut() {
            Some(last) if (Shown { times: last.times, ..shown.clone() }) == *last => last.times += 1,
            _ => self.shown.push(shown),
        }
    }

    /// Sends a write until the service no longer says that it is still at it, or away.
    pub(crate) async fn send_until_settled(
        &mut self,
        who: &'static str,
        draft: &Draft,
    ) -> Result<Answer, Stop> {
        let until = Instant::now() + PATIENCE;
        loop {
            let before = self.shown.len();
            let answer = self.send(who, draft).await;
            let busy = match &answer {
                Ok(answer) => answer.status == 503 || has_code(answer, ErrorCode::OperationInProgress),
                Err(_) => true,
            };
            if !busy || Instant::now() > until {
                return answer;
            }
            self.shown.truncate(before);
            sleep(POLL).await;
        }
    }
}

/// The version in words.
pub(crate) fn shown_version(seen: &Seen) -> String {
    match (&seen.version, seen.body.is_null()) {
        (Some(version), _) => format!("version {version}"),
        (None, true) => "nothing there".to_owned(),
        (None, false) => "no version".to_owned(),
    }
}

/// Status and code.
pub(crate) fn said(answer: &Answer) -> String {
    let code = answer.body["error"].as_str().unwrap_or_default();
    format!("{} {code}", answer.status).trim_end().to_owned()
}

/// Whether a refusal is this one. A service that sends no codes is judged by the status.
pub(crate) fn has_code(answer: &Answer, code: ErrorCode) -> bool {
    let said = answer.body["error"].as_str();
    answer.status == code.status() && said.is_none_or(|said| said == code.as_str())
}

pub(crate) fn is_replay(answer: &Answer) -> bool {
    answer.header(REPLAYED_HEADER) == Some("true")
}

fn unanswered(error: &io::Error) -> Stop {
    Stop::Unclear(format!("the service did not answer: {error}"))
}

fn unsendable(error: impl std::fmt::Display) -> Stop {
    Stop::Unclear(format!("the request can't be sent: {error}"))
}
