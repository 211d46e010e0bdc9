//! The audit journal, over HTTP.
use crate::{
    node::{OPERATOR, eventually},
    world::{TestRun, World, path_of},
};
use futures_util::future::join_all;
use ringfence_audit::{
    Body, Link,
    chain::claims,
    export::{Header, parse_line},
};
use ringfence_protocol::{ErrorCode, Timestamp};
use serde_json::{Value, json};

async fn auditor(world: &World) -> String {
    world.token(&world.admin, "default", "auditor", "a").await
}

async fn journal(world: &World, query: &str, by: &str) -> Vec<Value> {
    let page = world.get(&format!("/v1/audit{query}")).by(by).send().await.done(200);
    page["items"].as_array().unwrap().clone()
}

async fn journal_of(world: &World, run: &TestRun, by: &str) -> Vec<Value> {
    let page = world.get(&format!("/v1/runs/{}/journal", run.id)).by(by).send().await.done(200);
    page["items"].as_array().unwrap().clone()
}

fn summaries(records: &[Value]) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    records.iter().map(|record| (text(&record["event"]), text(&record["stage"]))).collect()
}

fn expected(summaries: &[(&str, &str)]) -> Vec<(String, String)> {
    summaries.iter().map(|(event, stage)| ((*event).to_owned(), (*stage).to_owned())).collect()
}

#[tokio::test]
async fn run_journal_records_requests_outcomes_and_replays() {
    let world = World::start().await;
    let (run, other) = (world.run().await, world.run().await);
    let ask = || world.acquire("svc/orders").by(&run.token).key("k").header("x-request-id", "req-1");
    let lease = ask().send().await.done(201);
    ask().send().await.done(201);
    world.acquire("svc/orders").by(&other.token).send().await.refused(ErrorCode::WriteSetConflict);
    world.delete(&path_of(&lease)).by(&run.token).send().await.done(200);
    let records = journal_of(&world, &run, &run.token).await;
    assert_eq!(
        summaries(&records),
        expected(&[
            ("run.create", "accepted"),
            ("lease.acquire", "accepted"),
            ("lease.acquire", "replayed"),
            ("lease.release", "accepted"),
        ])
    );
    let acquired = &records[1];
    for (field, value) in [
        ("request_id", json!("req-1")),
        ("principal", json!("orchestrator:planner")),
        ("resource", json!("svc/orders")),
        ("lease", lease["id"].clone()),
        ("fence", lease["fence"].clone()),
        ("to_state", json!("held")),
        ("route", json!("/v1/leases")),
    ] {
        assert_eq!(acquired[field], value, "{field}: {acquired}");
    }
    assert_eq!(acquired["key_hash"], records[2]["key_hash"]);
    assert!(acquired["key_hash"].is_string() && acquired["key_hash"] != "k");
    let refused = journal_of(&world, &other, &world.orchestrator).await;
    let refused = &refused[1];
    assert_eq!((&refused["stage"], &refused["error"]), (&json!("rejected"), &json!("write_set_conflict")));
    // Each record contains the hash of its predecessor.
    let all = journal(&world, "?limit=1000", &auditor(&world).await).await;
    let pairs =
        all.windows(2).filter(|pair| pair[1]["seq"].as_u64() == pair[0]["seq"].as_u64().map(|seq| seq + 1));
    assert!(pairs.inspect(|pair| assert_eq!(pair[1]["prev"], pair[0]["hash"])).count() > 3);
}

#[tokio::test]
async fn resource_journal_includes_only_records_of_covering_scopes() {
    let world = World::start().await;
    let (auditor, run) = (auditor(&world).await, world.run().await);
    for scope in ["svc/orders/**", "svc/other", "svc/orders-2/eu"] {
        world.lease(&run, scope).await;
    }
    let scopes = |records: Vec<Value>| -> Vec<Value> {
        records.into_iter().map(|record| record["resource"].clone()).collect()
    };
    let found = journal(&world, "?resource=svc/orders/eu", &auditor).await;
    assert_eq!(scopes(found), [json!("svc/orders/**")]);
    assert_eq!(scopes(journal(&world, "?resource=svc/other", &auditor).await), [json!("svc/other")]);
    assert!(journal(&world, "?resource=svc/nobody", &auditor).await.is_empty());
}

