//! The fence stream end to end, with a real node, client and guard.
use crate::{
    node::eventually,
    world::{TestRun, World},
};
use ringfence_client::{Client, Follow};
use ringfence_guard::{Attempt, Command, Expiry, Guard, Keys, MemoryStore, Verifier, WriteResponse};
use ringfence_protocol::{ErrorCode, api::FenceEvent, idempotency::IdempotencyKey, jws::Jwks};
use serde_json::{Value, json};
use std::sync::Arc;

/// A target that stores one integer and follows the fence stream.
struct Target {
    guard: Guard,
    store: MemoryStore<u64>,
    follow: Follow<FenceEvent>,
    attempts: u64,
}

impl Target {
    /// Creates a target that checks only fence order, not grant expiry.
    async fn of(world: &World) -> Self {
        let client = Client::new([format!("http://{}", world.address(0))], &world.target).unwrap();
        let jwks: Jwks = serde_json::from_value(client.jwks().await.unwrap().body).unwrap();
        let keys = Arc::new(Keys::pinned(jwks.cluster.unwrap(), &jwks).unwrap());
        let guard = Guard::new(Verifier::new(keys, "default".parse().unwrap()));
        Self {
            guard: guard.with_expiry(Expiry::OrderOnly),
            store: MemoryStore::new(0),
            follow: client.fences(None),
            attempts: 0,
        }
    }

    /// Applies the next message and returns its events.
    async fn learn(&mut self) -> Vec<FenceEvent> {
        let batch = self.follow.next().await.unwrap();
        self.guard.learn(self.store.begin(), &batch.events).unwrap();
        batch.events
    }

    /// Applies messages until this lease ends.
    async fn learn_end(&mut self, lease: &Value) -> FenceEvent {
        loop {
            let events = self.learn().await;
            let end = |event: &&FenceEvent| {
                event.ended.is_some() && event.lease.to_string() == *lease["id"].as_str().unwrap()
            };
            if let Some(event) = events.iter().find(end) {
                return event.clone();
            }
        }
    }

    fn write(&mut self, lease: &Value, resource: &str) -> Result<(), ErrorCode> {
        let grant = self.guard.authenticate_cached(lease["grant"].as_str().unwrap()).unwrap();
        self.attempts += 1;
        let key = IdempotencyKey::from_text(&format!("write-{}", self.attempts)).unwrap();
        let attempt = Attempt::new(grant, key, Command::new(resource, "update", &()).unwrap());
        let outcome = self.guard.write(self.store.begin(), &attempt, |number| {
            **number += 1;
            Ok(WriteResponse::new(200))
        });
        outcome.map(drop).map_err(|error| error.into_problem().error)
    }
}

async fn acquire(world: &World, run: &TestRun, scope: &str, mode: &str) -> Value {
    let request = json!({"write_set": [{"scope": scope, "mode": mode}], "ttl_ms": 1000});
    world.post("/v1/leases", &request).by(&run.token).send().await.done(201)
}

#[tokio::test]
async fn stale_holder_in_any_mode_is_rejected_once_its_end_event_arrives() {
    let world = World::start().await;
    let run = world.run().await;
    let mut target = Target::of(&world).await;
    for mode in ["exclusive", "optimistic"] {
        let late = acquire(&world, &run, "release/prod-eu", mode).await;
        assert_eq!(target.write(&late, "release/prod-eu"), Ok(()), "{mode}");
        let end = target.learn_end(&late).await;
        assert_eq!(end.ended.map(|reason| reason.as_str()), Some("expired"));
        assert_eq!(target.write(&late, "release/prod-eu"), Err(ErrorCode::StaleFence), "{mode}");
    }
}

#[tokio::test]
async fn new_target_receives_held_leases_and_relevant_ends() {
    let world = World::start().await;
    let run = world.run().await;
    let late = acquire(&world, &run, "release/late", "optimistic").await;
    eventually("the lease is over", async || {
        let lease =
            world.get(&format!("/v1/leases/{}", late["id"].as_str().unwrap())).by(&run.token).send().await;
        (lease.json["state"] == "ended").then_some(())
    })
    .await;
    let older = world.lease(&run, "release/eu/prod").await;
    let path = format!("/v1/leases/{}", older["id"].as_str().unwrap());
    world.delete(&path).by(&run.token).send().await.done(200);
    let newer = world.lease(&world.run().await, "release/eu/**").await;
    let mut target = Target::of(&world).await;
    target.learn().await;
    assert_eq!(target.write(&late, "release/late"), Err(ErrorCode::StaleFence));
    assert_eq!(target.write(&older, "release/eu/prod"), Err(ErrorCode::StaleFence), "a newer one is held");
    assert_eq!(target.write(&newer, "release/eu/prod"), Ok(()));
}
