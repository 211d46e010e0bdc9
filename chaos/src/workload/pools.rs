//! Requests for members of a pool, and an admin who takes one member out.
use super::{
    agent::{Agent, entry},
    holders::{TTL_MS, release_or_crash},
};
use crate::history::LeaseRequest;
use anyhow::{Context, Result};
use rand::RngExt;
use ringfence_client::{Call, Client};
use ringfence_protocol::{
    Mode, Scope,
    api::{FreezeStatus, SetFreeze, WriteSetEntry},
};
use serde_json::{Value, json};

const MEMBERS: [&str; 3] = ["pool/a", "pool/b", "pool/c"];
/// Only the agent that takes this member out has it in its pool, so that no freeze extends the waits of the others.
const SPARE: &str = "pool/spare";
const WAIT_MS: u64 = 2000;

fn exclusive(scopes: &[&str]) -> Vec<WriteSetEntry> {
    scopes.iter().map(|scope| entry(scope, Mode::Exclusive)).collect()
}

/// Queues for one or two members of a pool, and sometimes for a certain one.
pub(super) async fn take_members(mut agent: Agent) {
    while !agent.should_stop() {
        let (fixed, pool, count) = match agent.random.random_range(0..5) {
            0 => (exclusive(&[agent.one_of(&MEMBERS)]), Vec::new(), None),
            1 | 2 => (Vec::new(), exclusive(&MEMBERS), Some(2)),
            _ => (Vec::new(), exclusive(&MEMBERS), None),
        };
        let Some(mut spec) = agent.lease_request(fixed, TTL_MS, WAIT_MS).await else { return };
        (spec.pool, spec.pool_count) = (pool, count);
        hold_briefly(&mut agent, &spec).await;
    }
}

async fn hold_briefly(agent: &mut Agent, spec: &LeaseRequest) {
    if let Some(held) = agent.acquire(spec).await {
        agent.pause(30, 150).await;
        release_or_crash(agent, &held, 0.97).await;
    }
    agent.pause(10, 60).await;
}

/// Freezes or forbids the first member of its pool, asks for two members, and puts the first one back.
pub(super) async fn skip_member(mut agent: Agent) {
    let mut admin = None;
    while !agent.should_stop() {
        // The run comes first. A restore can undo the freeze or the rule, but then it also ends the run.
        let Some(mut spec) = agent.lease_request(Vec::new(), TTL_MS, WAIT_MS).await else { return };
        // A cluster that cannot yet skip members during an upgrade rejects the count.
        (spec.pool, spec.pool_count) = ([exclusive(&[SPARE]), exclusive(&MEMBERS)].concat(), Some(2));
        spec.skipped = vec![spec.pool[0].scope.clone()];

        if admin.is_none() {
            admin = agent.stage.access.admin().await.ok();
        }
        if let Some(client) = &admin
            && request_without_spare(&mut agent, client, &spec).await.is_err()
        {
            admin = None;
        }
        agent.pause(300, 900).await;
    }
}

async fn request_without_spare(agent: &mut Agent, admin: &Client, spec: &LeaseRequest) -> Result<()> {
    if agent.random.random_bool(0.5) {
        put_rules(admin, json!([{"scope": SPARE, "lease": "forbidden"}])).await?;
        hold_briefly(agent, spec).await;
        return put_rules(admin, json!([])).await;
    }

    // Each freeze has a reason and thus a number of its own, so a delayed request cannot lift a later one.
    let freeze = SetFreeze::new(true, spec.key.parse()?, spec.skipped.clone());
    let status: FreezeStatus = admin.ask(Call::idempotent_post("/v1/freeze", &freeze)).await?.body;
    hold_briefly(agent, spec).await;

    let own = status.freezes.iter().filter(|it| it.scope.as_ref().map(Scope::resource) == Some(SPARE));
    let lift = SetFreeze::lift(freeze.reason, own.map(|it| it.number).collect());
    admin.ask::<FreezeStatus>(Call::idempotent_post("/v1/freeze", &lift)).await?;
    Ok(())
}

async fn put_rules(admin: &Client, rules: Value) -> Result<()> {
    let etag = admin.api().policies().await?.etag.context("the policies have no version")?;
    admin.api().put_policies(&serde_json::from_value(json!({"rules": rules}))?, &etag).await?;
    Ok(())
}
