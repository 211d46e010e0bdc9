//! A route's further actions and covered scopes, on every store.
use crate::{
    cluster::NOW_S,
    conformance::{Bench, Stage, on_every_store, run_case, wait},
};
use axum::{
    Extension, Router,
    body::Body,
    http::{Method, Request},
    routing::post,
};
use ringfence_guard::{
    Attempt, Command, Outcome, WriteResponse,
    http::{GuardLayer, GuardedAction, Route, Routes},
    protocol::{
        ErrorCode, Mode, OperationId,
        claims::{APPROVAL_TYPE, GRANT_TYPE},
    },
};
use serde_json::{Value, json};
use tower_service::Service as _;

on_every_store!(each_further_action_is_granted_and_approved, a_rule_in_a_covered_scope_applies);

fn route() -> Route {
    Route::write(Method::POST, "/transfers/{id}", "account/{id}", "transfer")
        .unversioned()
        .further_actions(&["large"], |command| {
            let cents = command["cents"].as_u64().ok_or("no amount")?;
            Ok(if cents > 100 { vec!["large"] } else { Vec::new() })
        })
        .covers(&["account/{to}"])
}

async fn build_attempt(request: GuardedAction, body: String) -> Extension<Attempt> {
    let command = Command::new("account/1", "transfer", &serde_json::from_str::<Value>(&body).unwrap());
    Extension(request.attempt(command.unwrap()).unwrap())
}

fn merged(mut base: Value, more: &Value) -> Value {
    base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    base
}

impl<S: Bench> Stage<S> {
    /// Sends a transfer from account 1. `grant` and `statement` are the claims that differ from those of a plain one.
    fn transfer(
        &mut self,
        grant: &Value,
        command: &Value,
        statement: Option<&Value>,
    ) -> Result<Outcome, ErrorCode> {
        let claims = self.cluster.claims(5, &[("account/**", Mode::Optimistic)]);
        let token = self.cluster.signer.sign(GRANT_TYPE, &merged(json!(claims), grant)).unwrap();
        let key = format!("transfer-{}-to-{}-0123456789", command["cents"], command["to"]);
        let request =
            Request::post("/transfers/1").header("ringfence-grant", token).header("idempotency-key", &key);

        let layer =
            GuardLayer::new(self.guard.clone()).with_routes(Routes::new(&self.guard, [route()]).unwrap());
        let mut app = Router::new().route("/transfers/{id}", post(build_attempt)).route_layer(layer);
        let mut response = wait(app.call(request.body(Body::from(command.to_string())).unwrap())).unwrap();
        let mut attempt = response.extensions_mut().remove::<Attempt>().unwrap();

        if let Some(statement) = statement {
            let plain = json!({
                "iss": claims.iss, "tenant": "default", "operation": OperationId::from_bits(7), "key": key,
                "fingerprint": attempt.fingerprint(), "resource": "account/1", "action": "transfer",
                "requested_by": claims.principal, "approved_by": "approver:ana", "exp": NOW_S + 600,
            });
            let token = self.cluster.signer.sign(APPROVAL_TYPE, &merged(plain, statement)).unwrap();
            attempt = attempt.approved(self.guard.authenticate_approval_cached(&token).unwrap());
        }
        let done = run_case(&self.guard, &mut self.store, &attempt, 1, Ok(WriteResponse::new(200)));
        done.map(|done| done.outcome).map_err(|error| error.into_problem().error)
    }
}

fn each_further_action_is_granted_and_approved<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let (small, large) = (json!({"cents": 100, "to": 2}), json!({"cents": 101, "to": 2}));
    let limited = json!({"scopes": [{"s": "account/**", "m": "o", "a": ["transfer"]}]});
    assert_eq!(stage.transfer(&limited, &large, None), Err(ErrorCode::ActionNotPermitted));
    assert_eq!(stage.transfer(&json!({}), &json!({"to": 2}), None), Err(ErrorCode::InvalidField));

    let grant = json!({"scopes": [{"s": "account/**", "m": "o", "apr": ["large"]}], "denials": true});
    assert_eq!(stage.transfer(&grant, &small, None), Ok(Outcome::Created));
    assert_eq!(stage.transfer(&grant, &large, None), Err(ErrorCode::ApprovalRequired));
    let mut statement = json!({"covers": ["account/2"]});
    assert_eq!(stage.transfer(&grant, &large, Some(&statement)), Err(ErrorCode::ApprovalMismatch));
    statement["further_actions"] = json!(["large"]);
    assert_eq!(stage.transfer(&grant, &large, Some(&statement)), Ok(Outcome::Created));
}

fn a_rule_in_a_covered_scope_applies<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let to = |account: u64| json!({"cents": 1, "to": account});
    let narrow = json!({"scopes": [{"s": "account/1", "m": "o"}]});
    assert_eq!(stage.transfer(&narrow, &to(2), None), Err(ErrorCode::OutOfScope));

    let unflagged = json!({
        "scopes": [{"s": "account/**", "m": "o", "apr": ["*"]}],
        "rules": [{"s": "account/2", "apr": true}, {"s": "account/3", "apr": true, "deny": true}],
    });
    let (grant, statement) = (
        merged(unflagged.clone(), &json!({"denials": true})),
        json!({"covers": ["account/**", "account/2", "account/3"]}),
    );
    assert_eq!(stage.transfer(&grant, &to(4), None), Ok(Outcome::Created));
    assert_eq!(stage.transfer(&grant, &to(3), Some(&statement)), Err(ErrorCode::ActionNotPermitted));
    assert_eq!(stage.transfer(&grant, &to(2), None), Err(ErrorCode::ApprovalRequired));
    assert_eq!(stage.transfer(&grant, &to(2), Some(&json!({}))), Err(ErrorCode::ApprovalMismatch));
    assert_eq!(stage.transfer(&unflagged, &to(2), Some(&statement)), Err(ErrorCode::ActionNotPermitted));
    assert_eq!(stage.transfer(&grant, &to(2), Some(&statement)), Ok(Outcome::Created));
}
