//! Operation workload: several agents race to pay the same bill, and only one may execute the payment.
use super::agent::{Agent, HeldLease, entry};
use crate::history::{Intent, IntentRequest, Invocation, Outcome};
use rand::RngExt;
use ringfence_client::fresh_key;
use ringfence_protocol::{
    Mode, OperationId, OperationState,
    api::{CompleteOperation, CreateOperation, Ending, Operation, OperationResult, ResolveOperation},
    idempotency::IdempotencyKey,
};
use serde_json::json;

/// Lease TTL, short enough for some leases to expire during execution.
const TTL_MS: u64 = 1500;
/// Interval between new business keys.
const NEW_KEY_INTERVAL_MS: u128 = 400;
/// Number of recent business keys that agents choose from.
const RECENT_KEYS: u128 = 6;

/// Creates operations for recent business keys and executes those that no other agent has started.
pub(super) async fn execute(mut agent: Agent) {
    while !agent.should_stop() {
        let latest = agent.stage.recorder.elapsed().as_millis() / NEW_KEY_INTERVAL_MS;
        let matter = latest.saturating_sub(agent.random.random_range(0..RECENT_KEYS));
        process_bill(&mut agent, format!("bill/{matter}")).await;
        agent.pause(5, 100).await;
    }
}

async fn process_bill(agent: &mut Agent, matter: String) {
    let Some((run, _)) = agent.client().await else { return };
    let claim = IntentRequest { key: fresh_key().as_str().to_owned(), run, matter };
    let mut known = agent.claim(&claim).await;
    // Retry with the same key, as a client does after a lost response.
    while !agent.should_stop() && agent.random.random_bool(0.3) {
        agent.pause(5, 300).await;
        known = agent.claim(&claim).await.or(known);
    }
    match known {
        Some(intent) if intent.state == OperationState::Queued => pay(agent, &claim.matter, intent.id).await,
        Some(intent) if intent.state == OperationState::Unknown => agent.resolve(intent.id).await,
        _ => {}
    }
}

async fn pay(agent: &mut Agent, matter: &str, intent: OperationId) {
    // Optimistic leases do not exclude each other, so the operation itself must enforce a single executor.
    let Some(spec) = agent.lease_request(vec![entry(matter, Mode::Optimistic)], TTL_MS, 0).await else {
        return;
    };
    let Some(held) = agent.acquire(&spec).await else { return };
    if !agent.start(intent, &held).await {
        return agent.release(&held).await;
    }
    match agent.random.random_range(0..20) {
        // Crash without reporting. The outcome becomes unknown when the lease expires.
        0..=2 => return agent.crash(),
        // Report the outcome after the lease has expired.
        3 => agent.pause(TTL_MS, 2 * TTL_MS).await,
        _ => agent.pause(1, 60).await,
    }
    let ending = if agent.random.random_bool(0.2) { Ending::Failed } else { Ending::Succeeded };
    agent.finish(intent, ending).await;
    agent.release(&held).await;
}

fn intent_outcome(operation: &Operation, replayed: bool) -> Outcome {
    Outcome::Stands { intent: operation.clone().into(), replayed }
}

/// Builds a result that is unique to this request.
fn result_of(op: u64) -> OperationResult {
    let reference = format!("receipt {op}").parse().expect("the reference is a short single line");
    OperationResult { status: Some(200), body: None, reference: Some(reference) }
}

impl Agent {
    async fn claim(&mut self, claim: &IntentRequest) -> Option<Intent> {
        let (run, client) = self.client().await?;
        // Idempotency keys are scoped to a run, so another run cannot retry the request.
        if run != claim.run {
            return None;
        }
        let key = IdempotencyKey::from_text(&claim.key).ok()?;
        let spec = json!({"resource": claim.matter, "action": "pay", "command": {"bill": claim.matter},
            "business_key": claim.matter});
        let spec: CreateOperation = serde_json::from_value(spec).expect("workload requests are valid");
        let op = self.record_invocation(Invocation::Claim(claim.clone()));
        let response = client.api().create_operation(&spec, key).await;
        let intent = response.as_ref().ok().map(|response| response.body.clone().into());
        self.complete(op, &response, intent_outcome);
        intent
    }

    /// Starts an operation and returns whether this agent became its executor.
    async fn start(&mut self, intent: OperationId, held: &HeldLease) -> bool {
        let Some((_, client)) = self.client().await else { return false };
        let lease = held.lease.id;
        let op = self.record_invocation(Invocation::Start { intent, lease });
        let response = client.api().start_operation(intent, Some(lease), None).await;
        let started = response.is_ok();
        self.complete(op, &response, intent_outcome);
        started
    }

    async fn finish(&mut self, intent: OperationId, ending: Ending) {
        let Some((_, client)) = self.client().await else { return };
        let op = self.record_invocation(Invocation::Finish { intent, state: ending.state() });
        let ending = CompleteOperation { state: ending, result: Some(result_of(op)) };
        let response = client.api().complete_operation(intent, &ending).await;
        self.complete(op, &response, intent_outcome);
    }

    /// Resolves an unknown outcome, as a person would after checking the external system.
    async fn resolve(&mut self, intent: OperationId) {
        let Ok(client) = self.stage.access.orchestrator() else { return };
        let op = self.record_invocation(Invocation::Finish { intent, state: OperationState::Succeeded });
        let resolution = ResolveOperation {
            state: Ending::Succeeded,
            result: Some(result_of(op)),
            evidence: (&json!("the bank's statement")).into(),
        };
        let response = client.api().resolve_operation(intent, &resolution).await;
        self.complete(op, &response, intent_outcome);
    }
}
