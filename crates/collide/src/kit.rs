//! The scenario runner, which obtains grants for two competing runs and tests a service with them.
use crate::{
    Scenario,
    context::{Abort, Actor, ScenarioContext},
    report::{Outcome, Report, Verdict},
    routes::{EditMarker, Routes, Write},
    wire::Target,
};
use ringfence_client::{Client, Error, fresh_key};
use ringfence_protocol::{
    Reason, RunId,
    api::{Authority, CreateRun},
};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU32, Ordering},
};

/// Run lifetime. Long enough for all scenarios, and finite so that abandoned runs expire.
const LIFETIME_MS: u64 = 600_000;

/// Runs scenarios against one service.
#[derive(Debug)]
pub struct Kit {
    pub(crate) cluster: Client,
    pub(crate) target: Target,
    pub(crate) routes: Routes,
    pub(crate) approval: Option<String>,
    pub(crate) a: Actor,
    pub(crate) b: Actor,
    next_marker: AtomicU32,
}

impl Kit {
    /// Creates a kit that tests `target`. `cluster` supplies the grants and needs an orchestrator token.
    #[must_use]
    pub fn new(cluster: Client, target: Target, routes: Routes) -> Self {
        let placeholder = |name| Actor { name, run: RunId::from_bits(0) };
        // All markers have six digits, so none is a substring of another. The random start distinguishes new
        // edits when a resource is reused.
        let digits = u32::from_str_radix(&fresh_key().as_str()[..6], 16).unwrap_or(0);
        let next_marker = AtomicU32::new(100_000 + digits % 800_000);
        Self {
            cluster,
            target,
            routes,
            approval: None,
            a: placeholder("A"),
            b: placeholder("B"),
            next_marker,
        }
    }

    /// Sets an approval statement (`Ringfence-Approval`) for an unrelated operation, which the service must
    /// reject.
    #[must_use]
    pub fn with_foreign_approval(mut self, statement: String) -> Self {
        self.approval = Some(statement);
        self
    }

    /// Runs the scenarios against every configured write, calling `on_outcome` after each one.
    ///
    /// # Errors
    /// Fails if the cluster cannot create runs or issue grants. Failures of the service are part of the
    /// report.
    pub async fn run(
        mut self,
        scenarios: &[Scenario],
        mut on_outcome: impl FnMut(&Outcome),
    ) -> Result<Report, Error> {
        self.a = self.new_run("A").await.map_err(into_client_error)?;
        self.b = self.new_run("B").await.map_err(into_client_error)?;
        let played = self.run_all(scenarios, &mut on_outcome).await;
        for actor in [self.a, self.b] {
            // If this fails, the run expires at the end of its lifetime.
            self.end_run(actor).await.ok();
        }
        Ok(Report { target: self.target.to_string(), outcomes: played? })
    }

    async fn run_all(
        &self,
        scenarios: &[Scenario],
        on_outcome: &mut impl FnMut(&Outcome),
    ) -> Result<Vec<Outcome>, Error> {
        let mut outcomes = Vec::new();
        for write in &self.routes.writes {
            let mut useless = false;
            for &scenario in scenarios {
                let outcome = if useless {
                    let why = "the `proper` scenario did not pass, so a rejection would prove nothing";
                    Outcome::skipped(scenario, write, why.to_owned())
                } else {
                    self.run_scenario(scenario, write).await?
                };
                useless |= scenario == Scenario::Proper && outcome.verdict == Verdict::Unclear;
                on_outcome(&outcome);
                outcomes.push(outcome);
            }
        }
        Ok(outcomes)
    }

    async fn run_scenario(&self, scenario: Scenario, write: &Write) -> Result<Outcome, Error> {
        if let Some(why) = scenario.skip_reason(write, &self.routes) {
            return Ok(Outcome::skipped(scenario, write, why.to_owned()));
        }
        let mut context = ScenarioContext::new(self, write);
        let stopped = match context.create_with_server_id().await {
            Ok(()) => scenario.run(&mut context).await,
            failed => failed,
        };
        context.release_leases().await;
        match stopped {
            Ok(()) => {}
            Err(Abort::Cluster(error)) => return Err(*error),
            Err(Abort::Skip(why)) => return Ok(Outcome::skipped(scenario, write, why)),
            Err(Abort::Unclear(why)) => context.unclear(why),
        }
        Ok(Outcome::from_findings(scenario, write, context.findings, context.shown))
    }

    /// Returns a unique edit marker.
    pub(crate) fn marker(&self) -> EditMarker {
        EditMarker(self.next_marker.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) async fn new_run(&self, name: &'static str) -> Result<Actor, Abort> {
        let create = CreateRun {
            name: reason(),
            labels: BTreeMap::new(),
            allow: None,
            authority: Authority::Write,
            lifetime_ms: Some(LIFETIME_MS),
        };
        Ok(Actor { name, run: self.cluster.api().create_run(&create, None).await?.body.id })
    }

    pub(crate) async fn end_run(&self, actor: Actor) -> Result<(), Abort> {
        self.cluster.api().end_run(actor.run, reason(), None).await?;
        Ok(())
    }
}

/// Returns the reason attached to the kit's cluster requests.
pub(crate) fn reason() -> Reason {
    "collision kit".parse().expect("the literal is a valid reason")
}

fn into_client_error(stop: Abort) -> Error {
    match stop {
        Abort::Cluster(error) => *error,
        Abort::Skip(why) | Abort::Unclear(why) => Error::Invalid(why),
    }
}
