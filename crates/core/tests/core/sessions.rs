//! Sessions and webhook cursors.
use crate::world::World;
use ringfence_core::{
    Actor, NewSession, Refusal, Request, RequestKind, SessionHash, SessionRequest, State, level, limits,
};
use ringfence_protocol::{Name, Timestamp};

fn world() -> World {
    let mut world = World::new();
    world.apply(Request::RaiseLevel(level::CONSOLE)).reply.unwrap();
    world
}

fn sign_in(
    world: &mut World,
    actor: Actor,
    is_code: bool,
    redeems: Option<SessionHash>,
) -> Result<SessionHash, Refusal> {
    let mut hash = [0; 32];
    hash[..16].copy_from_slice(&world.id().to_be_bytes());
    let session = NewSession { hash, tokens: Vec::new(), is_code, ttl_ms: 3_600_000, redeems };
    world
        .ask(actor, None, RequestKind::Session(Box::new(SessionRequest::Create(session))))
        .reply
        .map(|_| hash)
}

fn is_valid(world: &World, hash: &SessionHash) -> bool {
    world.state.session(hash, Timestamp::from_unix_ms(world.wall_ms)).is_ok()
}

#[test]
fn below_their_feature_level_sessions_and_cursors_change_nothing() {
    let mut world = World::young();
    world.apply(Request::RaiseLevel(level::CONSOLE - 1)).reply.unwrap();
    let before = world.state.to_bytes();
    sign_in(&mut world, Actor::Operator, false, None).unwrap_err();
    world.apply(Request::AdvanceWebhook("chat".parse().unwrap(), 7)).reply.unwrap_err();
    assert_eq!(world.state.to_bytes(), before);
}

#[test]
fn a_code_is_redeemed_once_and_expires_after_ten_minutes() {
    let mut world = world();
    let approver = world.token("a", "approver", "one");
    let [used, late] = [(); 2].map(|()| sign_in(&mut world, approver, true, None).unwrap());
    let session = sign_in(&mut world, approver, false, Some(used)).unwrap();
    assert_eq!(sign_in(&mut world, approver, false, Some(used)), Err(Refusal::Unauthenticated));
    assert_eq!(sign_in(&mut world, approver, false, Some(session)), Err(Refusal::Unauthenticated));
    world.wall_ms += 600_000;
    assert_eq!(sign_in(&mut world, approver, false, Some(late)), Err(Refusal::CredentialExpired));
    assert!(is_valid(&world, &session));
}

#[test]
fn a_full_tenant_affects_no_other_and_frees_expired_sessions() {
    let mut world = world();
    for number in 0..limits::MAX_SESSIONS_PER_TENANT / limits::MAX_SESSIONS_PER_CREDENTIAL {
        let token = world.token("full", "auditor", &format!("auditor-{number}"));
        for _ in 0..limits::MAX_SESSIONS_PER_CREDENTIAL {
            sign_in(&mut world, token, false, None).unwrap();
        }
    }
    let (own, other) = (world.token("full", "admin", "last"), world.token("other", "admin", "first"));
    assert!(matches!(sign_in(&mut world, own, false, None), Err(Refusal::LimitExceeded(_))));
    sign_in(&mut world, other, false, None).unwrap();
    let full = world.state.to_bytes().len();
    world.wall_ms += 3_600_000;
    sign_in(&mut world, own, false, None).unwrap();
    assert!(world.state.to_bytes().len() < full / 10);
}

#[test]
fn sessions_and_cursors_survive_a_snapshot_and_a_cursor_never_decreases() {
    let mut world = world();
    let (session, webhook) =
        (sign_in(&mut world, Actor::Operator, false, None).unwrap(), "chat".parse::<Name>().unwrap());
    for seq in [9, 4] {
        world.apply(Request::AdvanceWebhook(webhook.clone(), seq)).reply.unwrap();
    }
    world.state = State::from_bytes(&world.state.to_bytes()).unwrap();
    assert!(is_valid(&world, &session));
    assert_eq!(world.state.webhook_cursor(&webhook), Some(9));
}
