//! Runs one benchmark case repeatedly: `ringfence-instructions CASE COUNT`.
//!
//! The difference between two callgrind runs with different counts gives the instructions per iteration.
//! Unlike elapsed time, this is stable on a busy machine. `scripts/instructions` measures every case and
//! compares it with the committed baseline.
use ringfence_testkit::world;

use anyhow::{Context, Result, bail};
use ringfence_core::{Actor, Command, Now, RequestKind, State, level};
use ringfence_guard::{Expiry, FenceState, KnownIncarnation, ModeFences, Request, ScopeFences, decide};
use ringfence_protocol::{
    Fence, LeaseId, Mode, RunId, Timestamp,
    api::{AcquireLease, Authority, Lease},
    claims::{GrantClaims, GrantScope},
    json,
};
use std::hint::black_box;
use world::{World, acquire_operation, entry, key};

/// Number of live background leases.
const LIVE: usize = 1_000;
const TTL_MS: u64 = 600_000;
const ACQUIRE: &[u8] = br#"{"write_set": [{"scope": "release/prod-eu", "mode": "exclusive", "actions": ["deploy"]}], "ttl_ms": 10000}"#;

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (case, count) = arguments
        .next()
        .zip(arguments.next())
        .context("missing argument; usage: ringfence-instructions CASE COUNT")?;
    let count = count.parse()?;
    match case.as_str() {
        "cycle" => cycle(count),
        "handoff" => handoff(count),
        "renew" => renew(count),
        "owner" => owner(count),
        "encode" => encode(count),
        "decide" => decisions(count),
        _ => bail!("unknown case; use cycle, handoff, renew, owner, encode or decide"),
    }
}

/// Creates a state machine in which one run holds the background leases.
fn populated_world() -> Result<(World, RunId, Vec<Lease>)> {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let run = world.create_run(planner, 3_600_000);
    let held = (0..LIVE).map(|one| world.exclusive(run, &format!("svc/{}/{one}", one % 10), TTL_MS));
    let held = held.collect::<Result<_, _>>().map_err(|refusal| anyhow::anyhow!("{refusal:?}"))?;
    Ok((world, run, held))
}

/// Acquires a lease with an idempotency key and releases it, using one log entry for each.
fn cycle(count: usize) -> Result<()> {
    let (mut world, run, _) = populated_world()?;
    for one in 0..count {
        let id = LeaseId::from_bits(world.id());
        let spec = acquire_operation(id, None, &[entry("release/prod-eu", Mode::Exclusive)], TTL_MS);
        let acquired = world.ask(Actor::Run(run), Some(key(&format!("{one:032}"), 1)), spec).reply;
        let released = world.ask(Actor::Run(run), None, RequestKind::Release { lease: id }).reply;
        black_box(acquired.and(released)).map_err(|refusal| anyhow::anyhow!("{refusal:?}"))?;
    }
    Ok(())
}

/// Queues a request behind the holder, whose release then grants it. Two runs take turns, at the latest feature level.
fn handoff(count: usize) -> Result<()> {
    let (mut world, first, _) = populated_world()?;
    world.apply(ringfence_core::Request::RaiseLevel(level::supported()));
    let planner = world.token("default", "orchestrator", "second");
    let runs = [first, world.create_run(planner, 3_600_000)];
    let mut held = world
        .exclusive(first, "release/prod-eu", TTL_MS)
        .map_err(|refusal| anyhow::anyhow!("{refusal:?}"))?
        .id;

    for one in 0..count {
        let (holder, waiter, id) = (runs[one % 2], runs[(one + 1) % 2], LeaseId::from_bits(world.id()));
        let mut spec = acquire_operation(id, None, &[entry("release/prod-eu", Mode::Exclusive)], TTL_MS);
        if let RequestKind::Acquire { terms, .. } = &mut spec {
            terms.wait_ms = 60_000;
        }
        let queued = world.ask(Actor::Run(waiter), Some(key(&format!("{one:032}"), 1)), spec).reply;
        let released = world.ask(Actor::Run(holder), None, RequestKind::Release { lease: held }).reply;
        black_box(queued.and(released)).map_err(|refusal| anyhow::anyhow!("{refusal:?}"))?;
        held = id;
    }
    Ok(())
}

/// Renews the leases in turn, using one log entry for each.
fn renew(count: usize) -> Result<()> {
    let (mut world, run, held) = populated_world()?;
    for lease in held.iter().cycle().take(count) {
        world.log_ms += 1;
        let renewed = world.renew(Actor::Run(run), lease.id);
        black_box(renewed).map_err(|refusal| anyhow::anyhow!("{refusal:?}"))?;
    }
    Ok(())
}

/// Looks up the holders of a resource by searching the held scopes for overlaps.
fn owner(count: usize) -> Result<()> {
    let (world, run, _) = populated_world()?;
    let (state, resource): (&State, _) = (&world.state, "svc/3/503".parse()?);
    let now = Now { log_ms: state.log_ms(), wall: Timestamp::from_unix_ms(world.wall_ms) };
    for _ in 0..count {
        let found = state
            .subject(&Actor::Run(run))
            .and_then(|subject| state.read_resource(&subject, black_box(&resource), now));
        black_box(found).map_err(|refusal| anyhow::anyhow!("{refusal:?}"))?;
    }
    Ok(())
}

/// Parses a request body, encodes and decodes its log entry, and serializes the response.
fn encode(count: usize) -> Result<()> {
    let (_, run, held) = populated_world()?;
    let lease = held.first().context("the fixture has no leases")?;
    for _ in 0..count {
        let body: AcquireLease =
            json::from_slice(black_box(ACQUIRE)).map_err(|problem| anyhow::anyhow!("{}", problem.detail))?;
        let operation = acquire_operation(lease.id, body.run, &body.write_set, TTL_MS);
        let request = ringfence_core::ClientRequest {
            actor: Actor::Run(run),
            key: None,
            operation,
            request_id: None,
            lookup: None,
        };
        let request = ringfence_core::Request::Client(request);
        let command = Command { log_ms: 1, wall: Timestamp::default(), request };
        black_box(Command::from_bytes(&command.to_bytes())?);
        black_box(serde_json::to_vec(lease)?);
    }
    Ok(())
}

/// Checks in memory whether a grant permits a write.
fn decisions(count: usize) -> Result<()> {
    let fence = Fence::new(7).context("a fence")?;
    let scope = GrantScope {
        s: "docs/1".parse()?,
        m: Mode::Exclusive,
        a: ringfence_protocol::api::Actions::ANY,
        apr: Vec::new(),
    };
    let grant = GrantClaims {
        iss: ringfence_protocol::id::ClusterId::from_bits(1),
        inc: ringfence_protocol::id::Incarnation::from_bits(1),
        tenant: "default".parse()?,
        sub: RunId::from_bits(1),
        principal: "orchestrator:planner".parse()?,
        lease: LeaseId::from_bits(1),
        fence,
        scopes: vec![scope.clone()],
        authority: Authority::Write,
        iat: 1,
        exp: 1 << 40,
        jti: "1".to_owned(),
    };
    let fences = ModeFences::of(Mode::Exclusive, fence);
    let seen = FenceState {
        known: KnownIncarnation { incarnation: grant.inc, witness: fence },
        entries: vec![ScopeFences { scope: scope.s, mode: Mode::Exclusive, fences }],
        end: None,
    };
    let request = Request { resource: "docs/1".parse()?, action: "update".parse()? };
    for _ in 0..count {
        black_box(decide(&grant, &seen, black_box(&request), Expiry::default(), 1))?;
    }
    Ok(())
}