#[tokio::test]
async fn pagination_returns_each_record_once_and_excludes_other_tenants() {
    let world = World::start().await;
    let auditor = auditor(&world).await;
    let admin = world.token(OPERATOR, "other", "admin", "root").await;
    let foreign = world.token(&admin, "other", "auditor", "a").await;
    let run = world.run().await;
    for number in 0..7 {
        world.lease(&run, &format!("svc/{number}")).await;
    }
    let all = journal(&world, "?limit=1000", &auditor).await;
    let (mut paged, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("/v1/audit?limit=3{cursor}");
        let page = world.get(&path).by(&auditor).send().await.done(200);
        paged.extend(page["items"].as_array().unwrap().clone());
        let Some(next) = page["next_cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(paged, all);
    let after = all[4]["seq"].as_u64().unwrap();
    assert_eq!(journal(&world, &format!("?after={after}"), &auditor).await, all[5..]);
    let theirs = journal(&world, "", &foreign).await;
    assert!(theirs.iter().all(|record| record["tenant"] == "other"), "{theirs:?}");
    assert!(journal_of(&world, &run, &foreign).await.is_empty());
    let another = world.run().await;
    let path = format!("/v1/runs/{}/journal", run.id);
    world.get(&path).by(&another.token).send().await.refused(ErrorCode::Forbidden);
}

#[tokio::test]
async fn resource_journal_covers_lease_and_operation_lifecycles() {
    let world = World::start().await;
    world.put_policies(&json!({"rules": [{"scope": "svc/**", "approval": "per_operation"}]})).await;
    let approver = world.token(&world.admin, "default", "approver", "alice").await;
    let run = world.run().await;
    let lease = world.lease(&run, "svc/orders").await;
    let say = async |what: &str, by: &str, body: Value| {
        world.post(what, &body).by(by).send().await.done(200);
    };
    let body = json!({"resource": "svc/orders", "action": "deploy", "command": 1, "expected_version": "41", "lease": lease["id"]});
    let operation = world.post("/v1/operations", &body).by(&run.token).key("k").send().await.done(201);
    let path = |what: &str| format!("/v1/operations/{}/{what}", operation["id"].as_str().unwrap());
    let approve = format!("/v1/approvals/{}/approve", operation["approval"].as_str().unwrap());
    say(&approve, &approver, json!({"fingerprint": operation["fingerprint"]})).await;
    say(&path("start"), &run.token, json!({})).await;
    let result = json!({"status": 201, "body": {"secret": 1}, "reference": "dep-9"});
    say(&path("complete"), &run.token, json!({"state": "succeeded", "result": result})).await;
    let revoke = json!({"fence": lease["fence"], "reason": "done"});
    say(&format!("{}/revoke", path_of(&lease)), &world.orchestrator, revoke).await;

    let records = journal(&world, "?resource=svc/orders", &auditor(&world).await).await;
    let summaries: Vec<_> = records
        .iter()
        .map(|record| {
            let text = |field: &str| record[field].as_str().unwrap_or("-").to_owned();
            format!("{} {}>{}", text("event"), text("from_state"), text("to_state"))
        })
        .collect();
    let expected = [
        "lease.acquire ->held",
        "operation.create ->awaiting_approval",
        "approval.changed ->pending",
        "approval.approve ->approved",
        "operation.changed awaiting_approval>queued",
        "operation.start queued>running",
        "approval.changed ->consumed",
        "operation.complete running>succeeded",
        "lease.revoke held>revoked",
    ];
    assert_eq!(summaries, expected);
    assert_eq!(records[1]["precondition"], "41");
    let completed = &records[7];
    assert_eq!((&completed["status"], &completed["provider_reference"]), (&json!(201), &json!("dep-9")));
    assert_eq!((&completed["action"], &completed["run"]), (&json!("deploy"), &json!(run.id)));
    assert!(!format!("{records:?}").contains("secret"), "{records:?}");
}

#[tokio::test]
async fn expiries_are_recorded() {
    let world = World::start().await;
    let (auditor, run) = (auditor(&world).await, world.run().await);
    let body = json!({"write_set": [{"scope": "svc/short", "mode": "exclusive"}], "ttl_ms": 1000});
    let lease = world.post("/v1/leases", &body).by(&run.token).send().await.done(201);
    let ended = eventually("its end is recorded", async || {
        let records = journal(&world, "?resource=svc/short", &auditor).await;
        records.into_iter().find(|record| record["event"] == "lease.ended")
    })
    .await;
    assert_eq!((&ended["to_state"], &ended["lease"]), (&json!("expired"), &lease["id"]));
    assert_eq!((&ended["stage"], &ended["principal"]), (&json!("completed"), &Value::Null));
}

#[tokio::test]
async fn signed_tree_head_covers_the_records_and_ends_the_export() {
    let world = World::start().await;
    let auditor = auditor(&world).await;
    let head = eventually("a head is signed", async || {
        let head = world.get("/v1/audit/head").by(&auditor).send().await;
        (head.status == 200).then_some(head.json)
    })
    .await;
    // Write enough records to trigger a signed tree head before the one-minute interval.
    let size = head["size"].as_u64().unwrap();
    let receipt = json!({"stage": "completed", "resource": "svc/orders"});
    for _ in 0..300 {
        join_all((0..10).map(|_| world.post("/v1/audit", &receipt).by(&world.target).send())).await;
    }
    eventually("another head is signed", async || {
        let head = world.get("/v1/audit/head").by(&auditor).send().await.done(200);
        (head["size"].as_u64().unwrap() > size + 2900).then_some(())
    })
    .await;
    let export = world.get("/v1/audit/export").by(&auditor).send().await;
    assert_eq!(export.status, 200);
    assert!(!export.text.contains("svc/orders"), "what is recorded is sealed");
    let trust = ringfence_audit::Trust { keys: None, kept: head["signed"].as_str().map(str::to_owned) };
    let verified = ringfence_audit::verify(export.text.as_bytes(), &trust).unwrap();
    assert_eq!(verified.first, 1);
    assert!(verified.last > size + 2900 && verified.heads >= verified.last / 1000, "{verified:?}");

    // The records are encrypted, so a second tenant does not stop the export.
    let admin = world.token(OPERATOR, "other", "admin", "root").await;
    let export =
        world.get("/v1/audit/export").by(&world.token(&admin, "other", "auditor", "a").await).send().await;
    assert!(export.status == 200 && !export.text.contains("svc/orders"), "{}", export.status);
}

#[tokio::test]
async fn receipt_and_cluster_records_are_found_by_the_same_key() {
    let world = World::start().await;
    let (auditor, run) = (auditor(&world).await, world.run().await);
    let lease = world.acquire("svc/orders").by(&run.token).key("k-1").send().await.done(201);
    let receipt = json!({"stage": "completed", "resource": "svc/orders", "action": "deploy", "run": run.id, "lease": lease["id"],
        "fence": lease["fence"], "idempotency_key": "k-1", "precondition": "\"41\"", "resulting_etag": "\"42\"",
        "changed_fields": ["/artifact"], "status": 201, "to_state": "succeeded"});
    let sent = eventually("all members know receipts", async || {
        let sent = world.post("/v1/audit", &receipt).by(&world.target).send().await;
        (sent.status != 409).then_some(sent)
    });
    assert_eq!(sent.await.status, 204);
    let records = journal(&world, "?resource=svc/orders", &auditor).await;
    assert_eq!(
        summaries(&records),
        expected(&[("lease.acquire", "accepted"), ("target.receipt", "completed")])
    );
    let (granted, done) = (&records[0], &records[1]);
    for field in ["key_hash", "lease", "fence", "run"] {
        assert_eq!(granted[field], done[field], "{field}");
    }
    assert_eq!(done["to_state"], "succeeded");
    assert_eq!((&done["resulting_etag"], &done["principal"]), (&json!("\"42\""), &json!("target:releases")));
    let unknown = json!({"stage": "completed", "resource": "svc/orders", "body": "all of it"});
    world.post("/v1/audit", &unknown).by(&world.target).send().await.refused(ErrorCode::UnknownField);
}

#[tokio::test]
async fn batch_records_its_valid_receipts_in_order_and_names_the_others() {
    let world = World::start().await;
    let auditor = auditor(&world).await;
    let receipt = |status: u16| json!({"stage": "completed", "resource": "svc/orders", "status": status});
    let send = async |receipts: Value| {
        world.post("/v1/audit/batch", &json!({"receipts": receipts})).by(&world.target).send().await
    };

    let unknown = json!({"stage": "completed", "resource": "svc/orders", "body": "all of it"});
    let too_long =
        json!({"stage": "completed", "resource": "svc/orders", "changed_fields": vec!["name"; 65]});
    let sent = eventually("all members know receipts", async || {
        let sent = send(json!([receipt(201), unknown, too_long, "text", receipt(204)])).await;
        (sent.status != 409).then_some(sent)
    });
    let result = sent.await.done(200);
    let rejected = result["rejected"].as_array().unwrap();
    assert_eq!(rejected.iter().map(|it| it["index"].clone()).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(rejected[1]["detail"].as_str().unwrap().contains("changed_fields"), "{rejected:?}");

    send(json!(vec![receipt(200); 257])).await.refused(ErrorCode::InvalidField);
    assert_eq!(send(json!(vec![receipt(200); 256])).await.done(200), json!({"rejected": []}));
    let records = journal(&world, "?resource=svc/orders&limit=1000", &auditor).await;
    assert_eq!(
        (records.len(), &records[0]["status"], &records[1]["status"]),
        (258, &json!(201), &json!(204))
    );
}

#[tokio::test]
async fn receipt_is_found_by_each_resource_that_it_lists_or_covers() {
    let world = World::start().await;
    let auditor = auditor(&world).await;
    let edit =
        json!({"resource": "invoice/7", "kind": "edited", "columns": ["invoices.status"], "version": "42"});
    let bulk = json!({"stage": "completed", "resource": "invoices/bulk", "changes": [edit], "change_count": 70,
        "change_scopes": ["line/**"], "writer": "w", "transaction": "t"});
    let conflict =
        json!({"resource": "customer/3", "edits": [{"actor": "ann", "columns": ["customers.tier"]}]});
    let rejected = json!({"stage": "rejected", "resource": "invoice/8", "conflicts": [conflict]});
    for receipt in [bulk, rejected] {
        eventually("all members know receipts", async || {
            (world.post("/v1/audit", &receipt).by(&world.target).send().await.status == 204).then_some(())
        })
        .await;
    }

    for resource in ["invoices/bulk", "invoice/7", "line/1"] {
        let records = journal(&world, &format!("?resource={resource}"), &auditor).await;
        let [record] = &records[..] else { panic!("{resource}: {records:?}") };
        assert_eq!(
            (&record["changes"][0]["columns"], &record["change_count"]),
            (&edit["columns"], &json!(70))
        );
        assert!(record.get("writer").is_none());
    }
    assert_eq!(journal(&world, "?resource=customer/3", &auditor).await[0]["conflicts"], json!([conflict]));
    assert!(journal(&world, "?resource=invoice/9", &auditor).await.is_empty());
}

#[tokio::test]
async fn executor_journal_includes_an_operation_claimed_by_another_run() {
    let world = World::start().await;
    let (first, second) = (world.run().await, world.run().await);
    let lease = world.lease(&second, "release/prod-eu").await;
    let body = json!({"resource": "release/prod-eu", "action": "deploy", "command": {"artifact": "a"}});
    let claimed = world.post("/v1/operations", &body).by(&first.token).key("dep-1").send().await.done(201);
    let say = async |what: &str, body: Value| {
        let path = format!("/v1/operations/{}/{what}", claimed["id"].as_str().unwrap());
        world.post(&path, &body).by(&second.token).send().await.done(200)
    };
    say("start", json!({"lease": lease["id"]})).await;
    say("complete", json!({"state": "succeeded"})).await;
    let journal = async |run: &str| {
        let path = format!("/v1/runs/{run}/journal");
        let page = world.get(&path).by(&world.orchestrator).send().await.done(200);
        let records = page["items"].as_array().unwrap().clone();
        records.into_iter().filter(|record| record["operation"] == claimed["id"]).collect::<Vec<_>>()
    };
    assert_eq!(summaries(&journal(&first.id).await), expected(&[("operation.create", "accepted")]));
    let done = journal(&second.id).await;
    assert_eq!(
        summaries(&done),
        expected(&[("operation.start", "accepted"), ("operation.complete", "completed")])
    );
    assert!(done.iter().all(|record| record["lease"] == lease["id"]), "{done:?}");
}

#[tokio::test]
async fn forbidden_writes_are_recorded_but_forbidden_reads_are_not() {
    let world = World::start().await;
    let run = world.run().await;
    let allow = json!({"run": run.id, "scopes": ["svc/orders"], "count": 5});
    let ask = world.post("/v1/approvals", &allow).by(&run.token).header("x-request-id", "req-7");
    ask.send().await.refused(ErrorCode::Forbidden);
    world.get("/v1/audit").by(&run.token).send().await.refused(ErrorCode::Forbidden);
    let records = journal_of(&world, &run, &run.token).await;
    assert_eq!(summaries(&records), expected(&[("run.create", "accepted"), ("request.denied", "rejected")]));
    for (field, value) in [
        ("principal", json!("orchestrator:planner")),
        ("method", json!("POST")),
        ("route", json!("/v1/approvals")),
        ("request_id", json!("req-7")),
        ("error", json!("forbidden")),
    ] {
        assert_eq!(records[1][field], value, "{field}");
    }
}

#[tokio::test]
async fn record_keeps_the_retention_class_in_effect_when_written() {
    let world = World::start().await;
    let run = world.run().await;
    world.lease(&run, "payments/before").await;
    let rules = json!([{"scope": "payments/**", "retention": "financial"}]);
    world.put_policies(&json!({"rules": rules, "retention_days": {"default": 1, "financial": 400}})).await;
    world.lease(&run, "payments/after").await;
    world.lease(&run, "svc/other").await;
    let records = journal_of(&world, &run, &run.token).await;
    let classes: Vec<_> = records[1..].iter().map(|record| record["retention"].as_str()).collect();
    assert_eq!(classes, [None, Some("financial"), Some("default")]);
    let time = |field| serde_json::from_value::<Timestamp>(Value::clone(&records[2][field])).unwrap();
    assert_eq!(time("keep_until"), time("at").plus_ms(400 * 86_400_000));
}

#[tokio::test]
async fn tree_heads_are_at_most_1000_records_apart_even_within_one_entry() {
    let world = World::start().await;
    let (run, auditor) = (world.run().await, auditor(&world).await);
    for round in 0..32 {
        let scopes: Vec<_> = (0..50).map(|at| format!("svc/{round}-{at}")).collect();
        let long = |scope| json!({"write_set": [{"scope": scope, "mode": "exclusive"}], "ttl_ms": 600_000});
        join_all(scopes.iter().map(|scope| world.post("/v1/leases", &long(scope)).by(&run.token).send()))
            .await;
    }
    let end = world.post(&format!("/v1/runs/{}/end", run.id), &json!({"reason": "done"}));
    end.by(&world.orchestrator).send().await.done(200);
    let (export, size) = eventually("the ends are covered", async || {
        if world.get("/v1/audit/head").by(&auditor).send().await.done(200)["size"].as_u64()? <= 3200 {
            return None;
        }
        let export = world.get("/v1/audit/export").by(&auditor).send().await.text;
        let size = claims(&Header::parse(export.lines().next()?)?.head)?.size;
        (size > 3200).then_some((export, size))
    })
    .await;
    let covered_by = |line| {
        let Body::Head(signed) = Link::decode(&parse_line(line)?.1)?.body else { return None };
        Some(claims(&signed)?.size)
    };
    let sizes: Vec<_> = [0].into_iter().chain(export.lines().filter_map(covered_by)).chain([size]).collect();
    assert!(sizes.windows(2).all(|pair| pair[1] <= pair[0] + 1000), "{sizes:?}");
}
