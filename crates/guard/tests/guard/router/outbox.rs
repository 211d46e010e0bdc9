//! `Tx::post` and its delivery.
use super::shop::{PERSON, PRODUCT, Price, Shop, products, set_price};
use axum::{Json, http::StatusCode};
use ringfence_guard::http::{Route, Tx, deliver};
use std::{future::ready, time::Duration};
use tokio::{sync::mpsc, time::timeout};

async fn announce(mut tx: Tx, Json(price): Json<Price>) -> Result<StatusCode, StatusCode> {
    set_price(&mut tx, 1, price.cents).await;
    tx.post("prices", price.cents.to_string());
    tx.post("other", "not for this receiver");
    Ok(if price.cents < 0 { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::OK })
}

#[tokio::test]
async fn only_committed_messages_are_delivered_and_in_order() {
    let routes = products().put(PRODUCT, announce).with(Route::summary);
    let shop = Shop::with_receipts(routes).await.with_approval_of("edit");
    shop.protect().await;
    let put = async |headers, cents: i32| {
        shop.send("PUT /products/1", &headers, &format!(r#"{{"cents": {cents}}}"#)).await
    };

    assert_eq!(put(PERSON.clone(), 1).await.status, 200);
    let agent = shop.after_reading("/products/1").await;
    for caller in [PERSON, &agent] {
        assert_eq!(put(caller.clone(), -1).await.status, 422);
    }
    let held = put(agent.clone(), 2).await;
    let approved = shop.approve(agent, &held.body);
    for expected in ["created", "replayed"] {
        assert_eq!(put(approved.clone(), 2).await.headers["ringfence-outcome"], expected);
    }
    assert_eq!(put(PERSON.clone(), 3).await.status, 200);

    // Two processes deliver, and the receiver fails once.
    let ((sender, mut receiver), has_failed) = (mpsc::unbounded_channel(), std::cell::Cell::new(false));
    let send = |message| {
        sender.send(message).unwrap();
        ready(if has_failed.replace(true) { Ok(()) } else { Err("the receiver is down".into()) })
    };
    let receive = async {
        let mut received = Vec::new();
        while received.len() < 4 {
            received.extend(receiver.recv().await);
        }
        received
    };
    let received = tokio::select! {
        () = deliver(shop.pool.clone(), "prices", send) => unreachable!(),
        () = deliver(shop.pool.clone(), "prices", send) => unreachable!(),
        received = timeout(Duration::from_secs(50), receive) => received.unwrap(),
    };

    assert_eq!(received.iter().map(|it| it.body.as_str()).collect::<Vec<_>>(), ["1", "1", "2", "3"]);
    assert!(received[0].key == received[1].key && received[1].key != received[3].key);
}
